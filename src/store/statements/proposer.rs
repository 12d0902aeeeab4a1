//! Proposes entries to Raft. Each entry gets the current time, a random seed and its limits here, so that all nodes
//! compute the same result from it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::backlog::{Admission, Backlog, Load, Shape};
use super::write_lock::WriteLock;
use crate::Error;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::membership::members::Members;
use crate::upkeep::free_space::Allowance;
use rqlite_base::format_version::OLDEST;
use rqlite_base::world::Event;
use rqlite_db::budget::{STATEMENT_STEPS, STEPS_PER_MS};
use rqlite_db::command::{Author, Command, Kind, Limits, StreamState};
use rqlite_raft::consensus::Proposed;
use rqlite_raft::observed::DatabaseCondition;
use rqlite_raft::state::Role;
use rqlite_raft::types::{NodeId, Payload};

/// How long a write waits for a new leader to finish its preparation (`src/store/leadership/leader.rs`).
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// For a request larger than this many bytes, the free space is checked separately.
const LARGE_REQUEST_BYTES: usize = 1 << 20;

/// How often a write checks whether the log accepts it.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Turns commands into log entries, and proposes them.
pub(crate) struct Proposer {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    /// Must be taken before a change of the database is proposed.
    pub(crate) write_lock: WriteLock,
    pub(crate) backlog: Backlog,
    /// Set when this node stops, and must acknowledge no further write.
    pub(crate) is_sealed: AtomicBool,
    pub(crate) period: super::local_time::Period,
}

/// Who has sent a write.
#[derive(Clone, Copy, Default)]
pub struct Sender<'a> {
    pub author: Option<&'a Author>,
    /// Nothing is written unless this node still leads in this term.
    pub term: Option<u64>,
    pub stream: Option<StreamState>,
    /// The write fails if it waits this long for the write lock.
    pub busy_timeout: Option<Duration>,
    pub writes: Option<&'a RequestWrites>,
}

/// Records whether a request has proposed an entry. It lets another task cancel the request at a moment when none of
/// the request's entries is in flight.
#[derive(Default)]
pub struct RequestWrites(tokio::sync::Mutex<bool>);

impl RequestWrites {
    /// Waits until the request's entry in flight, if there is one, has its outcome. The request proposes no further
    /// entry while the returned guard exists. The guard's value says whether the request has proposed any entry.
    pub async fn hold(&self) -> tokio::sync::MutexGuard<'_, bool> {
        self.0.lock().await
    }

    async fn begin(&self) -> tokio::sync::MutexGuard<'_, bool> {
        let mut has_proposed = self.0.lock().await;
        *has_proposed = true;
        has_proposed
    }
}

impl<'a> From<Option<&'a Author>> for Sender<'a> {
    fn from(author: Option<&'a Author>) -> Self {
        Self { author, ..Self::default() }
    }
}

impl Proposer {
    /// Writes a command of this node to the log, and waits until it is applied here.
    pub(crate) fn propose(&self, kind: Kind) -> impl Future<Output = Result<Proposed, Error>> {
        self.propose_for(Sender::default(), kind, Limits::default())
    }

    /// Like [`Proposer::propose`], on behalf of a client.
    pub(crate) async fn propose_for(&self, sender: Sender<'_>, kind: Kind, limits: Limits) -> Result<Proposed, Error> {
        let Sender { author, term, stream, writes, .. } = sender;
        // These commands are a part of the leader's preparation, so they can't wait for it.
        let is_preparation =
            matches!(kind, Kind::Settings(_) | Kind::Capture(_) | Kind::LoadAbort(_) | Kind::Recompute(_));
        // A leader that has abandoned its corrupt database still confirms reads, and accepts the load that replaces the
        // database.
        let needs_no_database = matches!(
            kind,
            Kind::Barrier(_) | Kind::LoadBegin(_) | Kind::LoadChunk(_) | Kind::LoadCommit(_) | Kind::Boot(_)
        );
        let is_exempt = is_preparation || needs_no_database && self.has_only_abandoned() && self.has_writable_format();
        if !is_exempt && !self.is_prepared().await {
            return Err(Error::LeaderNotFound);
        }
        self.leadership.wait_until_writable().await;
        let is_sealed = || !is_preparation && self.is_sealed.load(Ordering::SeqCst);
        if is_sealed() {
            return Err(Error::LeaderNotFound);
        }
        let _on_its_way = match writes {
            Some(writes) => Some(writes.begin().await),
            None => None,
        };
        let command = Command { limits: Some(limits), stream, ..self.command(author, kind) };
        self.core.metrics.store.num_uncompressed_commands.increment();
        let payload = Payload::from(&command);
        // The command may be large, and the payload holds the same data.
        drop(command);
        // On a busy machine, the leader can lose its quorum for a moment. Keep waiting for one heartbeat timeout,
        // because no other node can be elected before that.
        let grace_period = self.core.options.timing.heartbeat_timeout;
        let (proposing, mut commit) = self.core.raft.propose(term, payload);
        // A committed entry only waits for this node's writer, so its answer needs no leader. That wait has a limit,
        // because the disk may hang, and the write queue of another node may be waiting for the answer.
        let deadline = Instant::now() + self.leadership.failover_time();
        let can_succeed = || self.leadership.has_leader() || commit.is_known() && Instant::now() < deadline;
        match self.leadership.wait_while(can_succeed, grace_period, pin!(proposing)).await {
            Ok(Ok(_)) if is_sealed() => Err(Error::LeadershipLost),
            Ok(proposed) => Ok(proposed?),
            Err(_) => {
                // The entry is in the log and may still be committed, so the error must not be "leader not found".
                // Clients take that error to mean that the write did not happen, and send it again.
                self.core.world.chaos.note(Event::WritePendingAtLeaseExpiry);
                Err(Error::LeadershipLost)
            }
        }
    }

    /// Returns a command with the current time, and with a seed that makes it unique.
    pub(crate) fn command(&self, author: Option<&Author>, kind: Kind) -> Command {
        let mut seed = [0; 16];
        self.core.world.entropy.fill(&mut seed);
        let time_ms = self.core.world.clock.now().as_millis();
        Command {
            time_ms,
            seed: seed.to_vec().into(),
            limits: None,
            author: author.cloned(),
            stream: None,
            kind: Some(kind),
        }
    }

    /// Whether this leader is ready for writes: the cluster requires this node's SQLite, has a format version that this
    /// node writes, and records changes if this node is to deliver them. A newly elected leader needs a moment to set
    /// that up, so this function waits. Otherwise the first writes of a new cluster would ignore `-fk`, and their
    /// changes wouldn't be recorded.
    async fn is_prepared(&self) -> bool {
        let is_prepared = || {
            let captures = self.core.observed.get().applied.captures;
            self.applies_all_entries()
                && self.has_writable_format()
                && (captures || !self.core.options.delivers_changes)
        };
        if is_prepared() {
            return true;
        }
        // The future is boxed, so that writes that don't wait don't have to copy it.
        let _ = Box::pin(timeout(PREPARE_TIMEOUT, self.leadership.lead_until(is_prepared))).await;
        is_prepared()
    }

    /// Whether the cluster's format version is one that this program writes. That of a new cluster, and of the data of
    /// an old release, is lower until the first leader has raised it.
    pub(crate) fn has_writable_format(&self) -> bool {
        self.core.observed.get().applied.format_version >= OLDEST
    }

    /// Whether this node applies every entry: it has the SQLite that the cluster requires, and has skipped no entry.
    pub(crate) fn applies_all_entries(&self) -> bool {
        let observed = self.core.observed.get();
        observed.applied.fingerprint == self.members.identity().fingerprint() && observed.database.is_current()
    }

    /// Whether this node skips entries only because it has abandoned its corrupt database.
    pub(crate) fn has_only_abandoned(&self) -> bool {
        let observed = self.core.observed.get();
        let ours = self.members.identity().fingerprint();
        matches!(observed.database, DatabaseCondition::Abandoned { .. })
            && observed.applied.fingerprint == ours
            && observed.required_fingerprint == ours
    }

    /// Waits until the log has room for another write. There is always room, unless the writer or the disk is far
    /// behind. Only writes that may arrive in bursts need a `shape`.
    ///
    /// Errors: [`Error::EnqueueTimeout`]; the write was not done.
    pub(crate) async fn enqueue(&self, shape: Option<Shape>) -> Result<Admission<'_>, Error> {
        let admission = self.backlog.admit(shape, || self.load(), || self.commit_time()).await?;
        self.wait_for_disk().await?;
        Ok(admission)
    }

    fn load(&self) -> Load {
        let last = self.core.raft.log.last().map_or(0, |id| id.index);
        let state = self.core.raft.state();
        // Raft's role doesn't change while a hung disk keeps this node from storing the next term.
        if state.role() != Role::Leader || self.leadership.lease.is_given_up(state.term()) {
            // The write is about to be refused, and sent to the next leader.
            return Load::default();
        }
        let applied = state.applied().map_or(0, |id| id.index);
        Load { entries: last.saturating_sub(applied), apply_time: self.core.raft.apply_time() }
    }

    /// Estimates how long a new entry takes to be committed. The factor is two, because the entry may have to wait for
    /// the previous round trip and fsync before its own.
    fn commit_time(&self) -> Duration {
        2 * (self.leadership.round_trip() + self.core.raft.log.disk_speed().syncs.last())
    }

    async fn wait_for_disk(&self) -> Result<(), Error> {
        if self.core.raft.log.accepts_writes() {
            return Ok(());
        }
        self.core.world.chaos.note(Event::WriteWaitedForLog);
        let accepted = async {
            while !self.core.raft.log.accepts_writes() {
                sleep(LOG_POLL_INTERVAL).await;
            }
        };
        let longest = Some(self.core.options.timing.apply_timeout).filter(|longest| !longest.is_zero());
        timeout(longest.unwrap_or(Duration::MAX), accepted).await.map_err(|_| Error::EnqueueTimeout)
    }

    /// Returns the limits of an entry whose statements have `size` bytes.
    pub(crate) fn limits(&self, size: usize, db_timeout: Option<Duration>) -> Result<Limits, Error> {
        let request_steps = db_timeout.map_or(0, |timeout| (timeout.as_millis() as u64).max(1) * STEPS_PER_MS);
        let Allowance { max_bytes, growth_bytes } = self.allowance()?;
        if size > LARGE_REQUEST_BYTES {
            self.core.free_space.ensure_free(size as u64).map_err(|_| Error::DiskLow)?;
        }
        Ok(Limits { request_steps, max_bytes, growth_bytes, ..self.statement_limits() })
    }

    /// Returns the limits that don't depend on a request, or on the disk.
    pub(crate) fn statement_limits(&self) -> Limits {
        Limits {
            statement_steps: STATEMENT_STEPS,
            statement_bytes: self.statement_bytes(),
            local_time: self.period.present(&*self.core.world.clock),
            ..Limits::default()
        }
    }

    /// Returns the limits of a load, which has no time limit.
    pub(crate) fn load_limits(&self) -> Limits {
        let Allowance { max_bytes, growth_bytes } = self.allowance().unwrap_or_default();
        Limits { max_bytes, growth_bytes, statement_steps: 0, ..self.statement_limits() }
    }

    /// Returns how much disk space an entry may take.
    pub(crate) fn allowance(&self) -> Result<Allowance, Error> {
        let free_bytes = |voter: &NodeId| Some(self.core.raft.network.reports.of(voter.as_str())?.free_bytes);
        let others = self.core.raft.state().voters().filter_map(free_bytes).filter(|bytes| *bytes > 0).min();
        self.core.free_space.allowance(others)
    }

    /// Returns how much memory every voter has for preparing a statement.
    pub(crate) fn preparing_bytes(&self) -> usize {
        super::memory::for_preparing(self.statement_bytes(), self.core.options.memory)
    }

    /// Returns how much memory each statement of a new entry may hold. 0 stands for a fixed limit, until the
    /// voters have agreed on one.
    pub(crate) fn statement_bytes(&self) -> u64 {
        self.core.observed.get().applied.statement_bytes
    }
}
