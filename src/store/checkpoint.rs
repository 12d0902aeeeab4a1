//! Decides when to make a checkpoint, and purges the log after it.
//!
//! A checkpoint copies SQLite's WAL into the main file, and syncs the file (`db/checkpoint`). From then on, a start
//! needs only the log after the checkpoint. rqlite calls this a snapshot. Backups make checkpoints too, and so does the
//! writer when disk space is low (`raft/machine`).
//!
//! Most of the copying happens beside the writer (`raft/machine/steps`). What /status and /debug/vars say about the duration
//! of a checkpoint is only the longest time for which writes stop.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use super::{Error, Store};
use rqlite_base::world::Lane;
use rqlite_raft as raft;
use rqlite_raft::machine::{Checkpoint, Progress, Room, Step};
use rqlite_storage::db::database::Fault;
use rqlite_storage::db::readers::Closed;

/// SQLite's default page size. It converts frames of the WAL to bytes.
const PAGE_SIZE: u64 = 4096;

/// How long readers of an older state may take to end by themselves.
const GRACE: Duration = Duration::from_millis(100);

/// How long Raft may take to register a checkpoint.
const NOTED: Duration = Duration::from_secs(10);

/// Longest time for which new reads wait until older ones have ended.
const GATE_MAX: Duration = Duration::from_secs(1);

/// Pause before the next attempt while another checkpoint is running.
const RETRY: Duration = Duration::from_millis(50);

/// How long Raft may take to purge a part of the log.
const PURGED: Duration = Duration::from_secs(1);

/// While the WAL is shortened or the log purged, writes have the disk for themselves for this long after each step.
const BREATH: Duration = Duration::from_millis(10);

/// Attempts to shorten the WAL after a checkpoint. The next checkpoint tries it again.
const CUTS: usize = 3;

/// If backups still have to read so many bytes of the main file, the checkpoint waits for them.
const UNREAD_MANY: u64 = 256 << 20;

/// It waits until the WAL has this size, or a quarter of what is still to be read.
const WAL_MAX: u64 = 256 << 20;

/// Pause before looking again how far these backups have got.
const LEASED: Duration = Duration::from_secs(1);

/// Number of attempts in one round. The next round begins after the usual interval.
const ATTEMPTS: usize = 20;

/// rqlite's flags.
#[derive(Clone, Debug)]
pub struct Options {
    /// `-raft-snap`: a checkpoint is due after this many entries.
    pub entries: u64,
    /// `-raft-snap-wal-size`: a checkpoint is due at this size of the WAL in bytes; 0 means never.
    pub wal_bytes: u64,
    /// `-raft-snap-int`: how often both conditions are checked. The real interval is longer by a random part, at most
    /// twice as long.
    pub interval: Duration,
}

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
        let interval = store.options.checkpoint.interval;
        loop {
            let jitter = store.world.entropy.next_u64() % (interval.as_millis() as u64).max(1);
            let asked =
                timeout(interval + Duration::from_millis(jitter), store.raft.checkpoint_due.notified()).await.is_ok();
            if let Err(fault) = store.machine.call(|machine| machine.trim_changes()).await {
                store.stop(fault);
                return;
            }
            match if asked { Ok(true) } else { is_due(&store).await } {
                Ok(true) => match waits_for_leases(&store).await {
                    Ok(true) => tokio::time::sleep(LEASED).await,
                    Ok(false) => run(&store, Purge::Window).await,
                    Err(fault) => {
                        store.stop(fault);
                        return;
                    }
                },
                Ok(false) => {}
                Err(fault) => {
                    store.stop(fault);
                    return;
                }
            }
        }
    })
}

/// Whether a periodic checkpoint had better wait until backups have read the main file. It would have to copy the rest of the
/// file first, and for a large database that takes more time and space than a WAL that grows for a while.
async fn waits_for_leases(store: &Store) -> Result<bool, Fault> {
    let leases = store.machine.call(|machine| machine.leases().clone()).await;
    if !leases.any_reads_main_file() {
        return Ok(false);
    }
    let unread = Lane::start(&*store.world.lanes, "spool", ()).call(move |_| leases.unread()).await;
    let wal = store.world.disk.stat(&store.paths.wal(store.readers.generation())).map_or(0, |stat| stat.size);
    if unread < UNREAD_MANY || wal >= WAL_MAX.min(unread / 4) {
        return Ok(false);
    }
    // Without enough disk space, entries aren't applied before the checkpoint.
    Ok(store.machine.call(|machine| machine.make_room()).await? != Room::None)
}

/// Makes a checkpoint, in the background if there is much to copy, then purges the log.
pub async fn run(store: &Store, purge: Purge) {
    let mut readers = BlockingReaders::default();
    for _ in 0..ATTEMPTS {
        match attempt(store, &mut readers).await {
            Ok(Checkpoint::Clean(Some(index))) => {
                store.metrics.store.num_snapshots.increment();
                store.metrics.store.num_snapshots_incremental.increment();
                return purge_log(store, index, purge).await;
            }
            Ok(Checkpoint::Clean(None) | Checkpoint::LoadOpen) => return,
            Ok(Checkpoint::Leased) => spool_leases(store).await,
            Ok(Checkpoint::Busy) if readers.make_way(store).await => {}
            Ok(Checkpoint::Busy) => break,
            Ok(Checkpoint::Running) => tokio::time::sleep(RETRY).await,
            Err(fault) => {
                store.stop(fault);
                return;
            }
        }
    }
    tracing::warn!(
        "the checkpoint is postponed, because a long read, a backup or another checkpoint is in its way; trying again soon"
    );
}

/// Progress in getting rid of the readers that keep a checkpoint from completing, because they read an older state.
#[derive(Default)]
pub(super) enum BlockingReaders {
    #[default]
    Unknown,
    /// The readers have had time to end by themselves.
    Waited,
    /// Nobody reads, and no read can begin until this is dropped.
    Gone { _gate: Closed },
}

impl BlockingReaders {
    /// The first call waits for a while. The next one makes the readers leave, and returns false if they don't.
    pub(super) async fn make_way(&mut self, store: &Store) -> bool {
        match self {
            Self::Unknown => {
                tokio::time::sleep(GRACE).await;
                *self = Self::Waited;
                true
            }
            Self::Waited => {
                let gate = store.readers.close(GATE_MAX).await;
                let are_gone = gate.is_some();
                *self = gate.map_or(Self::Unknown, |gate| Self::Gone { _gate: gate });
                are_gone
            }
            Self::Gone { .. } => {
                *self = Self::Unknown;
                false
            }
        }
    }

    /// Lets reads begin again, because a long copy follows. They read the newest state, so they don't hold it up.
    fn let_in(&mut self) {
        if let Self::Gone { .. } = self {
            *self = Self::Waited;
        }
    }
}

/// Copies what backups have not read yet, so that no lease reads the main file any more.
pub(crate) async fn spool_leases(store: &Store) {
    let leases = store.machine.call(|machine| machine.leases().clone()).await;
    let (disk, directory) = (store.world.disk.clone(), store.paths.temporary());
    let lane = Lane::start(&*store.world.lanes, "spool", ());
    lane.call(move |_| leases.spool(&disk, &directory)).await;
}

impl Store {
    /// Stops the node because of `fault`. Returns the error for the caller.
    pub(super) fn stop(&self, fault: Fault) -> Error {
        super::note_fatal(&self.fatal, fault.0.clone());
        Error::Stopped(fault.0)
    }
}

async fn is_due(store: &Store) -> Result<bool, Fault> {
    let options = &store.options.checkpoint;
    let (frames, applied, clean) = store
        .machine
        .call(|machine| {
            let index = |applied: &rqlite_raft::applied::Applied| applied.last_applied.map_or(0, |id| id.index);
            Ok((machine.wal_frames()?, index(machine.applied()), index(machine.clean())))
        })
        .await?;
    let wal_is_due = options.wal_bytes > 0 && frames * PAGE_SIZE >= options.wal_bytes;
    Ok(wal_is_due || applied - clean >= options.entries || store.keeps_too_much())
}

/// Tries to make a checkpoint, step by step.
pub(super) async fn attempt(store: &Store, readers: &mut BlockingReaders) -> Result<Checkpoint, Fault> {
    let inject = |name| u32::from(store.world.chaos.should_inject(name));
    let rounds_min = inject("checkpoint in the background") * (1 + inject("checkpoint in the background, twice"));
    let mut progress = Progress::new(rounds_min);
    let mut pause = Duration::ZERO;
    let outcome = loop {
        let step = store.machine.call(move |machine| {
            let began = Instant::now();
            let step = machine.continue_checkpoint(&mut progress);
            (step, progress, began.elapsed())
        });
        let (step, after, took) = step.await;
        (progress, pause) = (after, pause.max(took));
        match step? {
            Step::Done(outcome) => break outcome,
            Step::Sync(wal) => {
                let copier = Lane::start(&*store.world.lanes, "checkpoint", ());
                let synced = copier.call(move |()| wal.sync()).await;
                synced.map_err(|error| Fault(format!("checkpoint: {error}")))?;
            }
            Step::Copy(background) => {
                readers.let_in();
                let copier = Lane::start(&*store.world.lanes, "checkpoint", ());
                let copying = copier.call(move |()| {
                    let copied = background.copy();
                    (background, copied)
                });
                let (background, copied) = copying.await;
                copied?;
                progress.copied = Some(background);
            }
        }
    };
    paused(store, pause);
    if progress.leaves_long_wal && matches!(outcome, Checkpoint::Clean(_)) {
        shorten_wal(store).await?;
    }
    Ok(outcome)
}

/// Gives back the space of the WAL after a checkpoint, bit by bit.
async fn shorten_wal(store: &Store) -> Result<(), Fault> {
    for _ in 0..CUTS {
        while store.machine.call(|machine| machine.shorten_wal()).await? {
            tokio::time::sleep(BREATH).await;
        }
        if store.machine.call(|machine| machine.empty_short_wal()).await? {
            break;
        }
        // Somebody may read an older state. The next checkpoint begins the WAL again if nobody does.
        let _gate = store.readers.close(GATE_MAX).await;
        store.machine.call(|machine| machine.begin_wal_again()).await?;
    }
    Ok(())
}

fn paused(store: &Store, pause: Duration) {
    store.last_pause_us.store(pause.as_micros() as u64, Ordering::Relaxed);
    store.metrics.times.checkpoint_pause.took(pause);
    store.metrics.db.checkpoints.increment();
    store.metrics.db.checkpoint_duration_ms.set(pause.as_millis() as i64);
}

async fn purge_log(store: &Store, index: u64, purge: Purge) {
    if let Err(error) = store.raft.register_checkpoint(index, NOTED).await {
        tracing::debug!(%error, "Raft has not registered the checkpoint in time, so the log may not be purged");
    }
    // As in rqlite, the window is 1.25 times the number of entries after which a checkpoint is due.
    let window = match purge {
        Purge::All => 0,
        Purge::Keep(entries) => entries,
        Purge::Window => store.options.checkpoint.entries + store.options.checkpoint.entries / 4,
    };
    let need = store.need(index, window);
    let upto = need.purge();
    if need.is_past_a_follower(upto) {
        store.world.chaos.reached("log purged past a follower");
    }
    if upto > 0
        && let Err(error) = purge_in_steps(store, upto).await
    {
        tracing::debug!(%error, "the log was not purged, because raft is stopping");
    }
}

async fn purge_in_steps(store: &Store, upto: u64) -> Result<(), raft::consensus::Error> {
    loop {
        let step = store.raft.log.purge_step(upto);
        store.raft.purge(step).await?;
        let has_gone = || store.raft.log.stats().first.is_none_or(|first| first > step);
        let began = Instant::now();
        while step < upto && !has_gone() && began.elapsed() < PURGED {
            tokio::time::sleep(BREATH).await;
        }
        if step == upto || !has_gone() {
            // Raft may still be sending these entries to a follower. Then it purges them later.
            return if step == upto { Ok(()) } else { store.raft.purge(upto).await };
        }
        // The files are removed when this returns. An error stops the node by itself.
        let _ = store.raft.log.sync().await;
        tokio::time::sleep(BREATH).await;
    }
}
