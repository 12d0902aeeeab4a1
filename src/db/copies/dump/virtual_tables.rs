//! Decides how a dump restores virtual tables, and the shadow tables in which they keep their data.
//!
//! As in rqlite's dumps, `CREATE VIRTUAL TABLE` lets the module create the shadow tables, and the dump then replaces
//! their rows. That needs a module that works, and whose tables are known. Any other virtual table is inserted directly
//! into the schema, as the sqlite3 shell does it, and its shadow tables are dumped as ordinary tables. rqlite refuses
//! that form.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::shadows::owner;

use super::literal::write_text;
use super::schema::{Kind, Object, key, pragma, query};
use crate::SqlError;
use crate::binding::connection::Connection;
use rqlite_base::sql::{VirtualTable, identifier_bytes, words};

/// SQLite's modules that have shadow tables.
const STORING_MODULES: [&str; 6] = ["fts3", "fts4", "fts5", "geopoly", "rtree", "rtree_i32"];

/// How the virtual tables of a dump are restored. All names are [keys](key).
#[derive(Default)]
pub(crate) struct VirtualTables {
    /// The virtual tables that are inserted directly into the schema.
    inserted: BTreeSet<String>,
    /// The shadow tables of the other virtual tables, and whether the module is certain to create them.
    shadows: BTreeMap<String, bool>,
    /// The virtual tables whose module may read other tables or views when it creates them, and their shadow tables.
    late: BTreeSet<String>,
}

impl VirtualTables {
    pub(crate) fn read(connection: &Connection, objects: &[Object]) -> Result<Self, SqlError> {
        let mut owned = Vec::new();
        for table in objects.iter().filter(|object| object.kind == Kind::Table) {
            owned.extend(owner(&connection.raw, "main", &table.name)?.map(|owner| (key(&table.name), owner)));
        }
        let mut tables = Self::default();
        for object in objects.iter().filter(|object| object.kind == Kind::Virtual) {
            let name = key(&object.name);
            let shadows: Vec<_> = owned.iter().filter(|(_, owner)| owner.name.eq_ignore_ascii_case(&name)).collect();
            let sql = str::from_utf8(&object.sql).unwrap_or_default();
            let are_known = shadows.iter().all(|(_, owner)| owner.is_certain);
            let Some(definition) = VirtualTable::of(sql).filter(|it| are_known && works(connection, object, it)) else {
                tables.inserted.insert(name);
                continue;
            };
            let is_late = reads_other_tables(&definition);
            // The application's own content table may have the name of a shadow table.
            for (shadow, _) in shadows.into_iter().filter(|(shadow, _)| definition.source() != Some(shadow.as_str())) {
                let suffix = shadow.rsplit('_').next().unwrap_or_default();
                tables.shadows.insert(shadow.clone(), is_always_created(&definition, sql, suffix));
                tables.late.extend(is_late.then(|| shadow.clone()));
            }
            tables.late.extend(is_late.then_some(name));
        }
        Ok(tables)
    }

    /// Whether the dump needs `PRAGMA writable_schema` for a virtual table.
    pub(crate) fn writes_schema(&self) -> bool {
        !self.inserted.is_empty()
    }

    /// Whether a table has to come after all other tables and the views.
    pub(crate) fn is_late(&self, object: &Object) -> bool {
        object.kind != Kind::IndexOrTrigger && self.late.contains(&key(&object.name))
    }

    /// Returns the statements after which `object` exists. A table has no rows then.
    pub(crate) fn creation(&self, object: &Object) -> Vec<u8> {
        if object.kind == Kind::Virtual && self.inserted.contains(&key(&object.name)) {
            return insertion(object);
        }
        let Some(&is_always_created) = self.shadows.get(&key(&object.table)) else { return object.statement() };
        let mut text = if is_always_created && object.kind == Kind::Table { Vec::new() } else { unless_there(object) };
        if object.kind == Kind::Table {
            text.extend([b"DELETE FROM ", &identifier_bytes(&object.name)[..], b";\n"].concat());
        }
        text
    }
}

/// Whether the module accepts a virtual table. A file from another program can have one whose module or tokenizer is
/// missing here.
fn works(connection: &Connection, table: &Object, definition: &VirtualTable) -> bool {
    // FTS5 looks for its tokenizer only when it creates a table, and when it has a text to split.
    let search = [b"SELECT rowid FROM ", &identifier_bytes(&table.name)[..], b"('word') LIMIT 1"].concat();
    pragma(connection, "table_info", &table.name).is_ok()
        && (definition.module != "fts5" || query(connection, &search).is_ok())
}

/// Whether creating a virtual table may need other tables. FTS4 can take its columns from its content table, and the
/// module of an extension may do anything.
fn reads_other_tables(definition: &VirtualTable) -> bool {
    match definition.module.as_str() {
        "fts4" => definition.source().is_some(),
        "dbstat" | "fts3tokenize" | "fts4aux" | "fts5vocab" => false,
        module => !STORING_MODULES.contains(&module),
    }
}

/// Whether the statement `sql` is certain to create the shadow table with this suffix.
fn is_always_created(definition: &VirtualTable, sql: &str, suffix: &str) -> bool {
    match (definition.module.as_str(), suffix) {
        // FTS3 creates its `stat` only for the commands `merge` and `automerge`.
        ("fts3", "docsize" | "stat") => false,
        (_, "content") if definition.content().is_some() => false,
        (_, "docsize") if words(sql).any(|word| word.is("COLUMNSIZE") || word.is("MATCHINFO")) => false,
        (module, _) => STORING_MODULES.contains(&module),
    }
}

/// Returns a statement that creates a table or an index, unless a module has already done so.
fn unless_there(object: &Object) -> Vec<u8> {
    let statement = object.statement();
    // SQLite stores these words in capitals, and leaves out an `IF NOT EXISTS`.
    let changed = ["CREATE TABLE ", "CREATE INDEX ", "CREATE UNIQUE INDEX "].into_iter().find_map(|start| {
        Some([start.as_bytes(), b"IF NOT EXISTS ", statement.strip_prefix(start.as_bytes())?].concat())
    });
    changed.unwrap_or(statement)
}

/// Returns the statement that inserts a virtual table directly into the schema.
fn insertion(table: &Object) -> Vec<u8> {
    let mut text = b"INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table',".to_vec();
    for (value, end) in [(&table.name, ","), (&table.name, ",0,"), (&table.sql, ");\n")] {
        write_text(value, &mut text);
        text.extend(end.bytes());
    }
    text
}
