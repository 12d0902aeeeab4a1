//! Follows tables and columns through the renames in a replay, so that a change counts also under their earlier names.

use std::collections::{BTreeMap, BTreeSet};

use rqlite_base::sql::TableDefinition;
use rqlite_db::capture::SCHEMA_TABLE;
use rqlite_db::changes::{Change, Kind, Value};

/// The renames since a replay has begun, by the present name of each table. All names are in lower case.
#[derive(Default)]
pub struct Renames(BTreeMap<String, Earlier>);

#[derive(Clone, Default)]
struct Earlier {
    /// The other names that the table has had.
    names: BTreeSet<String>,
    /// The first name of each renamed column, by its present name. It is empty for a column that was added.
    columns: BTreeMap<String, String>,
}

/// A table gets a name, because it is created or renamed. The names are in lower case.
pub(super) struct Naming {
    pub old_name: Option<String>,
    pub name: String,
}

/// A table's row in `sqlite_schema`.
struct Definition {
    name: String,
    columns: Vec<String>,
}

impl Renames {
    /// Takes the next change of the replay. Returns it under the present names, and then under the earlier ones. A change
    /// of the schema is returned only if it gives a table a name that it has never had.
    pub fn follow(&mut self, change: Change) -> Vec<Change> {
        if change.table == SCHEMA_TABLE {
            let is_new_name = Naming::of(&change).is_some_and(|Naming { old_name, name }| {
                !old_name.and_then(|old| self.0.get(&old)).is_some_and(|earlier| earlier.names.contains(&name))
            });
            match (Definition::of(&change.before), Definition::of(&change.after)) {
                (Some(old), Some(new)) => self.alter(old, new),
                // `CREATE TABLE` fills in an empty row.
                (None, Some(created)) => _ = self.0.remove(&created.name),
                (_, None) => {}
            }
            return Vec::from_iter(is_new_name.then_some(change));
        }
        let Some(earlier) = self.0.get(&change.table.to_ascii_lowercase()) else { return vec![change] };
        let first_name = |name: &String| earlier.columns.get(&name.to_ascii_lowercase()).unwrap_or(name).clone();
        let mut spellings = vec![change.columns.clone(), change.columns.iter().map(first_name).collect()];
        spellings.dedup();
        let mut changes = Vec::new();
        for table in [&change.table].into_iter().chain(&earlier.names) {
            let under =
                |columns: &Vec<String>| Change { table: table.clone(), columns: columns.clone(), ..change.clone() };
            changes.extend(spellings.iter().map(under));
        }
        changes
    }

    /// Returns the columns that have got their name since the replay has begun, each after the name of its table.
    pub fn new_columns(&self) -> Vec<[String; 2]> {
        let columns = self.0.iter().flat_map(|(table, earlier)| earlier.columns.keys().map(move |name| [table, name]));
        columns.map(|names| names.map(String::clone)).collect()
    }

    fn alter(&mut self, old: Definition, new: Definition) {
        let mut earlier = self.0.get(&old.name).cloned().unwrap_or_default();
        // With another number of columns, one was added or dropped, and none was renamed.
        let is_rename = old.columns.len() == new.columns.len();
        let first_name = |(at, name): (usize, &String)| {
            let last = if is_rename { Some(&old.columns[at]) } else { old.columns.iter().find(|old| *old == name) };
            (name.clone(), last.map(|last| earlier.columns.get(last).unwrap_or(last).clone()).unwrap_or_default())
        };
        earlier.columns = new.columns.iter().enumerate().map(first_name).filter(|(now, first)| now != first).collect();
        // The old name keeps its entry, because an undo may swap two names in one statement.
        earlier.names.insert(old.name);
        earlier.names.remove(&new.name);
        self.0.insert(new.name, earlier);
    }
}

impl Naming {
    pub(super) fn of(change: &Change) -> Option<Self> {
        if change.table != SCHEMA_TABLE {
            return None;
        }
        let name = Definition::of(&change.after)?.name;
        let old_name = Definition::of(&change.before).map(|old| old.name);
        (old_name.as_ref() != Some(&name)).then_some(Self { old_name, name })
    }
}

impl Definition {
    fn of(row: &[Value]) -> Option<Self> {
        let text = |at: usize| match &row.get(at)?.kind {
            Some(Kind::Text(text)) => Some(String::from_utf8_lossy(text).to_ascii_lowercase()),
            _ => None,
        };
        let [kind, name, sql] = [0, 1, 4].map(text);
        (kind? == "table").then_some(Self { name: name?, columns: TableDefinition(&sql?).columns() })
    }
}
