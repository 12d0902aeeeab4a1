//! A write returns what plain SQLite returns for the same statements at the same position in the log: the number of
//! affected rows, the id of the inserted row, the rows of a RETURNING clause or of a read in a transaction, and the
//! text of an error.
//!
//! [`super::model`] checks this at the end, when the position of every answer in the log is known.
//!
//! Source: `docs/reference/http.md`. Requests that share a transaction must get the same results as if they ran alone
//! (`docs/design/hazards.md#h4`).

use serde_json::Value;

use crate::database::execute::{Statement, StatementResult};
use crate::database::schema::{LONG, TIMEOUT};

/// Placeholder for the result of a statement if the client has only learned that the statement succeeded.
pub const UNSEEN: &str = "unseen";

/// Compares the results that the client got (`answered`) with those of plain SQLite (`expected`).
pub fn check(statements: &[Statement], expected: &[StatementResult], answered: &[Value]) -> Result<(), String> {
    for (at, (statement, expected)) in statements.iter().zip(expected).enumerate() {
        let Some(answer) = answered.get(at) else {
            return Err(format!("there is no answer to statement {at}, {}", statement.sql));
        };
        let number = |name: &str| answer[name].as_i64().unwrap_or(0);
        let is_right = match expected {
            StatementResult::Error(text) => answer["error"].as_str().is_some_and(|error| is_same_error(error, text)),
            _ if answer == UNSEEN => true,
            StatementResult::Rows(rows) => {
                // The server omits `values` if there are no rows.
                let is_empty = answer["values"].is_null() && rows == &Value::Array(vec![]);
                answer["error"].is_null() && (is_empty || answer["values"] == *rows)
            }
            StatementResult::Done { rows_affected, last_insert_id } => {
                answer["error"].is_null()
                    && rows_affected.is_none_or(|rows| number("rows_affected") == rows)
                    && last_insert_id.is_none_or(|id| number("last_insert_id") == id)
            }
        };
        // The long statement may time out on the server. Plain SQLite has no timeout, so its result differs then.
        let is_late = statement.sql == LONG && answer["error"] == TIMEOUT;
        if !is_right && !is_late {
            return Err(format!("{:.300} is answered {answer}, plain SQLite says {expected:?}", statement.sql));
        }
    }
    Ok(())
}

/// Whether two error messages mean the same. If the content table of a full-text index is missing, SQLite names that
/// table only if the connection has prepared the index's statement before. Otherwise it reports a generic error.
fn is_same_error(one: &str, other: &str) -> bool {
    let is_vague = |vague: &str, exact: &str| vague == "SQL logic error" && exact.starts_with("no such table: main.");
    one == other || is_vague(one, other) || is_vague(other, one)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::database::execute::{execute, statement};
    use crate::database::scratch::Scratch;

    #[test]
    fn an_answer_of_another_statement_is_found() {
        let statements = ["INSERT INTO t VALUES (7)", "UPDATE t SET a = a RETURNING a", "INSERT INTO t VALUES (7)"];
        let statements = statements.map(|sql| statement(sql, vec![]));
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        database.connection.execute_batch("CREATE TABLE t(a UNIQUE)").unwrap();
        let expected = execute(&database.connection, &statements, false).unwrap();
        let good = [
            json!({"last_insert_id": 1, "rows_affected": 1}),
            json!({"columns": ["a"], "types": ["integer"], "values": [[7]]}),
            json!({"error": "UNIQUE constraint failed: t.a"}),
        ];
        assert_eq!(check(&statements, &expected, &good), Ok(()));
        for (at, wrong) in [
            (0, json!({"last_insert_id": 2, "rows_affected": 1})),
            (0, json!({"last_insert_id": 1, "rows_affected": 2})),
            (1, json!({"columns": ["a"], "types": ["integer"], "values": [[8]]})),
            (2, json!({"error": "another"})),
            (2, json!({"last_insert_id": 1, "rows_affected": 1})),
        ] {
            let mut answers = good.clone();
            answers[at] = wrong;
            assert!(check(&statements, &expected, &answers).is_err(), "{at}");
        }
        assert!(check(&statements, &expected, &good[..2]).is_err());
        assert!(is_same_error("no such table: main.t", "SQL logic error") && !is_same_error("x", "SQL logic error"));
    }
}
