//! Describes the schema of a state, and builds pieces of SQL that refer to its tables.

use std::collections::BTreeMap;

use super::{all, fingerprint, list};
use rqlite_base::sql::{VirtualTable, identifier, words};

/// The name under which a state is attached to the connection.
pub(super) type State = &'static str;

/// A row of `sqlite_schema`.
#[derive(Clone, Debug)]
pub(super) struct Object {
    pub kind: String,
    pub name: String,
    /// The table or view that it belongs to.
    pub table: String,
    /// Empty for the index of a constraint.
    pub sql: String,
    pub root: u32,
    /// If `table` is a shadow table: the virtual table that keeps its data in it.
    pub owner: Option<String>,
    /// A virtual table of an unknown module that may keep its data in `table`, to judge by their names.
    pub possible_owner: Option<String>,
}

/// Identifies an object. Triggers have a namespace of their own, and all other objects share one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub is_trigger: bool,
    /// In lower case.
    name: String,
}

impl Key {
    /// Returns the key of the table, view or index with this name.
    pub(super) fn named(name: &str) -> Self {
        Self { is_trigger: false, name: name.to_ascii_lowercase() }
    }
}

/// The objects of a state in the order of `sqlite_schema`, without SQLite's own tables.
#[derive(Default)]
pub(super) struct Schema {
    pub objects: Vec<Object>,
    positions: BTreeMap<Key, usize>,
}

/// A table in one state.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub state: State,
    pub name: String,
    /// The columns that can be written.
    pub columns: Vec<String>,
    /// The columns that form a row's *place*, under which it is stored: the rowid, or the primary key of a table
    /// WITHOUT ROWID.
    pub place: Vec<KeyColumn>,
    pub has_rowid: bool,
    /// Whether the rowid is hidden, which means that no column is an alias for it. Clients don't rely on such a rowid,
    /// so the undo may give a row another one.
    pub hides_rowid: bool,
    /// The primary key of a table with a hidden rowid. Empty if there is none.
    pub key: Vec<KeyColumn>,
    pub is_virtual: bool,
    /// Whether the table has another definition in this state than before the write. `columns` then lists the columns
    /// of the old definition.
    pub is_redefined: bool,
    /// The `columns` that the table lacks in this state, each with the SQL expression that is used for its values
    /// instead.
    pub absent: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct KeyColumn {
    pub name: String,
    pub collation: String,
}

/// A row of `PRAGMA table_xinfo`.
pub(super) struct Column {
    pub name: String,
    pub declared: String,
    pub default: Option<String>,
    pub key_position: i64,
    /// 1: hidden by a virtual table. 2 and 3: generated.
    pub hidden: i64,
}

impl Object {
    pub(super) fn key(&self) -> Key {
        Key { is_trigger: self.kind == "trigger", name: self.name.to_ascii_lowercase() }
    }

    pub(super) fn is_table(&self) -> bool {
        self.kind == "table"
    }

    /// Whether it is a table with pages of its own.
    pub(super) fn is_stored(&self) -> bool {
        self.is_table() && self.root > 0
    }

    pub(super) fn is_on(&self, table: &str) -> bool {
        self.table.eq_ignore_ascii_case(table)
    }

    /// Whether the object's SQL contains `name` as a word that may be an identifier.
    pub(super) fn mentions(&self, name: &str) -> bool {
        words(&self.sql).any(|word| word.name().is_some_and(|word| word.eq_ignore_ascii_case(name)))
    }

    /// For a full-text index that doesn't store its texts, returns the table or view that has them, or an empty name if
    /// the index is contentless. Returns `None` for all other objects.
    pub(super) fn content(&self) -> Option<String> {
        VirtualTable::of(&self.sql)?.content().map(String::from)
    }
}

/// The root page isn't compared.
impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        (&self.kind, &self.name, &self.sql) == (&other.kind, &other.name, &other.sql) && self.is_on(&other.table)
    }
}

impl Schema {
    pub(super) fn get(&self, key: &Key) -> Option<&Object> {
        self.positions.get(key).map(|at| &self.objects[*at])
    }

    /// Returns the table, view or index with this name.
    pub(super) fn named(&self, name: &str) -> Option<&Object> {
        self.get(&Key::named(name))
    }

    pub(super) fn table(&self, name: &str) -> Option<&Object> {
        self.named(name).filter(|object| object.is_table())
    }

    pub(super) fn has(&self, object: &Object) -> bool {
        self.get(&object.key()) == Some(object)
    }

    /// Returns the tables of which `owner` is the [`Object::possible_owner`].
    pub(super) fn possible_shadows(&self, owner: &str) -> Vec<&Object> {
        let is_possible =
            |object: &&Object| object.possible_owner.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(owner));
        self.objects.iter().filter(|object| object.is_table()).filter(is_possible).collect()
    }

    /// Returns the tables in which the virtual table `owner` keeps its data.
    pub(super) fn shadows(&self, owner: &str) -> Vec<&Object> {
        let is_shadow = |object: &&Object| object.owner.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(owner));
        self.objects.iter().filter(|object| object.is_table()).filter(is_shadow).collect()
    }

    /// Returns the names of the *feeders* of a virtual table: the tables whose writes reach it, either because they are
    /// its content table or through triggers.
    pub(super) fn feeders(&self, index: &Object) -> Vec<&str> {
        let mut sources: Vec<&Object> = index.content().and_then(|name| self.named(&name)).into_iter().collect();
        let is_feeding = |object: &&Object| object.kind == "trigger" && object.mentions(&index.name);
        sources.extend(self.objects.iter().filter(is_feeding).filter_map(|trigger| self.named(&trigger.table)));
        let mut at = 0;
        while let Some(source) = sources.get(at).copied() {
            let named =
                words(&source.sql).filter(|_| source.kind == "view").filter_map(|word| self.named(&word.name()?));
            sources.extend(named.filter(|object| !sources.contains(object)).collect::<Vec<_>>());
            at += 1;
        }
        sources.into_iter().filter(|source| source.is_stored()).map(|source| &*source.name).collect()
    }
}

impl FromIterator<Object> for Schema {
    fn from_iter<I: IntoIterator<Item = Object>>(objects: I) -> Self {
        let objects = Vec::from_iter(objects);
        Self { positions: objects.iter().enumerate().map(|(at, object)| (object.key(), at)).collect(), objects }
    }
}

impl KeyColumn {
    pub(super) fn of(&self, alias: &str) -> String {
        column(alias, &self.name)
    }

    /// Returns the column with its collation, so that a comparison can use the key's index.
    pub(super) fn collated(&self, alias: &str) -> String {
        format!("{} COLLATE {}", self.of(alias), identifier(&self.collation))
    }
}

pub(super) fn column(alias: &str, name: &str) -> String {
    format!("{alias}.{}", identifier(name))
}

impl Table {
    /// Returns the table's qualified name on the connection to which all states are attached.
    pub(super) fn path(&self) -> String {
        column(self.state, &self.name)
    }

    /// Returns the table's qualified name in the statements of a plan, which run on `main`.
    pub(super) fn on_node(&self) -> String {
        column("main", &self.name)
    }

    pub(super) fn values(&self, alias: &str) -> Vec<String> {
        (0..self.columns.len()).map(|position| self.value(alias, position)).collect()
    }

    pub(super) fn value(&self, alias: &str, position: usize) -> String {
        let name = &self.columns[position];
        self.absent
            .iter()
            .find(|(absent, _)| absent == name)
            .map_or_else(|| column(alias, name), |(_, value)| value.clone())
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|own| own.eq_ignore_ascii_case(name))
    }

    /// Returns the `names` that aren't among the table's columns.
    pub(super) fn lacks(&self, names: &[String]) -> Vec<String> {
        names.iter().filter(|name| self.position(name).is_none()).cloned().collect()
    }

    /// Whether it identifies its rows in the same way as `other`.
    pub(super) fn has_key_of(&self, other: &Table) -> bool {
        self.place == other.place
            && self.key == other.key
            && self.has_rowid == other.has_rowid
            && self.hides_rowid == other.hides_rowid
    }

    pub(super) fn print(&self, alias: &str) -> String {
        fingerprint::of(self.values(alias))
    }

    pub(super) fn place(&self, alias: &str) -> String {
        list(self.place.iter().map(|part| part.of(alias)))
    }

    /// Returns the condition that a join has found the row `alias`.
    pub(super) fn is_found(&self, alias: &str) -> String {
        format!("{} NOT NULL", self.place[0].of(alias))
    }

    /// Returns the condition that finds the row `alias` at the place in the columns `prefix0`, `prefix1` and so on.
    pub(super) fn is_at(&self, alias: &str, prefix: &str) -> String {
        self.is_placed(alias, (0..).map(|number| format!("{prefix}{number}")))
    }

    /// Returns the condition that finds the row `alias` at the same place as the row `other_alias` of `other`.
    pub(super) fn is_beside(&self, alias: &str, other: &Table, other_alias: &str) -> String {
        self.is_placed(alias, other.place.iter().map(|part| part.of(other_alias)))
    }

    fn is_placed(&self, alias: &str, values: impl Iterator<Item = String>) -> String {
        let own = |part: &KeyColumn| if self.has_rowid { part.of(alias) } else { part.collated(alias) };
        all(self.place.iter().zip(values).map(|(part, value)| match self.is_virtual {
            // A module makes the comparison itself, and sqlite-vec takes NULL for 0.
            true => format!("{value} NOT NULL AND {}={value}", own(part)),
            false => format!("{}={value}", own(part)),
        }))
    }

    /// The reverse of [`Self::is_at`]: returns the condition that finds the row of a scratch table whose columns
    /// `prefix0` and so on hold the place of the row `alias`.
    pub(super) fn is_noted(&self, alias: &str, prefix: &str) -> String {
        // The unary `+` removes the column's affinity. With that affinity, SQLite wouldn't use the index of the scratch
        // table.
        all(self.place.iter().enumerate().map(|(number, part)| format!("{prefix}{number}=+{}", part.of(alias))))
    }

    /// Returns the condition that the row `alias` is *anonymous*: only its hidden rowid identifies it, because the
    /// table has no primary key, or the row has a NULL in that key.
    pub(super) fn is_anonymous(&self, alias: &str) -> String {
        match &self.key[..] {
            [] => self.hides_rowid.to_string(),
            key => format!("(NOT {})", all(key.iter().map(|part| format!("{} NOT NULL", part.of(alias))))),
        }
    }

    /// Returns the condition that the row `alias` is the same row as `other_alias` of `other`, which is this table in
    /// another state. Rows are matched by their primary key if they have one, and otherwise by their place.
    pub(super) fn is_same(&self, alias: &str, other: &Table, other_alias: &str) -> String {
        if self.key.is_empty() {
            return self.is_beside(alias, other, other_alias);
        }
        let parts = self.key.iter().zip(&other.key);
        let same_key = all(parts.map(|(own, other)| format!("{}={}", own.collated("keyed"), other.of(other_alias))));
        let by_key = format!("(SELECT {} FROM {} keyed WHERE {same_key})", self.place("keyed"), self.path());
        let is_anonymous = other.is_anonymous(other_alias);
        let rowid = other.place(other_alias);
        format!(
            "({}=iif({is_anonymous},{rowid},{by_key}) AND {}={is_anonymous})",
            self.place(alias),
            self.is_anonymous(alias)
        )
    }
}
