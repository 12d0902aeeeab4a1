//! Runs a transaction that a client has built up step by step: first in the client's private overlay, later as a log entry. Both
//! times it is the same code, so a step returns the same if nothing has changed that it depends on.

use super::{Count, Executed, Options, Reads, Run};
use crate::command::{Execute, Limits, Parameter, Step};
use crate::db::entry;
use crate::db::fault::{Failure, Fault};
use crate::db::outcome::{Outcome, Precision};
use crate::db::value::StatementResult;
use crate::db::writer::Writer;

/// What a step has done.
pub struct StepResult {
    pub result: StatementResult,
    /// Whether the step can have changed the database.
    pub is_write: bool,
    /// The row id of the transaction's last insert; 0 if there was none.
    pub last_insert_rowid: i64,
    pub outcome: Outcome,
    /// About how much memory the rows take.
    pub(crate) rows_bytes: usize,
    /// See [`super::Executed::rows_deleted`].
    pub(crate) rows_deleted: u64,
}

/// Runs step number `number` of the transaction that is open on `writer`, within an entry's time and randomness.
pub(in crate::db) fn run(
    writer: &mut Writer,
    number: usize,
    sql: &str,
    parameters: &[Parameter],
    limits: &Limits,
) -> Result<StepResult, Fault> {
    entry::begin_statement(number as u64);
    let request = Execute::default();
    let options = Options { limits, reads: Reads::Rows, wants_rows: true, shares: false };
    let mut run = Run::new(writer, &request, &options, Count::Exact);
    let result = match run.text(sql, parameters) {
        Ok(result) => result,
        Err(Failure::Result(error)) => StatementResult::Error(error),
        Err(Failure::Fault(fault)) => return Err(fault),
        Err(Failure::Undo) => unreachable!("the transaction is shared with nobody"),
    };
    let Run { executed: Executed { changed: is_write, rows_bytes, rows_deleted, .. }, violated_constraint, .. } = run;
    let counts = writer.connection.counts();
    // SQLite's own text names the constraint, which a client may depend on. For other errors, only the failure counts:
    // another version of this program may word them differently.
    let error = match &result {
        StatementResult::Error(error) if violated_constraint => Some(error.message.as_str()),
        _ => None,
    };
    let outcome = Outcome::of(&result, error, counts);
    Ok(StepResult { result, is_write, last_insert_rowid: counts[1], outcome, rows_bytes, rows_deleted })
}

/// Which steps are replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum Replay {
    All,
    /// Nothing has changed since the transaction began, so those that only read would return the same.
    Writes,
}

/// Runs `steps` again, in the transaction that is open on `writer`. Returns how many rows they have deleted. The inner error is the
/// number of the first step that returns something else than before.
pub(in crate::db) fn replay(
    writer: &mut Writer,
    steps: &[Step],
    again: Replay,
    precision: Precision,
    limits: &Limits,
) -> Result<Result<u64, usize>, Fault> {
    let mut rows_deleted = 0;
    for (number, step) in steps.iter().enumerate() {
        if again == Replay::Writes && step.is_read {
            continue;
        }
        let ran = run(writer, number, &step.sql, &step.parameters, limits)?;
        if writer.connection.is_autocommit() || !ran.outcome.is(&step.outcome, &step.sql, precision) {
            return Ok(Err(number));
        }
        rows_deleted += ran.rows_deleted;
    }
    Ok(Ok(rows_deleted))
}
