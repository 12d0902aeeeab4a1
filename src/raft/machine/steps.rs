//! Makes a checkpoint in steps. Writes wait only while a step runs on the writer's lane, and each such step is short,
//! no matter how much there is to copy.
//!
//! ```text
//! writer's lane   measure ──► begin ──► measure ──► begin ──► measure ──► copy the rest ──► shorten the WAL in steps
//!                       └ sync ┘   └── copy ──┘ └ sync ┘ └─ copy ─┘
//! background
//! ```
//!
//! Long reads need the old content of the pages that a checkpoint overwrites. If there are many such pages, they are
//! also saved in the background, before a sync (`src/db/reads/read_snapshot.rs`).
//!
//! Each step measures again how much is left to copy, and does so on the writer's lane. An earlier measurement could be
//! outdated, because a long statement may have run and filled the WAL in between.

use super::{Checkpoint, Machine, Pinned};
use rqlite_db::checkpoint::{Background, UnsyncedWal};
use rqlite_db::database::Fault;
use rqlite_db::read_snapshot::Keeper;

/// Number of frames in the WAL that may be copied while writes wait. This takes 4 ms if the pages are adjacent in the
/// main file, and up to 25 ms if they are scattered.
const BLOCKING_FRAMES_MAX: u64 = 256;

/// A WAL file of at least this size is truncated in steps of half this size, because some file systems take a second to
/// free 1 GB.
const LONG_WAL_BYTES: u64 = 64 << 20;

/// What a checkpoint needs next.
pub enum Step {
    /// Much of the WAL isn't verified and synced yet. The caller does that in the background, so that the next step
    /// needn't do it while writes wait.
    Sync(UnsyncedWal),
    /// Many pages have changed whose old content long reads still need. The caller saves the old content in the
    /// background, so that the next step needn't do it while writes wait.
    Keep(Keeper),
    /// There is much to copy. The caller copies in the background, and passes the value to the next step in
    /// [`Progress::copied`].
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
    /// Number of syncs since the last copy, and the number of frames that were left to copy at the last sync.
    syncs: u32,
    synced: u64,
    /// Number of times that old pages were saved since the last copy.
    keeps: u32,
    rounds_min: u32,
    /// Whether the WAL's file is to be shortened with [`Machine::shorten_wal`].
    pub leaves_long_wal: bool,
}

impl Progress {
    /// Begins a checkpoint with at least `rounds_min` background copies. The simulation uses this to exercise
    /// background copies even when there is little to copy.
    pub fn new(rounds_min: u32) -> Self {
        Self { rounds_min, ..Self::default() }
    }

    /// Whether `frames` are few enough to be copied while writes wait. The limit doubles every two rounds. With a fixed
    /// limit, the checkpoint would never end if writes come as fast as the disk can copy them.
    fn is_short(&self, frames: u64) -> bool {
        frames <= BLOCKING_FRAMES_MAX << (self.rounds / 2).min(32)
    }

    /// Whether so few of `frames` are unsynced that the next step can sync them while writes wait. This limit grows
    /// with each sync, so that the checkpoint ends even under constant writes.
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
            // Give up instead of trying a blocking checkpoint. If the load ended just then, that checkpoint
            // would go ahead, and writes would wait while it copies everything.
            if machine.load.is_some() {
                return Ok(Step::Done(Checkpoint::LoadOpen));
            }

            if !progress.is_synced(left) {
                progress.syncs += 1;
                progress.synced = left;
                return Ok(Step::Sync(machine.database.unsynced_wal()?));
            }
            let Some(background) = machine.begin_background()? else { return Ok(Step::Done(Checkpoint::Running)) };
            progress.rounds += 1;
            progress.syncs = 0;
            progress.synced = 0;
            progress.keeps = 0;
            Ok(Step::Copy(Box::new(background)))
        })
    }

    /// Whether a checkpoint has begun to change the main file, and has stopped before its end, for example because a
    /// load began. Until another one ends, the database can't be sent to any node.
    pub fn has_unfinished_checkpoint(&self) -> bool {
        !self.database.is_clean() && !self.database.is_copying()
    }

    /// Copies the remaining frames. A long WAL file isn't truncated here, but later in steps.
    fn end_checkpoint(&mut self, progress: &mut Progress) -> Result<Checkpoint, Fault> {
        let keeps_wal = self.has_long_wal()? || self.world.chaos.should_inject("WAL shortened in steps");
        if !keeps_wal || self.load.is_some() {
            return self.checkpoint();
        }
        progress.leaves_long_wal = true;
        self.sync_records()?;
        let outcome = self.database.checkpoint_keeping_wal(&self.applied.encode())?;
        Ok(self.checkpointed(outcome))
    }

    /// Frees a part of the space that the WAL no longer needs after [`Machine::continue_checkpoint`]. Returns whether
    /// there is more to free.
    pub fn shorten_wal(&mut self) -> Result<bool, Fault> {
        self.unless_damaged(false, |machine| machine.database.truncate_wal(LONG_WAL_BYTES / 2))
    }

    /// Copies the remaining frames if there are few, so that SQLite starts writing at the beginning of the WAL again.
    pub fn restart_wal(&mut self) -> Result<(), Fault> {
        self.unless_damaged((), |machine| {
            if machine.wal_frames()? <= BLOCKING_FRAMES_MAX {
                machine.end_checkpoint(&mut Progress::default())?;
            }
            Ok(())
        })
    }

    /// Empties the WAL, whose file should be short by now. Returns false if the WAL is still long, because a reader of
    /// an older state has kept SQLite from restarting at the beginning of the file.
    pub fn empty_short_wal(&mut self) -> Result<bool, Fault> {
        self.unless_damaged(true, |machine| {
            if machine.has_long_wal()? || machine.wal_frames()? > BLOCKING_FRAMES_MAX {
                return Ok(false);
            }
            machine.checkpoint().map(|_| true)
        })
    }

    /// Like [`Machine::pin`], but returns `None` if the checkpoint would block writes for long. The caller then first
    /// makes a checkpoint in steps, and tries again. `attempts` is the number of such earlier tries.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::fixture::{entry, execute, machine};
    use rqlite_db::command::{Kind, LoadAbort, LoadBegin};

    #[test]
    fn a_checkpoint_that_a_load_has_cut_short_is_known_as_unfinished() {
        let (mut machine, _directory) = machine();
        machine.apply(entry(1, execute("CREATE TABLE t(v)")), false).unwrap();
        let mut progress = Progress::new(1);
        let Step::Copy(background) = machine.continue_checkpoint(&mut progress).unwrap() else { panic!("no copy") };
        background.copy().unwrap();
        assert!(!machine.has_unfinished_checkpoint());
        progress.copied = Some(background);
        machine.apply(entry(2, Kind::LoadBegin(LoadBegin::default())), false).unwrap();
        assert!(matches!(machine.continue_checkpoint(&mut progress).unwrap(), Step::Done(Checkpoint::LoadOpen)));
        machine.apply(entry(3, Kind::LoadAbort(LoadAbort { load_id: 2, reason: String::new() })), false).unwrap();
        assert!(machine.has_unfinished_checkpoint() && machine.pin_last_checkpoint().unwrap().is_none());
        machine.checkpoint().unwrap();
        assert!(!machine.has_unfinished_checkpoint() && machine.pin_last_checkpoint().unwrap().is_some());
    }
}
