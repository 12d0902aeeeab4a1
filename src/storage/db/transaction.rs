//! Applies a transaction that a client has run step by step in an overlay. Everything is undone if a step returns something else
//! than it did there (`docs/design/transactions.md`).

use super::SqlError;
use super::execute::Executed;
use super::execute::step::{Replay, replay};
use super::fault::{Failure, Fault};
use super::growth::{self, Count};
use super::outcome::Precision;
use super::writer::Writer;
use crate::command::{Limits, Step, StreamState};

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionOutcome {
    /// It was committed, or SQLite has refused its COMMIT.
    Done(Executed),
    /// Nothing was changed, because the step with this number returned something else than before.
    Conflict(usize),
}

impl Writer {
    /// Runs `steps` in one transaction. `is_unchanged`: nothing has changed since the client has run them. No shared transaction
    /// may be open.
    pub fn transact(
        &mut self,
        steps: &[Step],
        stream: Option<StreamState>,
        is_unchanged: bool,
        precision: Precision,
        limits: &Limits,
    ) -> Result<TransactionOutcome, Fault> {
        self.for_stream(stream, |writer| writer.run_steps(steps, is_unchanged, precision, limits))
    }

    fn run_steps(
        &mut self,
        steps: &[Step],
        is_unchanged: bool,
        precision: Precision,
        limits: &Limits,
    ) -> Result<TransactionOutcome, Fault> {
        assert!(!self.is_sharing(), "a transaction is shared with nobody");
        let again = if is_unchanged { Replay::Writes } else { Replay::All };
        let before = self.counters;
        for count in [Count::Loose, Count::Exact] {
            self.disable_sharing();
            self.begin(limits, count)?;
            let ran = self.attempt_transaction(steps, again, precision, limits);
            let is_full = growth::is_over();
            self.roll_back()?;
            let counts = self.connection.counts();
            let row_counts = self.stream.map(|_| self.connection.row_counts()).into_iter().collect();
            self.end()?;
            let ending = match ran {
                Err(Failure::Fault(fault)) => return Err(fault),
                // The transaction came close to its limit on disk space, and must be counted exactly.
                _ if is_full && count == Count::Loose => None,
                Ok(Ok(rows_deleted)) => Some(TransactionOutcome::Done(Executed {
                    changed: true,
                    counts,
                    row_counts,
                    rows_deleted,
                    ..Executed::default()
                })),
                // Another attempt wouldn't need less space.
                Ok(Err(_)) if is_full => {
                    let error = Some(SqlError::full());
                    Some(TransactionOutcome::Done(Executed { error, counts, ..Executed::default() }))
                }
                Ok(Err(step)) => Some(TransactionOutcome::Conflict(step)),
                Err(Failure::Result(error)) => {
                    Some(TransactionOutcome::Done(Executed { error: Some(error), counts, ..Executed::default() }))
                }
                Err(Failure::Undo) => unreachable!("the transaction is shared with nobody"),
            };
            if !matches!(ending, Some(TransactionOutcome::Done(Executed { changed: true, .. }))) {
                self.counters = before;
            }
            if let Some(ending) = ending {
                return Ok(ending);
            }
        }
        unreachable!("an exact count is never repeated")
    }

    /// Returns the same as [`replay`]. Without an inner error, the transaction is committed.
    fn attempt_transaction(
        &mut self,
        steps: &[Step],
        again: Replay,
        precision: Precision,
        limits: &Limits,
    ) -> Result<Result<u64, usize>, Failure> {
        self.internal("BEGIN")?;
        let ran = replay(self, steps, again, precision, limits)?;
        if ran.is_ok() {
            self.commit()?;
        }
        Ok(ran)
    }
}
