//! Notes which transactions of a replay have changed the values that the undo would revert ([`super::rewrites`]).
//!
//! These values are as the write has left them. Whoever has given one its present value, or taken that away, has thus
//! had a part in changing it and changing it back. Either can be counted:
//!
//! - Ordinarily, those who have *given* it. That also finds a change that followed a load, or a DELETE of all rows.
//! - In a virtual table, those who have *left another one*, because SQLite doesn't report the old values.
//! - In a row without a key, whose rowid a VACUUM may have changed, those who have *taken away* a row with all its
//!   values. Who gives these values may only have added an equal row.

use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension, params, params_from_iter};

use super::fate::Fate;
use super::modules::Module;
use super::pairs::{Pair, Way};
use super::rewrites::{LATER, ReplayedWrite, identity_by_values};
use super::schema::{KeyColumn, Table};
use super::states::{NOW, States};
use super::version::Version;
use super::{Result, all, list};
use rqlite_db::changes::Change;

/// A table of which the undo would revert or remove values that are there now.
pub struct WatchedTable {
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

impl WatchedTable {
    /// Returns the tables among `pairs` that need watching.
    pub(super) fn among(states: &States, pairs: &[Pair]) -> Result<Vec<Self>> {
        let mut tables = Vec::new();
        for pair in pairs.iter().filter(|pair| pair.owner.is_none()) {
            if let Some(now) = &pair.now
                && states.exists(&format!("main.change w WHERE {} AND w.n0 NOT NULL", pair.going()))?
            {
                tables.push(Self::new(states, pair, now)?);
            }
        }
        Ok(tables)
    }

    fn new(states: &States, pair: &Pair, now: &Table) -> Result<Self> {
        let is_reverted = format!(
            "w.pair={} AND coalesce(w.cells GLOB '*b*',w.fate NOT IN ({},{}))",
            pair.number,
            Fate::Changed,
            Fate::IsBack
        );
        let identity = states.identity(now);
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
        if states.may_have_other_rowids && now.hides_rowid {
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

    /// Notes what `changes` have done to these `tables`.
    pub fn note(tables: &[Self], states: &States, changes: &[(ReplayedWrite, Change)]) -> Result<()> {
        states.run("BEGIN")?;
        for (write, change) in changes {
            for table in tables.iter().filter(|table| table.name.eq_ignore_ascii_case(&change.table)) {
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
        }
        states.run("COMMIT").map(drop)
    }

    fn note_stored(&self, states: &States, write: ReplayedWrite, change: &Change) -> Result<()> {
        let mut found = [None, None];
        let versions = Version::of(&self.now, false, change);
        for ((version, found), sign) in versions.iter().zip(&mut found).zip([-1, 1]) {
            let Some(version) = version else { continue };
            let Some(by_values) = self.by_values.as_ref().filter(|_| version.is_anonymous) else {
                *found = self.find(states, version)?;
                continue;
            };
            let values = self.now.columns.iter().map(|name| version.value(name).unwrap_or(ValueRef::Null));
            let mut finder = states.connection.raw.prepare_cached(by_values)?;
            if let Some(row) = finder.query_row(params_from_iter(values), |row| row.get::<_, Vec<u8>>(0)).optional()? {
                count(states, write, &row, "", Count::Add(if write.is_own { 1 } else { -sign }))?;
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
    Set(bool),
}

fn count(states: &States, write: ReplayedWrite, row: &[u8], name: &str, count: Count) -> Result<()> {
    let (number, result) = match count {
        Count::Add(number) => (number, "count+excluded.count"),
        Count::Set(has_changed) => (has_changed.into(), "excluded.count"),
    };
    let sql = format!("INSERT INTO {LATER}.changed VALUES(?,?,?,?,?) ON CONFLICT DO UPDATE SET count={result}");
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
