//! Opens the database at startup. This module finds out in which state a crash, a failing disk or another program has
//! left the files, and completes an interrupted checkpoint.
//!
//! Damage doesn't keep a node from starting, because the node has to run in order to be repaired by the other nodes, or
//! to be restored.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Condition, Database, Paths, remove_others, without_checksums};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault::{self, Fault};
use crate::files::frames::checkpoint;
use crate::files::main_file::{self, MainFile};
use crate::files::state::{self, Checkpointing, DbState, proto};
use crate::files::wal::{self, WalPosition};
use crate::integrity::check::quick_check;
use crate::integrity::checksums::{self, ALL_PAGES, Checksums};
use crate::integrity::damage::{Damage, DamageReport};
use crate::semantics::authorizer::Role;
use crate::writes::writer::Writer;
use rqlite_base::world::{Disk, Event, File, Open, World};

/// The page size that SQLite gives a new database.
const NEW_PAGE_SIZE: u32 = 4096;

/// Why the database can't be opened. Files that another program has changed are left as they are.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    State { path: PathBuf, error: state::Error },
    #[error("{}: {error}", path.display())]
    Sql { path: PathBuf, error: SqlError },
    #[error(
        "another program changed {}: its {field} is not what the last checkpoint left; restore the whole data \
         directory, or empty it and let the node join its cluster again", path.display()
    )]
    Foreign { path: PathBuf, field: &'static str },
    /// A call to this node's disk failed. That says nothing about the content of the database.
    #[error("{}: {}", path.display(), fault.0)]
    Fault { path: PathBuf, fault: Fault },
}

impl OpenError {
    fn io(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io { path: path.into(), error }
    }
}

impl Database {
    /// Opens the database of a node in the state of its last checkpoint, or creates an empty one. The caller then
    /// replays the log from the state that [`Database::applied`] returns, if the [condition](Database::condition) of
    /// the database allows that.
    pub fn open(world: &World, paths: &Paths) -> Result<Self, OpenError> {
        Self::start(world, paths, true)
    }

    /// Creates a short-lived database into which log entries are replayed. It has no checksums, because its file may be
    /// only a [layer](super::super::image) over an image.
    pub fn open_temporary(world: &World, paths: &Paths) -> Result<Self, OpenError> {
        Self::start(world, paths, false)
    }

    fn start(world: &World, paths: &Paths, has_checksums: bool) -> Result<Self, OpenError> {
        let disk = &*world.disk;
        let state_path = paths.state();
        let found = state::read(disk, &state_path).map_err(|error| OpenError::State { path: state_path, error })?;
        // A process that was killed while it replaced `db.state` may have left the new file visible, but not durable.
        // Everything below relies on it, so a power failure must not bring back the old file.
        disk.sync_dir(&paths.data).map_err(OpenError::io(&paths.data))?;
        let mut state = found.unwrap_or_else(|| DbState { generation: 1, ..DbState::default() });
        let generation = state.generation;
        let is_new = state.main_file.is_none();
        let main = paths.main(generation);
        let mut damage = if is_new { None } else { check_main_file(disk, paths, &state)? };
        // Old files are removed only now, after the check has accepted the current ones.
        remove_others(disk, paths, (!is_new).then_some(generation))
            .and_then(|removed| if removed { disk.sync_dir(&paths.directory()) } else { Ok(()) })
            .map_err(OpenError::io(&paths.directory()))?;

        let report = DamageReport::default();
        report.reset(generation);
        let checksums = has_checksums.then(|| open_checksums(disk, paths, &mut state, &report)).transpose();
        let checksums = checksums.map_err(OpenError::io(&paths.checksums(generation)))?;
        if !is_new && damage.is_none() {
            damage = prepare_wal(disk, paths, &state, checksums.as_deref())?;
            if state.checkpointing.is_some() {
                world.chaos.note(Event::CheckpointResumed);
            }
        }
        // A placeholder writer on an empty in-memory database. It stays in use if the real files can't be opened.
        let stand_in = || {
            let connection = Connection::open(Path::new(":memory:"), disk.sqlite_vfs(), Role::Internal);
            connection.map(Writer::new).map_err(|error| OpenError::Sql { path: main.clone(), error })
        };
        let mut database = Self {
            world: world.clone(),
            paths: paths.clone(),
            writer: stand_in()?,
            state,
            pins: Default::default(),
            snapshots: Default::default(),
            copy_failed: Arc::default(),
            wal_syncs: Default::default(),
            has_durable_wal_name: false,
            past: None,
            changed: Default::default(),
            checksums,
            replaced: None,
            damage: report,
            condition: Condition::Unopened,
        };
        if let Some(damage) = damage {
            database.damage.note(generation, damage);
            return Ok(database);
        }
        checksums::forget_met_damage();
        match database.open_writer(is_new) {
            Ok(condition) => database.condition = condition,
            Err(_) if database.has_met_damage() && !is_new => database.writer = stand_in()?,
            Err(error) => return Err(error),
        }
        Ok(database)
    }

    fn open_writer(&mut self, is_new: bool) -> Result<Condition, OpenError> {
        let path = self.main_path();
        fault::clear();
        let connection = Connection::open(&path, self.vfs(), Role::Writer);
        self.writer = Writer::new(connection.map_err(|error| OpenError::Sql { path: path.clone(), error })?);
        // Opening reads the schema. A writer that lacks a part of it would compute other results than the other nodes.
        let condition = match fault::check() {
            Ok(()) => Condition::Usable,
            Err(_) if self.has_met_damage() => Condition::Abandoned,
            Err(fault) => return Err(OpenError::Fault { path, fault }),
        };
        let is_attached = |checksums| Arc::strong_count(checksums) > 1;
        assert!(self.checksums.as_ref().is_none_or(is_attached), "the VFS of the disk doesn't verify checksums");
        let suspect = self.state.checksums.map(|stored| stored.damaged_page).filter(|page| *page > 0);
        self.complete(is_new).map_err(|fault| OpenError::Fault { path, fault })?;
        if let Some((page, checksums)) = suspect.zip(self.checksums.as_ref()) {
            // `db.state` records that this page was damaged before the restart. If it still is, reading it reports the
            // damage again. If the read fails for another reason, the scrubber reports that later.
            let scrub = checksums::Scrub::begin(checksums, &self.main_path(), self.vfs());
            drop(scrub.map(|scrub| scrub.read_page(page)));
        }
        Ok(condition)
    }

    /// Completes a checkpoint that a crash interrupted. For a new or clean database the same steps start a new WAL, so
    /// that its salt is drawn here and not while an entry is applied (see [`Database::draw_wal_salt`]).
    fn complete(&mut self, is_new: bool) -> Result<(), Fault> {
        let frames = checkpoint(&self.writer.connection, rusqlite::ffi::SQLITE_CHECKPOINT_TRUNCATE)?;
        if frames.log != 0 {
            return Err(Fault("the checkpoint at start did not copy the whole WAL".into()));
        }
        let was_checkpointing = self.state.checkpointing.is_some();
        if is_new || was_checkpointing {
            let fault = Fault::io("cannot complete the last checkpoint");
            MainFile::of(&self.writer.connection).sync().map_err(fault)?;
            self.disk().sync_dir(&self.paths.directory()).map_err(fault)?;
            let applied = self.state.applied.to_vec();
            return self.write_clean(applied);
        }
        let found = self.main_identity().map_err(Fault::io("cannot check the database file"))?;
        if Some(&found) != self.state.main_file.as_ref() {
            // The file was copied or touched. The checksums show whether its content is still the same.
            return self.write_state(DbState { main_file: Some(found), ..self.state.clone() });
        }
        Ok(())
    }
}

/// Opens the checksums that `state` names, or begins new ones.
fn open_checksums(
    disk: &dyn Disk,
    paths: &Paths,
    state: &mut DbState,
    report: &DamageReport,
) -> io::Result<Arc<Checksums>> {
    let main = paths.main(state.generation);
    let file = paths.checksums(state.generation);
    if state.checksums.is_some() && !disk.exists(&file)? {
        tracing::warn!("{} is missing; the database is taken as it is, and gets new checksums", file.display());
        // `db.state` must forget the old checksums before the new file is created. Otherwise a crash could leave an
        // empty file of checksums that `db.state` describes as complete.
        state.checksums = None;
        state::write(disk, &paths.state(), state)?;
    }
    let stored = match state.checksums {
        Some(stored) => stored,
        None if state.main_file.is_some() => without_checksums(disk, &main)?,
        None => proto::Checksums { page_size: NEW_PAGE_SIZE, covered_pages: ALL_PAGES, damaged_page: 0 },
    };
    let checksums = Checksums::open(disk, paths, state.generation, stored, report)?;
    if state.checksums.is_none() && state.main_file.is_some() {
        // The new file's directory entry has to be durable before `db.state` refers to the file.
        disk.sync_dir(&paths.directory())?;
    }
    Ok(checksums)
}

/// Compares the main file with what `db.state` says about it, before SQLite opens it. Returns the damage that this
/// comparison reveals, if any.
fn check_main_file(disk: &dyn Disk, paths: &Paths, state: &DbState) -> Result<Option<Damage>, OpenError> {
    let generation = state.generation;
    let main = paths.main(state.generation);
    let io = OpenError::io(&main);
    let found = main_file::identity_of_closed(disk, &main).map_err(io)?;
    let damaged =
        |why: String| Ok(Some(Damage { text: format!("db/{generation}.sqlite is damaged: {why}"), page: None }));
    let Some(checkpointing) = &state.checkpointing else {
        let recorded = state.main_file.as_ref().expect("only a new db.state describes no main file");
        // A program that writes to a file changes its modification time, and a failing disk doesn't. That distinguishes
        // a foreign write from damage.
        let is_touched = (found.inode, found.mtime_ns) != (recorded.inode, recorded.mtime_ns);
        return match (found.size != recorded.size, found.page1_crc32c != recorded.page1_crc32c) {
            (false, false) => Ok(None),
            (true, _) if is_touched => Err(OpenError::Foreign { path: main, field: "size" }),
            (true, _) => damaged(format!("it has {} bytes instead of {}", found.size, recorded.size)),
            (false, true) if is_touched => Err(OpenError::Foreign { path: main, field: "first page" }),
            (false, true) => Ok(Some(Damage::in_main_file(generation, 1))),
        };
    };
    if open_wal(disk, &paths.wal(generation))?.is_some() {
        return Ok(None);
    }
    // `db.state` says that a checkpoint was running, but the WAL is empty or missing. Either the checkpoint was
    // complete and the crash came before `db.state` was updated, or somebody has removed the WAL. The checks below find
    // out which.
    let pages = found.size / u64::from(without_checksums(disk, &main).map_err(io)?.page_size);
    if pages < u64::from(checkpointing.pages) {
        return damaged(format!("it has {pages} pages instead of {}", checkpointing.pages));
    }
    fault::clear();
    match (quick_check(&main, disk.sqlite_vfs()), fault::take()) {
        (Ok(()), _) => Ok(None),
        (Err(_), Some(recorded)) => Err(OpenError::Fault { path: main, fault: Fault(recorded) }),
        (Err(defect), None) => damaged(defect.to_string()),
    }
}

/// Prepares the WAL so that SQLite can open it, or returns its damage. In the state `clean`, this empties the WAL,
/// because the log is replayed instead. In the state `checkpointing`, it cuts the WAL after the last frame that belongs
/// to the checkpoint.
fn prepare_wal(
    disk: &dyn Disk,
    paths: &Paths,
    state: &DbState,
    checksums: Option<&Checksums>,
) -> Result<Option<Damage>, OpenError> {
    let path = paths.wal(state.generation);
    let io = OpenError::io(&path);
    let Some((wal, length)) = open_wal(disk, &path)? else { return Ok(None) };
    let mut needed = 0;
    if let Some(Checkpointing { frames, salt1, salt2, checksum1, checksum2, pages }) = state.checkpointing {
        let expected = WalPosition { frames, salts: (salt1, salt2), checksum: (checksum1, checksum2), pages };
        let note = |frame: &[u8], offset| checksums.iter().for_each(|checksums| checksums.note_in_wal(frame, offset));
        needed = match wal::verify(&*wal, &expected, note).map_err(io)? {
            Ok(length) => length,
            Err(damage) => return Ok(Some(Damage::in_wal(state.generation, &damage.0))),
        };
    }
    if length > needed {
        // The current WAL is never removed, because a power failure could bring a removed file back
        // (`docs/design/hazards.md#h2`).
        wal.set_len(needed).and_then(|()| wal.sync()).map_err(io)?;
    }
    Ok(None)
}

/// A WAL and its length.
type OpenWal = (Box<dyn File>, u64);

/// Returns `None` if the WAL is missing or empty.
fn open_wal(disk: &dyn Disk, path: &Path) -> Result<Option<OpenWal>, OpenError> {
    let wal = match disk.open(path, Open::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        wal => wal.map_err(OpenError::io(path))?,
    };
    let length = wal.len().map_err(OpenError::io(path))?;
    Ok((length > 0).then_some((wal, length)))
}
