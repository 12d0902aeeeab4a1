//! A summary of all tables of a database. With summaries, two databases can be compared without both existing at the
//! same time.
//!
//! Each column has a checksum of its own. A comparison can therefore show, for example, that only a column of
//! timestamps differs, and that everything else is equal.

use std::collections::{BTreeMap, BTreeSet};

use crc32c::crc32c_append;
use rusqlite::types::ValueRef;

use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::statement::Statement;
use rqlite_base::sql::identifier_bytes;

/// Selects the schema without the statistics of the query planner. Before v10.10.2, rqlite updated those on each node
/// separately, outside of its log, so a replay can't reproduce them.
const SCHEMA: &[u8] = b"SELECT tbl_name, type = 'table' AND rootpage > 0, sql FROM main.sqlite_schema \
                        WHERE name NOT LIKE 'sqlite\\_stat%' ESCAPE '\\' ORDER BY type, name";

/// Values in the header of the file that an application sets.
const PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// The tables and views of a database, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents(BTreeMap<String, Table>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Table {
    /// Checksum of the statements that create it, its indexes and its triggers.
    definition: u32,
    rows: u64,
    /// The rowid and each column that isn't generated, with the checksum of its values in the order of the rows.
    columns: Vec<(String, u32)>,
}

/// How a table differs between two databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    OnlyInFirst,
    OnlyInSecond,
    Definition,
    Rows {
        first: u64,
        second: u64,
    },
    /// Both tables have the same number of rows, but these columns have different values.
    Columns(BTreeSet<String>),
}

impl Contents {
    /// Reads all rows of the main database.
    pub(super) fn read(connection: &Connection) -> Result<Self, SqlError> {
        let mut tables = BTreeMap::<String, Table>::new();
        let mut schema = prepare(connection, SCHEMA)?;
        while schema.step()? {
            let name = text(&schema, 0);
            let table = tables.entry(String::from_utf8_lossy(&name).into()).or_default();
            table.definition = add(table.definition, schema.value(2));
            if matches!(schema.value(1), ValueRef::Integer(1)) {
                table.read_rows(connection, &name)?;
            }
        }
        for pragma in PRAGMAS {
            if let Some(value) = connection.pragma(pragma)?.filter(|value| *value != 0) {
                tables.insert(format!("PRAGMA {pragma}"), Table { definition: value as u32, ..Table::default() });
            }
        }
        Ok(Self(tables))
    }

    /// Returns the name of each table, with one checksum of everything in it.
    pub fn checksums(&self) -> impl Iterator<Item = (&str, u32)> {
        self.0.iter().map(|(name, table)| {
            let start = crc32c_append(table.definition, &table.rows.to_le_bytes());
            (
                name.as_str(),
                table.columns.iter().fold(start, |sum, (_, column)| crc32c_append(sum, &column.to_le_bytes())),
            )
        })
    }

    /// Returns the tables that differ between this first database and the `second` one.
    pub fn compare(&self, second: &Self) -> BTreeMap<String, Difference> {
        let difference = |name: &String| match (self.0.get(name), second.0.get(name)) {
            (Some(first), Some(second)) => first.compare(second),
            (Some(_), None) => Some(Difference::OnlyInFirst),
            (None, _) => Some(Difference::OnlyInSecond),
        };
        self.0.keys().chain(second.0.keys()).filter_map(|name| Some((name.clone(), difference(name)?))).collect()
    }
}

impl Table {
    fn read_rows(&mut self, connection: &Connection, name: &[u8]) -> Result<(), SqlError> {
        let name = identifier_bytes(name);
        let mut columns = prepare(connection, &[b"PRAGMA main.table_info(", &name[..], b")"].concat())?;
        let mut list = Vec::new();
        // This fails for a table WITHOUT ROWID.
        if prepare(connection, &[b"SELECT _rowid_ FROM main.", &name[..]].concat()).is_ok() {
            list.push(b"_rowid_".to_vec());
            self.columns.push(("rowid".into(), 0));
        }
        while columns.step()? {
            let column = text(&columns, 1);
            list.push(identifier_bytes(&column));
            self.columns.push((String::from_utf8_lossy(&column).into(), 0));
        }
        let select = [b"SELECT ", &list.join(&b',')[..], b" FROM main.", &name, b" NOT INDEXED"].concat();
        let mut rows = match prepare(connection, &select) {
            // The table's key needs a collation that only the application has, so its rows can't be read. They can be
            // skipped: without that collation, no request can have changed the table either.
            Err(error) if error.message.contains("collation") || error.message.contains("no query solution") => {
                return Ok(());
            }
            rows => rows?,
        };
        while rows.step()? {
            self.rows += 1;
            for (n, (_, sum)) in self.columns.iter_mut().enumerate() {
                *sum = add(*sum, rows.value(n));
            }
        }
        Ok(())
    }

    fn compare(&self, second: &Self) -> Option<Difference> {
        if self.definition != second.definition {
            return Some(Difference::Definition);
        }
        if self.rows != second.rows {
            return Some(Difference::Rows { first: self.rows, second: second.rows });
        }
        let columns = self.columns.iter().zip(&second.columns).filter(|(first, second)| first != second);
        let names: BTreeSet<_> = columns.map(|((name, _), _)| name.clone()).collect();
        (!names.is_empty()).then_some(Difference::Columns(names))
    }
}

fn prepare(connection: &Connection, sql: &[u8]) -> Result<Statement, SqlError> {
    Ok(connection.prepare_bytes(sql, 0)?.0.statement.expect("the text is a statement"))
}

fn text(row: &Statement, column: usize) -> Vec<u8> {
    match row.value(column) {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.to_vec(),
        _ => Vec::new(),
    }
}

/// Adds a value to a checksum, with its type and its length.
fn add(sum: u32, value: ValueRef<'_>) -> u32 {
    let (kind, number, bytes) = match value {
        ValueRef::Null => (0, 0, &[][..]),
        ValueRef::Integer(integer) => (1, integer as u64, &[][..]),
        ValueRef::Real(real) => (2, real.to_bits(), &[][..]),
        ValueRef::Text(bytes) => (3, bytes.len() as u64, bytes),
        ValueRef::Blob(bytes) => (4, bytes.len() as u64, bytes),
    };
    let mut head = [kind; 9];
    head[1..].copy_from_slice(&number.to_le_bytes());
    crc32c_append(crc32c_append(sum, &head), bytes)
}
