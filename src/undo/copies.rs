//! Follows the values that an undo would revert into a table that replaces theirs.
//!
//! A migration often fills a new table, drops the old one, and gives its name to the copy. A value survives that only if the
//! copy has it at that moment. The scratch database of [`super::rewrites`] therefore notes what other tables have received:
//!
//! ```text
//! copied(copy, row, name)   the table `copy` has the present value of the column `name` of a watched row. An empty `name`
//!                           stands for all columns
//! ```

use rusqlite::params;

use super::Result;
use super::renames::Naming;
use super::rewrites::{LATER, ReplayedWrite, identity_by_key, identity_by_values};
use super::states::States;
use super::version::Version;
use super::watched::{Found, WatchedTable};
use rqlite_db::changes::{Change, Operation};

impl WatchedTable {
    /// Notes a `change` of another table, which may become a copy of this one.
    pub(super) fn note_copy(&self, states: &States, change: &Change) -> Result<()> {
        let has_column = |name: &String| change.columns.iter().any(|own| own.eq_ignore_ascii_case(name));
        // A virtual table reports only the columns that are set.
        let is_partial = self.module.is_some() && change.operation() != Operation::Insert;
        if !is_partial && !self.now.columns.iter().all(has_column) {
            return Ok(());
        }
        let copy = change.table.to_ascii_lowercase();
        let statement = |sql: String| states.connection.raw.prepare_cached(&sql);
        let [before, after] = Version::of(&self.now, self.module.is_some(), change);
        if let Some(Found { row, .. }) = self.find_in_copy(states, before)? {
            statement(format!("DELETE FROM {LATER}.copied WHERE copy=? AND row=?"))?.execute(params![copy, row])?;
        }
        if let Some(Found { row, columns }) = self.find_in_copy(states, after)? {
            for (name, _) in columns.into_iter().filter(|(_, holds)| *holds == Some(true)) {
                statement(format!("REPLACE INTO {LATER}.copied VALUES(?,?,?)"))?.execute(params![copy, row, name])?;
            }
        }
        Ok(())
    }

    /// A copy numbers the rows without a key anew, so these are known by their values.
    fn find_in_copy(&self, states: &States, version: Option<Version<'_>>) -> Result<Option<Found<'_>>> {
        match version {
            None => Ok(None),
            Some(version) if version.is_anonymous => {
                Ok(self.find_by_values(states, &version)?.map(|row| Found { row, columns: vec![("", Some(true))] }))
            }
            Some(version) => self.find(states, &version),
        }
    }

    /// Notes that `write` gives this table's name to the table `copy`, or to a new table. It thus takes away each value
    /// that the other table lacks, unless the same transaction goes on to insert it.
    pub(super) fn note_replacement(&self, states: &States, write: ReplayedWrite, copy: Option<&str>) -> Result<()> {
        let Self { now, is_reverted, .. } = self;
        let note_missing = |row: String, name: &str, count: i64, condition: String| {
            let sql = format!(
                "INSERT INTO {LATER}.changed SELECT {row},?1,?2,FALSE,{count} FROM main.change w CROSS JOIN {} n ON {} \
                 WHERE {is_reverted} AND {condition} \
                 AND NOT EXISTS(SELECT 1 FROM {LATER}.copied c WHERE c.copy=?3 AND c.row={row} AND c.name=?1) \
                 ON CONFLICT DO UPDATE SET count=count+{count}",
                now.path(),
                now.is_at("n", "w.n")
            );
            states.connection.raw.execute(&sql, params![name, write.number, copy])
        };
        // The signs are those with which `note_stored` counts a deletion.
        let is_anonymous = now.is_anonymous("n");
        note_missing(identity_by_values(now, now.values("n")), "", 1, is_anonymous.clone())?;
        for (name, letter) in now.columns.iter().zip(&self.letters) {
            let goes_back = letter.map_or("FALSE".into(), |at| format!("substr(w.cells,{},1)='b'", at + 1));
            note_missing(
                identity_by_key(now),
                name,
                -1,
                format!("NOT {is_anonymous} AND (w.cells IS NULL OR {goes_back})"),
            )?;
        }
        Ok(())
    }
}

impl States {
    /// Keeps what a table has received under its new name, and forgets what an earlier table of that name had.
    pub(super) fn move_copy(&self, Naming { old_name, name }: &Naming) -> Result<()> {
        let connection = &self.connection.raw;
        connection.execute(&format!("DELETE FROM {LATER}.copied WHERE copy=?"), [name])?;
        connection.execute(&format!("UPDATE {LATER}.copied SET copy=? WHERE copy=?"), params![name, old_name])?;
        Ok(())
    }
}
