//! Backups: copies of the database at one index of the log. A backup *pins* the main file, and reads that state
//! while writes and checkpoints continue.

mod gzip;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use tokio::time::Instant;

use self::gzip::Gzip;
use crate::ids::ClusterId;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::points::EntryId;
use crate::statements::consistency::{Consistency, is_too_new};
use crate::upkeep::checkpoint::Checkpointer;
use crate::{Error, Store};
use rqlite_base::world::{Lane, World};
use rqlite_db::backup::{BackupDigest, Format, Piece, Producer, Spool};
use rqlite_db::check::{self, CheckError};
use rqlite_db::past::DatabaseFile;
use rqlite_db::pin::{FilePin, Pins, RunningBackup};
use rqlite_db::temporary::is_temporary;
use rqlite_raft::applied::Applied;
use rqlite_raft::machine::{Checkpoint, Machine, Pinned};
use rqlite_raft::restoring::AttemptFiles;

/// How long to wait before checking again whether a load or another checkpoint has ended.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long running backups may take to end when the node stops. An interrupted upload needs this time to remove the
/// parts that the object store has received.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to check whether the copies for slow clients leave enough disk space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Periodically trims the recent past (the pages that recent checkpoints have overwritten). When disk space is short,
/// also ends backups whose clients have stopped reading. Once the database has data, removes what interrupted
/// recoveries have left. Never returns.
pub async fn watch(store: Store) {
    let Core { world, paths, raft, past, .. } = &*store.parts.core;
    let mut recoveries = Some(AttemptFiles::all(&world.disk, paths));
    loop {
        tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        if let Some(files) = recoveries.take_if(|_| store.consistency().was_written() && !store.is_standby()) {
            Lane::background(&*world.lanes, "spool", ()).call(move |()| files.remove()).await;
        }
        if past.bytes() > 0 {
            let past = past.clone();
            Lane::background(&*world.lanes, "spool", ()).call(move |()| past.trim()).await;
        }
        let pins = raft.machine.call(|machine| machine.pins().clone()).await;
        if !pins.is_empty() {
            let disk = world.disk.clone();
            let directory = paths.temporary();
            let lane = Lane::background(&*world.lanes, "spool", ());
            lane.call(move |_| pins.free_disk_space(&disk, &directory)).await;
        }
    }
}

/// Options of a backup.
#[derive(Clone, Debug)]
pub struct Options {
    pub format: Format,
    /// Compress the backup with gzip.
    pub compress: bool,
    /// Back up this node's own state, even if the node doesn't lead.
    pub noleader: bool,
    /// How long the backup may wait for a quorum, and for an open load to end.
    pub timeout: Duration,
}

/// Identifies a state of a cluster's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseState {
    pub cluster_id: ClusterId,
    pub incarnation: String,
    /// The last entry that changed the database.
    pub changed: EntryId,
}

/// A backup whose checksum and size are known before its first byte is sent.
pub struct SealedBackup {
    pub state: DatabaseState,
    pub seal: BackupDigest,
    /// The outcome of the whole check that a load makes, if one was asked for.
    pub checked: Option<Result<(), String>>,
    pub backup: Backup,
}

/// A backup in progress. Dropping it releases its pin.
pub struct Backup {
    /// Index of the last log entry that the backup contains.
    pub index: u64,
    /// Total number of bytes that [`Backup::next`] returns, if known. See [`Backup::measure`].
    pub size: Option<u64>,
    /// Number of bytes that were read so far, before compression.
    pub read_bytes: u64,
    lane: Lane<Producer>,
    gzip: Option<Gzip>,
    world: World,
    consistency: Arc<Consistency>,
    /// The term in which this node confirmed that it leads; `None` if the backup doesn't need a leader.
    term: Option<u64>,
    is_done: bool,
    running: RunningBackup,
    /// Keeps the source file from being removed, if the backup reads a file other than the node's database.
    _source: Option<Arc<dyn Send + Sync>>,
}

/// Starts backups, and ends them when the node stops.
pub struct Backups {
    pub(crate) core: Arc<Core>,
    pub(crate) pins: Pins,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) checkpointer: Arc<Checkpointer>,
}

impl Backups {
    /// Starts a backup of the database. It contains every write that was acknowledged before the call, unless the
    /// client asks for this node's own state.
    ///
    /// Errors: [`Error::LeaderNotFound`]; [`Error::NotReady`]; after the timeout [`Error::LoadInProgress`] or
    ///         [`Error::TooBusy`]; [`Error::LeadershipLost`] if another leader has written before the backup could begin.
    pub async fn backup(&self, options: Options) -> Result<Backup, Error> {
        let deadline = Instant::now() + options.timeout;
        let of_standby = self.consistency.standby_basis();
        let term = if options.noleader || of_standby.is_some() {
            if !self.consistency.is_ready() {
                return Err(Error::NotReady);
            }
            None
        } else {
            self.consistency.read_index(options.timeout).await?;
            Some(self.leadership.term())
        };
        let (Pinned { pin, index }, applied, running) = self.pin_main_file(deadline).await?;
        if let Some(basis) = of_standby {
            self.consistency.confirm_lease(basis).await?;
        }
        if term.is_some_and(|term| is_too_new(applied.last_change, term)) {
            return Err(Error::LeadershipLost);
        }
        let producer = self.producer(&self.core.world, pin, options.format).await?;
        let backup = Backup::new(self, &self.core.world, producer, options.compress, running);
        Ok(Backup { index: index.unwrap_or(0), term, ..backup })
    }

    /// Starts a backup of a database file other than the node's own. The file must not change, and `source` keeps it
    /// from being removed.
    pub(crate) async fn backup_of_file(
        &self,
        file: DatabaseFile,
        source: Arc<dyn Send + Sync>,
        format: Format,
        compress: bool,
    ) -> Result<Backup, Error> {
        let running = self.pins.begin_backup();
        let world = DatabaseFile::world(&self.core.world, [&file]);
        let disk = world.disk.clone();
        let opener = Lane::background(&*world.lanes, "backup", ());
        // The pin belongs to a separate `Pins`, so that the node's checkpoints save no pages for it.
        let pin = opener.call(move |()| Pins::default().take(&file.path, disk.sqlite_vfs())).await?;
        let producer = self.producer(&world, pin, format).await?;
        Ok(Backup { _source: Some(source), ..Backup::new(self, &world, producer, compress, running) })
    }

    /// Starts a backup of the leader's database whose checksum and size are known before it is sent. Returns `None` if
    /// nothing was ever written.
    pub async fn sealed_backup(&self, options: Options, checks_all: bool) -> Result<Option<SealedBackup>, Error> {
        let deadline = Instant::now() + options.timeout;
        self.consistency.read_index(options.timeout).await?;
        let term = Some(self.leadership.term());
        let (Pinned { pin, index }, applied, running) = self.pin_main_file(deadline).await?;
        let Some(state) = state(&applied) else { return Ok(None) };
        let checked = self.check(pin.clone(), checks_all).await?;
        let producer = self.producer(&self.core.world, pin, options.format).await?;
        let backup = Backup::new(self, &self.core.world, producer, options.compress, running);
        let seal = backup.lane.call(Producer::digest).await.map_err(Error::io("backup"))?;
        Ok(Some(SealedBackup { state, seal, checked, backup: Backup { index: index.unwrap_or(0), term, ..backup } }))
    }

    /// Fails if the structure of the pinned file is corrupt, because a backup of that file might replace the only good
    /// backup. Page checksums aren't enough: they don't detect corruption that happened in memory, or before the
    /// checksums were computed.
    ///
    /// With `checks_all`, returns the outcome of the whole check. A wrong index doesn't prevent a backup.
    async fn check(&self, pin: Arc<FilePin>, checks_all: bool) -> Result<Option<Result<(), String>>, Error> {
        let lane = Lane::background(&*self.core.world.lanes, "check", ());
        let checking = lane.call_cancellable(move |()| {
            let checked = match checks_all.then(|| check::check_pin(&pin)) {
                Some(Ok(())) => return Ok(Some(Ok(()))),
                Some(Err(CheckError::Invalid(why))) => Some(Err(why)),
                Some(Err(CheckError::Unreadable(_))) | None => None,
            };
            check::destroyed_in_pin(&pin).map_or(Ok(checked), |complaint| Err(Error::InvalidData(complaint)))
        });
        checking.await
    }

    /// Writes `pieces` to a temporary file, which is then read like a backup. This is used for the rows of a cursor
    /// that can't be sent yet.
    pub async fn spool(&self, pieces: impl Stream<Item = io::Result<Bytes>>) -> io::Result<Backup> {
        let running = self.pins.begin_backup();
        let disk = self.core.world.disk.clone();
        let path = self.core.temporaries.path("backup");
        let lane = Lane::background(&*self.core.world.lanes, "backup", ());
        let mut spool = lane.call(move |()| Spool::create(&disk, path)).await?;
        let mut pieces = std::pin::pin!(pieces);
        while let Some(piece) = pieces.try_next().await? {
            running.check_not_stopping()?;
            spool = lane.call(move |()| spool.append(&piece).map(|()| spool)).await?;
        }
        Ok(Backup::new(self, &self.core.world, spool.into(), false, running))
    }

    /// Returns the state of the leader's database, or `None` if nothing was ever written.
    pub async fn state(&self, timeout: Duration) -> Result<Option<DatabaseState>, Error> {
        self.consistency.log_index(timeout).await?;
        let applied = self.core.raft.machine.call(|machine| machine.applied().clone()).await;
        Ok(state(&applied))
    }

    /// Ends the running backups when the node stops. Otherwise the node's last checkpoint would first have to save old
    /// pages for them.
    pub(crate) async fn end_backups(&self) {
        self.pins.close();
        // Don't wait for this job, because a long statement may still be running on the writer's lane.
        self.core.raft.machine.submit(|machine| machine.pins().end_all());
        let began = Instant::now();
        while !self.pins.have_no_backups() && began.elapsed() < END_TIMEOUT {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Removes the temporary copies of backups that could not be ended when the node stops.
    ///
    /// If the last checkpoint didn't finish (`is_clean` is false), also removes the file that names the entries being
    /// applied. Otherwise the next start would suspect those entries of having crashed the process.
    pub(crate) async fn remove_copies(&self, is_clean: bool) {
        let disk = self.core.world.disk.clone();
        let paths = self.core.paths.clone();
        let remove = move |(): &mut ()| {
            let directory = paths.temporary();
            for name in disk.list(&directory).unwrap_or_default() {
                if is_temporary(&name) && (name.starts_with("backup-") || name.starts_with("lease-")) {
                    // What can't be removed now is removed at the next start.
                    let _ = disk.remove(&directory.join(name));
                }
            }
            if !is_clean {
                let _ = disk.remove(&paths.applying());
            }
        };
        Lane::start(&*self.core.world.lanes, "spool", ()).call(remove).await;
    }

    /// Returns a path for a copy of `size` bytes, if the disk has room for it.
    pub fn path_for_copy(&self, size: u64) -> Option<PathBuf> {
        self.core.free_space.ensure_free(size.saturating_mul(2)).is_ok().then(|| self.core.temporaries.path("backup"))
    }

    async fn producer(&self, world: &World, pin: Arc<FilePin>, format: Format) -> Result<Producer, Error> {
        let disk = self.core.world.disk.clone();
        let copy = self.core.temporaries.path("backup");
        let opener = Lane::background(&*world.lanes, "backup", ());
        let started = opener.call_cancellable(move |_| Producer::start(pin, &format, &disk, copy)).await;
        started.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => Error::NoSuchTable(error),
            _ => Error::io("backup")(error),
        })
    }

    /// Pins the main file, and returns the pin with the replicated state that the file holds.
    ///
    /// If a quorum has confirmed this node's leadership before the call, the file has every write that was acknowledged
    /// until that confirmation. The backup therefore stays valid, and continues, even if another node becomes leader
    /// later.
    pub(crate) async fn pin_main_file(&self, deadline: Instant) -> Result<(Pinned, Applied, RunningBackup), Error> {
        self.pin_with(deadline, |machine| machine.applied().clone()).await
    }

    /// Like [`Backups::pin_main_file`], but returns the result of `with`, which runs in the same job on the writer's
    /// lane and thus sees the pinned state.
    pub(crate) async fn pin_with<T: Send + 'static>(
        &self,
        deadline: Instant,
        with: impl Fn(&Machine) -> T + Clone + Send + 'static,
    ) -> Result<(Pinned, T, RunningBackup), Error> {
        let running = self.pins.begin_backup();
        let mut checkpoints = 0;
        loop {
            running.check_not_stopping().map_err(|error| Error::Stopped(error.to_string()))?;
            let with = with.clone();
            let pinned = self.core.raft.machine.call(move |machine| {
                let pinned = machine.pin_if_quick(checkpoints)?;
                Ok(pinned.map(|pinned| pinned.map(|pin| (pin, with(machine)))))
            });
            let refused = match pinned.await.map_err(|fault| self.core.fatal.stop(fault))? {
                Some(Ok((pin, found))) => return Ok((pin, found, running)),
                Some(Err(refused)) => refused,
                None => {
                    checkpoints += 1;
                    match self.checkpointer.attempt().await.map_err(|fault| self.core.fatal.stop(fault))? {
                        Checkpoint::Clean(_) => continue,
                        refused => refused,
                    }
                }
            };
            if refused == Checkpoint::Damaged {
                return Err(Error::NotReady);
            }
            if refused == Checkpoint::Running {
                // A running checkpoint always finishes, so the deadline doesn't apply. For a large database, the
                // checkpoint may take longer than the client's timeout.
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }

            if Instant::now() >= deadline {
                return Err(match refused {
                    Checkpoint::LoadOpen => Error::LoadInProgress,
                    _ => Error::TooBusy,
                });
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns `None` if nothing was ever written, or if the cluster has no id yet.
pub(crate) fn state(applied: &Applied) -> Option<DatabaseState> {
    let changed = applied.last_change.as_ref().filter(|_| !applied.cluster_id.is_empty())?;
    let changed = EntryId { term: changed.leader_id.term, index: changed.index };
    Some(DatabaseState { cluster_id: applied.cluster_id.clone(), incarnation: applied.incarnation.clone(), changed })
}

fn gzip(world: &World) -> Gzip {
    Gzip::new(world.lanes.clone(), world.lanes.cores())
}

impl Backup {
    fn new(backups: &Backups, world: &World, producer: Producer, compress: bool, running: RunningBackup) -> Self {
        Self {
            index: 0,
            size: producer.size().filter(|_| !compress),
            read_bytes: 0,
            lane: Lane::background(&*world.lanes, "backup", producer),
            gzip: compress.then(|| gzip(&backups.core.world)),
            world: backups.core.world.clone(),
            consistency: backups.consistency.clone(),
            term: None,
            is_done: false,
            running,
            _source: None,
        }
    }

    /// Determines the size if it isn't known, by producing the entire backup once and counting its bytes. Unlike a
    /// temporary file, this also works on a full disk. Must be called before [`Backup::next`].
    pub async fn measure(&mut self) -> Result<(), Error> {
        if self.size.is_some() {
            return Ok(());
        }
        self.lane.call(|producer| producer.read_twice()).await;
        let mut size = 0;
        while let Some(bytes) = self.next().await.map_err(Error::io("backup"))? {
            size += bytes.len() as u64;
        }
        self.lane.call(Producer::rewind).await.map_err(Error::io("backup"))?;
        self.gzip = self.gzip.take().map(|_| gzip(&self.world));
        self.is_done = false;
        self.size = Some(size);
        Ok(())
    }

    /// Whether this node has led without interruption since the backup began, so that no other node has acknowledged a
    /// write.
    pub async fn is_current(&self, timeout: Duration) -> bool {
        self.consistency.read_index(timeout).await.is_ok()
            && self.term.is_none_or(|term| self.consistency.leadership.term() == term)
    }

    /// Returns the next bytes; `None` at the end. After an error, the bytes sent so far are not a valid backup.
    pub async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.is_done {
            return Ok(None);
        }
        self.running.check_not_stopping()?;
        let mut next_piece = async || {
            let piece = self.lane.call(Producer::next_piece).await?;
            self.read_bytes += piece.bytes.len() as u64;
            io::Result::Ok(piece)
        };
        let Piece { bytes, is_last } = match &mut self.gzip {
            None => next_piece().await?,
            Some(gzip) => {
                while gzip.wants_input() {
                    gzip.push(next_piece().await?);
                }
                gzip.next_piece().await?
            }
        };
        self.is_done = is_last;
        Ok(Some(bytes))
    }
}
