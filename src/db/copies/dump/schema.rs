//! Reads the objects of a database from `sqlite_schema`.

use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::statement::Statement;
use crate::binding::value::Value;
use rqlite_base::sql::{Splitter, identifier_bytes};

/// A row of `sqlite_schema`.
pub(crate) struct Object {
    pub kind: Kind,
    pub name: Vec<u8>,
    /// For an index or a trigger: its table, spelled as in its statement. For other objects: their own name.
    pub table: Vec<u8>,
    pub sql: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// An ordinary table, or a shadow table, in which a virtual table keeps its data.
    Table,
    Virtual,
    /// `sqlite_sequence`, with the counters of AUTOINCREMENT.
    Sequence,
    /// `sqlite_stat1`.
    Statistics,
    /// Another table named `sqlite_%`. It can be created only with `writable_schema`.
    Reserved,
    View,
    IndexOrTrigger,
}

/// Returns everything that a dump can contain, in the order of creation. The samples in `sqlite_stat4` and its
/// predecessors are left out: most builds of SQLite don't have these tables, and would refuse the dump.
pub(crate) fn objects(connection: &Connection) -> Result<Vec<Object>, SqlError> {
    let sql = b"SELECT type, name, tbl_name, sql, coalesce(rootpage, 0) FROM sqlite_schema \
                WHERE sql NOT NULL AND NOT (type = 'table' AND name GLOB 'sqlite_stat[2-4]') ORDER BY rowid";
    let object = |row: Vec<Value>| {
        let kind = match (bytes(&row[0]), bytes(&row[1])) {
            (b"table", _) if row[4] == Value::Integer(0) => Kind::Virtual,
            (b"table", b"sqlite_sequence") => Kind::Sequence,
            (b"table", b"sqlite_stat1") => Kind::Statistics,
            (b"table", name) if name.to_ascii_lowercase().starts_with(b"sqlite_") => Kind::Reserved,
            (b"table", _) => Kind::Table,
            (b"view", _) => Kind::View,
            _ => Kind::IndexOrTrigger,
        };
        let [name, table, sql] = [1, 2, 3].map(|column| bytes(&row[column]).to_vec());
        Object { kind, name, table, sql }
    };
    Ok(query(connection, sql)?.into_iter().map(object).collect())
}

impl Object {
    /// Returns the statement that creates the object, with a semicolon and a line break.
    ///
    /// The stored text may end inside a comment, which has to be closed first.
    pub(crate) fn statement(&self) -> Vec<u8> {
        let ended = [";", "\n;", "*/;"].into_iter().find_map(|end| {
            let mut splitter = Splitter::default();
            splitter.push(&self.sql);
            splitter.push(end.as_bytes());
            Some([splitter.next_statement()?, b"\n"].concat())
        });
        ended.unwrap_or_else(|| [&self.sql[..], b";\n"].concat())
    }
}

/// Returns the rows of the pragma `name` for `table`. This uses a PRAGMA statement, because the table-valued function
/// of a pragma could be hidden by a table of the same name.
pub(crate) fn pragma(connection: &Connection, name: &str, table: &[u8]) -> Result<Vec<Vec<Value>>, SqlError> {
    query(connection, &[b"PRAGMA ", name.as_bytes(), b"(", &identifier_bytes(table), b")"].concat())
}

/// Returns all rows of a query about the schema.
pub(crate) fn query(connection: &Connection, sql: &[u8]) -> Result<Vec<Vec<Value>>, SqlError> {
    let mut statement = prepare(connection, sql)?;
    let mut rows = Vec::new();
    while statement.step()? {
        rows.push((0..statement.column_count()).map(|n| statement.value(n).into()).collect());
    }
    Ok(rows)
}

pub(crate) fn prepare(connection: &Connection, sql: &[u8]) -> Result<Statement, SqlError> {
    let (prepared, _) = connection.authorizer.internally(|| connection.prepare_bytes(sql, 0))?;
    Ok(prepared.statement.expect("a query is a statement"))
}

/// Returns the bytes of a string or a blob, and an empty slice for other values.
pub(crate) fn bytes(value: &Value) -> &[u8] {
    match value {
        Value::Text(bytes) | Value::Blob(bytes) => bytes,
        _ => &[],
    }
}

/// Returns a name in the form in which it is compared. As in SQLite, the case of ASCII letters doesn't matter.
pub(crate) fn key(name: &[u8]) -> String {
    String::from_utf8_lossy(name).to_ascii_lowercase()
}
