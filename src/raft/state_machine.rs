//! Connects openraft to the [`Machine`], which runs on the writer's lane.

use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{LogIdOptionExt, OptionalSend};
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, timeout};

use super::applied::Applied;
use super::apply_time::ApplyTime;
use super::log::{Log, weight};
use super::machine::{DiskSpace, Machine};
use super::snapshot::{SnapshotData, Staged};
use super::types::{LogId, StoredMembership, TypeConfig, proto};
use rqlite_base::world::Lane;
use rqlite_db::database::Fault;
use rqlite_db::temporary::TemporaryFile;

/// The longest time for which appends are held while entries are applied (see [`Log::hold`]).
const HOLD_TIMEOUT: Duration = Duration::from_millis(2);

/// The most entries that one job of the writer's lane applies.
const BATCH_ENTRIES_MAX: usize = 64;

/// How often to check whether a checkpoint has freed disk space.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Called with the reason if this node can't go on.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// openraft's state machine. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub machine: Lane<Machine>,
    pub log: Log,
    /// Notified to request a checkpoint.
    pub checkpoint_due: Arc<Notify>,
    /// Locked while this node applies the entries that it has skipped earlier.
    pub catching_up: Arc<Mutex<()>>,
    pub apply_time: Arc<parking_lot::Mutex<ApplyTime>>,
    pub on_fatal: OnFatal,
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.machine.call(|machine| for_raft(machine.applied())).await;
        Ok((applied.last_applied, applied.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let applied = self.apply_all(entries).await;
        self.log.release();
        self.log.write_commit_index();
        applied
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, snapshot: SnapshotData) -> io::Result<()> {
        let SnapshotData::Received(staged) = snapshot else {
            // A promoted standby has this state already.
            self.log.allow_purge(meta.last_log_id);
            return Ok(());
        };
        let Staged { file, changes, applied, requests } = *staged;
        let index = applied.last_applied.map_or(0, |id| id.index);
        assert_eq!(applied.last_applied, meta.last_log_id, "the snapshot and its metadata differ");
        let install = move |machine: &mut Machine| {
            note_requests(machine, &requests);
            machine.install(file.path(), changes.as_ref().map(TemporaryFile::path), applied)?;
            tracing::info!("replaced this node's database with the leader's, as of log entry {index}");
            Ok::<_, Fault>(())
        };
        self.machine.call(install).await.map_err(|fault| self.failed(fault))?;
        self.log.allow_purge(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(Some(self.last_checkpoint().await).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

/// Returns the state that Raft is told of. That of a standby belongs to the log of another cluster.
fn for_raft(applied: &Applied) -> Applied {
    if applied.following.is_some() { Applied::default() } else { applied.clone() }
}

/// Records the Hrana requests whose writes a snapshot contains. Those writes are committed, so the record is correct
/// even if the snapshot can't be installed.
fn note_requests(machine: &Machine, requests: &[proto::AppliedRequest]) {
    let mut outcomes = machine.outcomes().lock();
    requests.iter().for_each(|applied| outcomes.note_request(applied.index, applied.request));
}

impl StateMachine {
    /// Applies the entries that were committed before this start. openraft could do that itself, but it reads 64
    /// entries at once, however large they are, which could take too much memory.
    pub(crate) async fn replay(&mut self) -> io::Result<()> {
        let mut log = self.log.clone();
        let committed = log.read_committed().await?;
        let (applied, _) = self.applied_state().await?;
        let next = applied.next_index();
        if log.stats().first.is_none_or(|first| first > next) {
            // There is nothing to apply, or entries are missing, which openraft reports.
            return Ok(());
        }
        let entries = log.entries_stream(next..committed.next_index()).await;
        self.apply(entries.map(|entry| Ok((entry?, None))).boxed()).await
    }

    /// Installs the database of another node, and then applies the skipped entries that this database doesn't contain.
    pub(crate) async fn take_over(&self, staged: Staged) -> io::Result<()> {
        let Staged { file, changes, applied, requests } = staged;
        let take_over = move |machine: &mut Machine| {
            note_requests(machine, &requests);
            machine.take_over(file.path(), changes.as_ref().map(TemporaryFile::path), applied)
        };
        self.machine.call(take_over).await.map_err(|fault| self.failed(fault))?;
        self.catch_up().await
    }

    /// Applies the entries that this node has skipped, if it is able to by now (`src/raft/machine/passed_over.rs`).
    pub(crate) async fn catch_up(&self) -> io::Result<()> {
        let _only = self.catching_up.lock().await;
        let mut log = self.log.clone();
        while let Some(missing) = self.machine.call(|machine| machine.missing()).await {
            // If a missing entry has been purged, this node can't catch up from its log. Only another node's database
            // could supply the effect of that entry.
            let is_purged = log.stats().first.is_none_or(|first| first > *missing.start());
            let mut batches = log.entries_stream(missing).await.ready_chunks(BATCH_ENTRIES_MAX).boxed();
            let mut next = batches.next().await;
            if is_purged || next.is_none() {
                return Err(self.failed(Fault("the log lacks entries that this node has not applied".into())));
            }
            while let Some(batch) = next {
                let batch = batch.into_iter().map(|entry| Ok((entry?, false))).collect::<io::Result<Vec<_>>>();
                let batch = batch.map_err(|error| self.failed(Fault(format!("cannot read the log: {error}"))))?;
                let applied = self.machine.call(move |machine| {
                    machine.apply_missing(&batch)?;
                    machine.ensure_disk_space()
                });
                self.wait_for_space(applied.await.map_err(|fault| self.failed(fault))?).await?;
                next = batches.next().await;
            }
        }
        Ok(())
    }

    async fn apply_all<S>(&self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        loop {
            let first = match entries.next().now_or_never() {
                Some(first) => first,
                // The next entries must be read from disk. Meanwhile nothing is applied, so appends needn't wait.
                None => {
                    self.log.release();
                    entries.next().await
                }
            };
            let Some(first) = first else { return Ok(()) };
            let ready = iter::from_fn(|| entries.next().now_or_never()?);
            let mut batch = iter::once(first).chain(ready).take(BATCH_ENTRIES_MAX).collect::<io::Result<Entries>>()?;
            while !batch.is_empty() {
                let bytes = batch.iter().map(|(entry, _)| weight(entry)).sum();
                // Only a single entry runs as a quick job. An answer may be delayed until a quick job ends, so no other
                // entries may follow in the same job.
                let is_alone = batch.len() == 1;
                let entries = batch.len();
                let began = Instant::now();
                let job = move |machine: &mut Machine| apply(machine, batch);
                let mut applying = if is_alone { self.machine.begin_quick(job) } else { self.machine.begin(job) };
                let applied = loop {
                    // Set a timer only if appends are held, because such a short timer has the cost of waking another
                    // thread.
                    if !self.log.hold(bytes) {
                        break applying.await;
                    }
                    match timeout(HOLD_TIMEOUT, &mut applying).await {
                        Ok(applied) => break applied,
                        Err(_) => self.log.release(),
                    }
                };
                let (rest, space) = applied.expect("a lane's job panicked").map_err(|fault| self.failed(fault))?;
                self.apply_time.lock().note((entries - rest.len()) as u32, began);
                self.wait_for_space(space).await?;
                batch = rest;
            }
        }
    }

    /// Waits until the disk has space for more entries. If readers block the checkpoint that would free the
    /// space, `src/store/upkeep/checkpoint.rs` deals with them.
    async fn wait_for_space(&self, mut space: DiskSpace) -> io::Result<()> {
        loop {
            if space != DiskSpace::Enough {
                self.checkpoint_due.notify_one();
            }
            if space != DiskSpace::None {
                return Ok(());
            }
            self.log.release();
            sleep(SPACE_POLL_INTERVAL).await;
            space = self.machine.call(Machine::ensure_disk_space).await.map_err(|fault| self.failed(fault))?;
        }
    }

    /// Describes the last checkpoint for openraft, which may then purge the log up to there.
    pub(crate) async fn last_checkpoint(&self) -> Snapshot {
        let Applied { last_applied, membership, .. } =
            self.machine.call(|machine| for_raft(machine.last_checkpoint())).await;
        self.log.allow_purge(last_applied);
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id: last_applied, last_membership: membership };
        Snapshot { meta, snapshot: SnapshotData::Own }
    }

    fn failed(&self, fault: Fault) -> io::Error {
        (self.on_fatal)(fault.0.clone());
        io::Error::other(fault.0)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    /// Returns the last checkpoint. `src/store/upkeep/checkpoint.rs` has already made the checkpoint, and triggers this
    /// call only so that openraft learns of it.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.last_checkpoint().await)
    }
}

type Entries = Vec<EntryResponder<TypeConfig>>;

/// Applies entries in order. The answers of a short batch are sent together, because each answer wakes a task. Returns
/// the entries that weren't applied because the disk has no space.
fn apply(machine: &mut Machine, batch: Entries) -> Result<(Entries, DiskSpace), Fault> {
    let (mut entries, responders): (Vec<_>, Vec<_>) =
        batch.into_iter().map(|(entry, responder)| ((entry, responder.is_some()), responder)).unzip();
    let mut done = 0;
    let mut responders = responders.into_iter();
    let mut space = DiskSpace::Enough;
    while done < entries.len() && space != DiskSpace::None {
        let responses = machine.apply_some(&entries[done..])?;
        done += responses.len();
        for (response, responder) in responses.into_iter().zip(responders.by_ref()) {
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        space = machine.ensure_disk_space()?;
    }
    let rest = entries.drain(done..).map(|(entry, _)| entry).zip(responders).collect();
    Ok((rest, space))
}
