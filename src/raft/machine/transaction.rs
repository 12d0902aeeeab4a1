//! Applies interactive transactions. The client has already run such a transaction in an overlay, a private snapshot of
//! the leader's database, and each node now runs it again (`docs/design/transactions.md`).

use super::{Machine, Response};
use crate::types::LogId;
use rqlite_db::command::{Limits, StreamState, Transaction};
use rqlite_db::database::Fault;
use rqlite_db::entry;
use rqlite_db::execute::step::Replay;
use rqlite_db::outcome::Precision;
use rqlite_db::transaction::TransactionOutcome;

impl Machine {
    /// Commits a transaction, unless the data that its client has seen has changed since. Returns `None` if the SQLite
    /// transaction that it `shares` with other entries was rolled back.
    pub(super) fn transact(
        &mut self,
        log_id: LogId,
        transaction: &Transaction,
        stream: Option<StreamState>,
        limits: &Limits,
        shares: bool,
    ) -> Result<Option<Response>, Fault> {
        let Transaction { time_ms, seed, foreign_keys, unchanged_since, steps } = transaction;
        if stream.is_none() && *foreign_keys != self.applied.foreign_keys {
            return Ok(Some(Response::Conflict));
        }
        let skips_reads = *unchanged_since == self.last_change();
        let replay = Replay { steps, skips_reads, precision: self.precision(), limits, rowids: self.current.rowids() };
        let writer = self.database.writer();
        let ending = entry::scope(*time_ms, seed, || writer.transact(replay, stream, shares))?;
        self.follow_pragmas();
        Ok(ending.map(|ending| match ending {
            TransactionOutcome::Conflict(_) => Response::Conflict,
            TransactionOutcome::Done(executed) => {
                if executed.changed {
                    self.applied.last_change = Some(log_id);
                }
                Response::Executed(executed)
            }
        }))
    }

    /// Returns how exactly this node's results must match those that the entry's client has seen. For an entry that was
    /// written for another SQLite, a rough match is enough. Results may differ slightly then, and the commit may
    /// already have been acknowledged, so a small difference must not turn it into a conflict.
    pub(super) fn precision(&self) -> Precision {
        let agreed = self.log_fingerprint();
        if agreed.is_empty() || agreed == self.fingerprint { Precision::Exact } else { Precision::Rough }
    }
}
