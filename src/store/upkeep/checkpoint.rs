//! Decides when to make a checkpoint, and purges the log after it.
//!
//! A checkpoint copies SQLite's WAL into the main file, and fsyncs the file (`src/db/files/checkpoint.rs`). From then
//! on, a restart needs only the log after the checkpoint. rqlite calls this a snapshot. Backups make checkpoints too,
//! and so does the writer when disk space is low (`src/raft/machine/checkpoints.rs`).
//!
//! Most of the copying happens in the background (`src/raft/machine/steps.rs`). The duration of a checkpoint that
//! /status and /debug/vars report is therefore not its total time, but the longest time for which it blocked writes.

mod purge;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use crate::lifecycle::core::Core;
use crate::statements::consistency::Consistency;
use crate::{Error, Store};
use rqlite_base::world::{Event, Lane, spawn};
use rqlite_db::database::Fault;

use rqlite_raft as raft;
use rqlite_raft::machine::{Checkpoint, Progress, Step};

/// SQLite's default page size. Used to convert a number of WAL frames to bytes.
const PAGE_SIZE: u64 = 4096;

/// How long Raft may take to register a checkpoint.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before the next attempt, if a checkpoint could not complete.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long Raft may take to purge a part of the log.
const PURGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after each step of truncating the WAL or purging the log, so that writes get the disk to themselves in
/// between.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Number of attempts to truncate the WAL after a checkpoint. If all fail, the next checkpoint tries again.
const SHORTEN_ATTEMPTS: usize = 3;

/// Number of attempts in one round. The next round begins after the usual interval.
const ATTEMPTS: usize = 20;

/// When checkpoints are due. The flags are rqlite's.
#[derive(Clone, Debug)]
pub struct Options {
    /// `-raft-snap`: a checkpoint is due after this many entries.
    pub entries: u64,
    /// `-raft-snap-wal-size`: a checkpoint is due at this size of the WAL in bytes; 0 means never.
    pub wal_bytes: u64,
    /// `-raft-snap-int`: how often both conditions are checked. Random jitter makes the real interval up to twice as
    /// long.
    pub interval: Duration,
    /// The log isn't kept for a follower that has not answered for this long. No flag sets this; the simulation
    /// shortens it.
    pub away_after: Duration,
}

/// The usual value of [`Options::away_after`].
pub const AWAY_AFTER: Duration = Duration::from_secs(30);

/// Which part of the log is purged after a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purge {
    /// Keep this many entries, because a client asked for it.
    Keep(u64),
    /// Keep a window of entries, so that a follower that was away for a short time needs no snapshot.
    Window,
    /// Keep no window, because the log holds the chunks of a load.
    All,
}

/// Makes a checkpoint whenever one is due. Returns only after a fault.
pub fn watch(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let checkpointer = store.checkpointer();
        loop {
            if let Err(fault) = checkpointer.run_when_due().await {
                checkpointer.core.fatal.stop(fault);
                return;
            }
        }
    })
}

/// Makes checkpoints, and purges the log after them.
pub struct Checkpointer {
    pub(crate) core: Arc<Core>,
    pub(crate) consistency: Arc<Consistency>,
    /// How long writes stopped during the last checkpoint, in microseconds.
    pub(crate) last_pause_us: AtomicU64,
}

impl Checkpointer {
    /// Makes a checkpoint, in the background if there is much to copy, then purges the log.
    pub async fn run(&self, purge: Purge) {
        for _ in 0..ATTEMPTS {
            match self.attempt().await {
                Ok(Checkpoint::Clean(Some(index))) => {
                    self.core.metrics.store.num_snapshots.increment();
                    self.core.metrics.store.num_snapshots_incremental.increment();
                    return self.purge_log(index, purge).await;
                }
                Ok(Checkpoint::Clean(None) | Checkpoint::LoadOpen | Checkpoint::Damaged) => return,

                Ok(Checkpoint::Busy | Checkpoint::Running) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(fault) => {
                    self.core.fatal.stop(fault);
                    return;
                }
            }
        }
        tracing::warn!(
            "the checkpoint is postponed, because a reader or another checkpoint is in its way; trying again soon"
        );
    }

    /// Waits for one interval, or until the writer asks for a checkpoint. Then makes one if it is due.
    async fn run_when_due(&self) -> Result<(), Fault> {
        let interval = self.core.options.checkpoint.interval;
        let jitter = self.core.world.entropy.next_u64() % (interval.as_millis() as u64).max(1);
        let asked =
            timeout(interval + Duration::from_millis(jitter), self.core.raft.checkpoint_due.notified()).await.is_ok();
        self.core.raft.machine.call(|machine| machine.trim_changes()).await?;
        if asked || self.is_due().await? {
            self.run(Purge::Window).await;
        }
        Ok(())
    }

    async fn is_due(&self) -> Result<bool, Fault> {
        let options = &self.core.options.checkpoint;
        let (frames, applied, clean, is_needed) = self
            .core
            .raft
            .machine
            .call(|machine| {
                let index = |applied: &rqlite_raft::applied::Applied| applied.last_applied.map_or(0, |id| id.index);
                let (now, before) = (machine.applied(), machine.last_checkpoint());
                // The log needs the chunks of a load only until the archive has it.
                let frees_load = now.unarchived_loads.len() < before.unarchived_loads.len();
                let is_needed = frees_load || machine.has_unfinished_checkpoint();
                Ok((machine.wal_frames()?, index(now), index(before), is_needed))
            })
            .await?;
        let wal_is_due = options.wal_bytes > 0 && frames * PAGE_SIZE >= options.wal_bytes;
        Ok(wal_is_due || is_needed || applied - clean >= options.entries || self.keeps_too_much())
    }

    /// Tries to make a checkpoint, step by step.
    pub(crate) async fn attempt(&self) -> Result<Checkpoint, Fault> {
        let inject = |name| u32::from(self.core.world.chaos.should_inject(name));
        let rounds_min = inject("checkpoint in the background") * (1 + inject("checkpoint in the background, twice"));
        let mut progress = Progress::new(rounds_min);
        let mut pause = Duration::ZERO;
        let outcome = loop {
            let step = self.core.raft.machine.call(move |machine| {
                let began = Instant::now();
                let step = machine.continue_checkpoint(&mut progress);
                (step, progress, began.elapsed())
            });
            let (step, after, took) = step.await;
            progress = after;
            pause = pause.max(took);
            match step? {
                Step::Done(outcome) => break outcome,
                Step::Sync(wal) => self.in_background(move || wal.sync().map_err(Fault::io("checkpoint"))).await?,
                Step::Keep(keeper) => {
                    self.in_background(move || {
                        keeper.keep_changed();
                        Ok(())
                    })
                    .await?;
                }
                Step::Copy(background) => {
                    progress.copied = Some(self.in_background(move || background.copy().map(|()| background)).await?);
                }
            }
        };
        self.record_pause(pause);
        if progress.leaves_long_wal && matches!(outcome, Checkpoint::Clean(_)) {
            self.shorten_wal().await?;
        }
        Ok(outcome)
    }

    /// Runs a step of a checkpoint on a lane of its own. That lane itself stops the node after a fault, because the
    /// caller may be gone by then: a backup is cancelled when its client hangs up.
    async fn in_background<R: Send + 'static>(
        &self,
        step: impl FnOnce() -> Result<R, Fault> + Send + 'static,
    ) -> Result<R, Fault> {
        let lane = Lane::start(&*self.core.world.lanes, "checkpoint", self.core.fatal.clone()).vital();
        lane.call(move |fatal| step().inspect_err(|fault| drop(fatal.stop(fault.clone())))).await
    }

    /// Truncates the WAL in small steps after a checkpoint, to free its disk space.
    async fn shorten_wal(&self) -> Result<(), Fault> {
        for _ in 0..SHORTEN_ATTEMPTS {
            while self.core.raft.machine.call(|machine| machine.shorten_wal()).await? {
                tokio::time::sleep(STEP_PAUSE).await;
            }
            if self.core.raft.machine.call(|machine| machine.empty_short_wal()).await? {
                break;
            }
            self.core.raft.machine.call(|machine| machine.restart_wal()).await?;
        }
        Ok(())
    }

    fn record_pause(&self, pause: Duration) {
        self.last_pause_us.store(pause.as_micros() as u64, Ordering::Relaxed);
        self.core.metrics.times.checkpoint_pause.took(pause);
        self.core.metrics.db.checkpoints.increment();
        self.core.metrics.db.checkpoint_duration_ms.set(pause.as_millis() as i64);
    }

    async fn purge_log(&self, index: u64, purge: Purge) {
        if self.consistency.is_standby() {
            return;
        }
        if let Err(error) = self.core.raft.register_checkpoint(index, REGISTER_TIMEOUT).await {
            tracing::debug!(%error, "Raft has not registered the checkpoint in time, so the log may not be purged");
        }
        // As in rqlite, the window is 1.25 times the number of entries after which a checkpoint is due.
        let window = match purge {
            Purge::All => 0,
            Purge::Keep(entries) => entries,
            Purge::Window => self.core.options.checkpoint.entries + self.core.options.checkpoint.entries / 4,
        };
        let retention = self.retention(index, window);
        let upto = retention.purge();
        assert!(upto <= index, "a purge up to entry {upto} would go beyond the checkpoint at {index}");
        if retention.is_past_a_follower(upto) {
            self.core.world.chaos.note(Event::LogPurgedPastFollower);
        }
        if upto > 0 && retention.archived.is_some_and(|archived| upto >= archived) {
            self.core.world.chaos.note(Event::LogPurgedPastArchive);
        }
        if upto > 0
            && let Err(error) = self.purge_in_steps(upto).await
        {
            tracing::debug!(%error, "the log was not purged, because raft is stopping");
        }
    }

    async fn purge_in_steps(&self, upto: u64) -> Result<(), raft::consensus::Error> {
        loop {
            let step = self.core.raft.log.purge_step(upto);
            self.core.raft.purge(step).await?;
            let has_gone = || self.core.raft.log.stats().first.is_none_or(|first| first > step);
            let began = Instant::now();
            while step < upto && !has_gone() && began.elapsed() < PURGE_TIMEOUT {
                tokio::time::sleep(STEP_PAUSE).await;
            }
            if step == upto || !has_gone() {
                // If the entries are still there, Raft may be sending them to a follower. It then purges them later.
                return if step == upto { Ok(()) } else { self.core.raft.purge(upto).await };
            }
            // When the sync returns, the purged files have been removed. An error can be ignored here, because it stops
            // the node anyway.
            let _ = self.core.raft.log.sync().await;
            tokio::time::sleep(STEP_PAUSE).await;
        }
    }

    /// Makes the checkpoint that a client asks for with `/snapshot`, and purges the log. `kept` is the number of
    /// entries to keep; `None` keeps as many as after other checkpoints. Returns false if there was nothing new.
    pub async fn snapshot(self: &Arc<Self>, kept: Option<u64>) -> Result<bool, Error> {
        let states = || {
            self.core
                .raft
                .machine
                .call(|machine| (machine.applied().last_applied, machine.last_checkpoint().last_applied))
        };
        let (wanted, clean) = states().await;
        if clean == wanted {
            return Ok(false);
        }
        let checkpointer = self.clone();
        // The checkpoint runs to its end, even if the client disconnects.
        let run = spawn(async move { checkpointer.run(kept.map_or(Purge::Window, Purge::Keep)).await });
        run.await.map_err(|_| Error::Stopped("the node is stopping".into()))?;
        let (_, clean) = states().await;
        if clean >= wanted { Ok(true) } else { Err(Error::TooBusy) }
    }
}
