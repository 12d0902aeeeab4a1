//! Runs the steps of an interactive transaction. A *step* is one SQL string that the client has sent, with its
//! parameters.
//!
//! Each step runs at least twice: first in the client's private [overlay](crate::transactions::overlay), and later as a
//! part of the log entry that commits the transaction. Both runs use this code, so a step returns the same result
//! unless the data that it depends on has changed.

use rusqlite::ffi;
use rusqlite::rowids::choosing;

use super::{Count, Executed, Options, Reads, Run};
use crate::binding::fault::{Failure, Fault};
use crate::binding::value::StatementResult;
use crate::command::{Execute, Limits, RowCounts, Step};
use crate::semantics::entry;
use crate::transactions::outcome::{Outcome, Precision};
use crate::transactions::rowids::RowidReservations;
use crate::transactions::rowids::replay::{PassedOver, ReservedRowids};
use crate::writes::writer::Writer;

/// What a step has done.
pub struct StepResult {
    pub result: StatementResult,
    /// Whether the step can have changed the database.
    pub is_write: bool,
    /// The counts after the step.
    pub counts: RowCounts,
    pub outcome: Outcome,
    /// See [`super::Executed::rows_deleted`].
    pub(crate) rows_deleted: u64,
}

/// Runs step number `number` of the transaction that is open on `writer`. Must be called within [`entry::scope`], which
/// provides the time and the randomness. Returns `None` if the step can't be a part of the shared transaction, which
/// then has to be undone.
pub(crate) fn run(
    writer: &mut Writer,
    number: usize,
    step: &Step,
    limits: &Limits,
) -> Result<Option<StepResult>, Fault> {
    entry::begin_statement(number as u64);
    entry::set_local_time(limits.local_time);
    if step.time_ms > 0 {
        entry::set_now_ms(step.time_ms);
    }
    let request = Execute::default();
    let stream = writer.stream;
    let options = Options { limits, reads: Reads::Rows, wants_rows: !step.hides_rows, shares: false, stream };
    let mut run = Run::new(writer, &request, &options, Count::Exact);
    let result = match run.text(&step.sql, &step.parameters) {
        Ok(result) => result,
        Err(Failure::Result(error)) => StatementResult::Error(error),
        Err(Failure::Fault(fault)) => return Err(fault),
        Err(Failure::Undo) => return Ok(None),
    };
    let Run { executed: Executed { changed: is_write, rows_deleted, .. }, violated_constraint, is_unprepared, .. } =
        run;
    let counts = writer.connection.row_counts();
    // The message of a constraint violation is a part of the outcome, because it names the constraint, and a client may
    // depend on that. The messages of other errors are left out, because another version of this program may word them
    // differently.
    let error = match &result {
        StatementResult::Error(error) if violated_constraint => Some(error.message.as_str()),
        _ => None,
    };
    let outcome = if stream.is_some() {
        let has_counts = !step.hides_counts && !matches!(result, StatementResult::Error(_));
        let learned = if has_counts { [counts.changes, counts.last_insert_rowid] } else { [0; 2] };
        Outcome::of(&result, error, learned, &details(&result, is_unprepared))
    } else {
        Outcome::of(&result, error, writer.connection.counts(), "")
    };
    Ok(Some(StepResult { result, is_write, counts, outcome, rows_deleted }))
}

/// Returns the further details that a client learns from a result: the declared types of the columns, or the code of an
/// error. If SQLite couldn't prepare the statement, this returns the error message instead, because it says which table
/// or column is missing.
fn details(result: &StatementResult, is_unprepared: bool) -> String {
    match result {
        StatementResult::Write { .. } => String::new(),
        StatementResult::Rows { columns, .. } => columns.decltypes.join("\0"),
        StatementResult::Error(error) if is_unprepared && error.code == ffi::SQLITE_ERROR => error.message.clone(),
        StatementResult::Error(error) | StatementResult::ReadError(error) => error.code.to_string(),
    }
}

/// The steps of a transaction, and how they run again.
#[derive(Clone, Copy)]
pub struct Replay<'a> {
    pub steps: &'a [Step],
    /// Whether the steps that only read are skipped. That is safe if the database hasn't changed since the transaction
    /// began, because they would return the same results.
    pub skips_reads: bool,
    pub precision: Precision,
    pub limits: &'a Limits,
    /// Is notified when another write has taken a rowid that was reserved for these steps.
    pub rowids: &'a RowidReservations,
}

/// The result of a replay in which every step has returned the same as in the overlay.
pub(crate) struct Replayed {
    pub rows_deleted: u64,
    pub passed_over: Vec<PassedOver>,
}

impl Replay<'_> {
    /// Runs the steps in the transaction that is open on `writer`. The inner error is the number of the first step
    /// whose outcome differs from the recorded one, or that can't be a part of the shared transaction.
    pub(crate) fn run(self, writer: &mut Writer) -> Result<Result<Replayed, usize>, Fault> {
        let mut rowids = ReservedRowids::of(self.steps, self.rowids);
        let mut rows_deleted = 0;
        for (number, step) in self.steps.iter().enumerate().filter(|(_, step)| !(self.skips_reads && step.is_read)) {
            rowids.iter_mut().for_each(|rowids| rowids.begin_step(step));
            match choosing(rowids.as_mut(), || run(writer, number, step, self.limits))? {
                _ if writer.rules.keeps_rowids_together && rowids.as_ref().is_some_and(|rowids| rowids.is_split) => {
                    return Ok(Err(number));
                }
                Some(ran)
                    if !writer.connection.is_autocommit()
                        && ran.outcome.is(&step.outcome, &step.sql, self.precision) =>
                {
                    rows_deleted += ran.rows_deleted;
                }
                _ => return Ok(Err(number)),
            }
        }
        let passed_over = rowids.map_or_else(Vec::new, |rowids| rowids.passed_over(&writer.connection));
        Ok(Ok(Replayed { rows_deleted, passed_over }))
    }
}
