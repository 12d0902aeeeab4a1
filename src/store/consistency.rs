//! What reads wait for, so that no client sees an older state than it may.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::role::ReadLease;
use super::shared_answer::SharedAnswer;
use super::{Error, Store};
use rqlite_raft::state::Role;
use rqlite_raft::types::LogId;
use rqlite_storage::command::{Barrier, Kind, Limits};

/// How long [`Store::confirmed_index`] waits for a quorum.
const CONFIRMATION: Duration = Duration::from_secs(1);

/// What a node knows about the state that its reads may show.
pub(super) struct Consistency {
    /// The last entry that was committed before this start. Reads are refused until it is applied again, so that
    /// clients never see an older state than before the restart (`docs/design/hazards.md#h22`).
    pub(super) ready_at: Option<LogId>,
    /// See [`super::Options::awaits_backup`].
    awaits_backup: AtomicBool,
    pub(super) lease: ReadLease,
    /// Confirms that this node leads, once for all reads that wait at the same time.
    confirmation: SharedAnswer<Result<(), Unconfirmed>>,
    /// Writes a no-op entry to the log, one for all strong reads that wait at the same time.
    barrier: SharedAnswer<Result<u64, Unconfirmed>>,
    /// Term of the last strong read; 0 if there was none.
    pub(super) strong_read_term: AtomicU64,
}

impl Consistency {
    pub(super) fn new(ready_at: Option<LogId>, awaits_backup: bool) -> Self {
        Self {
            ready_at,
            awaits_backup: awaits_backup.into(),
            lease: ReadLease::default(),
            confirmation: SharedAnswer::default(),
            barrier: SharedAnswer::default(),
            strong_read_term: AtomicU64::default(),
        }
    }
}

/// Why leadership could not be confirmed.
#[derive(Clone)]
enum Unconfirmed {
    NotLeader,
    QuorumLost,
    Stopped(String),
}

impl From<Error> for Unconfirmed {
    fn from(error: Error) -> Self {
        match error {
            Error::LeaderNotFound => Self::NotLeader,
            // The error comes from a no-op entry, which changes nothing even if it is committed later. So the client
            // may simply read again.
            Error::QuorumLost | Error::LeadershipLost => Self::QuorumLost,
            other => Self::Stopped(other.to_string()),
        }
    }
}

impl From<Unconfirmed> for Error {
    fn from(why: Unconfirmed) -> Self {
        match why {
            Unconfirmed::NotLeader => Self::LeaderNotFound,
            Unconfirmed::QuorumLost => Self::QuorumLost,
            Unconfirmed::Stopped(why) => Self::Stopped(why),
        }
    }
}

impl Store {
    /// Whether reads may be answered: everything that was committed before the last restart is applied again
    /// (`docs/design/hazards.md#h22`), and the backup that the cluster starts from is loaded.
    pub fn is_ready(&self) -> bool {
        let is_applied = self.raft.state().applied() >= self.consistency.ready_at;
        is_applied && !self.awaits_backup() && !self.is_waiting()
    }

    /// Whether this node leads a cluster that still waits for the backup that it starts from.
    pub fn awaits_backup(&self) -> bool {
        self.consistency.awaits_backup.load(Ordering::Relaxed) && !self.was_written() && self.is_leader()
    }

    /// Lets the cluster start with an empty database instead of a backup.
    pub fn begin_empty(&self) {
        self.consistency.awaits_backup.store(false, Ordering::Relaxed);
    }

    /// Confirms that this node leads, and that everything is applied here that was acknowledged before the call. This doesn't
    /// wait for a long statement that is still running.
    pub async fn read_index(&self, timeout: Duration) -> Result<(), Error> {
        let confirmation = self.consistency.confirmation.wait(|| self.clone().confirm());
        let confirmed = tokio::time::timeout(timeout, confirmation).await;
        self.metrics.store.num_verify_leader.increment();
        let confirmed = confirmed.unwrap_or(Err(Unconfirmed::NotLeader));
        confirmed.map_err(|why| {
            self.metrics.store.num_verify_leader_failed.increment();
            Error::from(why)
        })?;
        // For Raft, the entries that this node had to pass over are applied.
        if self.is_waiting() { Err(Error::LeaderNotFound) } else { Ok(()) }
    }

    async fn confirm(self) -> Result<(), Unconfirmed> {
        // A leader acknowledges what it has applied. So only what earlier leaders have acknowledged can be missing, and only until
        // this one is prepared.
        let has_everything = |term| self.consistency.lease.was_granted(term);
        let confirmed = self.raft.confirm_leadership(has_everything);
        let confirmed = self.while_leader_is_known(Duration::ZERO, confirmed).await?;
        Ok(confirmed.map_err(Error::from)?)
    }

    /// Returns the index up to which a node must have applied the log to have everything that was acknowledged before the call. On a
    /// leader, these are the entries that it has applied itself: nobody was told yet that a statement is done that is still running.
    pub fn acknowledged_index(&self) -> u64 {
        // Raft learns only after the client that an entry is applied.
        let applied = self.observed.lock().last_command;
        let state = self.raft.state();
        let is_prepared = state.role() == Role::Leader && self.consistency.lease.was_granted(state.term());
        let last = if is_prepared { applied.max(state.applied()) } else { state.local_committed() };
        last.map_or(0, |id| id.index)
    }

    /// Returns [`Store::acknowledged_index`], if this node is sure to lead. One that was just elected, or was replaced without knowing it,
    /// may not know of the last writes.
    pub async fn confirmed_index(&self) -> Result<u64, Error> {
        if !self.has_read_lease() {
            self.read_index(CONFIRMATION).await?;
        }
        Ok(self.acknowledged_index())
    }

    /// Writes a no-op entry, and returns its index once it is applied. Everything acknowledged before the call is
    /// applied then, too. Calls that come before the entry is written share it.
    pub(super) async fn barrier(&self) -> Result<u64, Error> {
        let store = self.clone();
        let write = || async move {
            let proposed = store.propose(Kind::Barrier(Barrier {}), Limits::default()).await?;
            Ok(proposed.index)
        };
        Ok(self.consistency.barrier.wait(write).await?)
    }
}
