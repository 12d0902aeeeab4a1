//! The database of a standby: installs base backups, applies archived entries, and becomes the first database of a new
//! cluster. `src/backup/standby.rs` decides what to apply.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::core::Core;
use super::takeover::first_state;
use crate::ids::TimelineId;
use crate::leadership::role::Leadership;
use crate::past::archive::{Archived, BaseBackup, Descent};
use crate::past::origin::Origin;
use crate::past::points::EntryId;
use crate::past::replay::fingerprint_warning;
use crate::statements::consistency::Consistency;
use crate::statements::standby_reads::StandbyReads;
use crate::upkeep::checkpoint::Checkpointer;
use crate::{Error, Options, draw_id};
use rqlite_base::world::disk::ensure_space;
use rqlite_base::world::{Disk, Open, UnixTime};
use rqlite_db::checksums::incoming;
use rqlite_db::database::{Fault, Replacement};
use rqlite_db::{SqlError, check};
use rqlite_raft::applied::{Applied, Times};
use rqlite_raft::attestation::Digest;
use rqlite_raft::log::Log;
use rqlite_raft::machine::{Checkpoint, DiskSpace, Machine};
use rqlite_raft::restoring::{AttemptFiles, DOWNLOAD};
use rqlite_raft::types::proto::Following;

/// Bytes of the database that are copied at once. A damaged page costs the download of this many.
const PIECE_BYTES: u64 = 64 << 10;

/// Pause while a checkpoint is in the way.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Which state of production a standby has.
#[derive(Clone, Debug)]
pub struct Position {
    pub timeline: TimelineId,
    pub descent: Descent,
    /// When the last entry was proposed.
    pub time: UnixTime,
    /// The last entry that a client may have seen. After a crash or a repair, the database may be behind it.
    pub shown: EntryId,
    pub digest: Option<Digest>,
}

impl Position {
    fn of(applied: &Applied) -> Option<Self> {
        let following = applied.following.as_ref()?;
        Some(Self {
            timeline: following.timeline.as_str().into(),
            descent: Descent::of(applied)?,
            time: UnixTime::from_millis(applied.time_ms),
            shown: EntryId { term: following.shown_term, index: following.shown_index },
            digest: applied.digest,
        })
    }

    /// Returns the index of the last entry that was applied.
    pub fn index(&self) -> u64 {
        self.descent.applied.index
    }
}

/// Makes a new node a standby if the options say so. Fails if they don't fit its data.
pub(super) fn begin(options: &Options, log: &Log, machine: &mut Machine) -> Result<(), Error> {
    let is_new = machine.applied().last_applied.is_none() && log.last().is_none();
    match (options.follows, machine.is_standby()) {
        (true, true) | (false, false) => Ok(()),
        _ if is_new => machine.set_following(options.follows.then(Following::default)).map_err(Error::Replay),
        (true, false) if Origin::parse(machine.applied().origin()).is_promotion() => Ok(()),
        (true, false) => Err(Error::WrongRole(
            "-follow needs an empty data directory, but this one belongs to a cluster, and may have writes that no \
             backup has; give the standby another directory",
        )),
        (false, true) => Err(Error::WrongRole(
            "this is the data directory of a standby; start it with -follow, and use .promote to make it production",
        )),
    }
}

pub(super) fn first_reads(machine: &Machine) -> Option<StandbyReads> {
    machine.is_standby().then(|| StandbyReads { are_allowed: has_shown_state(machine), ..StandbyReads::default() })
}

fn has_shown_state(machine: &Machine) -> bool {
    Position::of(machine.applied()).is_some_and(|position| position.index() >= position.shown.index)
}

fn following(timeline: TimelineId, shown: EntryId) -> Option<Following> {
    Some(Following { timeline: timeline.into(), shown_term: shown.term, shown_index: shown.index })
}

/// Changes the database of a standby. A call of any method but [`Self::promote`] may be cancelled.
pub struct StandbyDatabase {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) checkpointer: Arc<Checkpointer>,
}

impl StandbyDatabase {
    /// Returns `None` until the standby has a database.
    pub async fn position(&self) -> Option<Position> {
        self.core.raft.machine.call(|machine| Position::of(machine.applied())).await
    }

    /// Waits until this node is no standby.
    pub async fn wait_for_promotion(&self) {
        let _ = self.consistency.standby.subscribe().wait_for(Option::is_none).await;
    }

    /// Returns the time before which production has acknowledged no write that the database lacks.
    pub fn current_at(&self) -> Option<UnixTime> {
        self.consistency.standby.borrow().map(|reads| reads.current_at).filter(|time| !time.is_epoch())
    }

    /// Raises [`Self::current_at`]. A `time` in the future comes from a wrong clock, and counts as now.
    pub fn note_current_at(&self, time: UnixTime) {
        let time = time.min(self.core.world.clock.now());
        self.change_reads(|reads| reads.current_at = reads.current_at.max(time));
    }

    /// Refuses reads until the database has changed, and has everything that a client may have seen.
    pub fn suspend_reads(&self) {
        self.change_reads(|reads| {
            reads.are_allowed = false;
            reads.suspensions += 1;
        });
    }

    fn change_reads(&self, change: impl FnOnce(&mut StandbyReads)) {
        self.consistency.standby.send_if_modified(|reads| {
            reads.as_mut().map(change);
            false
        });
    }

    /// Fails if the entries of the present timeline may need extensions that this program doesn't have.
    pub async fn check_extensions(&self) -> Result<(), Error> {
        let state =
            self.core.raft.machine.call(|machine| BaseBackup::new(machine.applied().clone(), String::new())).await;
        state.map_or(Ok(()), |state| fingerprint_warning(&self.core.world, &state).map(drop))
    }

    /// Returns the file into which a base backup is to be downloaded. It has what an interrupted download has left, and
    /// otherwise the readable pages of the database, so that only the differences have to be fetched.
    pub async fn prepare_download(&self) -> io::Result<PathBuf> {
        let (disk, past, files) = (self.core.world.disk.clone(), self.core.past.clone(), self.files());
        let main = self.consistency.was_written().then(|| self.core.paths.main(self.core.readers.generation()));
        // On the writer's lane, the copy of a cancelled call ends before the next call begins.
        let preparing = self.core.raft.machine.call(move |_| {
            files.salvage()?;
            let path = files.directory().join(DOWNLOAD);
            let Some(main) = main else { return Ok(path) };
            let file = disk.open(&path, Open::Create)?;
            let (length, size) = (file.len()?, disk.stat(&main)?.size);
            ensure_space(&*disk, &path, size.saturating_sub(length))?;
            for offset in (length..size).step_by(PIECE_BYTES as usize) {
                let mut piece = vec![0; PIECE_BYTES.min(size - offset) as usize];
                if past.peek(&mut piece, offset) {
                    file.write_at(&piece, offset)?;
                }
            }
            Ok(path)
        });
        preparing.await
    }

    fn files(&self) -> AttemptFiles {
        AttemptFiles::new(&self.core.world.disk, &self.core.paths, 1)
    }

    /// Makes the download at `path`, which is the `base` backup of a `timeline`, the database. Reads are refused until
    /// that has reached the entry `shown`.
    pub async fn install(
        self: &Arc<Self>,
        path: PathBuf,
        timeline: TimelineId,
        base: BaseBackup,
        shown: EntryId,
        replacement: Replacement,
    ) -> Result<(), Error> {
        let goes_back = shown.index > base.index;
        let applied = Applied {
            following: following(timeline, shown),
            membership: Default::default(),
            discarded_by_boot: None,
            recovered: None,
            recovering: String::new(),
            ..base.applied
        };
        let installing = self.change(move |this, machine| {
            let disk = &*this.core.world.disk;
            let prepared = check::prepare(disk, &path)
                .and_then(|()| end_download(disk, &path).map_err(|error| SqlError::generic(error.to_string())));
            if let Ok(path) = &prepared {
                if goes_back {
                    this.suspend_reads();
                }
                machine.install_base(path, applied, replacement)?;
                this.note_progress(machine);
            }
            // After a failed fsync, the cache may have pages that the disk lacks, so the file must not be used again.
            this.files().remove();
            Ok(prepared)
        });
        installing.await?.map_err(Error::database("preparing the downloaded database"))?;
        self.core.readers.close_stale();
        Ok(())
    }

    /// Applies the `entries` that follow `position`. Stops early if the database is damaged, or needs a checkpoint.
    pub async fn apply(self: &Arc<Self>, position: Position, entries: Vec<Archived>) -> Result<(), Error> {
        self.core.free_space.ensure_free(0)?;
        let last = entries.last().map_or(position.shown, |last| EntryId { term: last.term, index: last.index });
        let entries: Vec<_> = entries.into_iter().map(|entry| (entry.into_entry(), false)).collect();
        let applying = self.change(move |this, machine| {
            // Readers see an entry at once, but it is durable only with the next checkpoint.
            if last.index > position.shown.index {
                machine.set_following(following(position.timeline, last))?;
            }
            let (mut done, mut space) = (0, DiskSpace::Enough);
            while done < entries.len() && space == DiskSpace::Enough && !machine.current().damage().is_damaged() {
                done += machine.apply_some(&entries[done..])?.len();
                space = machine.ensure_disk_space()?;
            }
            this.note_progress(machine);
            Ok(space)
        });
        if applying.await? != DiskSpace::Enough {
            self.checkpoint().await?;
        }
        Ok(())
    }

    fn note_progress(&self, machine: &Machine) {
        self.change_reads(|reads| reads.are_allowed |= has_shown_state(machine));
        self.note_current_at(UnixTime::from_millis(machine.applied().time_ms));
    }

    /// Tries to make the applied state durable, so that a restart needs nothing from the object store.
    pub async fn checkpoint(&self) -> Result<Checkpoint, Error> {
        self.checkpointer.attempt().await.map_err(|fault| self.core.fatal.stop(fault))
    }

    /// Makes this node the leader of a new cluster, which begins with the database at `position`. That came from the
    /// backups in `location`.
    pub async fn promote(
        self: &Arc<Self>,
        position: &Position,
        origin: &Origin,
        location: String,
    ) -> Result<(), Error> {
        let incarnation = draw_id(&self.core.world);
        let mut first =
            first_state(&self.core.world, &self.core.options, position.index(), &incarnation, &BTreeMap::new(), origin);
        first.times = Times { scheduled_ms: first.time_ms, restored_ms: first.time_ms, unsaved_ms: 0 };
        first.backup_location = location;
        self.change(|_, machine| machine.begin_promotion(first)).await?;
        loop {
            match self.checkpoint().await? {
                Checkpoint::Clean(_) => break,
                Checkpoint::Damaged => {
                    return Err(self.core.fatal.stop(Fault("the promotion has met a damaged page".into())));
                }
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
        self.core.raft.machine.call(Machine::end_promotion).await;
        self.core.raft.begin_at_checkpoint().await?;
        self.core.raft.elect().await?;
        self.leadership.wait_for_leadership().await;
        self.consistency.standby.send_replace(None);
        Ok(())
    }

    /// Runs `job` on the writer's lane. A fault stops the node.
    async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, &mut Machine) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        let this = self.clone();
        self.core
            .raft
            .machine
            .call(move |machine| job(&this, machine).map_err(|fault| this.core.fatal.stop(fault)))
            .await
    }
}

/// Durably gives the finished download at `path` a name that no later download continues with, and returns that name.
///
/// The file then moves to another directory to become the database. After a power failure, it can have its names in both
/// directories. A download that continued with it would write into the database.
fn end_download(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let finished = path.with_extension("finished");
    if disk.exists(&incoming::path_of(path))? {
        disk.rename(&incoming::path_of(path), &incoming::path_of(&finished))?;
    }
    disk.rename(path, &finished)?;
    disk.sync_dir(path.parent().expect("it is in the data directory"))?;
    Ok(finished)
}
