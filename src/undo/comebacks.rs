//! Finds the rows that the write has deleted, and that later writes have inserted again and deleted again.
//!
//! No state shows such a *comeback*, but the second deletion may have been meant. A replay notes it like a
//! [rewritten](super::rewrites) value.

use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension, params_from_iter};

use super::fate::Fate;
use super::pairs::{Pair, Way};
use super::rewrites::{Count, ReplayedWrite, identity_by_key, identity_by_values};
use super::schema::{Table, column};
use super::states::{Deletions, States};
use super::version::{Version, is_same};
use super::{Planner, Result, all, list};
use rqlite_base::sql::literal;
use rqlite_db::changes::Change;

/// The rows that the undo would insert into one table.
pub(super) struct DeletedRows {
    before: Table,
    /// The statements that find one of them by its key and, if it has none, by its values.
    by_key: String,
    by_values: Option<String>,
    /// The unique columns, each with the statement that finds a row by its text or blob there.
    by_unique: Vec<(String, String)>,
    /// Whether `REPLACE` can remove a row whose key no other row takes.
    can_be_replaced: bool,
}

impl DeletedRows {
    /// Returns `None` if the `pair` has no such rows.
    pub(super) fn of(states: &States, pair: &Pair) -> Result<Option<Self>> {
        let Some((before, now)) = watched_versions(pair) else { return Ok(None) };
        let is_restored = format!("{} AND w.new IS NULL", pair.going());
        if !states.exists(&format!("main.change w WHERE {is_restored}"))? {
            return Ok(None);
        }
        let (path, label) = (before.path(), labelled(before));
        let may_be_reused = match before.hides_rowid || !states.reuses_rowids(now) {
            true => "FALSE".into(),
            false => pair.after.as_ref().map_or(Ok("TRUE".into()), |after| states.is_among_the_last(after, now))?,
        };
        let key = if before.key.is_empty() { &before.place } else { &before.key };
        let finder = |may_be_reused: &str, condition: String| {
            format!(
                "SELECT {},{may_be_reused},{} FROM {path} n CROSS JOIN main.change w ON {} WHERE {condition} AND {is_restored}",
                identity(before, &label),
                list(before.values("n")),
                before.is_noted("n", "w.b"),
            )
        };
        let by_key = finder(&may_be_reused, all(key.iter().map(|part| format!("{}=?", part.collated("n")))));
        let mut unique = states.unique_columns(before.state, &before.name)?;
        unique.retain(|name| key.iter().all(|part| part.name != *name));
        let by_unique = Vec::from_iter(unique.into_iter().map(|name| {
            let sql = finder("FALSE", format!("{}=?1 AND typeof(?1) IN ('text','blob')", column("n", &name)));
            (name, sql)
        }));
        let indexes = format!("pragma_index_list({},'{}')", literal(&now.name), now.state);
        let can_be_replaced = states.exists(&format!("{indexes} WHERE \"unique\" AND origin<>'pk'"))?;
        let by_values = before.hides_rowid.then(|| states.finder_by_values(before, &label, "w.b", &is_restored));
        Ok(Some(Self { before: before.clone(), by_key, by_values: by_values.transpose()?, by_unique, can_be_replaced }))
    }

    pub(super) fn table(&self) -> &str {
        &self.before.name
    }

    /// Whether a later write may have taken one of the rows away again.
    pub(super) fn may_have_come_back(&self, deletions: Deletions) -> bool {
        self.can_be_replaced || deletions.since.may_contain(self.table())
    }

    /// Notes a `change` of their table. A transaction counts if it leaves one of the rows there, because the replay doesn't
    /// report a DELETE of all rows. Within a narrowed range it counts if it takes one away, because it may also insert a row
    /// that a selected write deletes.
    pub(super) fn note(&self, states: &States, write: ReplayedWrite, change: &Change) -> Result<()> {
        let signs = if write.is_in_range { [1, -1] } else { [-1, 1] };
        for (version, sign) in Version::of(&self.before, self.before.is_virtual, change).iter().zip(signs) {
            if let Some(row) = version.as_ref().map(|version| self.find(states, version)).transpose()?.flatten() {
                states.count_change(
                    write,
                    &row,
                    "",
                    if write.is_own { Count::Set(true) } else { Count::Take(sign) },
                )?;
            }
        }
        Ok(())
    }

    /// Returns the identity of the deleted row of which this is a `version`: one with its key, or with a unique text of it.
    fn find(&self, states: &States, version: &Version<'_>) -> Result<Option<Vec<u8>>> {
        let mut found = match self.by_values.as_ref().filter(|_| version.is_anonymous) {
            Some(sql) => {
                let values = params_from_iter(version.values_in(&self.before));
                states.connection.raw.prepare_cached(sql)?.query_row(values, |row| row.get(0)).optional()?
            }
            None => self.find_with(states, &self.by_key, &version.key, version)?,
        };
        for (name, sql) in &self.by_unique {
            if let Some(value) = version.value(name).filter(|_| found.is_none()) {
                found = self.find_with(states, sql, &[value], version)?;
            }
        }
        Ok(found)
    }

    /// A rowid that SQLite may have given to a new row identifies nothing, so the values must be the same too.
    fn find_with(
        &self,
        states: &States,
        sql: &str,
        key: &[ValueRef<'_>],
        version: &Version<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let mut finder = states.connection.raw.prepare_cached(sql)?;
        let found = finder.query_row(params_from_iter(key.iter().copied()), |row| {
            let may_be_reused: bool = row.get(1)?;
            let differs = |(at, name): (usize, &String)| {
                version.value(name).is_some_and(|value| !is_same(value, row.get_ref_unwrap(2 + at)))
            };
            let is_another = may_be_reused && self.before.columns.iter().enumerate().any(differs);
            (!is_another).then(|| row.get(0)).transpose()
        });
        Ok(found.optional()?.flatten())
    }
}

impl Planner<'_> {
    /// Leaves the rows of `pair` out that have had a comeback. Returns whether there are any.
    pub(super) fn leave_out_comebacks(&self, pair: &Pair) -> Result<bool> {
        let Some((before, _)) = watched_versions(pair).filter(|_| self.states.has_rewrites) else { return Ok(false) };
        let count = self.states.run(&format!(
            "UPDATE main.change AS w SET fate={}, planned=NULL WHERE {} AND w.new IS NULL \
             AND EXISTS(SELECT 1 FROM {} n WHERE {} AND {})",
            Fate::DeletedAgain,
            pair.going(),
            before.path(),
            before.is_at("n", "w.b"),
            self.states.is_rewritten(&labelled(before), None)
        ))?;
        Ok(count > 0)
    }
}

/// Returns the table before the write and now, if clients write its rows, and these are inserted again one by one.
fn watched_versions(pair: &Pair) -> Option<(&Table, &Table)> {
    let is_written = pair.owner.is_none() && pair.stands_for.is_none() && !pair.is_renamed();
    let is_inserted = matches!(pair.way, Way::Update | Way::Replace) || pair.carries_rows;
    pair.before.as_ref().zip(pair.now.as_ref()).filter(|_| is_written && is_inserted)
}

/// Returns the table under a name that only serves for identities, so that a deleted row has another one than a present row
/// with the same values.
fn labelled(table: &Table) -> Table {
    Table { name: format!("deleted from {}", table.name), ..table.clone() }
}

/// Returns the expression that identifies the row `n` of `table` in the table `label`.
fn identity(table: &Table, label: &Table) -> String {
    format!(
        "iif({},{},{})",
        table.is_anonymous("n"),
        identity_by_values(label, table.values("n")),
        identity_by_key(label)
    )
}
