//! Finds the values that others have changed, and set again, *between* two selected writes of a narrowed range.
//!
//! The undo of the later selected write brings such a value back, and that of the earlier one then takes it for its own.
//! The states don't show the difference, so the range is refused. The scratch database of [`super::rewrites`] follows each
//! value that a selected write has set:
//!
//! ```text
//! selected(row, name, own, present, write, has_left)
//!     own        the hash of the value that the last selected write has set
//!     present    that of the value now, which the transaction `write` has set; NULL if the row is deleted
//!     has_left   whether a transaction before `write` has ended with another value than `own`
//! ```

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use rusqlite::params;
use rusqlite::types::ValueRef;

use super::Result;
use super::rewrites::{LATER, ReplayedChange, ReplayedWrite};
use super::schema::Table;
use super::states::{BEFORE, States};
use super::version::Version;
use rqlite_db::changes::Change;

/// The name of the one value of a row that is known only by its values: that it exists.
const EXISTS: &str = "";

/// What a change does to a row.
enum Effect<'a> {
    Deletes { row: i64 },
    Sets { row: i64, name: &'a str, value: i64 },
}

impl States {
    /// Notes `changes` from within the range, for the `wanted` tables or, if there are none, for all.
    pub fn note_interruptions(&self, wanted: &[String], changes: &[ReplayedChange]) -> Result<()> {
        let mut tables = BTreeMap::new();
        self.run("BEGIN")?;
        for ReplayedChange { write, change, .. } in changes.iter().filter(|it| it.write.is_in_range) {
            let name = &change.table;
            if !tables.contains_key(name) {
                let is_wanted = wanted.is_empty() || wanted.iter().any(|table| table.eq_ignore_ascii_case(name));
                let state = [self.after, BEFORE].into_iter().find(|state| self.schema(state).table(name).is_some());
                tables.insert(name, state.filter(|_| is_wanted).map(|state| self.table(state, name)).transpose()?);
            }
            for effect in tables[name].iter().flat_map(|table| effects(table, change)) {
                if self.follow(*write, &effect)? {
                    let index = change.index;
                    self.refuse_later(&format!(
                        "this range can't be narrowed: between two selected writes, others have changed a value in {name} and \
                         set it again. Undo the writes from {index} on first, and then the earlier ones"
                    ))?;
                }
            }
        }
        self.run("COMMIT").map(drop)
    }

    /// Returns whether a selected write overwrites a value that others have changed and set again.
    fn follow(&self, write: ReplayedWrite, effect: &Effect<'_>) -> Result<bool> {
        let (row, name, value) = match *effect {
            Effect::Deletes { row } => (row, None, None),
            Effect::Sets { row, name, value } => (row, Some(name.to_ascii_lowercase()), Some(value)),
        };
        let table = format!("{LATER}.selected");
        let rows = if name.is_some() { "row=?1 AND name=?2" } else { "row=?1 AND ?2 IS NULL" };
        let statement = |sql: String| self.connection.raw.prepare_cached(&sql);
        if !write.is_own {
            let set = "has_left=has_left OR write<>?4 AND present IS NOT own, present=?3, write=?4";
            statement(format!("UPDATE {table} SET {set} WHERE {rows}"))?.execute(params![
                row,
                name,
                value,
                write.number
            ])?;
            return Ok(false);
        }
        let is_set_again = statement(format!("SELECT 1 FROM {table} WHERE {rows} AND has_left AND present=own"))?
            .exists(params![row, name])?;
        match value {
            None => statement(format!("DELETE FROM {table} WHERE row=?"))?.execute([row])?,
            Some(value) => statement(format!("REPLACE INTO {table} VALUES(?1,?2,?3,?3,?4,FALSE)"))?
                .execute(params![row, name, value, write.number])?,
        };
        Ok(is_set_again)
    }
}

fn effects<'a>(table: &Table, change: &'a Change) -> Vec<Effect<'a>> {
    let name = table.name.to_ascii_lowercase();
    let [before, after] = Version::of(table, table.is_virtual, change);
    let [old_row, new_row] = [&before, &after].map(|version| Some(hash(&name, version.as_ref()?.key.iter().copied())));
    let stays = old_row == new_row;
    let mut effects = Vec::from_iter(old_row.filter(|_| !stays).map(|row| Effect::Deletes { row }));
    if let Some((after, row)) = after.as_ref().zip(new_row) {
        for (at, (name, value)) in after.cells().enumerate() {
            let old = before.as_ref().filter(|_| stays).and_then(|before| before.value_at(at));
            let value = hash("", [value]);
            if old.map(|old| hash("", [old])) != Some(value) {
                effects.push(Effect::Sets { row, name, value });
            }
        }
    }
    // A VACUUM may renumber a row without a key, so it is followed by its values too.
    let [old_values, new_values] = [&before, &after].map(|version| {
        let version = version.as_ref().filter(|version| version.is_anonymous)?;
        Some(hash(&name, [ValueRef::Null].into_iter().chain(version.cells().map(|(_, value)| value))))
    });
    if old_values != new_values {
        effects.extend(old_values.map(|row| Effect::Deletes { row }));
        effects.extend(new_values.map(|row| Effect::Sets { row, name: EXISTS, value: 0 }));
    }
    effects
}

fn hash<'a>(table: &str, values: impl IntoIterator<Item = ValueRef<'a>>) -> i64 {
    let mut hasher = DefaultHasher::new();
    table.hash(&mut hasher);
    for value in values {
        match value {
            ValueRef::Null => 0.hash(&mut hasher),
            ValueRef::Integer(integer) => (1, integer).hash(&mut hasher),
            // SQLite may report a whole number in a column of reals as an integer.
            ValueRef::Real(real) if real as i64 as f64 == real => (1, real as i64).hash(&mut hasher),
            ValueRef::Real(real) => (2, real.to_bits()).hash(&mut hasher),
            ValueRef::Text(text) => (3, text).hash(&mut hasher),
            ValueRef::Blob(blob) => (4, blob).hash(&mut hasher),
        }
    }
    hasher.finish() as i64
}
