//! Runs requests in plain SQLite, as a node does for /db/execute.

use rusqlite::Connection;
use rusqlite::types::Value;
use serde_json::Value as Json;

/// An SQL statement with its parameters as JSON.
#[derive(Clone, Debug, PartialEq)]
pub struct Statement {
    pub sql: String,
    pub parameters: Vec<Json>,
}

pub fn statement(sql: &str, parameters: Vec<Json>) -> Statement {
    Statement { sql: sql.into(), parameters }
}

/// The result of one statement in plain SQLite.
#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult {
    /// The statement returned no rows. A field is `None` if SQLite's counter may still hold the value of an earlier
    /// statement.
    Done {
        rows_affected: Option<i64>,
        last_insert_id: Option<i64>,
    },
    /// The returned rows, as JSON.
    Rows(Json),
    Error(String),
}

/// Runs a request. Returns the result of each statement that ran.
pub fn execute(
    connection: &Connection,
    statements: &[Statement],
    transaction: bool,
) -> rusqlite::Result<Vec<StatementResult>> {
    if !transaction {
        return Ok(statements.iter().map(|statement| result_of(connection, statement)).collect());
    }
    connection.execute_batch("BEGIN")?;
    let mut results = Vec::new();
    for statement in statements {
        results.push(result_of(connection, statement));
        if let Some(StatementResult::Error(_)) = results.last() {
            break;
        }
    }
    // The commit itself can fail, because deferred foreign keys are checked only then.
    if matches!(results.last(), Some(StatementResult::Error(_))) || connection.execute_batch("COMMIT").is_err() {
        roll_back(connection)?;
    }
    Ok(results)
}

/// Rolls the transaction back, unless an error has already done so.
pub fn roll_back(connection: &Connection) -> rusqlite::Result<()> {
    if connection.is_autocommit() { Ok(()) } else { connection.execute_batch("ROLLBACK") }
}

fn result_of(connection: &Connection, statement: &Statement) -> StatementResult {
    run(connection, statement).unwrap_or_else(|error| {
        StatementResult::Error(match error {
            rusqlite::Error::SqliteFailure(_, Some(text)) => text,
            rusqlite::Error::SqlInputError { msg, .. } => msg,
            other => other.to_string(),
        })
    })
}

fn run(connection: &Connection, statement: &Statement) -> rusqlite::Result<StatementResult> {
    let parameters = statement.parameters.iter().map(|parameter| match parameter {
        Json::String(text) => Value::Text(text.clone()),
        number if number.is_f64() => number.as_f64().into(),
        number => number.as_i64().into(),
    });
    let parameters = rusqlite::params_from_iter(parameters);
    let mut prepared = connection.prepare(&statement.sql)?;
    let columns = prepared.column_count();
    if columns == 0 {
        let before = connection.last_insert_rowid();
        let rows_affected = prepared.execute(parameters)? as i64;
        let is = |verb: &str| statement.sql.starts_with(verb);
        let is_change = ["INSERT", "UPDATE", "DELETE", "REPLACE"].into_iter().any(is);
        let has_inserted = is("INSERT") && rows_affected > 0 && !statement.sql.contains("ON CONFLICT");
        return Ok(StatementResult::Done {
            rows_affected: is_change.then_some(rows_affected),
            // An insert into a table WITHOUT ROWID doesn't change `last_insert_rowid()`.
            last_insert_id: Some(connection.last_insert_rowid()).filter(|id| has_inserted && *id != before),
        });
    }
    let mut rows = prepared.query(parameters)?;
    let mut read = Vec::new();
    while let Some(row) = rows.next()? {
        let value = |column| {
            Ok(match row.get::<_, Value>(column)? {
                Value::Integer(integer) => integer.into(),
                Value::Text(text) => text.into(),
                _ => Json::Null,
            })
        };
        read.push(Json::Array((0..columns).map(value).collect::<rusqlite::Result<_>>()?));
    }
    Ok(StatementResult::Rows(Json::Array(read)))
}
