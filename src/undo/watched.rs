//! Notes which transactions of a replay have changed the values that the undo would revert ([`super::rewrites`]).
//!
//! These values are as the write has left them, so whoever has given one its present value, or has taken that away, has
//! changed it. Two kinds of rows tell less:
//!
//! - In a virtual table, SQLite doesn't report the old values. A transaction counts if it *leaves* another value.
//! - A row without a key, whose rowid a VACUUM may have changed, is known by all its values. A transaction counts if it
//!   *takes away* such a row. One that gives these values may only have added an equal row.

use rusqlite::{OptionalExtension, params, params_from_iter};

use super::comebacks::DeletedRows;
use super::fate::Fate;
use super::modules::Module;
use super::pairs::{Pair, Way};
use super::renames::Naming;
use super::rewrites::{Count, LATER, ReplayedChange, ReplayedWrite, identity_by_key};
use super::schema::{KeyColumn, Table};
use super::search::Search;
use super::states::{Deletions, NOW, States};
use super::version::{Version, is_same};
use super::{Result, all, list};
use rqlite_db::changes::Change;

/// What a plan relies on not having been rewritten.
#[derive(Default)]
pub struct Watched {
    tables: Vec<WatchedTable>,
    deleted: Vec<DeletedRows>,
    /// Full-text indexes that no table has the texts of, each with the scratch table of the documents that are reverted.
    indexes: Vec<(String, String)>,
}

/// A table of which the undo would revert or remove values that are there now.
pub(super) struct WatchedTable {
    /// The name under which its changes are reported, and the module if that is the name of a virtual table.
    name: String,
    pub module: Option<Module>,
    pub now: Table,
    /// For each column, the position of its letter in `cells`.
    pub letters: Vec<Option<usize>>,
    /// The condition that selects its rows `w` of `change`.
    pub is_reverted: String,
    /// The statements that find a row of `change` by its key, by its place and, if rowids may have changed, by its values.
    by_key: String,
    by_place: String,
    by_values: Option<String>,
}

/// One version of a row that the undo reverts.
pub(super) struct Found<'a> {
    pub row: Vec<u8>,
    /// The reverted columns, and whether the version has their present value. `None`: it doesn't say.
    pub columns: Vec<(&'a str, Option<bool>)>,
}

impl Found<'_> {
    fn holds(&self, row: &[u8], name: &str) -> bool {
        self.row == row && self.columns.contains(&(name, Some(true)))
    }
}

impl Watched {
    /// `is_narrowed`: the replay begins within the undone range, so a VACUUM may follow although the states show none.
    pub(super) fn among(states: &States, pairs: &[Pair], searches: &[Search], is_narrowed: bool) -> Result<Self> {
        let (mut tables, mut deleted) = (Vec::new(), Vec::new());
        for pair in pairs.iter().filter(|pair| pair.owner.is_none()) {
            deleted.extend(DeletedRows::of(states, pair)?);
            if let Some(now) = &pair.now
                && states.exists(&format!("main.change w WHERE {} AND w.n0 NOT NULL", pair.going()))?
            {
                tables.push(WatchedTable::new(states, pair, now, states.may_have_other_rowids || is_narrowed)?);
            }
        }
        let indexes = searches.iter().filter_map(|search| Some((search.name.clone(), search.own_documents()?.into())));
        Ok(Self { tables, deleted, indexes: indexes.collect() })
    }

    /// Whether later writes may have done something that the states don't show.
    pub fn needs_replay(&self, deletions: Deletions) -> bool {
        let may_have_come_back = |rows: &DeletedRows| rows.may_have_come_back(deletions);
        !self.tables.is_empty() || !self.indexes.is_empty() || self.deleted.iter().any(may_have_come_back)
    }

    /// Notes what `changes` have done.
    pub fn note(&self, states: &States, changes: &[ReplayedChange]) -> Result<()> {
        states.run("BEGIN")?;
        for ReplayedChange { write, change, is_alias } in changes {
            if let Some(naming) = Naming::of(change) {
                self.note_naming(states, *write, &naming)?;
                continue;
            }
            for rows in self.deleted.iter().filter(|rows| rows.table().eq_ignore_ascii_case(&change.table)) {
                rows.note(states, *write, change)?;
            }
            for table in &self.tables {
                let is_this_table = table.name.eq_ignore_ascii_case(&change.table);
                match table.module {
                    _ if !is_this_table && *is_alias => {}
                    _ if !is_this_table => table.note_copy(states, change)?,
                    None => table.note_stored(states, *write, change)?,
                    Some(Module::Other) if write.is_own => {}
                    Some(Module::Other) => states.refuse_later(&format!(
                        "the virtual table {} can only go back as a whole, but has been written to since",
                        table.name
                    ))?,
                    Some(_) => table.note_virtual(states, *write, change)?,
                }
            }
            // A document is there now, so the last write to it has added it.
            for (index, documents) in self.indexes.iter().filter(|(name, _)| name.eq_ignore_ascii_case(&change.table)) {
                let sql = format!("REPLACE INTO {LATER}.changed SELECT doc,?,?,?,1 FROM {documents} WHERE doc=?");
                let values = params![index, write.number, write.is_own, change.new_row];
                states.connection.raw.prepare_cached(&sql)?.execute(values)?;
            }
        }
        states.run("COMMIT").map(drop)
    }

    /// Notes that a table gets a name. If that is the name of a watched table, it [replaces](super::copies) that table.
    fn note_naming(&self, states: &States, write: ReplayedWrite, naming: &Naming) -> Result<()> {
        for table in self.tables.iter().filter(|table| table.name.eq_ignore_ascii_case(&naming.name)) {
            table.note_replacement(states, write, naming.old_name.as_deref())?;
        }
        for (index, documents) in self.indexes.iter().filter(|(name, _)| name.eq_ignore_ascii_case(&naming.name)) {
            let sql = format!("REPLACE INTO {LATER}.changed SELECT doc,?,?,FALSE,1 FROM {documents}");
            states.connection.raw.execute(&sql, params![index, write.number])?;
        }
        states.move_copy(naming)
    }

    /// Notes the [new columns](super::Renames::new_columns). One that has the name of a column of the write is another
    /// column all the same, so none of its values is the write's.
    pub fn note_new_columns(&self, states: &States, columns: &[[String; 2]]) -> Result<()> {
        for [table, name] in columns {
            for WatchedTable { now, .. } in
                self.tables.iter().filter(|watched| watched.name.eq_ignore_ascii_case(table))
            {
                if let Some(at) = now.position(name) {
                    let sql = format!("REPLACE INTO {LATER}.changed VALUES(?,?,0,FALSE,1)");
                    states.connection.raw.execute(&sql, [&now.name, &now.columns[at]])?;
                }
            }
        }
        Ok(())
    }
}

impl WatchedTable {
    fn new(states: &States, pair: &Pair, now: &Table, may_be_renumbered: bool) -> Result<Self> {
        let is_reverted = format!(
            "w.pair={} AND coalesce(w.cells GLOB '*b*',w.fate NOT IN ({},{}))",
            pair.number,
            Fate::Changed,
            Fate::IsBack
        );
        let identity = identity_by_key(now);
        let finder = |key: &[KeyColumn]| {
            format!(
                "SELECT {identity},w.cells,{} FROM {} n CROSS JOIN main.change w ON {} WHERE {} AND {is_reverted}",
                list(now.values("n")),
                now.path(),
                now.is_noted("n", "w.n"),
                all(key.iter().map(|part| format!("{}=?", part.collated("n")))),
            )
        };
        let is_known_by_values = may_be_renumbered && now.hides_rowid;
        let by_values =
            is_known_by_values.then(|| states.finder_by_values(now, now, "w.n", &is_reverted)).transpose()?;
        let letter = |(at, name): (usize, &String)| {
            if pair.way == Way::Rebuild { pair.table().position(name) } else { Some(at) }
        };
        let name = pair.stands_for.clone().unwrap_or_else(|| now.name.clone());
        Ok(Self {
            module: states.schema(NOW).module(&name),
            name,
            letters: now.columns.iter().enumerate().map(letter).collect(),
            by_key: finder(&now.key),
            by_place: finder(&now.place),
            by_values,
            is_reverted,
            now: now.clone(),
        })
    }

    fn note_stored(&self, states: &States, write: ReplayedWrite, change: &Change) -> Result<()> {
        let mut found = [None, None];
        let versions = Version::of(&self.now, false, change);
        for ((version, found), sign) in versions.iter().zip(&mut found).zip([-1, 1]) {
            let Some(version) = version else { continue };
            if !(version.is_anonymous && states.may_have_other_rowids) {
                *found = self.find(states, version)?;
            }
            if let Some(row) = self.find_by_values(states, version)? {
                states.count_change(
                    write,
                    &row,
                    "",
                    if write.is_own { Count::Set(true) } else { Count::Take(-sign) },
                )?;
            }
        }
        let [before, after] = &found;
        for (version, other, sign) in [(before, after, -1), (after, before, 1)] {
            let Some(Found { row, columns }) = version else { continue };
            for (name, _) in columns.iter().filter(|(_, holds)| *holds == Some(true)) {
                if !other.as_ref().is_some_and(|other| other.holds(row, name)) {
                    states.count_change(write, row, name, Count::Add(sign))?;
                }
            }
        }
        Ok(())
    }

    fn note_virtual(&self, states: &States, write: ReplayedWrite, change: &Change) -> Result<()> {
        let [before, after] = Version::of(&self.now, true, change);
        let left = before.filter(|before| after.as_ref().is_none_or(|after| after.key != before.key));
        for (version, is_gone) in [(left, true), (after, false)] {
            let Some(version) = version else { continue };
            let Some(Found { row, columns }) = self.find(states, &version)? else { continue };
            for (name, holds) in columns.into_iter().filter(|(_, holds)| is_gone || holds.is_some()) {
                states.count_change(write, &row, name, Count::Set(write.is_own || holds != Some(true)))?;
            }
        }
        Ok(())
    }

    /// Returns the identity of the row that has the values of `version`, if rows like it are known by their values.
    pub(super) fn find_by_values(&self, states: &States, version: &Version<'_>) -> Result<Option<Vec<u8>>> {
        let Some(sql) = self.by_values.as_ref().filter(|_| version.is_anonymous) else { return Ok(None) };
        let mut finder = states.connection.raw.prepare_cached(sql)?;
        Ok(finder.query_row(params_from_iter(version.values_in(&self.now)), |row| row.get(0)).optional()?)
    }

    /// Compares a version of a row with the row as it is now.
    pub(super) fn find(&self, states: &States, version: &Version<'_>) -> Result<Option<Found<'_>>> {
        let sql = if version.is_keyed { &self.by_key } else { &self.by_place };
        let mut finder = states.connection.raw.prepare_cached(sql)?;
        let found = finder.query_row(params_from_iter(version.key.iter().copied()), |row| {
            let cells: Option<String> = row.get(1)?;
            let mut columns = Vec::new();
            for (at, (name, letter)) in self.now.columns.iter().zip(&self.letters).enumerate() {
                if cells.as_ref().is_none_or(|cells| letter.is_some_and(|at| cells.as_bytes()[at] == b'b')) {
                    let present = row.get_ref(2 + at)?;
                    columns.push((name.as_str(), version.value(name).map(|value| is_same(value, present))));
                }
            }
            Ok(Found { row: row.get(0)?, columns })
        });
        Ok(found.optional()?)
    }
}
