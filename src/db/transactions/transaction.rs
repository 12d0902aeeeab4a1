//! Applies the log entry of an interactive transaction, whose steps the client has already run in an overlay. If a step
//! has a different outcome than it had there, the whole transaction is rolled back (`docs/design/transactions.md`).

use super::rowids::RowidReservations;
use crate::SqlError;
use crate::binding::fault::{Failure, Fault};
use crate::command::StreamState;
use crate::semantics::growth::{self, Count};
use crate::writes::execute::Executed;
use crate::writes::execute::step::{Replay, Replayed};
use crate::writes::writer::{Scope, Writer};

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionOutcome {
    /// It was committed, or SQLite has refused its COMMIT.
    Done(Executed),
    /// Nothing was changed, because the step with this number had a different outcome than in the overlay.
    Conflict(usize),
}

impl Writer {
    /// Runs the steps of `replay` in one transaction. If `shares` is true, the steps may join the shared transaction.
    /// The result is `None` if the shared transaction was undone, as in [`Writer::execute`].
    pub fn transact(
        &mut self,
        replay: Replay<'_>,
        stream: Option<StreamState>,
        shares: bool,
    ) -> Result<Option<TransactionOutcome>, Fault> {
        self.for_stream(stream, |writer| {
            if shares && writer.may_share(replay.limits)? {
                return Ok(writer.join_with_steps(replay)?.map(TransactionOutcome::Done));
            }
            if writer.commit_shared()? { writer.run_steps(replay).map(Some) } else { Ok(None) }
        })
    }

    /// Tells `reservations` which rowids the AUTOINCREMENT counters have jumped over, in the transactions that were
    /// committed since the last call.
    pub fn report_passed_over(&mut self, reservations: &RowidReservations) {
        assert!(!self.is_sharing(), "the shared transaction may still be undone");
        for passed in self.passed_over.drain(..) {
            reservations.note_passed_over(&passed.table, passed.rowids);
        }
    }

    /// Runs the steps as a part of the shared transaction. A conflict undoes the shared transaction. The caller then
    /// runs the steps again without sharing, and that run reports the conflict.
    fn join_with_steps(&mut self, replay: Replay<'_>) -> Result<Option<Executed>, Fault> {
        self.attempt(replay.limits, Scope::Transaction { is_last: false }, Count::Loose, |writer| {
            let replayed = replay.run(writer)?.map_err(|_| Failure::Undo)?;
            writer.end_joined_transaction()?;
            if growth::is_over() { Err(Failure::Undo) } else { Ok(writer.committed(replayed)) }
        })
    }

    fn run_steps(&mut self, replay: Replay<'_>) -> Result<TransactionOutcome, Fault> {
        let before = self.last_insert_id;
        for count in [Count::Loose, Count::Exact] {
            self.disable_sharing();
            self.begin(replay.limits, count)?;
            let ran = self.attempt_transaction(replay);
            let is_full = growth::is_over();
            self.roll_back()?;
            let failed =
                |error| Executed { error: Some(error), counts: self.connection.counts(), ..Executed::default() };
            let ending = match ran {
                Err(Failure::Fault(fault)) => Err(fault),
                // The transaction came close to its limit on disk space, and must be counted exactly.
                _ if is_full && count == Count::Loose => Ok(None),
                Ok(Ok(replayed)) => Ok(Some(TransactionOutcome::Done(self.committed(replayed)))),
                // The step has failed because of the limit on disk space. That isn't reported as a conflict, because a
                // retry by the client would need just as much space.
                Ok(Err(_)) if is_full => Ok(Some(TransactionOutcome::Done(failed(SqlError::full())))),
                Ok(Err(step)) => Ok(Some(TransactionOutcome::Conflict(step))),
                Err(Failure::Result(error)) => Ok(Some(TransactionOutcome::Done(failed(error)))),
                Err(Failure::Undo) => unreachable!("the transaction is shared with nobody"),
            };
            self.end()?;
            let ending = ending?;
            if !matches!(ending, Some(TransactionOutcome::Done(Executed { changed: true, .. }))) {
                self.last_insert_id = before;
            }
            if let Some(ending) = ending {
                return Ok(ending);
            }
        }
        unreachable!("an exact count is never repeated")
    }

    /// Runs the steps between BEGIN and COMMIT, and returns the result of [`Replay::run`]. The transaction is committed
    /// only if there is no inner error.
    fn attempt_transaction(&mut self, replay: Replay<'_>) -> Result<Result<Replayed, usize>, Failure> {
        self.internal("BEGIN")?;
        let ran = replay.run(self)?;
        if ran.is_ok() {
            self.commit()?;
        }
        Ok(ran)
    }

    /// Returns the result of a transaction whose steps have all returned the same as before.
    fn committed(&mut self, Replayed { rows_deleted, passed_over }: Replayed) -> Executed {
        self.passed_over.extend(passed_over);
        let row_counts = self.stream.map(|_| self.connection.row_counts()).into_iter().collect();
        Executed { changed: true, counts: self.connection.counts(), row_counts, rows_deleted, ..Executed::default() }
    }
}
