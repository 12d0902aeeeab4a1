//! Enforces the consistency levels of reads: a read waits here until this node can answer it without showing an older
//! state than the level allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::proposer::Proposer;
use super::shared_answer::SharedAnswer;
use super::standby_reads::StandbyReads;
use crate::Error;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use rqlite_base::format_version::OLDEST;
use rqlite_base::world::Event;
use rqlite_db::command::{Barrier, Kind};
use rqlite_raft::state::Role;
use rqlite_raft::types::LogId;

/// How long a leader without a valid read lease waits for a quorum to confirm it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsistencyLevel {
    /// This node's own state, however old it is.
    None,
    /// The leader's state. The leader relies on its lease, and contacts no other node.
    #[default]
    Weak,
    /// Everything that was acknowledged before the request. A quorum confirms the leader.
    Linearizable,
    /// Everything that was acknowledged before the request. An entry in the log ensures this.
    Strong,
    /// `None` on read replicas, `Weak` on all other nodes.
    Auto,
}

/// What entitles a node to answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBasis {
    /// The client asked for this node's own state.
    Own,
    /// The node leads in this term, and its read lease was valid when the read began.
    Lease(u64),
    /// A quorum has confirmed that the node leads in this term.
    Quorum(u64),
    /// A strong read first writes an empty entry to the log. The node has applied it.
    Entry { index: u64, term: u64 },
    /// The node is a standby, whose reads had been suspended this often.
    Standby(u64),
}

/// Why leadership could not be confirmed.
#[derive(Clone)]
pub(crate) enum Unconfirmed {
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

/// Decides when this node may answer a read.
pub struct Consistency {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) proposer: Arc<Proposer>,
    /// The last entry that was committed before this start. Reads are refused until it is applied again, so that
    /// clients never see an older state than before the restart (`docs/design/hazards.md#h22`).
    pub(crate) ready_at: Option<LogId>,
    /// `None` unless this node is a standby.
    pub(crate) standby: watch::Sender<Option<StandbyReads>>,
    /// See [`crate::Options::awaits_backup`].
    pub(crate) awaits_backup: AtomicBool,
    /// What this node has last said about its recovery of that backup.
    pub(crate) recovery: Mutex<String>,
    /// Confirms that this node leads, once for all reads that wait at the same time.
    pub(crate) confirmation: SharedAnswer<Result<(), Unconfirmed>>,
    /// Writes a no-op entry to the log, one for all strong reads that wait at the same time.
    pub(crate) barrier: SharedAnswer<Result<u64, Unconfirmed>>,
}

impl Consistency {
    /// Whether this node may answer reads. That requires that everything committed before the last restart has been
    /// applied again (`docs/design/hazards.md#h22`). A new cluster also needs its first settings, and the backup that
    /// it starts from.
    pub fn is_ready(&self) -> bool {
        let is_applied = self.core.raft.state().applied() >= self.ready_at;
        is_applied
            && self.standby.borrow().is_none_or(|reads| reads.are_allowed)
            && !self.awaits_settings()
            && !self.awaits_backup()
            && self.core.observed.get().database.may_serve_reads()
    }

    /// Whether this node follows the log archive of another cluster, and belongs to none.
    pub fn is_standby(&self) -> bool {
        self.standby.borrow().is_some()
    }

    /// Returns the basis of a read on a standby. The caller checks afterwards that the node is ready.
    pub(crate) fn standby_basis(&self) -> Option<ReadBasis> {
        self.standby.borrow().map(|reads| ReadBasis::Standby(reads.suspensions))
    }

    /// Whether this node leads a new cluster whose first settings, such as `-fk`, aren't applied yet, or is about to
    /// raise the format version of old data.
    fn awaits_settings(&self) -> bool {
        let (is_new, is_old) = {
            let observed = self.core.observed.get();
            let applied = &observed.applied;
            (applied.cluster_id.is_empty(), applied.format_version < OLDEST && observed.database.is_current())
        };
        // A damaged database or a full disk prevents the raise. Reads go on then, so that the data can be saved.
        (is_new || is_old && !self.core.free_space.is_full()) && self.leadership.is_leader()
    }

    /// Whether this node leads a cluster that still waits for the backup that it starts from.
    pub fn awaits_backup(&self) -> bool {
        // Ask Raft too: a leader that has lost its quorum for a moment doesn't count as the leader here, but Raft would
        // still accept its writes into the log.
        let leads = || self.leadership.is_leader() || self.core.raft.is_leader();
        self.awaits_backup.load(Ordering::Relaxed) && !self.was_written() && leads()
    }

    /// Records the progress of the recovery. Returns whether it is news.
    pub(crate) fn note_recovery(&self, progress: &str) -> bool {
        std::mem::replace(&mut *self.recovery.lock(), progress.into()) != progress
    }

    /// Says what a node whose database is unwritten has to wait for, if this node leads. `None`: the cluster began empty.
    pub fn recovery_progress(&self) -> Option<String> {
        if self.awaits_backup() {
            return Some(self.recovery.lock().clone());
        }
        (self.core.observed.get().applied.times.restored_ms > 0).then(|| "waiting for the leader's database".into())
    }

    /// Does the same for a follower that hasn't asked its leader yet, and has to go by its own flags.
    pub fn presumed_recovery(&self) -> Option<String> {
        self.recovery_progress().or(self.awaits_backup.load(Ordering::Relaxed).then(|| "asking the leader".into()))
    }

    /// Lets the cluster start with an empty database instead of a backup.
    pub fn begin_empty(&self) {
        self.awaits_backup.store(false, Ordering::Relaxed);
    }

    /// Confirms that this node leads, and that everything is applied here that was acknowledged before the call. This
    /// doesn't wait for a long statement that is still running.
    pub async fn read_index(&self, timeout: Duration) -> Result<(), Error> {
        self.confirm_leadership(timeout).await?;
        self.check_has_writes()
    }

    /// Like [`Consistency::read_index`], for work that needs only the log and the replicated state, not the database. A
    /// leader that has abandoned its corrupt database still has both. It must keep writing the log archive, from which
    /// the database will be restored.
    ///
    /// All uploads to the object store begin here, so this also waits for a format version that this node writes.
    pub(crate) async fn log_index(&self, timeout: Duration) -> Result<(), Error> {
        self.confirm_leadership(timeout).await?;
        if !self.proposer.has_only_abandoned() {
            self.check_has_writes()?;
        }
        let is_raised = || self.proposer.has_writable_format();
        let waited = Box::pin(tokio::time::timeout(timeout, self.leadership.lead_until(is_raised))).await;
        match waited {
            _ if is_raised() => Ok(()),
            Ok(()) => Err(Error::LeaderNotFound),
            Err(_) => Err(Error::NotReady),
        }
    }

    async fn confirm_leadership(&self, timeout: Duration) -> Result<(), Error> {
        let confirmation = self.confirmation.wait(|| confirm(self.leadership.clone()));
        // The confirmation may have to wait for the previous heartbeat's round trip before it makes its own, which
        // matters between distant nodes.
        let timeout = timeout + 2 * self.leadership.round_trip();
        // Large futures are boxed here and below, so that reads that don't wait don't have to copy them.
        let confirmed = Box::pin(tokio::time::timeout(timeout, confirmation)).await;
        self.core.metrics.store.num_verify_leader.increment();
        let confirmed = confirmed.unwrap_or(Err(Unconfirmed::NotLeader));
        confirmed.map_err(|why| {
            self.core.metrics.store.num_verify_leader_failed.increment();
            Error::from(why)
        })
    }

    /// Fails if the database lacks entries that Raft counts as applied, because this node had to skip them.
    fn check_has_writes(&self) -> Result<(), Error> {
        if self.core.observed.get().database.may_serve_reads() { Ok(()) } else { Err(Error::LeaderNotFound) }
    }

    /// Returns the index up to which a node must have applied the log to have everything that was acknowledged before
    /// the call. On a leader, this is the last entry that it has applied itself, because a write is acknowledged only
    /// after it is applied.
    pub fn acknowledged_index(&self) -> u64 {
        // The client is told that an entry is applied before Raft is, so Raft's applied index alone could be too low.
        let applied = self.core.observed.get().last_command;
        let state = self.core.raft.state();
        let is_prepared = state.role() == Role::Leader && self.leadership.lease.was_granted(state.term());
        let last = if is_prepared { applied.max(state.applied()) } else { state.local_committed() };
        last.map_or(0, |id| id.index)
    }

    /// Returns [`Consistency::acknowledged_index`] after making sure that this node leads. A node that was just
    /// elected, or that was replaced without knowing it, may not know of the last writes.
    pub async fn confirmed_index(&self) -> Result<u64, Error> {
        if !self.leadership.has_read_lease() {
            self.read_index(CONFIRM_TIMEOUT).await?;
        }
        Ok(self.acknowledged_index())
    }

    /// Writes a no-op entry, and returns its index once it is applied. Everything acknowledged before the call is
    /// applied then, too. Calls that come before the entry is written share it.
    async fn barrier(&self) -> Result<u64, Error> {
        let proposer = self.proposer.clone();
        let write = || async move {
            let proposed = proposer.propose(Kind::Barrier(Barrier {})).await?;
            Ok(proposed.index)
        };
        Ok(Box::pin(self.barrier.wait(write)).await?)
    }

    /// Waits until this node may answer a read at `level`, and returns what entitles it to answer.
    pub(crate) async fn wait_until_readable(
        &self,
        level: ConsistencyLevel,
        timeout: Duration,
    ) -> Result<ReadBasis, Error> {
        if let Some(basis) = self.standby_basis() {
            return match level {
                ConsistencyLevel::Linearizable | ConsistencyLevel::Strong => Err(Error::StandbyLevel),
                _ if self.is_ready() => Ok(basis),
                _ => Err(Error::NotReady),
            };
        }
        if !self.is_ready() {
            // After a restart, the node becomes ready a moment after the cluster has a leader, so waiting is
            // worthwhile.
            let waiting = async {
                let _ = self.core.raft.wait_applied(self.ready_at.map(|last| last.index), timeout).await;
                self.leadership.lead_until(|| !self.awaits_settings()).await;
            };
            let _ = Box::pin(tokio::time::timeout(timeout, waiting)).await;
            if !self.is_ready() {
                return Err(Error::NotReady);
            }
        }
        let term = self.leadership.term();
        match level {
            ConsistencyLevel::None => Ok(ReadBasis::Own),
            // Raft has stopped, so it can confirm nothing. A valid lease then means that this node is the only voter.
            _ if self.core.free_space.is_full() => {
                self.leadership.read_lease_term().map(ReadBasis::Lease).ok_or(Error::LeaderNotFound)
            }
            ConsistencyLevel::Auto if self.leadership.is_read_replica() => Ok(ReadBasis::Own),
            ConsistencyLevel::Weak | ConsistencyLevel::Auto => match self.leadership.read_lease_term() {
                Some(term) => Ok(ReadBasis::Lease(term)),
                // A leader that was just elected, or that is transferring leadership, has no valid read lease. It asks
                // a quorum instead.
                None => self.read_index(timeout).await.map(|()| ReadBasis::Quorum(term)),
            },
            ConsistencyLevel::Linearizable => self.read_index(timeout).await.map(|()| ReadBasis::Quorum(term)),
            ConsistencyLevel::Strong => {
                let index = self.barrier().await?;
                self.check_has_writes()?;
                Ok(ReadBasis::Entry { index, term })
            }
        }
    }

    /// Checks that the rows read so far may be sent. The process may have been paused between checking its lease and
    /// reading. If the lease has expired meanwhile, a quorum has to confirm that this node still leads in the same
    /// term.
    pub(crate) async fn confirm_lease(&self, basis: ReadBasis) -> Result<(), Error> {
        if self.standby_basis().is_some_and(|now| now != basis) {
            return Err(Error::NotReady);
        }
        // Check the last entry of the log too, not only the last applied change. Readers can see the first statements
        // of an entry before the node records that the entry is applied.
        if let ReadBasis::Quorum(term) | ReadBasis::Entry { term, .. } = basis
            && is_too_new(self.core.raft.log.last().max(self.core.observed.get().applied.last_change), term)
        {
            return Err(Error::LeaderNotFound);
        }
        let ReadBasis::Lease(term) = basis else { return Ok(()) };
        if self.leadership.read_lease_term() == Some(term) {
            return Ok(());
        }
        self.core.world.chaos.note(Event::ReadAfterLeaseExpiry);
        self.read_index(CONFIRM_TIMEOUT).await?;
        // In a new term, another node may have led in between.
        if self.core.raft.state().term() == term { Ok(()) } else { Err(Error::LeaderNotFound) }
    }

    /// Whether anything was ever written to the database.
    pub fn was_written(&self) -> bool {
        self.core.observed.get().applied.last_change.is_some()
    }

    /// Waits until [`Consistency::was_written`] is true.
    pub async fn wait_until_written(&self) {
        self.core.observed.wait_until(|observed| observed.applied.last_change.is_some()).await;
    }

    /// Waits until everything up to `index` is applied here. Returns false if that takes longer than `timeout`.
    pub async fn catch_up(&self, index: u64, timeout: Duration) -> bool {
        self.core.raft.wait_applied(Some(index), timeout).await.is_ok()
    }

    /// Returns the index of the last entry that this node has applied.
    pub(crate) fn applied_index(&self) -> u64 {
        self.core.raft.state().applied().map_or(0, |id| id.index)
    }

    /// Returns the index of the last entry that this node knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.core.raft.state().local_committed().map_or(0, |id| id.index)
    }
}

/// Whether a state with this `last_change` is too new to be read by a node that was confirmed as the leader of `term`.
/// The node may since have become a follower, and have applied a write earlier than the new leader. A later read on the
/// new leader would then return older data than this read.
pub(crate) fn is_too_new(last_change: Option<LogId>, term: u64) -> bool {
    last_change.is_some_and(|id| id.leader_id.term > term)
}

/// Lets a quorum confirm that this node leads.
async fn confirm(leadership: Arc<Leadership>) -> Result<(), Unconfirmed> {
    // A leader acknowledges only writes that it has applied. It can thus lack only writes that earlier leaders have
    // acknowledged, and only until it has caught up in its new term, which is when its lease is granted.
    let has_everything = |term| leadership.lease.was_granted(term);
    let confirmed = leadership.core.raft.confirm_leadership(has_everything);
    // The quorum may only be late, for example after a near voter has stopped. A request of an open transaction can't be
    // sent again, so wait as long as a write does.
    let grace_period = leadership.core.options.timing.heartbeat_timeout;
    let confirmed = leadership.while_leader_is_known(grace_period, confirmed).await?;
    Ok(confirmed.map_err(Error::from)?)
}
