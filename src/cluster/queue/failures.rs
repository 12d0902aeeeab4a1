//! Finds out which requests of a batch have failed, for the clients that wait for them.

use std::ops::Range;

use crate::proto::SqlFailure;
use rqlite_db::command::Execute;
use rqlite_db::execute::{Executed, STILL_OPEN};
use rqlite_db::value::StatementResult;
use rqlite_store::{self as store, Store};

/// The bytes of a message that are kept. A trigger can raise a message of any length.
const TEXT_MAX: usize = 500;

/// The same for all messages of a batch, which have to fit into one answer between nodes.
const TEXTS_MAX: usize = 512 << 10;

const ROLLED_BACK: &str =
    "nothing was written, because another queued request in the same transaction has failed (-write-queue-tx)";

/// A statement of a batch, as far as it matters here.
struct Statement {
    begins_request: bool,
    /// An empty statement has no result.
    is_empty: bool,
}

/// Writes a batch on this node, and returns its failures.
pub(crate) async fn execute(store: &Store, batch: Execute) -> Result<Vec<SqlFailure>, store::Error> {
    let statement = |(at, text): (usize, &str)| Statement {
        begins_request: batch.statements.begins_request(at),
        is_empty: text.is_empty(),
    };
    let statements: Vec<Statement> = batch.statements.texts().enumerate().map(statement).collect();
    let is_transaction = batch.transaction;
    let logged = store.query_log().map(|log| (log, batch.statements.clone()));
    let (executed, _) = store.execute(batch, None).await?;
    if let Some((log, statements)) = logged {
        log.log_all(&statements, executed.results.iter().map(|result| result.elapsed().unwrap_or_default()));
    }
    Ok(failures(&statements, is_transaction, &executed))
}

/// Lists the first statement of each request that has failed, and then the errors that concern more than a statement.
fn failures(statements: &[Statement], is_transaction: bool, executed: &Executed) -> Vec<SqlFailure> {
    let requests = 1 + statements.iter().filter(|statement| statement.begins_request).count();
    let failure = |range: Range<usize>, text: &str| SqlFailure {
        start: range.start as u32,
        end: range.end as u32,
        text: text[..text.floor_char_boundary(TEXT_MAX.min(TEXTS_MAX / requests))].into(),
    };
    let mut failures = Vec::new();
    let mut results = executed.results.iter();
    let mut has_failed = false;
    for (at, statement) in statements.iter().enumerate() {
        has_failed &= !statement.begins_request;
        let result = if statement.is_empty { None } else { results.next() };
        if let (Some(StatementResult::Error(error) | StatementResult::ReadError(error)), false) = (result, has_failed) {
            failures.push(failure(at..at + 1, &error.message));
            has_failed = true;
        }
    }
    let all = 0..statements.len();
    if is_transaction && !failures.is_empty() {
        failures.push(failure(all.clone(), ROLLED_BACK));
    }
    failures.extend(executed.left_open.iter().map(|at| failure(*at..at + 1, STILL_OPEN)));
    failures.extend(executed.error.iter().map(|error| match &*error.message {
        STILL_OPEN => failure(all.end - 1..all.end, STILL_OPEN),
        text => failure(all.clone(), text),
    }));
    failures
}

/// Returns the error of the request that has the `statements` of its batch.
pub(super) fn of_request(failures: &[SqlFailure], statements: &Range<usize>) -> Option<String> {
    let concerns =
        |failure: &&SqlFailure| statements.start.max(failure.start as usize) < statements.end.min(failure.end as usize);
    let SqlFailure { start, end, text } = failures.iter().find(concerns)?;
    Some(match statements.len() > 1 && end - start == 1 {
        true => format!("statement {}: {text}", *start as usize - statements.start + 1),
        false => text.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the errors of three requests, of which the second has an empty statement and two others.
    fn errors(is_transaction: bool, results: &[&str], rest: Executed) -> [String; 3] {
        let statements = [(false, false), (true, true), (false, false), (false, false), (true, false)]
            .map(|(begins_request, is_empty)| Statement { begins_request, is_empty });
        let result = |text: &&str| match *text {
            "" => StatementResult::Write { last_insert_id: 0, rows_affected: 0, elapsed: Default::default() },
            error => StatementResult::Error(error.into()),
        };
        let executed = Executed { results: results.iter().map(result).collect(), ..rest };
        let failures = failures(&statements, is_transaction, &executed);
        [0..1, 1..4, 4..5].map(|request| of_request(&failures, &request).unwrap_or_default())
    }

    #[test]
    fn each_request_gets_its_own_first_error() {
        assert_eq!(errors(false, &["", "", "", ""], Executed::default()), ["", "", ""]);
        assert_eq!(errors(false, &["", "a", "b", "c"], Executed::default()), ["", "statement 2: a", "c"]);
        let open = Executed { left_open: vec![0], error: Some(STILL_OPEN.into()), ..Executed::default() };
        assert_eq!(errors(false, &["", "", "", ""], open), [STILL_OPEN, "", STILL_OPEN]);
    }

    #[test]
    fn a_transaction_fails_for_all() {
        assert_eq!(errors(true, &["", "", "b"], Executed::default()), [ROLLED_BACK, "statement 3: b", ROLLED_BACK]);
        assert_eq!(errors(true, &[], Executed { error: Some("c".into()), ..Executed::default() }), ["c", "c", "c"]);
    }
}
