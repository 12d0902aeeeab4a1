//! Writes the rows of a table as INSERT statements.
//!
//! A dump preserves rowids even if no column holds them, because full-text indexes and applications refer to rows by
//! their rowids. When the dump is loaded, each row gets the rowid after that of the previous row. Only the INSERT of a
//! row that follows a gap therefore has to state its rowid.

use super::literal::{write_utf16, write_value};
use super::schema::{bytes, pragma, prepare};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::statement::Statement;
use crate::binding::value::{ROWID_NAMES, Value};
use rqlite_base::sql::dump::LENGTH_MAX;
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::sql::identifier_bytes;

/// The names that are needed to read and insert the rows of a table.
pub(crate) struct Table {
    /// The table's name, quoted. The columns are quoted too.
    name: Vec<u8>,
    /// The columns that aren't generated, separated by commas.
    columns: Vec<u8>,
    /// The name under which the rowid can be selected. `None` if the table has no rowid, if a column holds it, or if
    /// columns have taken all its names.
    rowid: Option<&'static str>,
}

/// The rows of a table that are still to be written.
pub(crate) struct Rows {
    values: Statement,
    rowids: Option<Rowids>,
    /// `INSERT INTO "t"`
    insert: Vec<u8>,
    encoding: TextEncoding,
}

struct Rowids {
    /// Selects the rowids. This is a separate statement because a table may already have the maximum number of columns
    /// that a query can return.
    statement: Statement,
    /// `(rowid,"a","b")`
    columns: Vec<u8>,
    /// The rowid that a load gives to the next row.
    next: i64,
}

impl Table {
    pub(crate) fn read(connection: &Connection, name: &[u8]) -> Result<Table, SqlError> {
        let columns = pragma(connection, "table_xinfo", name)?;
        let is_set = |value: &Value| *value != Value::Integer(0);
        let stored: Vec<_> =
            columns.iter().filter(|row| !is_set(&row[6])).map(|row| identifier_bytes(bytes(&row[1]))).collect();
        // Each primary key has an index, except for the one that is the rowid.
        let is_column = columns.iter().any(|row| is_set(&row[5]))
            && !pragma(connection, "index_list", name)?.iter().any(|row| bytes(&row[3]) == b"pk");
        let is_without_rowid = !pragma(connection, "index_info", name)?.is_empty();
        let is_free = |rowid: &&str| !columns.iter().any(|row| bytes(&row[1]).eq_ignore_ascii_case(rowid.as_bytes()));
        let rowid = ROWID_NAMES.into_iter().find(is_free).filter(|_| !is_column && !is_without_rowid);
        Ok(Table { name: identifier_bytes(name), columns: stored.join(&b','), rowid })
    }

    /// Leaves out the rowids. This is for tables whose rowids nothing refers to.
    pub(crate) fn without_rowids(self) -> Table {
        Table { rowid: None, ..self }
    }

    pub(crate) fn rows(&self, connection: &Connection, encoding: TextEncoding) -> Result<Rows, SqlError> {
        // Without NOT INDEXED, SQLite could use a covering index, and return the rows in another order.
        let select = |columns: &[u8]| {
            let prepared = prepare(connection, &[b"SELECT ", columns, b" FROM ", &self.name, b" NOT INDEXED"].concat());
            prepared.map_err(|error| {
                let message = format!("cannot dump table {}: {}", String::from_utf8_lossy(&self.name), error.message);
                SqlError { message, ..error }
            })
        };
        let rowids = match self.rowid {
            Some(rowid) => Some(Rowids {
                statement: select(rowid.as_bytes())?,
                columns: [b"(", rowid.as_bytes(), b",", &self.columns, b")"].concat(),
                next: 1,
            }),
            None => None,
        };
        Ok(Rows {
            values: select(&self.columns)?,
            rowids,
            insert: [b"INSERT INTO ", &self.name[..]].concat(),
            encoding,
        })
    }
}

impl Rows {
    /// Writes the next row. Returns false at the end.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>) -> Result<bool, SqlError> {
        if !self.values.step()? {
            return Ok(false);
        }
        let start = out.len();
        out.extend_from_slice(&self.insert);
        match &mut self.rowids {
            Some(rowids) => rowids.begin_values(out)?,
            None => out.extend_from_slice(b" VALUES("),
        }
        for n in 0..self.values.column_count() {
            if n > 0 {
                out.push(b',');
            }
            match (self.encoding != TextEncoding::Utf8).then(|| self.values.stored_text(n)).flatten() {
                Some(text) => write_utf16(text, self.encoding, out)?,
                None => write_value(self.values.value(n), out),
            }
        }
        out.extend_from_slice(b");\n");
        if out.len() - start > LENGTH_MAX {
            let insert = String::from_utf8_lossy(&self.insert);
            let message = format!("an {insert} would be too long for SQLite; make a binary backup instead");
            return Err(SqlError::generic(message));
        }
        Ok(true)
    }
}

impl Rowids {
    /// Writes the part of the INSERT between the table's name and the value of the first column.
    fn begin_values(&mut self, out: &mut Vec<u8>) -> Result<(), SqlError> {
        let rowid = self.statement.step()?.then(|| self.statement.value(0).as_i64().ok()).flatten();
        let rowid = rowid.ok_or_else(|| SqlError::generic("a row has no rowid"))?;
        if rowid == self.next {
            out.extend_from_slice(b" VALUES(");
        } else {
            out.extend_from_slice(&self.columns);
            out.extend(format!(" VALUES({rowid},").bytes());
        }
        self.next = rowid.saturating_add(1);
        Ok(())
    }
}
