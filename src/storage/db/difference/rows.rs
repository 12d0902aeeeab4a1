//! Finds the rows of a table that differ. SQLite compares them.

use rusqlite::Row as Found;

use super::pages::Rowids;
use super::schema::Identity;
use super::{BEFORE, Change, Comparison, Error, NOW, Pair, Row};
use crate::db::value::ValueRef;
use rqlite_base::sql::identifier;

impl Comparison {
    /// Calls `each` for the rows of a table that differ, or `only` for one kind of change. Added and changed rows come first, in
    /// descending order if `is_reversed`. Removed rows follow, always in descending order.
    pub(super) fn rows(
        &self,
        pair: &Pair,
        only: Option<Change>,
        is_reversed: bool,
        each: &mut dyn FnMut(&Row<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Pair { table, is_before, is_after, rowids, .. } = pair;
        let name = identifier(&table.name);
        let after = self.after;
        let count = table.columns.len();
        let columns = |of: &str| {
            let names = table.columns.iter().map(|column| format!(",{of}.{}", identifier(&column.name)));
            names.collect::<String>()
        };
        let rowid_of = |of: &str| table.rowid.as_ref().map_or("NULL".into(), |rowid| format!("{of}.{rowid}"));
        let backwards =
            |of: &str| table.rowid.as_ref().map_or(String::new(), |rowid| format!(" ORDER BY {of}.{rowid} DESC"));
        let [old_rows, new_rows] = [0, 1].map(|state| rowids.as_ref().map(|rowids| &rowids[state]));
        let within =
            |of: &str| rowids.as_ref().map_or(String::new(), |_| format!(" AND {} BETWEEN ?1 AND ?2", rowid_of(of)));
        if *is_before && only != Some(Change::Removed) {
            let (gone, join) = if *is_after {
                let first = match (&table.rowid, &table.identity) {
                    (Some(rowid), _) => rowid.clone(),
                    (None, Identity::Key { columns, .. }) => identifier(&columns[0]),
                    (None, _) => unreachable!("a table without a rowid has a primary key"),
                };
                let b = table.values("b");
                let a = table.values("a");
                let same = table.is_same("a", "b");
                let gone = format!("a.{first} IS NULL");
                let join =
                    format!("LEFT JOIN {after}.{name} a ON {same} WHERE ({gone} OR {b} IS NOT {a}){}", within("b"));
                (gone, join)
            } else {
                ("TRUE".into(), String::new())
            };
            let kept = match (self.is_taken(pair), self.has_changed(pair)) {
                (taken, changed) if *is_after => format!("CASE WHEN {gone} THEN {taken} ELSE {changed} END"),
                (taken, _) => taken,
            };
            let (rowids, values) = if *is_after {
                (format!("{},{}", rowid_of("b"), rowid_of("a")), columns("b") + &columns("a"))
            } else {
                (format!("{},NULL", rowid_of("b")), columns("b"))
            };
            let order = if is_reversed { backwards("b") } else { String::new() };
            let sql = format!("SELECT {gone},{kept},{rowids}{values} FROM {BEFORE}.{name} b {join}{order}");
            self.each(&sql, old_rows, is_reversed, &mut |found| {
                let is_gone = found.get::<_, bool>(0)?;
                let own = values_of(found, 4, count)?;
                if only.is_some_and(|only| is_gone != (only == Change::Added)) {
                    return Ok(());
                }
                each(&Row {
                    change: if is_gone { Change::Added } else { Change::Changed },
                    is_kept: found.get(1)?,
                    rowid: found.get(if is_gone { 2 } else { 3 })?,
                    before: own,
                    after: if is_gone { Vec::new() } else { values_of(found, 4 + count, count)? },
                })
            })?;
        }
        if *is_after && only.is_none_or(|only| only == Change::Removed) {
            let missing = if *is_before {
                format!(
                    "WHERE NOT EXISTS(SELECT 1 FROM {BEFORE}.{name} b WHERE {}){}",
                    table.is_same("b", "a"),
                    within("a")
                )
            } else {
                String::new()
            };
            // Rows that were written later may refer to earlier ones.
            let order = backwards("a");
            let kept = self.has_changed(pair);
            let rowid = rowid_of("a");
            let columns = columns("a");
            let sql = format!("SELECT {kept},{rowid}{columns} FROM {after}.{name} a {missing}{order}");
            self.each(&sql, new_rows, true, &mut |found| {
                each(&Row {
                    change: Change::Removed,
                    is_kept: found.get(0)?,
                    rowid: found.get(1)?,
                    before: Vec::new(),
                    after: values_of(found, 2, count)?,
                })
            })?;
        }
        Ok(())
    }

    /// Returns the condition that the row `b`, which isn't in `after`, can't come back, because there is a row in its place.
    fn is_taken(&self, Pair { table, is_after, is_equal, is_now, .. }: &Pair) -> String {
        if self.after == NOW {
            return "FALSE".into();
        }
        if *is_now != *is_after || !is_equal {
            return "TRUE".into();
        }
        if !is_now {
            return "FALSE".into();
        }
        let is_same = match table.identity {
            // It can get another rowid. Only if it's the same row, it is there already.
            Identity::HiddenRowid => {
                format!("{} AND {} IS {}", table.is_same("n", "b"), table.values("n"), table.values("b"))
            }
            _ => table.is_same("n", "b"),
        };
        format!("EXISTS(SELECT 1 FROM {NOW}.{} n WHERE {is_same})", identifier(&table.name))
    }

    /// Returns the condition that the row `a` has changed since `after`.
    fn has_changed(&self, Pair { table, is_equal, is_now, .. }: &Pair) -> String {
        if self.after == NOW {
            return "FALSE".into();
        }
        if !is_now || !is_equal {
            return "TRUE".into();
        }
        let place = table.is_at("n", "a");
        let now = table.values("n");
        let after = table.values("a");
        format!("NOT EXISTS(SELECT 1 FROM {NOW}.{} n WHERE {place} AND {now} IS {after})", identifier(&table.name))
    }

    /// Runs `sql`: once, or for each range of `rowids`.
    fn each(
        &self,
        sql: &str,
        rowids: Option<&Rowids>,
        is_reversed: bool,
        each: &mut dyn FnMut(&Found<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut ranges =
            rowids.map_or(vec![vec![]], |rowids| rowids.iter().map(|it| vec![*it.start(), *it.end()]).collect());
        if is_reversed {
            ranges.reverse();
        }
        self.connection.inspect(|raw| {
            let mut statement = raw.prepare(sql)?;
            for range in ranges {
                let mut rows = statement.query(rusqlite::params_from_iter(range))?;
                while let Some(row) = rows.next()? {
                    each(row)?;
                }
            }
            Ok(())
        })
    }
}

fn values_of<'a>(row: &'a Found<'_>, first: usize, count: usize) -> rusqlite::Result<Vec<ValueRef<'a>>> {
    (first..first + count).map(|n| row.get_ref(n)).collect()
}
