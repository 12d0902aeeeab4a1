//! The database of one node: its writer, its files, and how it is opened after a crash.
//!
//! The database belongs to the writer's lane. A load or an installed snapshot brings a new file, the next generation.
//! Replacing `db.state` switches to it atomically; a file that is in use is never overwritten by renaming another one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::authorizer::Role;
use super::check::quick_check;
use super::connection::Connection;
use super::doubt::{Sign, Weight};
pub use super::fault::Fault;
use super::frames::checkpoint;
use super::main_file::{self, MainFile};
use super::past::{Describe, RecentPast};
use super::pin::{COPY_FREE_MIN, FilePin, Pins};
use super::read_snapshot::ReadSnapshots;
use super::state::{self, DbState};
use super::wal::{self, Position};
use super::writer::Writer;
use super::{SqlError, fault};
use rqlite_base::format_version;
use rqlite_base::world::{Disk, Open, World};

/// Why the database can't be opened. Files that are damaged, or that another program changed, are left as they are.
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
    #[error(
        "{} is damaged: {why}; restore the whole data directory, or empty it and let the node join its cluster again",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    /// A call to this node's disk failed. That says nothing about the content of the database.
    #[error("{}: {}", path.display(), fault.0)]
    Fault { path: PathBuf, fault: Fault },
}

/// Paths of a node's database files.
#[derive(Clone, Debug)]
pub struct Paths {
    data: PathBuf,
}

impl Paths {
    /// Returns the paths in the data directory `data`.
    pub fn new(data: &Path) -> Self {
        Self { data: data.to_path_buf() }
    }

    /// The recorded changes.
    pub fn changes(&self) -> PathBuf {
        self.data.join("cdc")
    }

    /// `db.state`
    pub fn state(&self) -> PathBuf {
        self.data.join("db.state")
    }

    /// `applying`: notes which log entries are being applied.
    pub fn applying(&self) -> PathBuf {
        self.data.join("applying")
    }

    /// `db/`
    pub fn directory(&self) -> PathBuf {
        self.data.join("db")
    }

    /// `tmp/`: staging files, spool files and SQLite's temporary files. It is emptied at start.
    pub fn temporary(&self) -> PathBuf {
        self.data.join("tmp")
    }

    /// `past/`: the recent past.
    pub fn past(&self) -> PathBuf {
        self.data.join("past")
    }

    /// `db/N.sqlite`
    pub fn main(&self, generation: u64) -> PathBuf {
        self.directory().join(format!("{generation}.sqlite"))
    }

    /// `db/different.sqlite` and its WAL: a database that was replaced because it differed from those of the other nodes.
    pub fn different(&self) -> [PathBuf; 2] {
        ["different.sqlite", "different.sqlite-wal"].map(|name| self.directory().join(name))
    }

    /// `db/N.sqlite-wal`
    pub fn wal(&self, generation: u64) -> PathBuf {
        self.directory().join(format!("{generation}.sqlite-wal"))
    }
}

/// Why the database is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// A load or a boot. The log leads from the old database to the new one.
    Entry,
    /// The node was too far behind for the log.
    Snapshot,
    /// The old database was wrong.
    Repair,
}

/// The database of one node.
pub struct Database {
    pub(super) world: World,
    pub(super) paths: Paths,
    pub(super) writer: Writer,
    /// The content of `db.state`.
    pub(super) state: DbState,
    pub(super) pins: Pins,
    pub(super) snapshots: ReadSnapshots,
    /// Whether the last background checkpoint failed to copy or sync. The running checkpoint holds a second reference
    /// to this value, which shows that it runs.
    pub(super) copy_failed: Arc<AtomicBool>,
    /// `None` for a database that isn't a node's own.
    pub(super) past: Option<Arc<RecentPast>>,
    /// See [`Database::take_sign`].
    pub(super) sign: Option<Sign>,
}

impl Database {
    /// Opens the database in the state of its last checkpoint, or creates an empty one. The caller then replays the log
    /// from the state that [`Database::applied`] returns.
    pub fn open(world: &World, paths: &Paths) -> Result<Self, OpenError> {
        let disk = &*world.disk;
        let state_path = paths.state();
        let found = state::read(disk, &state_path).map_err(|error| OpenError::State { path: state_path, error })?;
        // A process that was killed while it replaced `db.state` may have left the new file visible, but not durable.
        // Everything below relies on it, so a power failure must not bring back the old file.
        let sync = |error| OpenError::Io { path: paths.data.clone(), error };
        disk.sync_dir(&paths.data).map_err(sync)?;
        let state = found.unwrap_or_else(|| DbState { generation: 1, ..DbState::default() });
        let is_new = state.main_file.is_none();
        let main = paths.main(state.generation);
        if !is_new {
            make_recoverable(disk, paths, &state)?;
            if state.checkpointing.is_some() {
                world.chaos.reached("checkpoint resumed");
            }
        }
        // Old files are removed only now, after the checks above have accepted the current ones.
        remove_others(disk, paths, (!is_new).then_some(state.generation))
            .and_then(|removed| if removed { disk.sync_dir(&paths.directory()) } else { Ok(()) })
            .map_err(|error| OpenError::Io { path: paths.directory(), error })?;

        let sql = |error| OpenError::Sql { path: main.clone(), error };
        let connection = Connection::open(&main, disk.sqlite_vfs(), Role::Writer).map_err(sql)?;
        let writer = Writer::new(connection);
        let mut database = Self {
            world: world.clone(),
            paths: paths.clone(),
            writer,
            state,
            pins: Pins::default(),
            snapshots: ReadSnapshots::default(),
            copy_failed: Arc::default(),
            past: None,
            sign: None,
        };
        database.sign = database.state.doubt.as_ref().map(Sign::from);
        database.complete(is_new).map_err(|fault| OpenError::Fault { path: main, fault })?;
        Ok(database)
    }

    /// From now on, keeps what checkpoints overwrite, for the time `keep`. To be called before the first checkpoint.
    pub fn keep_past(&mut self, keep: Duration, describe: Describe) -> Arc<RecentPast> {
        let past = Arc::new(RecentPast::open(&self.world, self.paths.past(), keep, describe, self.state.newest_run));
        self.past = Some(past.clone());
        self.tell_past();
        past.trim();
        past
    }

    /// Returns a reason to doubt the file that has come up since the last call, or that an earlier process has stored.
    pub fn take_sign(&mut self) -> Option<Sign> {
        self.sign.take()
    }

    /// Stores the reason to doubt the file for the next start, or that there is none.
    pub fn store_doubt(&mut self, sign: Option<&Sign>) -> Result<(), Fault> {
        let doubt = sign.map(Into::into);
        if doubt == self.state.doubt { Ok(()) } else { self.write_state(DbState { doubt, ..self.state.clone() }) }
    }

    /// Notes that the main file has another inode or time than this node has left it with. The next write of the state stores that.
    pub(super) fn note_touched(&mut self) {
        if self.state.doubt.as_ref().is_none_or(|doubt| Sign::from(doubt).weight < Weight::Changed) {
            let sign = Sign::new(Weight::Changed, format!("{} was copied or touched", self.main_path().display()));
            self.state.doubt = Some((&sign).into());
            self.sign = Some(sign);
        }
    }

    /// Tells the recent past which state the main file has.
    pub(super) fn tell_past(&self) {
        if let Some(past) = &self.past {
            past.checkpointed(self.generation(), &self.main_path(), self.state.applied.clone());
        }
    }

    /// Returns the replicated state that belongs to the last checkpoint, as its owner encoded it. It is empty for a new
    /// database.
    pub fn applied(&self) -> &[u8] {
        &self.state.applied
    }

    /// Replaces the replicated state that [`Database::applied`] returns. The database must be in the state of its last
    /// checkpoint.
    pub fn replace_applied(&mut self, applied: &[u8]) -> Result<(), Fault> {
        assert!(self.is_clean(), "the replicated state is replaced in the middle of a checkpoint");
        self.write_clean(applied.to_vec())
    }

    /// Records that reading the data directory requires format version `level` from now on.
    pub fn raise_format_version(&mut self, level: u32) -> Result<(), Fault> {
        if level <= format_version::named(self.state.format_version) {
            return Ok(());
        }
        self.write_state(DbState {
            format_version: level,
            release: format_version::release(level).into(),
            ..self.state.clone()
        })
    }

    /// Returns the number of the current file.
    pub fn generation(&self) -> u64 {
        self.state.generation
    }

    /// Returns the writer.
    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }

    /// Returns the pins on the main file.
    pub fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Returns the snapshots that keep their state across this database's checkpoints.
    pub fn snapshots(&self) -> &ReadSnapshots {
        &self.snapshots
    }

    /// Whether the main file alone, without the WAL, contains the state of the last checkpoint.
    pub fn is_clean(&self) -> bool {
        self.state.checkpointing.is_none()
    }

    /// Takes a pin on the main file, which contains the state of the last checkpoint.
    pub fn pin(&mut self) -> Result<Arc<FilePin>, Fault> {
        assert!(self.state.checkpointing.is_none(), "a pin needs a main file that is complete without its WAL");
        self.check_main_file()?;
        self.pins.take(&self.main_path(), self.vfs()).map_err(Fault::of)
    }

    /// Replaces the database by the file at `staged`, which [`super::check::prepare`] has prepared. `applied` is the
    /// replicated state that belongs to it. A crash before `db.state` is replaced leaves the old database, a crash
    /// after it the new one.
    pub fn adopt(&mut self, staged: &Path, applied: &[u8], replacement: Replacement) -> Result<(), Fault> {
        let fault = Fault::io("cannot replace the database");
        let generation = self.generation() + 1;
        let main = self.paths.main(generation);
        let disk = self.world.disk.clone();
        disk.rename(staged, &main).map_err(fault)?;
        let connection = Connection::open(&main, self.vfs(), Role::Writer).map_err(Fault::of)?;
        let frames = checkpoint(&connection, rusqlite::ffi::SQLITE_CHECKPOINT_TRUNCATE)?;
        assert!(frames.all_checkpointed(), "the new main file is incomplete without its WAL");
        // Makes the names of the file and of its WAL durable.
        disk.sync_dir(&self.paths.directory()).map_err(fault)?;
        let identity = MainFile::of(&connection).identity(&*disk, &main).map_err(fault)?;
        let past = self.past.as_ref().filter(|_| replacement == Replacement::Entry);
        self.write_state(DbState {
            generation,
            newest_run: past.map_or(0, |past| past.draw_id()),
            applied: applied.to_vec().into(),
            main_file: Some(identity),
            checkpointing: None,
            doubt: None,
            ..self.state.clone()
        })?;
        self.sign = None;
        self.writer = Writer::new(connection);
        self.pins = self.pins.of_next_generation();
        Ok(())
    }

    /// Keeps the database that was just replaced as `db/different.sqlite`, so that an operator can find out what was wrong with
    /// it. An earlier such file is overwritten. Without enough disk space, nothing is kept.
    pub fn quarantine_replaced(&self) -> Result<(), Fault> {
        let disk = self.disk();
        let generation = self.generation() - 1;
        if disk.free_space(&self.paths.directory()).is_ok_and(|free| free < COPY_FREE_MIN) {
            return Ok(());
        }
        let files = [self.paths.main(generation), self.paths.wal(generation)];
        for (from, to) in files.iter().zip(self.paths.different()) {
            disk.rename(from, &to).map_err(Fault::io("cannot set the old database file aside"))?;
        }
        Ok(())
    }

    /// Removes the files of earlier generations, unless the recent past takes over the last one. To be called once new reads use the current one; reads in progress
    /// keep their files open. A power failure may bring the files back, and the next start removes them again.
    pub fn remove_replaced(&self, replacement: Replacement) -> Result<(), Fault> {
        if let Some(past) = &self.past {
            let continues = replacement == Replacement::Entry;
            let run = if continues { self.state.newest_run } else { past.draw_id() };
            let old = (replacement != Replacement::Repair).then(|| self.paths.main(self.generation() - 1));
            past.replaced(run, old.as_deref(), continues, || self.tell_past());
        }
        remove_others(self.disk(), &self.paths, Some(self.generation()))
            .map(drop)
            .map_err(Fault::io("cannot remove the old database file"))
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        &*self.world.disk
    }

    pub(super) fn vfs(&self) -> &str {
        self.world.disk.sqlite_vfs()
    }

    pub(super) fn main_path(&self) -> PathBuf {
        self.paths.main(self.generation())
    }

    pub(super) fn wal_path(&self) -> PathBuf {
        self.paths.wal(self.generation())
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
            self.note_touched();
            let state = DbState { main_file: Some(found), ..self.state.clone() };
            return self.write_state(state);
        }
        Ok(())
    }
}

/// Prepares the files so that SQLite can open them. In the state `clean`, this empties the WAL, because the log is
/// replayed instead. In the state `checkpointing`, it cuts the WAL after the last frame that belongs to the checkpoint.
fn make_recoverable(disk: &dyn Disk, paths: &Paths, state: &DbState) -> Result<(), OpenError> {
    let main = paths.main(state.generation);
    let wal_path = paths.wal(state.generation);
    let io = |path: &Path| {
        let path = path.to_path_buf();
        move |error| OpenError::Io { path, error }
    };
    let wal = match disk.open(&wal_path, Open::Write) {
        Ok(wal) => Some(wal),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(io(&wal_path)(error)),
    };
    let wal_length = wal.as_ref().map_or(Ok(0), |wal| wal.len()).map_err(io(&wal_path))?;

    let Some(checkpointing) = &state.checkpointing else {
        let recorded = state.main_file.as_ref().expect("only a new db.state describes no main file");
        let found = main_file::identity_of_closed(disk, &main).map_err(io(&main))?;
        if found.size != recorded.size {
            return Err(OpenError::Foreign { path: main, field: "size" });
        }
        if found.page1_crc32c != recorded.page1_crc32c {
            return Err(OpenError::Foreign { path: main, field: "first page" });
        }
        return cut(wal.as_deref(), wal_length, 0).map_err(io(&wal_path));
    };

    let damaged = |path: &Path, why: String| Err(OpenError::Damaged { path: path.to_path_buf(), why });
    if wal_length == 0 {
        // The checkpoint was complete; only `db.state` doesn't say so yet.
        let found = main_file::identity_of_closed(disk, &main).map_err(io(&main))?;
        let mut start = [0; 100];
        disk.open(&main, Open::Read).and_then(|file| file.read_at(&mut start, 0)).map_err(io(&main))?;
        let pages = found.size / main_file::page_size(&start) as u64;
        if pages < checkpointing.pages as u64 {
            return damaged(&main, format!("it has {pages} pages instead of {}", checkpointing.pages));
        }
        fault::clear();
        return match (quick_check(&main, disk.sqlite_vfs()), fault::take()) {
            (Ok(()), _) => Ok(()),
            (Err(_), Some(recorded)) => Err(OpenError::Fault { path: main, fault: Fault(recorded) }),
            (Err(defect), None) => damaged(&main, defect.to_string()),
        };
    }
    let wal = wal.expect("a file with a length exists");
    let expected = Position {
        frames: checkpointing.frames,
        salts: (checkpointing.salt1, checkpointing.salt2),
        checksum: (checkpointing.checksum1, checkpointing.checksum2),
        pages: checkpointing.pages,
    };
    match wal::verify(&*wal, &expected).map_err(io(&wal_path))? {
        Ok(length) => cut(Some(&*wal), wal_length, length).map_err(io(&wal_path)),
        Err(damage) => damaged(&wal_path, damage.0),
    }
}

/// Cuts the WAL to `to` bytes, and syncs it. The current WAL is never removed, because a power failure could bring a
/// removed file back (`docs/design/hazards.md#h2`).
fn cut(wal: Option<&dyn rqlite_base::world::File>, from: u64, to: u64) -> io::Result<()> {
    match wal {
        Some(wal) if from > to => {
            wal.set_len(to)?;
            wal.sync()
        }
        _ => Ok(()),
    }
}

/// Returns the generation to which the file `name` in `db/` belongs. `None`: the node doesn't create files with such
/// names.
pub fn generation_of(name: &str) -> Option<u64> {
    let (digits, suffix) = name.split_once(".sqlite")?;
    let generation: u64 = digits.parse().ok()?;
    (digits == generation.to_string() && ["", "-wal", "-shm", "-journal"].contains(&suffix)).then_some(generation)
}

/// Removes the files of all generations except `keep`, and returns whether there were any. Files that the node didn't create
/// are left alone.
fn remove_others(disk: &dyn Disk, paths: &Paths, keep: Option<u64>) -> io::Result<bool> {
    let directory = paths.directory();
    let keep = keep.map(|generation| format!("{generation}.sqlite"));
    let mut removed = false;
    for name in disk.list(&directory)? {
        let is_kept = keep.as_ref().is_some_and(|keep| name == *keep || name == format!("{keep}-wal"));
        if !is_kept && generation_of(&name).is_some() {
            disk.remove(&directory.join(name))?;
            removed = true;
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbered_databases_are_the_node_s() {
        for (name, want) in [
            ("1.sqlite", Some(1)),
            ("12.sqlite-wal", Some(12)),
            ("3.sqlite-journal", Some(3)),
            ("production.sqlite3", None),
            ("1.sqlite3", None),
            ("1.sqlite.bak", None),
            ("01.sqlite", None),
            ("+1.sqlite", None),
            (".sqlite", None),
            ("schema.sql", None),
        ] {
            assert_eq!(generation_of(name), want, "{name}");
        }
    }
}
