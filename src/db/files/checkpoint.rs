//! Checkpoints. A checkpoint copies the WAL into the main file, and thereby moves the main file from one applied state
//! to the next.
//!
//! Between checkpoints the main file doesn't change. Every write goes to the WAL, which is not synced: after a crash
//! its content is discarded, and the log is replayed from the last checkpoint. A checkpoint to the applied state T runs
//! in these steps (`docs/design/hazards.md#h1` and `#h2` say what goes wrong without them):
//!
//! ```text
//! F = frames of the WAL; verify their pages     finds a damaged WAL while the log can still replace it
//! sync WAL; sync db/ the first time             everything up to T is durable, in the WAL
//! db.state = checkpointing(T, F)                from here on, startup after a crash completes the checkpoint
//! wal_checkpoint(TRUNCATE), synchronous=FULL    copies frames into the main file, and syncs it with its checksums
//! db.state = clean(T)                           only if every frame was copied; otherwise it is tried again
//! ```
//!
//! If there is much to copy, most of it is copied in the background while the writer goes on. After the first three
//! steps, a second connection runs `wal_checkpoint(PASSIVE)`. An open read transaction keeps that connection from
//! copying anything beyond frame F. The main file then contains no consistent state, because SQLite skips each page
//! that was written again after F. All steps therefore run once more for the remaining pages, while the writer pauses
//! briefly. If a long statement was applied meanwhile, many pages remain, and these are copied in the background too
//! (`src/raft/machine/steps.rs`).
//!
//! Some file systems take a second to free 1 GB, which would block the writer. A long WAL is therefore not truncated at
//! once. It is first reused from its beginning ([`Database::checkpoint_keeping_wal`]), and then shortened in steps
//! ([`Database::truncate_wal`]).
//!
//! Assertions guard the order of the steps. They look only at values in memory, so neither a failing disk nor a damaged
//! file can make them fail.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::ffi;

use super::database::{Database, Fault};
use super::frames::{Frames, NOOP, checkpoint};
use super::main_file::MainFile;
use super::page_set::PageSet;
use super::pin::Pins;
use super::state::{self, Checkpointing, DbState};
use super::wal;
use super::wal_syncs::WalSyncs;
use crate::binding::connection::Connection;
use crate::integrity::checksums::{self, Checksums};
use crate::past::{Overwrite, RecentPast};
use crate::reads::read_snapshot::Keeper;
use crate::semantics::authorizer::Role;
use rqlite_base::world::{Disk, File, Open};

/// Outcome of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The main file contains the applied state.
    Clean,
    /// Another connection, which isn't a [read snapshot](crate::reads::read_snapshot), still reads an older state, so
    /// not all frames could be copied. Nothing is lost; try again.
    Busy,

    /// A background checkpoint is running, or has failed.
    Running,
}

impl Database {
    /// Brings the main file to the applied state, and empties the WAL. `applied` is the encoded replicated state that
    /// belongs to the database's current content.
    pub fn checkpoint(&mut self, applied: &[u8]) -> Result<Outcome, Fault> {
        self.copy_rest(applied, ffi::SQLITE_CHECKPOINT_TRUNCATE)
    }

    /// Does the same as [`Database::checkpoint`], but the WAL's file keeps its length. SQLite writes to it from the
    /// beginning again.
    pub fn checkpoint_keeping_wal(&mut self, applied: &[u8]) -> Result<Outcome, Fault> {
        self.copy_rest(applied, ffi::SQLITE_CHECKPOINT_RESTART)
    }

    fn copy_rest(&mut self, applied: &[u8], mode: i32) -> Result<Outcome, Fault> {
        if self.is_copying() {
            return Ok(Outcome::Running);
        }

        self.check_main_file()?;
        let frames = self.checked_frames()?;
        if frames.all_checkpointed() && self.state.checkpointing.is_none() {
            let empties = mode == ffi::SQLITE_CHECKPOINT_TRUNCATE;
            if empties && frames.log == 0 && !self.open_wal()?.is_empty().map_err(Fault::io("checkpoint"))? {
                // The WAL has no committed frames, but its file isn't empty: a transaction that was rolled back has
                // left its pages there. They only take up space.
                checkpoint(&self.writer.connection, ffi::SQLITE_CHECKPOINT_TRUNCATE)?;
            }
            if self.state.applied != applied {
                // No page is overwritten, but a run is saved all the same. Otherwise the recent past would lose the
                // previous checkpoint, from which the entries since then are replayed.
                let overwrite = self.plan_overwrite(frames);
                self.save(&overwrite);
            }
            return self.write_clean(applied.to_vec()).map(|()| Outcome::Clean);
        }
        let overwrite = self.plan_overwrite(frames);
        self.write_checkpointing(applied.to_vec(), frames.log)?;
        self.save(&overwrite);
        let recorded = frames.log;
        self.keeper().advance();
        let frames = checkpoint(&self.writer.connection, mode)?;
        let was_emptied = mode == ffi::SQLITE_CHECKPOINT_TRUNCATE && frames.log == 0;
        assert!(frames.log == recorded || was_emptied, "a checkpoint copied other frames than db.state records");
        if !frames.all_checkpointed() {
            self.draw_wal_salt()?;
            return Ok(Outcome::Busy);
        }
        self.write_clean(applied.to_vec())?;
        if frames.log > 0 {
            self.restart_wal(mode)?;
        }
        Ok(Outcome::Clean)
    }

    /// Restarts the WAL from its beginning, after a checkpoint that has copied all frames but has not restarted the
    /// WAL, because of `mode` or because of a reader. This must not happen before `db.state` says that the WAL's old
    /// content isn't needed any more.
    fn restart_wal(&self, mode: i32) -> Result<(), Fault> {
        // This gives the read snapshots new transactions. A transaction that begins now reads only the main file, so it
        // doesn't keep SQLite from restarting the WAL.
        self.keeper().advance();
        if mode == ffi::SQLITE_CHECKPOINT_TRUNCATE && checkpoint(&self.writer.connection, mode)?.log == 0 {
            return Ok(());
        }
        self.draw_wal_salt()
    }

    /// Begins a background checkpoint; the writer pauses for this call. Returns `None` if there is nothing to copy, or
    /// if a background checkpoint is already running.
    ///
    /// `db.state` stays `checkpointing` until [`Database::end_background`]. If the returned value is dropped instead,
    /// the state stays until the next checkpoint.
    pub fn begin_background(&mut self, applied: &[u8]) -> Result<Option<Background>, Fault> {
        let frames = self.checked_frames()?;
        if self.is_copying() || frames.all_checkpointed() {
            return Ok(None);
        }
        self.check_main_file()?;
        let overwrite = self.plan_overwrite(frames);
        self.write_checkpointing(applied.to_vec(), frames.log)?;
        // This moves the transactions of the read snapshots to the end of the WAL, so that they don't block the copy.
        self.keeper().advance();
        let open = |role| Connection::open(&self.main_path(), self.vfs(), role).map_err(Fault::of);
        let reader = open(Role::Reader)?;
        reader.run("BEGIN; SELECT count(*) FROM sqlite_schema").map_err(Fault::of)?;
        // This appends a frame to the WAL. `reader` now reads a state before the WAL's end, so SQLite can't start the
        // WAL again from the beginning while the copy runs.
        self.draw_wal_salt()?;
        let copier = open(Role::Internal)?;
        let wal = self.open_wal()?;
        self.copy_failed = Arc::default();
        let past = self.past.clone();
        let failed = self.copy_failed.clone();
        let checksums = self.checksums.clone();
        Ok(Some(Background {
            _reader: reader,
            copier,
            wal,
            frames: frames.log,
            failed,
            past,
            overwrite,
            checksums,
            pins: self.pins.clone(),
            disk: self.world.disk.clone(),
            temporary: self.paths.temporary(),
        }))
    }

    /// Chooses the id of the next [run](crate::past), in which the recent past saves the pages that copying `frames`
    /// will overwrite. The next `db.state` that is written records this id.
    fn plan_overwrite(&mut self, frames: Frames) -> Overwrite {
        let id = self.past.as_ref().map_or(0, |past| past.draw_id());
        self.state.newest_run = id;
        let written =
            self.checksums.as_ref().and_then(|checksums| checksums.pages_in_wal(frames.checkpointed..frames.log));
        let (mut pages, page_count) = written.unwrap_or((PageSet::default(), u32::MAX));
        if let Some((file, checksums)) =
            self.state.main_file.as_ref().zip(self.checksums.as_deref().map(Checksums::stored))
        {
            pages.extend(page_count.saturating_add(1)..=(file.size / u64::from(checksums.page_size)) as u32);
        }
        if self.past.is_none() {
            self.changed.extend(pages.iter());
        }
        Overwrite { id, generation: self.generation(), pages }
    }

    /// Saves the old pages for those who still need them.
    fn save(&self, overwrite: &Overwrite) {
        self.pins.keep(&overwrite.pages, &self.world.disk, &self.paths.temporary());
        if let Some(past) = &self.past {
            past.save(overwrite, &self.writer.connection);
        }
    }

    /// Returns the [`Keeper`], which keeps the read snapshots of this database readable across a checkpoint.
    pub fn keeper(&self) -> Keeper {
        Keeper {
            snapshots: self.snapshots.clone(),
            world: self.world.clone(),
            main_path: self.main_path(),
            directory: self.paths.temporary(),
        }
    }

    /// Whether a background checkpoint is running, or has failed. A failure blocks further checkpoints: after a failed
    /// fsync, a later fsync that succeeds doesn't prove that the data is on the disk.
    pub fn is_copying(&self) -> bool {
        Arc::strong_count(&self.copy_failed) > 1 || self.copy_failed.load(Ordering::Acquire)
    }

    /// Ends a background checkpoint; the writer pauses for this call. It copies what was written since
    /// [`Database::begin_background`], and the pages that the background copy skipped.
    pub fn end_background(&mut self, background: Background, applied: &[u8]) -> Result<Outcome, Fault> {
        drop(background);
        self.checkpoint(applied)
    }

    /// Frees up to `max` bytes at the end of the WAL's file, as far as SQLite doesn't use them any more. Returns
    /// whether more unused bytes remain.
    pub fn truncate_wal(&mut self, max: u64) -> Result<bool, Fault> {
        let fault = Fault::io("shortening the WAL");
        let wal = self.open_wal()?;
        let length = wal.len().map_err(fault)?;
        let used = wal::end(&*wal, self.checked_frames()?.log).map_err(|error| self.wal_fault(error))?;
        let wanted = used.max(length.saturating_sub(max));
        if wanted < length {
            wal.set_len(wanted).map_err(fault)?;
        }
        Ok(wanted > used)
    }

    /// Returns the size of the WAL's file in bytes. A part of it may not be in use.
    pub fn wal_length(&self) -> Result<u64, Fault> {
        self.open_wal()?.len().map_err(Fault::io("checkpoint"))
    }

    /// Returns the number of frames that are in the WAL now.
    pub fn frames(&self) -> Result<Frames, Fault> {
        checkpoint(&self.writer.connection, NOOP)
    }

    /// Like [`Database::frames`], but also asserts that the WAL agrees with `db.state`. Used before each step that
    /// changes files. Must not be called after a fault, because the fault may have kept `db.state` from being updated.
    fn checked_frames(&self) -> Result<Frames, Fault> {
        assert!(self.writer.connection.is_autocommit(), "a checkpoint runs in the middle of a transaction");
        let frames = self.frames()?;
        let recorded = self.state.checkpointing.as_ref().map_or(0, |checkpointing| checkpointing.frames);
        assert!(frames.log >= recorded, "the WAL was reset while db.state still needs its frames");
        Ok(frames)
    }

    /// Returns a handle to the WAL's current frames, with which another lane can verify and sync them while the writer
    /// goes on. The checkpoint that follows then has little left to verify and sync, which shortens the writer's pause.
    pub fn unsynced_wal(&self) -> Result<UnsyncedWal, Fault> {
        let (checksums, syncs) = (self.checksums.clone(), self.wal_syncs.clone());
        Ok(UnsyncedWal { file: self.open_wal()?, frames: self.frames()?.log, checksums, syncs })
    }

    fn open_wal(&self) -> Result<Box<dyn File>, Fault> {
        self.disk().open(&self.wal_path(), Open::Write).map_err(Fault::io("checkpoint"))
    }

    /// Converts an error of the module [`wal`] into a fault. If the error means that the WAL's header is damaged, this
    /// also reports the damage.
    fn wal_fault(&self, error: io::Error) -> Fault {
        if let Some(checksums) = self.checksums.as_ref().filter(|_| error.kind() == io::ErrorKind::InvalidData) {
            checksums.fail_in_wal(&error.to_string());
        }
        Fault::io("checkpoint")(error)
    }

    /// Makes SQLite choose the salt of the next WAL now, while no entry is being applied. It does so by a write that
    /// changes nothing: it sets `user_version` to its current value.
    ///
    /// If a checkpoint couldn't restart the WAL from the beginning, SQLite restarts it at the next write, and draws a
    /// new salt from its random generator. If that write belonged to an entry, the draw would shift the random numbers
    /// that the entry's statements get, on this node only.
    pub(crate) fn draw_wal_salt(&self) -> Result<(), Fault> {
        let resets_wal = self.checked_frames()?.all_checkpointed();
        assert!(!resets_wal || self.is_clean(), "the WAL would be reset before db.state is clean");
        let connection = &self.writer.connection;
        let version = connection.pragma("user_version").map_err(Fault::of)?.unwrap_or_default();
        connection.pragma(&format!("user_version={version}")).map_err(Fault::of)?;
        Ok(())
    }

    /// Records that the first `frames` frames of the WAL belong to `applied`. Only then may the main file change.
    fn write_checkpointing(&mut self, applied: Vec<u8>, frames: u64) -> Result<(), Fault> {
        assert!(!self.is_copying(), "a checkpoint begins while another one runs");
        let fault = Fault::io("checkpoint");
        let wal = self.open_wal()?;
        if let Some(checksums) = &self.checksums
            && !checksums.verify_wal(&*wal, frames).map_err(fault)?
        {
            return Err(Fault::of("the WAL is damaged"));
        }
        self.wal_syncs.sync(&*wal).map_err(fault)?;
        if !self.has_durable_wal_name {
            self.disk().sync_dir(&self.paths.directory()).map_err(fault)?;
            self.has_durable_wal_name = true;
        }
        let position = wal::position(&*wal, frames).map_err(|error| self.wal_fault(error))?;
        let state = DbState {
            applied: applied.into(),
            checkpointing: Some(Checkpointing {
                frames,
                salt1: position.salts.0,
                salt2: position.salts.1,
                checksum1: position.checksum.0,
                checksum2: position.checksum.1,
                pages: position.pages,
            }),
            ..self.state.clone()
        };
        self.write_state(state)
    }

    /// Records that the main file alone contains `applied`. From then on, startup discards the WAL.
    pub(crate) fn write_clean(&mut self, applied: Vec<u8>) -> Result<(), Fault> {
        if !self.is_clean() {
            assert!(self.frames()?.all_checkpointed(), "a checkpoint ends before all frames were copied");
        }
        let main_file = self.main_identity().map_err(Fault::io("checkpoint"))?;
        let state =
            DbState { applied: applied.into(), main_file: Some(main_file), checkpointing: None, ..self.state.clone() };
        self.write_state(state)?;
        self.tell_past();
        Ok(())
    }

    pub(crate) fn write_state(&mut self, state: DbState) -> Result<(), Fault> {
        self.write_state_with(self.checksums.as_deref().map(Checksums::stored), state)
    }

    /// Replaces `db.state` by `state`, with the given `checksums` instead of those of the current generation.
    pub(crate) fn write_state_with(
        &mut self,
        checksums: Option<state::proto::Checksums>,
        state: DbState,
    ) -> Result<(), Fault> {
        let state = DbState { checksums, ..state };
        assert!(state.main_file.is_some(), "db.state describes no main file, so a start would delete the database");
        assert!(state.generation >= self.state.generation, "db.state goes back to an older database file");
        assert!(state.format_version >= self.state.format_version, "db.state goes back to an older format version");
        state::write(self.disk(), &self.paths.state(), &state).map_err(Fault::io("writing db.state"))?;
        self.state = state;
        Ok(())
    }

    pub(crate) fn main_identity(&self) -> std::io::Result<state::proto::MainFile> {
        MainFile::of(&self.writer.connection).identity(self.disk(), &self.main_path())
    }

    /// Fails if another program has written to the main file. If only the modification time has changed, the new time
    /// is recorded and the check passes, as it does at startup. The page checksums will show whether the content is
    /// still the same.
    pub(crate) fn check_main_file(&mut self) -> Result<(), Fault> {
        let (Some(recorded), None) = (&self.state.main_file, &self.state.checkpointing) else {
            return Ok(());
        };
        let found = self.main_identity().map_err(Fault::io("checkpoint"))?;
        let field = if found.size != recorded.size {
            "size"
        } else if found.page1_crc32c != recorded.page1_crc32c {
            "first page"
        } else if found.inode != recorded.inode {
            "inode"
        } else {
            if found.mtime_ns != recorded.mtime_ns {
                return self.write_state(DbState { main_file: Some(found), ..self.state.clone() });
            }
            return Ok(());
        };
        let path = self.main_path();
        Err(Fault(format!(
            "another program changed {}: its {field} is not what the last checkpoint left",
            path.display()
        )))
    }
}

/// See [`Database::unsynced_wal`].
pub struct UnsyncedWal {
    file: Box<dyn File>,
    frames: u64,
    checksums: Option<Arc<Checksums>>,
    syncs: WalSyncs,
}

impl UnsyncedWal {
    /// Verifies and syncs the WAL.
    pub fn sync(&self) -> io::Result<()> {
        if let Some(checksums) = &self.checksums {
            // Damage isn't an error here. The checkpoint verifies the WAL again on the writer's lane, and fails there.
            checksums.verify_wal(&*self.file, self.frames)?;
        }
        self.syncs.sync(&*self.file)
    }
}

/// A background checkpoint, which copies frames while the writer goes on. Dropping this value ends the checkpoint.
pub struct Background {
    /// A connection with an open read transaction. SQLite copies no frame that is newer than this transaction.
    _reader: Connection,
    copier: Connection,
    wal: Box<dyn File>,
    /// Number of frames that were in the WAL at the beginning.
    frames: u64,
    /// Whether the copy has failed. [`Database`] holds the other reference to this flag, and uses the reference count
    /// to tell whether the background checkpoint still exists.
    failed: Arc<AtomicBool>,
    past: Option<Arc<RecentPast>>,
    overwrite: Overwrite,
    checksums: Option<Arc<Checksums>>,
    pins: Pins,
    disk: Arc<dyn Disk>,
    temporary: PathBuf,
}

impl Background {
    /// Copies the frames into the main file, and syncs that file and the WAL, so that little is left to do while the
    /// writer pauses.
    pub fn copy(&self) -> Result<(), Fault> {
        self.pins.keep(&self.overwrite.pages, &self.disk, &self.temporary);
        if self.past.as_ref().is_some_and(|past| !past.save(&self.overwrite, &self.copier)) {
            // The database was replaced meanwhile.
            return Ok(());
        }
        checksums::forget_met_damage();
        let frames = checkpoint(&self.copier, ffi::SQLITE_CHECKPOINT_PASSIVE);
        if frames.is_err() && self.checksums.as_ref().is_some_and(|checksums| checksums.has_met_damage()) {
            // The error was caused by a damaged page. The next step of the checkpoint detects the damage again on the
            // writer's lane, where it is handled.
            return Ok(());
        }
        let copied = frames.and_then(|frames| {
            assert!(frames.checkpointed <= self.frames, "a background checkpoint copied frames that db.state lacks");
            let synced = MainFile::of(&self.copier).sync().and_then(|()| self.wal.sync());
            synced.map_err(Fault::io("checkpoint"))
        });
        self.failed.store(copied.is_err(), Ordering::Release);
        copied
    }

    /// Returns the number of frames that [`Background::copy`] could not copy, because a reader uses an older state.
    pub fn frames_left(&self) -> Result<u64, Fault> {
        Ok(self.frames.saturating_sub(checkpoint(&self.copier, NOOP)?.checkpointed))
    }
}

#[cfg(test)]
mod tests;
