//! Notes which transactions of a replay have changed the values that the undo would revert ([`super::rewrites`]).
//!
//! These values are as the write has left them, so whoever has given one its present value, or has taken that away, has
//! changed it. Two kinds of rows tell less:
//!
//! - In a virtual table, SQLite doesn't report the old values. A transaction counts if it *leaves* another value.
//! - A row without a key, whose rowid a VACUUM may have changed, is known by all its values. A transaction counts if it
//!   *takes away* such a row. One that gives these values may only have added an equal row.

use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension, params, params_from_iter};

use super::fate::Fate;
use super::modules::Module;
use super::pairs::{Pair, Way};
use super::rewrites::{LATER, ReplayedWrite, identity_by_key, identity_by_values};
use super::schema::{KeyColumn, Table};
use super::search::Search;
use super::states::{NOW, States};
use super::version::Version;
use super::{Result, all, list};
use rqlite_db::changes::Change;

/// What a plan relies on not having been rewritten.
#[derive(Default)]
pub struct Watched {
    tables: Vec<WatchedTable>,
    /// Full-text indexes that no table has the texts of, each with the scratch table of the documents that are reverted.
    indexes: Vec<(String, String)>,
}

/// A table of which the undo would revert or remove values that are there now.
struct WatchedTable {
    /// The name under which its changes are reported, and the module if that is the name of a virtual table.
    name: String,
    module: Option<Module>,
    now: Table,
    /// For each column, the position of its letter in `cells`.
    letters: Vec<Option<usize>>,
    /// The statements that find a row of `change` by its key, by its place and, if rowids may have changed, by its values.
    by_key: String,
    by_place: String,
    by_values: Option<String>,
}

/// One version of a row that the undo reverts.
struct Found<'a> {
    row: Vec<u8>,
    /// The reverted columns, and whether the version has their present value. `None`: it doesn't say.
    columns: Vec<(&'a str, Option<bool>)>,
}

impl Found<'_> {
    fn holds(&self, row: &[u8], name: &str) -> bool {
        self.row == row && self.columns.contains(&(name, Some(true)))
    }
}

impl Watched {
    /// `is_narrowed`: the replay begins within the undone range, so a VACUUM may follow although the states show none.
    pub(super) fn among(states: &States, pairs: &[Pair], searches: &[Search], is_narrowed: bool) -> Result<Self> {
        let mut tables = Vec::new();
        for pair in pairs.iter().filter(|pair| pair.owner.is_none()) {
            if let Some(now) = &pair.now
                && states.exists(&format!("main.change w WHERE {} AND w.n0 NOT NULL", pair.going()))?
            {
                tables.push(WatchedTable::new(states, pair, now, states.may_have_other_rowids || is_narrowed)?);
            }
        }
        let indexes = searches.iter().filter_map(|search| Some((search.name.clone(), search.own_documents()?.into())));
        Ok(Self { tables, indexes: indexes.collect() })
    }

    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.indexes.is_empty()
    }

    /// Notes what `changes` have done.
    pub fn note(&self, states: &States, changes: &[(ReplayedWrite, Change)]) -> Result<()> {
        states.run("BEGIN")?;
        for (write, change) in changes {
            for table in self.tables.iter().filter(|table| table.name.eq_ignore_ascii_case(&change.table)) {
                match table.module {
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
        let mut by_values = None;
        if may_be_renumbered && now.hides_rowid {
            let identity = identity_by_values(now, now.values("n"));
            let rows = format!("main.{}", states.new_name());
            states.run(&format!("CREATE TABLE {rows}(row PRIMARY KEY) WITHOUT ROWID"))?;
            states.run(&format!(
                "INSERT OR IGNORE INTO {rows} SELECT {identity} FROM main.change w CROSS JOIN {} n ON {} WHERE {is_reverted} AND {}",
                now.path(),
                now.is_at("n", "w.n"),
                now.is_anonymous("n")
            ))?;
            let values = (1..=now.columns.len()).map(|number| format!("?{number}"));
            by_values = Some(format!("SELECT row FROM {rows} WHERE row={}", identity_by_values(now, values)));
        }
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
            let Some(by_values) = self.by_values.as_ref().filter(|_| version.is_anonymous) else { continue };
            let values = self.now.columns.iter().map(|name| version.value(name).unwrap_or(ValueRef::Null));
            let mut finder = states.connection.raw.prepare_cached(by_values)?;
            if let Some(row) = finder.query_row(params_from_iter(values), |row| row.get::<_, Vec<u8>>(0)).optional()? {
                count(states, write, &row, "", if write.is_own { Count::Set(true) } else { Count::Take(-sign) })?;
            }
        }
        let [before, after] = &found;
        for (version, other, sign) in [(before, after, -1), (after, before, 1)] {
            let Some(Found { row, columns }) = version else { continue };
            for (name, _) in columns.iter().filter(|(_, holds)| *holds == Some(true)) {
                if !other.as_ref().is_some_and(|other| other.holds(row, name)) {
                    count(states, write, row, name, Count::Add(sign))?;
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
                count(states, write, &row, name, Count::Set(write.is_own || holds != Some(true)))?;
            }
        }
        Ok(())
    }

    /// Compares a version of a row with the row as it is now.
    fn find(&self, states: &States, version: &Version<'_>) -> Result<Option<Found<'_>>> {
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

/// What a change does to the count of its transaction.
enum Count {
    Add(i64),
    /// Like `Add`, but the count doesn't fall below 0.
    Take(i64),
    Set(bool),
}

fn count(states: &States, write: ReplayedWrite, row: &[u8], name: &str, count: Count) -> Result<()> {
    let (number, first, next) = match count {
        Count::Add(number) => (number, "?5", "count+?5"),
        Count::Take(number) => (number, "max(?5,0)", "max(count+?5,0)"),
        Count::Set(has_changed) => (has_changed.into(), "?5", "?5"),
    };
    let sql = format!("INSERT INTO {LATER}.changed VALUES(?1,?2,?3,?4,{first}) ON CONFLICT DO UPDATE SET count={next}");
    states.connection.raw.prepare_cached(&sql)?.execute(params![row, name, write.number, write.is_own, number])?;
    Ok(())
}

/// SQLite reports a whole number in a column of reals as an integer, as it stores it.
fn is_same(reported: ValueRef<'_>, read: ValueRef<'_>) -> bool {
    match (reported, read) {
        (ValueRef::Integer(integer), ValueRef::Real(real)) => integer as f64 == real,
        _ => reported == read,
    }
}
