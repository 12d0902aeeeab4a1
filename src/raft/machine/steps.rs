//! Checkpoints in steps. Writes wait only during a step on the writer's lane, and each of these is short, however much
//! there is to copy.
//!
//! ```text
//! writer's lane   measure ──► begin ──► measure ──► begin ──► measure ──► copy the rest ──► shorten the WAL, bit by bit
//!                       └ sync ┘   └── copy ──┘ └ sync ┘ └─ copy ─┘
//! background
//! ```
//!
//! Before a sync, the background also saves the old pages that long reads need, if there are many (`db/read_snapshot`).
//!
//! What is left is measured each time, and always on the lane. A measurement that was made earlier proves nothing: a
//! long statement may have been waiting, and has filled the WAL since.

use super::{Checkpoint, Machine, Pinned};
use rqlite_storage::db::checkpoint::{Background, UnsyncedWal};
use rqlite_storage::db::database::Fault;
use rqlite_storage::db::read_snapshot::Keeper;

/// Number of frames in the WAL that may be copied while writes wait. This takes 4 ms if the pages are adjacent in the
/// main file, and up to 25 ms if they are scattered.
const BLOCKING_FRAMES_MAX: u64 = 256;

/// From this size on, the WAL's file is shortened in steps, which have half this size. Some file systems take a second to
/// free 1 GB.
const LONG_WAL_BYTES: u64 = 64 << 20;

/// What a checkpoint needs next.
pub enum Step {
    /// Much of the WAL isn't verified and synced yet. Do that first, because the next step would have to wait for that.
    Sync(UnsyncedWal),
    /// Many pages have changed under long reads. Copy their old content first, for the same reason.
    Keep(Keeper),
    /// There is much to copy. Do that in the background, and pass the value to the next step.
    Copy(Box<Background>),
    /// The checkpoint has ended.
    Done(Checkpoint),
}

/// How far a checkpoint has got.
#[derive(Default)]
pub struct Progress {
    /// The background copy that has just ended.
    pub copied: Option<Box<Background>>,
    /// Number of background copies so far.
    rounds: u32,
    /// Number of syncs since the last copy, and how many frames were left to copy at the last one.
    syncs: u32,
    synced: u64,
    /// How often old pages were kept since the last copy.
    keeps: u32,
    rounds_min: u32,
    /// Whether the WAL's file is to be shortened with [`Machine::shorten_wal`].
    pub leaves_long_wal: bool,
}

impl Progress {
    /// Begins a checkpoint with at least `rounds_min` background copies. The simulation makes some although
    /// there is little to copy.
    pub fn new(rounds_min: u32) -> Self {
        Self { rounds_min, ..Self::default() }
    }

    /// Whether `frames` are few enough to be copied while writes wait. With each round, a few more are accepted: if writes come
    /// as fast as the disk can copy them, the rest never becomes short.
    fn is_short(&self, frames: u64) -> bool {
        frames <= BLOCKING_FRAMES_MAX << (self.rounds / 2).min(32)
    }

    /// Whether the next step can sync `frames` while writes wait. Again, more are accepted each time.
    fn is_synced(&self, frames: u64) -> bool {
        frames.saturating_sub(self.synced) <= BLOCKING_FRAMES_MAX << (4 * self.syncs).min(32)
    }
}

impl Machine {
    /// Takes the next step of a checkpoint.
    pub fn continue_checkpoint(&mut self, progress: &mut Progress) -> Result<Step, Fault> {
        self.unless_damaged(Step::Done(Checkpoint::Damaged), |machine| {
            if let Some(copied) = progress.copied.take()
                && !progress.is_short(copied.frames_left()?)
            {
                return Ok(Step::Done(Checkpoint::Busy));
            }
            let keeper = machine.database.keeper();
            if keeper.pages_to_keep() > BLOCKING_FRAMES_MAX << (2 * progress.keeps).min(32) {
                progress.keeps += 1;
                return Ok(Step::Keep(keeper));
            }
            let left = machine.wal_frames()?;
            let is_due = progress.rounds < progress.rounds_min && left > 0;
            if progress.is_short(left) && !is_due {
                return machine.end_checkpoint(progress).map(Step::Done);
            }
            // If the load or the pin ended during a blocking checkpoint, writes would wait while everything is copied.
            if machine.load.is_some() {
                return Ok(Step::Done(Checkpoint::LoadOpen));
            }
            if machine.pins().any_reads_main_file() {
                return Ok(Step::Done(Checkpoint::Pinned));
            }
            if !progress.is_synced(left) {
                (progress.syncs, progress.synced) = (progress.syncs + 1, left);
                return Ok(Step::Sync(machine.database.unsynced_wal()?));
            }
            let Some(background) = machine.begin_background()? else { return Ok(Step::Done(Checkpoint::Running)) };
            (progress.rounds, progress.syncs, progress.synced) = (progress.rounds + 1, 0, 0);
            progress.keeps = 0;
            Ok(Step::Copy(Box::new(background)))
        })
    }

    /// Copies the rest. A long WAL file isn't truncated yet.
    fn end_checkpoint(&mut self, progress: &mut Progress) -> Result<Checkpoint, Fault> {
        let keeps_wal = self.has_long_wal()? || self.world.chaos.should_inject("WAL shortened in steps");
        if !keeps_wal || self.load.is_some() {
            return self.checkpoint();
        }
        progress.leaves_long_wal = true;
        self.sync_changes()?;
        let outcome = self.database.checkpoint_keeping_wal(&self.applied.encode())?;
        Ok(self.checkpointed(outcome))
    }

    /// Frees a part of the space that the WAL no longer needs after [`Machine::continue_checkpoint`]. Returns whether
    /// there is more.
    pub fn shorten_wal(&mut self) -> Result<bool, Fault> {
        self.unless_damaged(false, |machine| machine.database.truncate_wal(LONG_WAL_BYTES / 2))
    }

    /// Copies what is left, if that is little, so that SQLite writes to the WAL from its beginning again.
    pub fn restart_wal(&mut self) -> Result<(), Fault> {
        self.unless_damaged((), |machine| {
            if machine.wal_frames()? <= BLOCKING_FRAMES_MAX {
                machine.end_checkpoint(&mut Progress::default())?;
            }
            Ok(())
        })
    }

    /// Empties the WAL, whose file is short by now. Returns false if it isn't: a reader of an older state has kept
    /// SQLite from using the file again from its beginning.
    pub fn empty_short_wal(&mut self) -> Result<bool, Fault> {
        self.unless_damaged(true, |machine| {
            if machine.has_long_wal()? || machine.wal_frames()? > BLOCKING_FRAMES_MAX {
                return Ok(false);
            }
            machine.checkpoint().map(|_| true)
        })
    }

    /// Like [`Machine::pin`], but returns `None` if the checkpoint would block writes for long. The caller then makes
    /// one in steps first; `attempts` is how often it has done so.
    pub fn pin_if_quick(&mut self, attempts: u32) -> Result<Option<Result<Pinned, Checkpoint>>, Fault> {
        self.unless_damaged(Some(Err(Checkpoint::Damaged)), |machine| {
            if machine.load.is_none() && machine.wal_frames()? > BLOCKING_FRAMES_MAX << attempts.min(32) {
                return Ok(None);
            }
            if !machine.has_long_wal()? {
                return machine.pin().map(Some);
            }
            match machine.end_checkpoint(&mut Progress::default())? {
                Checkpoint::Clean(index) => Ok(Some(Ok(Pinned { pin: machine.database.pin()?, index }))),
                other => Ok(Some(Err(other))),
            }
        })
    }

    fn has_long_wal(&self) -> Result<bool, Fault> {
        Ok(self.database.wal_length()? >= LONG_WAL_BYTES)
    }
}
