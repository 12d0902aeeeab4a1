//! Applies archived entries to a copy of the database. It uses the same state machine as a node, but a separate
//! instance, so it needs no running node.

use std::path::Path;
use std::sync::Arc;

use super::archive::{Archived, BaseBackup};
use crate::Error;
use rqlite_base::world::{Chaos, Lane, Look, World};
use rqlite_db::authorizer::Role;
use rqlite_db::changes::Change;
use rqlite_db::connection::Connection;
use rqlite_db::database::{Fault, Paths};
use rqlite_db::digest::digest;
use rqlite_db::fingerprint::extensions;
use rqlite_db::past::DatabaseFile;
use rqlite_db::table_set::TableSet;
use rqlite_db::{SqlError, check, fingerprint};
use rqlite_raft::applied::Applied;
use rqlite_raft::machine::{Checkpoint, DiskSpace, Machine, Response};
use rqlite_raft::types::Entry;

/// A batch is applied when it has `BATCH` entries, or `BATCH_BYTES` bytes of commands.
const BATCH: usize = 64;
const BATCH_BYTES: usize = 4 << 20;

/// The generation (the number of the main file) that the base backup gets. Generation 1 is the empty database of a new
/// machine.
const FIRST_GENERATION: u64 = 2;

/// The simulation's hooks for a replay. The replayed state isn't the node's own, so it is reported as `restored`
/// instead of `applied`, and the simulation checks it differently.
struct ReplayChaos(Arc<dyn Chaos>);

impl Chaos for ReplayChaos {
    fn should_inject(&self, name: &'static str) -> bool {
        self.0.should_inject(name)
    }

    fn applied(&self, state: &Look<'_>) {
        self.0.restored(state);
    }

    fn engine(&self, real: String) -> String {
        self.0.engine(real)
    }

    fn level(&self, real: u32) -> u32 {
        self.0.level(real)
    }
}

/// A database in a directory of its own.
pub struct Replay {
    paths: Paths,
    lane: Lane<Option<Machine>>,
    /// The file that the replay began with, under its name in `paths`.
    first: Option<DatabaseFile>,
    waiting: Vec<(Entry, bool)>,
    waiting_bytes: usize,
    /// The fingerprint of the base backup, if the replay began with one.
    written_for: Option<String>,
}

impl Replay {
    /// Begins with the database `file`, which `base` describes. `directory` must be empty, and on the same disk as the
    /// file.
    pub async fn begin(world: &World, directory: &Path, file: DatabaseFile, base: &BaseBackup) -> Result<Self, Error> {
        fingerprint_warning(world, base)?;
        let first = file.at(&*world.disk, Paths::new(directory).main(FIRST_GENERATION));
        let world = DatabaseFile::world(world, [&file]);
        let replay = Self {
            first: Some(first),
            written_for: Some(base.fingerprint.clone()),
            ..Self::begin_empty(&world, directory).await?
        };
        // Clear the required fingerprint, so that this program's SQLite applies the entries even if it differs from the
        // cluster's. Nobody compares the digest of a replay, and without one, the entries `Inspect` read no pages.
        let applied = Applied { fingerprint: String::new(), digest: None, ..base.applied.clone() };
        let written_for = base.fingerprint.clone();
        let installed = replay.lane.call(move |machine| {
            // A layer over an image is based on a main file, which is already prepared.
            if !file.is_layer() {
                check::prepare(&*world.disk, &file.path).map_err(Error::Sql)?;
            }
            let machine = machine.as_mut().expect("opened before");
            machine.set_log_fingerprint(&written_for);
            machine.install(&file.path, None, applied).map_err(Error::Replay)?;
            assert_eq!(machine.current().generation(), FIRST_GENERATION);
            Ok::<_, Error>(())
        });
        installed.await?;
        Ok(replay)
    }

    /// Begins before the first entry of a log.
    pub(crate) async fn begin_empty(world: &World, directory: &Path) -> Result<Self, Error> {
        let paths = Paths::new(directory);
        let lane = Lane::start(&*world.lanes, "replay", None);
        let world = World { chaos: Arc::new(ReplayChaos(world.chaos.clone())), ..world.clone() };
        let of_lane = paths.clone();
        let begun = lane.call(move |machine: &mut Option<Machine>| {
            for directory in [of_lane.directory(), of_lane.temporary()] {
                world.disk.create_dir(&directory).map_err(Error::io("creating a directory for the replay"))?;
            }
            *machine = Some(Machine::open_temporary(&world, &of_lane)?);
            Ok::<_, Error>(())
        });
        begun.await?;
        Ok(Self { paths, lane, first: None, waiting: Vec::new(), waiting_bytes: 0, written_for: None })
    }

    /// Adds the next entry to the batch, and applies the batch when it is full.
    pub async fn apply(&mut self, entry: Archived) -> Result<(), Error> {
        self.waiting_bytes += entry.command.as_ref().map_or(0, |command| command.len());
        self.waiting.push((entry.into_entry(), false));
        if self.waiting.len() < BATCH && self.waiting_bytes < BATCH_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), Error> {
        let entries = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        let applied = self.lane.call(move |machine| {
            let machine = machine.as_mut().expect("opened before");
            let mut done = 0;
            while done < entries.len() {
                let responses = machine.apply_some(&entries[done..])?;
                if responses.contains(&Response::PassedOver) {
                    return Err(Fault("the log archive belongs to another SQLite from here on".into()));
                }
                done += responses.len();
                if machine.ensure_disk_space()? != DiskSpace::Enough {
                    machine.checkpoint()?;
                }
            }
            Ok(())
        });
        applied.await.map_err(Error::Replay)
    }

    /// Records how the further entries change rows.
    pub(super) async fn watch_changes(&mut self) -> Result<(), Error> {
        self.flush().await?;
        self.lane.call(|machine| machine.as_mut().expect("opened before").watch_changes()).await.map_err(Error::Replay)
    }

    /// Takes the next of these changes. Returns none if all are taken.
    pub(super) async fn watched_changes(&mut self) -> Result<Vec<Change>, Error> {
        self.flush().await?;
        self.lane
            .call(|machine| machine.as_mut().expect("opened before").watched_changes())
            .await
            .map_err(Error::Replay)
    }

    /// Returns what another replay needs to go on from here, and the tables from which this one may have deleted rows.
    /// Returns `None` in the middle of a load, and before the first entry.
    pub(super) async fn describe(&mut self) -> Result<Option<(BaseBackup, TableSet)>, Error> {
        self.flush().await?;
        let written_for = self.written_for.clone();
        let described = self.lane.call(|machine| {
            let machine = machine.as_ref().expect("opened before");
            let mut base = BaseBackup::new(machine.applied().clone(), String::new())?;
            base.fingerprint = written_for.unwrap_or(base.fingerprint);
            let outcomes = machine.outcomes().lock();
            let deletions = outcomes.first().map_or_else(TableSet::default, |first| outcomes.deleted_from(first));
            machine.open_load().is_none().then_some((base, deletions))
        });
        Ok(described.await)
    }

    /// Ends the replay, and returns the database. If the replay ends in the middle of a load, the result is the state
    /// before that load.
    pub async fn finish(mut self) -> Result<DatabaseFile, Error> {
        self.flush().await?;
        let ended = self.lane.call(|machine| {
            let mut machine = machine.take().expect("opened before");
            machine.forget_load();
            match machine.checkpoint()? {
                Checkpoint::Clean(_) => Ok((machine.current().generation(), machine.changed_pages())),
                other => Err(Fault(format!("the last checkpoint failed: {other:?}"))),
            }
        });
        let (generation, changed) = ended.await.map_err(Error::Replay)?;
        let path = self.paths.main(generation);
        Ok(self
            .first
            .filter(|first| first.path == path)
            .map(|first| first.after_replay(changed))
            .unwrap_or(path.into()))
    }
}

/// Returns a warning for the operator if the entries after `base` were written for a different SQLite than this program
/// has. Fails if the entries may need extensions that this program doesn't have.
pub fn fingerprint_warning(world: &World, base: &BaseBackup) -> Result<Option<String>, Error> {
    let ours = world.chaos.engine(fingerprint::sqlite_fingerprint());
    if base.fingerprint == ours {
        return Ok(None);
    }
    if extensions(&base.fingerprint) != extensions(&ours) {
        return Err(Error::OtherExtensions { ours, theirs: base.fingerprint.clone() });
    }
    Ok(Some(format!(
        "this log archive was written by rqlited {} with another SQLite ({}); the SQLite of this rqlited ({ours}) applies it again, so \
         computed numbers may differ in their last digits",
        base.version, base.fingerprint
    )))
}

/// Whether two databases have the same content. The files must not be in use elsewhere.
pub async fn are_equal(world: &World, files: [DatabaseFile; 2]) -> Result<bool, Error> {
    let World { disk, lanes, .. } = DatabaseFile::world(world, &files);
    let lane = Lane::start(&*lanes, "compare", ());
    let compared = lane.call(move |()| {
        let [one, other] = files.map(|file| {
            let digest = Connection::open(&file.path, disk.sqlite_vfs(), Role::Internal)
                .and_then(|opened| opened.inspect(digest));
            digest.map_err(|error| file.failure().map_or(error, SqlError::generic))
        });
        Ok::<_, SqlError>(one? == other?)
    });
    Ok(compared.await?)
}
