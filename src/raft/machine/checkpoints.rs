//! Checkpoints, which copy the WAL into the main file, and pins, which keep the state of a checkpoint readable.

use std::sync::Arc;

use super::Machine;
use crate::applied::Applied;
use rqlite_db::checkpoint::{Background, Outcome};
use rqlite_db::database::Fault;
use rqlite_db::pin::FilePin;

/// Outcome of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checkpoint {
    /// The main file holds the state at this index; `None` if nothing was applied yet.
    Clean(Option<u64>),
    /// Readers of an older state block the checkpoint.
    Busy,

    /// Another checkpoint is running.
    Running,
    /// A load is in progress. A checkpoint must not pass the load's first entry, because a restart would then not
    /// replay the load's earlier chunks (docs/design/hazards.md#h13).
    LoadOpen,
    /// The database is damaged, and this node has abandoned it.
    Damaged,
}

/// Whether the disk has space for the next entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    Enough,
    /// A checkpoint should come soon.
    CheckpointDue,
    /// No more entries may be applied until a checkpoint has freed space, but the checkpoint is blocked.
    None,
}

/// From this WAL size on, the free disk space is checked after each batch of entries.
const SPACE_CHECK_WAL_BYTES: u64 = 8 << 20;

/// From this WAL size on, a checkpoint is made without waiting for the interval.
const CHECKPOINT_WAL_BYTES: u64 = 64 << 20;

/// A pin on the main file, which holds the state at `index`.
pub struct Pinned {
    pub pin: Arc<FilePin>,
    /// `None` if nothing was applied yet.
    pub index: Option<u64>,
}

impl Machine {
    /// Number of frames in the WAL that the next checkpoint has to copy.
    pub fn wal_frames(&self) -> Result<u64, Fault> {
        if self.abandoned.is_some() {
            return Ok(0);
        }
        let frames = self.database.frames()?;
        Ok(frames.log - frames.checkpointed)
    }

    /// Makes durable what the node has recorded about its entries outside of the database. This must precede a
    /// checkpoint, because a restart doesn't apply the entries before the checkpoint again.
    pub(super) fn sync_records(&mut self) -> Result<(), Fault> {
        if let Some(file) = &mut self.request_file {
            let unsaved = file.unsaved(&self.outcomes.lock());
            // A full disk must not prevent the checkpoint, which is what frees space.
            if let Err(error) = file.save(&*self.world.disk, &unsaved) {
                let path = self.paths.requests();
                tracing::warn!("cannot write {}, trying again with the next checkpoint: {error}", path.display());
            }
        }
        self.sync_changes()
    }

    /// Makes a checkpoint: copies the WAL into the main file, which then holds the applied state.
    pub fn checkpoint(&mut self) -> Result<Checkpoint, Fault> {
        self.unless_damaged(Checkpoint::Damaged, |machine| {
            if machine.load.is_some() {
                return Ok(Checkpoint::LoadOpen);
            }
            machine.sync_records()?;
            let outcome = machine.database.checkpoint(&machine.applied.encode())?;
            Ok(machine.checkpointed(outcome))
        })
    }

    /// Makes a checkpoint if the next entries might need more disk space than is free.
    pub fn ensure_disk_space(&mut self) -> Result<DiskSpace, Fault> {
        if self.wal_bytes < SPACE_CHECK_WAL_BYTES || self.abandoned.is_some() {
            return Ok(DiskSpace::Enough);
        }
        // If the free space isn't known, entries are applied until a write fails.
        let free = self.world.disk.free_space(&self.paths.directory()).unwrap_or(u64::MAX);
        // The checkpoint itself takes space too: the main file grows by the new pages in the WAL before the WAL is
        // emptied.
        let need = self.growth_bytes.saturating_add(self.wal_bytes);
        // Keep applying during a load. No checkpoint is possible until the load ends, and the next entries may be the
        // ones that end it.
        if free < need
            && self.load.is_none()
            && !matches!(self.checkpoint()?, Checkpoint::Clean(_) | Checkpoint::Damaged)
        {
            return Ok(DiskSpace::None);
        }
        Ok(if self.wal_bytes < CHECKPOINT_WAL_BYTES { DiskSpace::Enough } else { DiskSpace::CheckpointDue })
    }

    /// Begins a background checkpoint. This is the first of the checkpoint's two pauses of the writer; see
    /// [`Database::begin_background`].
    pub fn begin_background(&mut self) -> Result<Option<Background>, Fault> {
        self.unless_damaged(None, |machine| {
            if machine.load.is_some() {
                return Ok(None);
            }
            machine.sync_records()?;
            machine.database.begin_background(&machine.applied.encode())
        })
    }

    /// Ends a background checkpoint. This is the second of the checkpoint's two pauses of the writer. Afterwards the
    /// main file holds everything that has been applied.
    pub fn end_background(&mut self, background: Background) -> Result<Checkpoint, Fault> {
        self.unless_damaged(Checkpoint::Damaged, |machine| {
            if machine.load.is_some() {
                return Ok(Checkpoint::LoadOpen);
            }
            machine.sync_records()?;
            let outcome = machine.database.end_background(background, &machine.applied.encode())?;
            Ok(machine.checkpointed(outcome))
        })
    }

    /// Makes a checkpoint and pins the main file. Both happen in one job of the lane. Otherwise another checkpoint
    /// could run in between, and the returned index would be wrong (docs/design/hazards.md#h21).
    pub fn pin(&mut self) -> Result<Result<Pinned, Checkpoint>, Fault> {
        self.unless_damaged(Err(Checkpoint::Damaged), |machine| match machine.checkpoint()? {
            Checkpoint::Clean(index) => Ok(Ok(Pinned { pin: machine.database.pin()?, index })),
            other => Ok(Err(other)),
        })
    }

    /// Pins the state of the last checkpoint, to send it to another node. Returns `None` while the next checkpoint is
    /// being made, or if the database is damaged. Pinning also works during a load, and then yields a state from before
    /// the load.
    pub fn pin_last_checkpoint(&mut self) -> Result<Option<(Arc<FilePin>, Applied)>, Fault> {
        self.unless_damaged(None, |machine| {
            if !machine.database.is_clean() || machine.database.damage().is_damaged() {
                return Ok(None);
            }
            machine.assert_checkpoint_is_stored();
            Ok(Some((machine.database.pin()?, machine.last_checkpoint.clone())))
        })
    }

    pub(super) fn checkpointed(&mut self, outcome: Outcome) -> Checkpoint {
        match outcome {
            Outcome::Clean => {
                self.wal_bytes = 0;
                self.last_checkpoint = self.applied.clone();
                self.assert_checkpoint_is_stored();
                Checkpoint::Clean(self.last_index())
            }
            Outcome::Busy => Checkpoint::Busy,
            Outcome::Running => Checkpoint::Running,
        }
    }
}
