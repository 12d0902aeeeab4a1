//! What a Hrana stream needs outside of its transactions. A *stream* is a client's connection in libSQL's protocol
//! Hrana, with its own state, such as pragmas.

use std::sync::Arc;
use std::time::Duration;

use super::consistency::ConsistencyLevel;
use super::execute::check_pragmas;
pub use super::proposer::{RequestWrites, Sender};
use super::transaction::READ_TIMEOUT;
use crate::{Error, Store};
use rqlite_db::command::{Execute, Kind};
use rqlite_db::execute::Executed;
use rqlite_db::read_memory::Share;

/// How far back the log is searched for a request that may have been sent before.
const REPEAT_WINDOW: Duration = Duration::from_secs(300);

impl Store {
    /// Whether the cluster enforces foreign keys in requests that don't come from a stream.
    pub async fn has_foreign_keys(&self) -> Result<bool, Error> {
        self.parts.consistency.wait_until_readable(ConsistencyLevel::None, READ_TIMEOUT).await?;
        Ok(self.parts.core.observed.get().applied.foreign_keys)
    }

    /// Whether a new stream enforces foreign keys.
    pub async fn streams_have_foreign_keys(&self) -> Result<bool, Error> {
        Ok(self.has_foreign_keys().await? || self.parts.settings.stream_foreign_keys())
    }

    /// Returns a new, empty share of the memory for reads.
    pub fn read_memory(&self) -> Arc<Share> {
        self.parts.core.readers.memory()
    }

    /// Checks that no entry from the index `from` on belongs to this request of a stream. Returns the term for which
    /// that holds, or `None` if there is such an entry. The caller must ensure that this process has no entry of the
    /// request in flight.
    pub async fn check_unwritten(&self, request: u64, from: u64) -> Result<Option<u64>, Error> {
        let parts = &self.parts;
        let term = parts.leadership.term();
        // After this wait, each entry of an earlier term is either applied here, or never will be.
        parts.consistency.wait_until_readable(ConsistencyLevel::Weak, READ_TIMEOUT).await?;
        let since = parts.core.world.clock.now().saturating_sub(REPEAT_WINDOW);
        Ok((!parts.log.has_request(request, from, since).await?).then_some(term))
    }

    /// Runs the statements of a stream as one entry, in which reads return their rows.
    ///
    /// Errors: those of [`Store::execute`].
    pub async fn execute_for(
        &self,
        sender: Sender<'_>,
        request: Execute,
        db_timeout: Option<Duration>,
    ) -> Result<Executed, Error> {
        check_pragmas(&request.statements)?;
        Ok(self.parts.executor.run(sender, request, Kind::Request, db_timeout).await?.0)
    }
}
