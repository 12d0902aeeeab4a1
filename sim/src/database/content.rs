//! Hashes of what a database contains.
//!
//! They cover the schema and every row, but nothing of the physical layout. Nodes that applied the same entries must
//! have the same hashes, whatever happened to their caches, checkpoints and processes in between.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result};

use crate::world::trace::{HASH_START, fold};

/// Hashes of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Content {
    /// Hash of the schema and all rows with their rowids.
    pub hash: u64,
    /// Hash of the schema and all rows in order, without hidden rowids. A rowid counts only if it is a declared column,
    /// because an SQL dump and VACUUM don't keep hidden rowids.
    pub without_rowids: u64,
}

/// Hashes a database.
pub fn of(connection: &Connection) -> Result<Content> {
    let (schema, tables) = schema(connection)?;
    let tables = tables.iter().map(|table| Ok(Rows::of(table).read_on(connection, table)?.content));
    Ok(together(schema, tables.collect::<Result<Vec<_>>>()?))
}

/// Returns [`Content::hash`] of a database.
pub fn hash(connection: &Connection) -> Result<u64> {
    of(connection).map(|content| content.hash)
}

/// Combines the hash of a database's `schema` and the hashes of its `tables` into the hashes of the whole database.
pub(super) fn together(schema: u64, tables: impl IntoIterator<Item = Content>) -> Content {
    let start = Content { hash: schema, without_rowids: schema };
    tables.into_iter().fold(start, |whole, table| Content {
        hash: fold(whole.hash, &table.hash.to_le_bytes()),
        without_rowids: fold(whole.without_rowids, &table.without_rowids.to_le_bytes()),
    })
}

/// The hashes and the position of the rows of a table that were read so far.
#[derive(Clone, Copy)]
pub(super) struct Rows {
    pub content: Content,
    pub count: u64,
    /// The last rowid. `None`: there are no rows, or they have no rowids.
    pub last: Option<i64>,
    pub have_rowids: bool,
    /// The name by which the rowid can be selected. Empty until the first rows are read.
    rowid: &'static str,
}

impl Rows {
    /// Returns the state before any row of the table `name` was read.
    pub fn of(name: &str) -> Self {
        let name = fold(HASH_START, name.as_bytes());
        let content = Content { hash: name, without_rowids: name };
        Self { content, count: 0, last: None, have_rowids: true, rowid: "" }
    }

    /// Returns a name for the rowid that no column hides, or `None` if the table was created WITHOUT ROWID.
    fn rowid(&mut self, connection: &Connection, table: &str) -> Result<Option<&'static str>> {
        if self.rowid.is_empty() {
            let columns = connection.prepare(&format!("SELECT * FROM {}", quoted(table)))?;
            self.rowid =
                ["rowid", "oid"].into_iter().find(|name| columns.column_index(name).is_err()).unwrap_or("_rowid_");
            // Ask the schema. A cached statement that selects the rowid may be from an earlier table with this name.
            self.have_rowids = connection.column_exists(Some("main"), table, self.rowid)?;
        }
        Ok(self.have_rowids.then_some(self.rowid))
    }

    /// Reads the rows after the last one that was read, and adds them to the hashes.
    pub fn read_on(mut self, connection: &Connection, table: &str) -> Result<Self> {
        let rowid = self.rowid(connection, table)?;
        let table = quoted(table);
        let (sql, first) = match rowid {
            Some(rowid) => (format!("SELECT {rowid}, * FROM {table} WHERE {rowid} > ? ORDER BY {rowid}"), 1),
            None => (format!("SELECT * FROM {table} WHERE ? < 0"), 0),
        };
        let mut statement = connection.prepare_cached(&sql)?;
        let mut rows = statement.query([self.last.unwrap_or(i64::MIN)])?;
        while let Some(row) = rows.next()? {
            let mut of_row = HASH_START;
            for column in first..row.as_ref().column_count() {
                of_row = value(of_row, row.get_ref(column)?);
            }
            self.content.without_rowids = fold(self.content.without_rowids, &of_row.to_le_bytes());
            if self.have_rowids {
                let rowid = row.get(0)?;
                of_row = value(of_row, ValueRef::Integer(rowid));
                self.last = Some(rowid);
            }
            self.content.hash = fold(self.content.hash, &of_row.to_le_bytes());
            self.count += 1;
        }
        Ok(self)
    }
}

/// Returns the hash of the whole schema, and the names of all tables that hold rows.
pub(super) fn schema(connection: &Connection) -> Result<(u64, Vec<String>)> {
    // Cache the statements of this module. They run on each node after each entry, and SQLite takes longer to prepare
    // them than to run them.
    connection.set_prepared_statement_cache_capacity(160);
    let mut hash = HASH_START;
    let mut tables = Vec::new();
    let mut statement = connection
        .prepare_cached("SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY type, name, tbl_name")?;
    let mut schema = statement.query([])?;
    while let Some(row) = schema.next()? {
        for column in 0..4 {
            hash = value(hash, row.get_ref(column)?);
        }
        let sql = row.get_ref(3)?.as_bytes().unwrap_or_default();
        if row.get_ref(0)?.as_bytes() == Ok(b"table") && !sql.starts_with(b"CREATE VIRTUAL") {
            tables.push(row.get(1)?);
        }
    }
    Ok((hash, tables))
}

fn value(hash: u64, value: ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Null => fold(hash ^ 1, b""),
        ValueRef::Integer(integer) => fold(hash ^ 2, &integer.to_le_bytes()),
        ValueRef::Real(real) => fold(hash ^ 3, &real.to_le_bytes()),
        ValueRef::Text(text) => fold(hash ^ 4, text),
        ValueRef::Blob(blob) => fold(hash ^ 5, blob),
    }
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
