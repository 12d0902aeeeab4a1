//! The database of one node: its writer and its files. [`start`] opens it, also after a crash.
//!
//! The database belongs to the writer's lane. A load or an installed snapshot brings a new file, the next generation.
//! Replacing `db.state` switches to it atomically; a file that is in use is never overwritten by renaming another one.

mod start;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::frames::checkpoint;
use super::image::Image;
use super::main_file::{self, MainFile};
use super::page_set::PageSet;
pub use super::paths::Paths;
use super::pin::{FilePin, Pins};
use super::state::{DbState, proto};
use super::temporary::COPY_FREE_MIN;
use super::wal_syncs::WalSyncs;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault;
pub use crate::binding::fault::Fault;
use crate::integrity::checksums::{ALL_PAGES, Checksums, Scrub, Scrubbed, incoming};
use crate::integrity::damage::DamageReport;
use crate::past::present::PresentImage;
use crate::past::{Describe, RecentPast, Replaced};
use crate::reads::read_snapshot::ReadSnapshots;
use crate::semantics::authorizer::Role;
use crate::writes::writer::Writer;
use rqlite_base::format_version;
use rqlite_base::world::{Disk, Open, World};
pub use start::OpenError;

/// Why the database is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// A load or a boot. Applying the log to the old database leads to the new one, so the history is unbroken.
    Entry,
    /// A Raft snapshot, because the node was too far behind to catch up from the log.
    Snapshot,
    /// The old database was damaged, or differed from those of the other nodes.
    Repair,
}

/// The database of one node.
pub struct Database {
    pub(crate) world: World,
    pub(crate) paths: Paths,
    pub(crate) writer: Writer,
    /// The content of `db.state`.
    pub(crate) state: DbState,
    pub(crate) pins: Pins,
    pub(crate) snapshots: ReadSnapshots,
    /// Whether the last background checkpoint failed to copy or sync. A running background checkpoint holds a second
    /// reference to this flag, so the reference count shows whether one is running.
    pub(crate) copy_failed: Arc<AtomicBool>,
    pub(crate) wal_syncs: WalSyncs,
    /// Whether this process has synced the directory `db/` since SQLite opened the WAL. Opening may have created the
    /// WAL, and a new file's name is only durable after its directory is synced. Once is enough, because the WAL is
    /// never removed.
    pub(crate) has_durable_wal_name: bool,
    /// Keeps the pages that checkpoints overwrite. `None` for a database that isn't a node's own, such as the temporary
    /// database of a replay.
    pub(crate) past: Option<Arc<RecentPast>>,
    /// The pages that checkpoints have changed. Only a replay collects them.
    pub(crate) changed: PageSet,
    /// The page checksums. A node's own database always has them.
    pub(crate) checksums: Option<Arc<Checksums>>,
    /// The checksums of the previous generation, which readers may still open until [`Database::remove_replaced`]. The
    /// flag says whether that generation is free of known damage.
    replaced: Option<(Arc<Checksums>, bool)>,
    damage: DamageReport,
    condition: Condition,
}

/// Whether the writer can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The writer can be used. A page that the writer hasn't needed so far may still be damaged.
    Usable,
    /// The writer was abandoned because of damage. Readers can still use the intact pages.
    Abandoned,
    /// Startup has found so much damage that the files must not be read at all. The writer is a placeholder with an
    /// empty in-memory database.
    Unopened,
}

impl Database {
    pub fn condition(&self) -> Condition {
        self.condition
    }

    /// Returns the report in which damage in this database is recorded.
    pub fn damage(&self) -> &DamageReport {
        &self.damage
    }

    /// Whether this thread has detected damage in the current files since
    /// [`crate::integrity::checksums::forget_met_damage`].
    pub fn has_met_damage(&self) -> bool {
        self.checksums.as_ref().is_some_and(|checksums| checksums.has_met_damage())
    }

    /// Stops using the writer. The caller must neither run SQL nor make a checkpoint until it has
    /// [adopted](Database::adopt) another file.
    pub fn abandon(&mut self) {
        if self.condition == Condition::Usable {
            self.condition = Condition::Abandoned;
            self.writer.abandon();
        }
    }

    /// Begins a scrub: a pass that verifies every page of the main file. `None`: there is nothing to verify.
    pub fn scrub(&self) -> Option<Scrub> {
        let checksums = self.checksums.as_ref().filter(|_| self.condition != Condition::Unopened)?;
        Scrub::begin(checksums, &self.main_path(), self.vfs()).ok()
    }

    /// Clears the damage report, after a scrub has found all pages of the main file intact. Returns false, and keeps
    /// the report, if the scrub doesn't prove that the damage is gone. That is the case if the damage isn't in a page
    /// of the main file, or if the writer isn't usable.
    pub fn forget_damage(&mut self) -> bool {
        let is_gone =
            self.condition == Condition::Usable && self.damage.get().is_some_and(|damage| damage.page.is_some());
        if is_gone {
            self.damage.reset(self.generation());
        }
        is_gone
    }

    /// Records in `db.state` which pages have checksums, and which page is damaged, so that the next startup knows
    /// both. Without this call, they are recorded at the next checkpoint.
    pub fn store_checksums(&mut self) -> Result<(), Fault> {
        let Some(checksums) = self.checksums.clone() else { return Ok(()) };
        if self.condition == Condition::Usable && !self.is_copying() {
            checksums.sync().map_err(Fault::io("cannot sync the checksums of the database"))?;
        }
        if self.state.checksums == Some(checksums.stored()) { Ok(()) } else { self.write_state(self.state.clone()) }
    }

    /// Enables the recent past: from now on, the pages that checkpoints overwrite are kept for the duration `keep`.
    /// Must be called before the first checkpoint.
    pub fn keep_past(&mut self, keep: Duration, describe: Describe) -> Arc<RecentPast> {
        let past = Arc::new(RecentPast::open(&self.world, self.paths.past(), keep, describe, self.state.newest_run));
        self.past = Some(past.clone());
        self.tell_past();
        past.trim();
        past
    }

    /// Tells the recent past which state the main file has.
    pub(crate) fn tell_past(&self) {
        if let Some(past) = self.past.as_ref().filter(|_| self.condition != Condition::Unopened) {
            past.checkpointed(self.generation(), &self.main_path(), self.state.applied.clone());
        }
    }

    /// Returns the replicated state that belongs to the last checkpoint, in the encoding in which the caller has passed
    /// it. It is empty for a new database.
    pub fn applied(&self) -> &[u8] {
        &self.state.applied
    }

    /// Replaces the replicated state that [`Database::applied`] returns. The database must be in the state of its last
    /// checkpoint. This also works if the main file is damaged.
    pub fn replace_applied(&mut self, applied: &[u8]) -> Result<(), Fault> {
        let is_usable = self.condition == Condition::Usable;
        assert!(self.is_clean() || !is_usable, "the replicated state is replaced in the middle of a checkpoint");
        self.amend_applied(applied)?;
        if is_usable {
            self.tell_past();
        }
        Ok(())
    }

    /// Replaces the stored replicated state by one of the same entry. This also works in the middle of a checkpoint.
    pub fn amend_applied(&mut self, applied: &[u8]) -> Result<(), Fault> {
        self.write_state(DbState { applied: applied.to_vec().into(), ..self.state.clone() })
    }

    /// Lets the recent past begin at the last checkpoint, because no log leads there from the earlier ones.
    pub fn forget_past(&self) {
        self.past.iter().for_each(|past| past.replaced(past.draw_id(), None, false, || self.tell_past()));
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

    /// Returns the pages that the checkpoints of a replay have changed, if they are known.
    pub fn changed_pages(&self) -> Option<PageSet> {
        self.checksums.is_some().then(|| self.changed.clone())
    }

    /// See [`RecentPast::count_changes_from`].
    pub fn count_changes_from(&self, mark: u64) {
        self.past.iter().for_each(|past| past.count_changes_from(mark));
    }

    /// Returns the pins on the main file.
    pub fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Returns the snapshots that keep their state across this database's checkpoints.
    pub fn snapshots(&self) -> &ReadSnapshots {
        &self.snapshots
    }

    /// Returns an image of the last committed state. `checkpointed` is the image of the newest checkpoint in the recent
    /// past.
    pub fn present(&self, checkpointed: Option<Arc<dyn Image>>) -> Result<Arc<dyn Image>, SqlError> {
        let source = self.snapshots.open(&self.paths.main(self.generation()), self.world.disk.sqlite_vfs())?;
        Ok(Arc::new(PresentImage::new(source.take()?, checkpointed)?))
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

    /// Replaces the database by the file at `staged`, which [`crate::integrity::check::prepare`] has prepared.
    /// `applied` is the replicated state that belongs to it. A crash before `db.state` is replaced leaves the old
    /// database, a crash after it the new one.
    pub fn adopt(&mut self, staged: &Path, applied: &[u8], replacement: Replacement) -> Result<(), Fault> {
        let fault = Fault::io("cannot replace the database");
        let generation = self.generation() + 1;
        let main = self.paths.main(generation);
        let disk = self.world.disk.clone();
        assert!(staged != self.main_path(), "the database would be replaced by its own file");
        disk.rename(staged, &main).map_err(fault)?;
        let checksums = self.checksums_of_staged(staged, generation).map_err(fault)?;
        fault::clear();
        let connection = Connection::open(&main, self.vfs(), Role::Writer).map_err(Fault::of)?;
        fault::check()?;
        let frames = checkpoint(&connection, rusqlite::ffi::SQLITE_CHECKPOINT_TRUNCATE)?;
        assert!(frames.all_checkpointed(), "the new main file is incomplete without its WAL");
        // Makes the names of the file, its WAL and its checksums durable.
        disk.sync_dir(&self.paths.directory()).map_err(fault)?;
        let identity = MainFile::of(&connection).identity(&*disk, &main).map_err(fault)?;
        let past = self.past.as_ref().filter(|_| replacement == Replacement::Entry);
        let stored = checksums.as_deref().map(Checksums::stored);
        self.write_state_with(
            stored,
            DbState {
                generation,
                newest_run: past.map_or(0, |past| past.draw_id()),
                applied: applied.to_vec().into(),
                main_file: Some(identity),
                checkpointing: None,
                ..self.state.clone()
            },
        )?;
        let is_sound = replacement != Replacement::Repair && !self.damage.is_damaged();
        self.replaced = std::mem::replace(&mut self.checksums, checksums).map(|old| (old, is_sound));
        self.damage.reset(generation);
        self.condition = Condition::Usable;
        self.writer = Writer::new(connection);
        self.pins = self.pins.of_next_generation();
        Ok(())
    }

    /// Returns the checksums for a new generation, whose file was at `staged`. A replay has checksums only if its first
    /// file came with some, and then keeps them up to date for the node that adopts the result.
    fn checksums_of_staged(&self, staged: &Path, generation: u64) -> io::Result<Option<Arc<Checksums>>> {
        let disk = self.disk();
        if !disk.exists(&incoming::path_of(staged))? {
            return self.checksums.is_some().then(|| self.compute_checksums(generation)).transpose();
        }
        disk.rename(&incoming::path_of(staged), &self.paths.checksums(generation))?;
        let stored =
            proto::Checksums { covered_pages: ALL_PAGES, ..without_checksums(disk, &self.paths.main(generation))? };
        Checksums::open(disk, &self.paths, generation, stored, &self.damage).map(Some)
    }

    /// Computes and syncs the checksums for the main file of a new generation. The file was written or checked just
    /// before, so its pages mostly come from the operating system's cache.
    fn compute_checksums(&self, generation: u64) -> io::Result<Arc<Checksums>> {
        let main = self.paths.main(generation);
        let stored = without_checksums(self.disk(), &main)?;
        let checksums = Checksums::open(self.disk(), &self.paths, generation, stored, &self.damage)?;
        let mut scrub = Scrub::begin(&checksums, &main, self.vfs()).map_err(io::Error::other)?;
        while scrub.step()? == Scrubbed::More {}
        if !checksums.is_complete() {
            return Err(io::Error::other("cannot write its checksums"));
        }
        checksums.sync()?;
        Ok(checksums)
    }

    /// Keeps the database that was just replaced as `db/different.sqlite`, so that an operator can find out what was
    /// wrong with it. An earlier such file is overwritten. Without enough disk space, nothing is kept.
    pub fn quarantine_replaced(&self) -> Result<(), Fault> {
        let disk = self.disk();
        let generation = self.generation() - 1;
        if disk.free_space(&self.paths.directory()).is_ok_and(|free| free < COPY_FREE_MIN) {
            return Ok(());
        }
        let files = [self.paths.main(generation), self.paths.wal(generation)];
        for (from, to) in files.iter().zip(self.paths.different()) {
            match disk.rename(from, &to) {
                // The damage may have been that the WAL was missing.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed.map_err(Fault::io("cannot set the old database file aside"))?,
            }
        }
        Ok(())
    }

    /// Removes the files of earlier generations. The recent past may take over the last of them instead.
    ///
    /// Call this once new reads use the current generation. Reads in progress aren't affected, because they keep their
    /// files open. A power failure may bring the removed files back, and the next startup then removes them again.
    pub fn remove_replaced(&mut self, replacement: Replacement) -> Result<(), Fault> {
        let replaced = self.replaced.take();
        if let Some(past) = &self.past {
            let continues = replacement == Replacement::Entry;
            let run = if continues { self.state.newest_run } else { past.draw_id() };
            let old = replaced.as_ref().filter(|(_, is_sound)| *is_sound).map(|(checksums, _)| Replaced {
                main: self.paths.main(self.generation() - 1),
                checksums: checksums.is_durable().then(|| self.paths.checksums(self.generation() - 1)),
            });
            past.replaced(run, old, continues, || self.tell_past());
        }
        remove_others(self.disk(), &self.paths, Some(self.generation()))
            .map(drop)
            .map_err(Fault::io("cannot remove the old database file"))
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.world.disk
    }

    pub(crate) fn vfs(&self) -> &str {
        self.world.disk.sqlite_vfs()
    }

    pub(crate) fn main_path(&self) -> PathBuf {
        self.paths.main(self.generation())
    }

    pub(crate) fn wal_path(&self) -> PathBuf {
        self.paths.wal(self.generation())
    }
}

/// Returns the description of an empty set of checksums for the main file at `path`. SQLite must not have that file
/// open.
fn without_checksums(disk: &dyn Disk, path: &Path) -> io::Result<proto::Checksums> {
    let mut header = [0; 100];
    disk.open(path, Open::Read)?.read_at(&mut header, 0)?;
    Ok(proto::Checksums { page_size: main_file::page_size(&header) as u32, ..Default::default() })
}

/// Returns the generation to which the file `name` in `db/` belongs. `None`: the node doesn't create files with such
/// names.
pub fn generation_of(name: &str) -> Option<u64> {
    let (digits, suffix) = name.split_once(".sqlite")?;
    let generation: u64 = digits.parse().ok()?;
    (digits == generation.to_string() && ["", "-wal", "-sums", "-shm", "-journal"].contains(&suffix))
        .then_some(generation)
}

/// Removes the files of all generations except `keep`, and returns whether there were any. Files that the node didn't
/// create are left alone.
fn remove_others(disk: &dyn Disk, paths: &Paths, keep: Option<u64>) -> io::Result<bool> {
    let directory = paths.directory();
    let keep = keep.map(|generation| format!("{generation}.sqlite"));
    let mut removed = false;
    for name in disk.list(&directory)? {
        let is_kept = keep
            .as_ref()
            .is_some_and(|keep| name.strip_prefix(keep).is_some_and(|rest| ["", "-wal", "-sums"].contains(&rest)));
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
            ("2.sqlite-sums", Some(2)),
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
