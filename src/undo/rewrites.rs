//! Finds the values that later writes have *rewritten*: changed, and then changed back to what the undone write had made
//! them. No state shows that, so the caller replays the later writes, and passes on how they have changed rows.
//!
//! The findings are in a scratch database of their own, because they outlast an attempt at the undo:
//!
//! ```text
//! changed(row, name, write, is_own, count)   the transactions that have changed the column `name` of a row have another
//!                                            count than 0 (see `watched`). `REPLACE` with the same values counts 0
//! rewritten(row, name)                       the values that were last changed by another write than the undone ones. An
//!                                            empty `name` stands for all columns, and a table's name for all its rows
//! refusal(why)                               why no part of the undo is possible
//! selected(…)                                see `interruptions`
//! copied(…)                                  see `copies`
//! ```

use std::path::Path;

use rusqlite::params;

use super::schema::Table;
use super::states::{NOW, States};
use super::{Error, Result, fingerprint, list};
use rqlite_base::sql::literal;
use rqlite_base::world::Open;
use rqlite_db::changes::Change;

/// The name under which the scratch database is attached.
pub(super) const LATER: &str = "later";

/// Its tables, with their keys.
const TABLES: [(&str, &str, &str); 5] = [
    ("changed", "row,name,write,is_own,count", "row,name,write"),
    ("rewritten", "row,name", "row,name"),
    ("refusal", "why", "why"),
    ("selected", "row,name,own,present,write,has_left", "row,name"),
    ("copied", "copy,row,name", "copy,row,name"),
];

/// A transaction that is replayed.
#[derive(Clone, Copy, Debug)]
pub struct ReplayedWrite {
    /// Grows from each transaction to the next.
    pub number: i64,
    /// Whether it is one of the writes that the undo reverts.
    pub is_own: bool,
    /// Whether it lies in the range from which those are selected.
    pub is_in_range: bool,
}

/// A change that a transaction makes in the replay.
pub struct ReplayedChange {
    pub write: ReplayedWrite,
    pub change: Change,
    /// Whether it repeats a change under [earlier names](super::Renames) of its table or its columns.
    pub is_alias: bool,
}

/// What a change does to the count of its transaction.
pub(super) enum Count {
    Add(i64),
    /// Like `Add`, but the count doesn't fall below 0.
    Take(i64),
    Set(bool),
}

impl States {
    /// Keeps what is found about later writes in the file at `path`. Returns whether earlier findings in that file still
    /// hold. They don't after a change of the schema or a VACUUM, because they know rows by their names and rowids.
    pub fn keep_rewrites_in(&mut self, path: &Path) -> Result<bool> {
        self.files.disk.open(path, Open::Create)?;
        self.run(&format!("ATTACH {} AS {LATER}", literal(&path.display().to_string())))?;
        self.prepare_scratch(LATER, 4096)?;
        let version: i64 = self.value(&format!("PRAGMA {NOW}.schema_version"))?;
        let hold = version == self.value::<i64>(&format!("PRAGMA {LATER}.user_version"))?;
        self.run(&format!("PRAGMA {LATER}.user_version={version}"))?;
        for (name, columns, key) in TABLES {
            self.run(&format!(
                "CREATE TABLE IF NOT EXISTS {LATER}.{name}({columns},PRIMARY KEY({key})) WITHOUT ROWID"
            ))?;
            self.run(&format!("DELETE FROM {LATER}.{name} WHERE NOT {hold}"))?;
        }
        self.has_rewrites = self.exists(&format!("{LATER}.rewritten"))?;
        Ok(hold)
    }

    /// Notes what a change of `write` does to the column `name` of a `row`.
    pub(super) fn count_change(&self, write: ReplayedWrite, row: &[u8], name: &str, count: Count) -> Result<()> {
        let (number, first, next) = match count {
            Count::Add(number) => (number, "?5", "count+?5"),
            Count::Take(number) => (number, "max(?5,0)", "max(count+?5,0)"),
            Count::Set(has_changed) => (has_changed.into(), "?5", "?5"),
        };
        let sql =
            format!("INSERT INTO {LATER}.changed VALUES(?1,?2,?3,?4,{first}) ON CONFLICT DO UPDATE SET count={next}");
        self.connection.raw.prepare_cached(&sql)?.execute(params![row, name, write.number, write.is_own, number])?;
        Ok(())
    }

    /// Makes [`Self::find_rewrites`] refuse the undo. A later reason replaces this one.
    pub(super) fn refuse_later(&self, why: &str) -> Result<()> {
        self.run(&format!("DELETE FROM {LATER}.refusal"))?;
        self.run(&format!("INSERT INTO {LATER}.refusal VALUES({})", literal(why))).map(drop)
    }

    /// Concludes from the changes that were noted so far. Returns whether more values are rewritten than were known.
    pub fn find_rewrites(&mut self) -> Result<bool> {
        if let Some(why) = self.value(&format!("SELECT max(why) FROM {LATER}.refusal"))? {
            return Err(Error::Refused(why));
        }
        // With `max`, SQLite takes `is_own` from the last write.
        let last = format!("SELECT row,name,is_own,max(write) FROM {LATER}.changed WHERE count<>0 GROUP BY row,name");
        let has_more = self
            .run(&format!("INSERT OR IGNORE INTO {LATER}.rewritten SELECT row,name FROM ({last}) WHERE NOT is_own"))?
            > 0;
        self.has_rewrites |= has_more;
        Ok(has_more)
    }

    /// Returns a statement that takes the values of a row without a key, and finds its identity in the table `label`. It
    /// knows the rows of `table` at the `place` of those rows `w` of `change` that meet the `condition`.
    pub(super) fn finder_by_values(
        &self,
        table: &Table,
        label: &Table,
        place: &str,
        condition: &str,
    ) -> Result<String> {
        let rows = format!("main.{}", self.new_name());
        self.run(&format!("CREATE TABLE {rows}(row PRIMARY KEY) WITHOUT ROWID"))?;
        self.run(&format!(
            "INSERT OR IGNORE INTO {rows} SELECT {} FROM main.change w CROSS JOIN {} n ON {} WHERE {condition} AND {}",
            identity_by_values(label, table.values("n")),
            table.path(),
            table.is_at("n", place),
            table.is_anonymous("n")
        ))?;
        let values = (1..=table.columns.len()).map(|number| format!("?{number}"));
        Ok(format!("SELECT row FROM {rows} WHERE row={}", identity_by_values(label, values)))
    }

    /// Returns the condition that the column `name` of the row `n` in `table` is rewritten, or any of its columns.
    pub(super) fn is_rewritten(&self, table: &Table, name: Option<&str>) -> String {
        if !self.has_rewrites {
            return "FALSE".into();
        }
        let column = name.map_or(String::new(), |name| format!(" AND r.name IN ('',{})", literal(name)));
        let mut by_key = identity_by_key(table);
        let mut by_values = "NULL".into();
        if table.hides_rowid {
            let is_anonymous = table.is_anonymous("n");
            by_values = format!("iif({is_anonymous},{},NULL)", identity_by_values(table, table.values("n")));
            by_key = format!("iif({is_anonymous} AND {},NULL,{by_key})", self.may_have_other_rowids);
        }
        let rows = list([literal(&table.name), by_key, by_values]);
        format!("EXISTS(SELECT 1 FROM {LATER}.rewritten r WHERE r.row IN ({rows}){column})")
    }
}

/// Returns the expression that identifies the row `n` of `table` by its key, or else by its place.
pub(super) fn identity_by_key(table: &Table) -> String {
    let key = table.key.iter().map(|part| part.of("n"));
    let is_placed = if table.key.is_empty() { "TRUE".into() } else { table.is_anonymous("n") };
    let place = table.place.iter().map(|part| format!("iif({is_placed},{},NULL)", part.of("n")));
    fingerprint::of([literal(&table.name)].into_iter().chain(key).chain(place))
}

/// Returns the expression that identifies a row without a key, whose rowid may have changed, by its `values`.
pub(super) fn identity_by_values(table: &Table, values: impl IntoIterator<Item = String>) -> String {
    // SQLite may report a whole number in a column of reals as an integer.
    let comparable =
        |value| format!("iif(typeof({value})='real' AND {value}=CAST({value} AS INT),CAST({value} AS INT),{value})");
    fingerprint::of([literal(&table.name), "NULL".into()].into_iter().chain(values.into_iter().map(comparable)))
}
