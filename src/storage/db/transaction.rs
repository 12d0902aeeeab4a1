//! Applies a transaction that a client has run step by step in an overlay. Everything is undone if a step returns something else
//! than it did there (`docs/design/transactions.md`).

use super::SqlError;
use super::execute::Executed;
use super::execute::step::{Replay, Replayed};
use super::fault::{Failure, Fault};
use super::growth::{self, Count};
use super::rowids::RowidReservations;
use super::writer::{Scope, Writer};
use crate::command::StreamState;

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionOutcome {
    /// It was committed, or SQLite has refused its COMMIT.
    Done(Executed),
    /// Nothing was changed, because the step with this number returned something else than before.
    Conflict(usize),
}

impl Writer {
    /// Runs the steps of `replay` in one transaction. If it `shares`, that is the shared transaction; the result is then `None` if it was undone,
    /// as in [`Writer::execute`].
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

    /// Tells `reservations` which rowids the committed transactions have passed over since the last call.
    pub fn report_passed_over(&mut self, reservations: &RowidReservations) {
        assert!(!self.is_sharing(), "the shared transaction may still be undone");
        for passed in self.passed_over.drain(..) {
            reservations.note_passed_over(&passed.table, passed.rowids);
        }
    }

    /// A conflict undoes the shared transaction too. The steps then run by themselves, and find it again.
    fn join_with_steps(&mut self, replay: Replay<'_>) -> Result<Option<Executed>, Fault> {
        self.attempt(replay.limits, Scope::Transaction { is_last: false }, Count::Loose, |writer| {
            let replayed = replay.run(writer)?.map_err(|_| Failure::Undo)?;
            writer.end_joined_transaction()?;
            if growth::is_over() { Err(Failure::Undo) } else { Ok(writer.committed(replayed)) }
        })
    }

    fn run_steps(&mut self, replay: Replay<'_>) -> Result<TransactionOutcome, Fault> {
        let before = self.counters;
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
                // Another attempt wouldn't need less space.
                Ok(Err(_)) if is_full => Ok(Some(TransactionOutcome::Done(failed(SqlError::full())))),
                Ok(Err(step)) => Ok(Some(TransactionOutcome::Conflict(step))),
                Err(Failure::Result(error)) => Ok(Some(TransactionOutcome::Done(failed(error)))),
                Err(Failure::Undo) => unreachable!("the transaction is shared with nobody"),
            };
            self.end()?;
            let ending = ending?;
            if !matches!(ending, Some(TransactionOutcome::Done(Executed { changed: true, .. }))) {
                self.counters = before;
            }
            if let Some(ending) = ending {
                return Ok(ending);
            }
        }
        unreachable!("an exact count is never repeated")
    }

    /// Returns the same as [`Replay::run`]. Without an inner error, the transaction is committed.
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
