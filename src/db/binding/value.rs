//! Values and results as SQLite returns them.

use std::time::Duration;

pub use rusqlite::types::ValueRef;

use crate::SqlError;
use crate::reads::read_memory::Refusal;

/// The three names under which SQL can refer to the rowid. A column with one of these names hides that name.
pub const ROWID_NAMES: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// A value that outlives its row. Text is stored as bytes, because SQLite doesn't check that it is UTF-8.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Value {
    /// Borrows the value.
    pub fn borrow(&self) -> ValueRef<'_> {
        match self {
            Value::Null => ValueRef::Null,
            Value::Integer(integer) => ValueRef::Integer(*integer),
            Value::Real(real) => ValueRef::Real(*real),
            Value::Text(text) => ValueRef::Text(text),
            Value::Blob(blob) => ValueRef::Blob(blob),
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(integer) => Value::Integer(integer),
            ValueRef::Real(real) => Value::Real(real),
            ValueRef::Text(text) => Value::Text(text.to_vec()),
            ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
        }
    }
}

/// Description of a result's columns, known before the first row. All vectors have one item per column.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Columns {
    pub names: Vec<String>,
    /// The declared type as `sqlite3_column_decltype` returns it; empty if the column has none.
    pub decltypes: Vec<String>,
    /// The table that the column comes from, by its real name and not its alias (`sqlite3_column_table_name`). `None`
    /// for an expression.
    pub tables: Vec<Option<String>>,
}

/// Result of one statement of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult {
    /// A statement that succeeded and returns no rows: a write, or a read that was sent to `/db/execute`.
    Write { last_insert_id: i64, rows_affected: i64, elapsed: Duration },
    /// Rows of a RETURNING clause, or of a read in /db/request.
    Rows { columns: Box<Columns>, rows: Vec<Vec<Value>>, elapsed: Duration, is_read: bool },
    /// The statement failed. The text is SQLite's or rqlite's.
    Error(SqlError),
    /// A read failed. The text is SQLite's or rqlite's.
    ReadError(SqlError),
}

impl StatementResult {
    /// Returns how long the statement has run. That isn't known if it has failed.
    pub fn elapsed(&self) -> Option<Duration> {
        match self {
            Self::Write { elapsed, .. } | Self::Rows { elapsed, .. } => Some(*elapsed),
            Self::Error(_) | Self::ReadError(_) => None,
        }
    }
}

/// Receives the results of reads row by row, while SQLite produces them.
pub trait RowSink: Send {
    /// Called when a result begins.
    fn begin(&mut self, columns: &Columns);
    /// Called with the next row. An error ends the statement; its text is for the client.
    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String>;
    /// Called when the result is complete.
    fn end(&mut self, elapsed: Duration);
    /// Called when the statement failed, before or after its first row.
    fn error(&mut self, text: &str);
    /// Called instead of [`RowSink::error`] when the failure has an SQLite error code. `text` is rqlite's wording of
    /// the error.
    fn fail(&mut self, _error: &SqlError, text: &str) {
        self.error(text);
    }
    /// Called instead of [`RowSink::error`] when the statement didn't get the memory that it needs.
    fn refuse(&mut self, refusal: Refusal) {
        self.error(&refusal.to_string());
    }
    /// Number of bytes that the client hasn't taken yet. The reader pauses when there are enough.
    fn buffered(&self) -> usize;
}
