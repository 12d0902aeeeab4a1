//! The table `ops`, to which every operation appends a row with its number. The number of rows and the last row
//! therefore identify a state of the database. Together they are called the state's [`Mark`].

use rusqlite::{Connection, Row};
use serde_json::{Value, json};

use super::execute::{Statement, statement};

/// Number of an operation, unique in a run.
pub type OpId = u64;

/// Identifies a state of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Number of rows in `ops`.
    pub count: i64,
    /// Columns `seq` and `op` of the last row in `ops`.
    pub last: Option<(i64, OpId)>,
}

/// Returns one row that identifies the state of the database (see [`Mark`]), and the sum of all accounts.
pub const MARK: &str = "SELECT (SELECT count(*) FROM ops), (SELECT max(seq) FROM ops),
    (SELECT op FROM ops ORDER BY seq DESC LIMIT 1), (SELECT sum(balance) FROM account)";

/// Returns the mark of the database in many rows, and looks it up again for each row. The answer is too large for all
/// the buffers between node and client together, of which hyper's alone holds 1 MiB. The query is therefore still
/// running while a slow client reads.
pub const MANY_MARKS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 800)
    SELECT (SELECT count(*) FROM ops), (SELECT seq FROM ops WHERE i > 0 ORDER BY seq DESC LIMIT 1),
      (SELECT op FROM ops WHERE i > 0 ORDER BY seq DESC LIMIT 1), hex(zeroblob(1000)) FROM n";

/// The statement that records the operation `op`.
pub fn append(op: OpId) -> Statement {
    statement("INSERT INTO ops(op) VALUES (?)", vec![json!(op)])
}

/// Reads a row that [`MARK`] returned to a client. `None`: `values` isn't such a row.
pub fn mark_in(values: &Value) -> Option<Mark> {
    let count = values.get(0)?.as_i64()?;
    Some(Mark { count, last: values.get(1)?.as_i64().zip(values.get(2)?.as_u64()) })
}

/// Reads the mark of a database.
pub fn mark(connection: &Connection) -> rusqlite::Result<Mark> {
    let mark = |row: &Row<'_>| {
        let seq: Option<i64> = row.get(1)?;
        let op: Option<i64> = row.get(2)?;
        Ok(Mark { count: row.get(0)?, last: seq.zip(op.map(|op| op as OpId)) })
    };
    or_empty(connection.prepare_cached(MARK).and_then(|mut statement| statement.query_row([], mark)))
}

/// Returns the new operations at the end of `ops`, in order. `mark` is the current mark of the database.
pub fn newest(connection: &Connection, mark: Mark, is_new: impl Fn(OpId) -> bool) -> rusqlite::Result<Vec<OpId>> {
    let mut new = Vec::new();
    if mark.last.is_some_and(|(_, op)| is_new(op)) {
        let mut query = connection.prepare_cached("SELECT op FROM ops ORDER BY seq DESC")?;
        let ops = query.query_map([], |row| Ok(row.get::<_, i64>(0)? as OpId))?;
        new = ops.take_while(|op| op.as_ref().map_or(true, |op| is_new(*op))).collect::<Result<_, _>>()?;
        new.reverse();
    }
    Ok(new)
}

/// Treats a missing table as an empty result: before the schema is created, there are no operations.
fn or_empty<T: Default>(read: rusqlite::Result<T>) -> rusqlite::Result<T> {
    match read {
        Err(error) if error.to_string().contains("no such table") => Ok(T::default()),
        read => read,
    }
}
