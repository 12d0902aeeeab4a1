//! Opens recovery points from this node's own data, without the log archive. The node keeps the pages that its recent
//! checkpoints have overwritten, which is called its *recent past*. A recovery point is built from such a checkpoint
//! and the log after it. The database isn't copied.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{DatabaseCopy, RestoredPoint, TimeTravel};
use crate::Error;
use crate::ids::TimelineId;
use crate::past::archive::BaseBackup;
use crate::past::course::Course;
use crate::past::replay::Replay;
use crate::points::DatedEntry;
use rqlite_base::world::UnixTime;
use rqlite_db::image::Image;
use rqlite_db::past::DatabaseFile;
use rqlite_db::temporary::TemporaryDirectory;
use rqlite_raft::applied::Applied;
use rqlite_raft::machine::Machine;

/// How long opening the present state may wait for a quorum, and for an open load to end.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The database as it is now.
pub(crate) struct Present {
    pub file: DatabaseFile,
    /// The directory that has the file.
    pub directory: TemporaryDirectory,
    /// The last entry that has changed the database.
    pub changed: u64,
}

fn last_change(machine: &Machine) -> u64 {
    machine.applied().last_change.map_or(0, |id| id.index)
}

impl TimeTravel {
    /// Whether the node keeps a recent past.
    pub fn has_recent_past(&self) -> bool {
        self.core.past.is_kept()
    }

    /// Returns the oldest recovery point of the recent past: the index of its last entry, and when that entry was
    /// proposed. `None` if the recent past is empty.
    pub fn recent_past_begins(&self) -> Option<DatedEntry> {
        self.core
            .past
            .points()
            .first()
            .map(|oldest| DatedEntry { index: oldest.next.saturating_sub(1), time: oldest.time })
    }

    /// Returns the time back to which the recent past reaches, if the node keeps one. The time is 0 if it reaches back
    /// before the cluster's first write.
    pub fn recent_past_time(&self) -> Option<UnixTime> {
        self.recent_past_begins().filter(|_| self.has_recent_past()).map(|begins| begins.time)
    }

    /// Returns the database as it was after the entry at `index`, by way of this `course`. The copy is labelled
    /// with `timeline`. Returns `None` if that point is older than the recent past, or if this node can't provide it at
    /// the moment.
    pub async fn restore_recent(
        &self,
        timeline: &TimelineId,
        mut index: u64,
        course: &Course,
    ) -> Result<Option<DatabaseCopy>, Error> {
        if !self.consistency.is_ready() {
            return Ok(None);
        }
        let applied = self.consistency.applied_index();
        // Entries after the last command don't change the database, so the replay can stop there.
        let last = index.min(self.log.applied_end().next.saturating_sub(1));
        if index > last.max(applied) {
            return Ok(None);
        }
        let Some((image, applied)) = self.core.past.image_before(course.latest_start(index)) else { return Ok(None) };
        let applied = Applied::decode(&applied).map_err(Error::database("reading the recent past"))?;
        let (directory, file) = self.layer_over(image)?;
        let (replay, mut next, mut time) = match BaseBackup::new(applied, String::new()) {
            Some(base) => {
                (Replay::begin(&self.core.world, directory.path(), file, &base).await?, base.index + 1, base.time)
            }
            None => (Replay::begin_empty(&self.core.world, directory.path()).await?, 0, UnixTime::EPOCH),
        };
        let mut replay = course.steer(&self.core.world, directory.path(), replay);
        'replay: while next <= last {
            let entries = self.log.recent_entries_from(next, last).await?;
            next = entries.last().ok_or(Error::EntryPurged(next))?.index + 1;
            for entry in entries {
                if replay.ends_before(&entry) {
                    index = entry.index - 1;
                    break 'replay;
                }
                time = entry.time().unwrap_or(time);
                replay.apply(entry).await?;
            }
        }
        let (file, narrowed) = replay.finish().await?;
        let copy =
            self.open_copy(directory, &file, RestoredPoint { timeline: timeline.clone(), index, time: Some(time) })?;
        Ok(Some(DatabaseCopy { narrowed, ..copy }))
    }

    /// Returns the database as it is now. Only the leader can do this.
    pub(crate) async fn present(&self) -> Result<Present, Error> {
        let deadline = Instant::now() + TIMEOUT;
        self.consistency.read_index(TIMEOUT).await?;
        let past = self.core.past.clone();
        let open = move |machine: &Machine| (past.image_before(u64::MAX), last_change(machine));
        let (_, (image, changed), _) = self.backups.pin_with(deadline, open).await?;
        let (directory, file) = self.layer_over(image.ok_or(Error::NotReady)?.0)?;
        Ok(Present { directory, file, changed })
    }

    /// Returns the state that this node has applied last. The caller should read and drop it quickly, because
    /// checkpoints have to preserve its pages meanwhile.
    pub(crate) async fn present_without_checkpoint(&self) -> Result<Present, Error> {
        let past = self.core.past.clone();
        let present = self.core.raft.machine.call(move |machine| {
            (machine.present(past.image_before(u64::MAX).map(|(image, _)| image)), last_change(machine))
        });
        let (image, changed) = present.await;
        let (directory, file) = self.layer_over(image.map_err(Error::database("opening the database as it is"))?)?;
        Ok(Present { directory, file, changed })
    }

    fn layer_over(&self, image: Arc<dyn Image>) -> Result<(TemporaryDirectory, DatabaseFile), Error> {
        let directory = self.core.temporaries.directory();
        let disk = &*self.core.world.disk;
        let file = disk
            .create_dir(directory.path())
            .and_then(|()| DatabaseFile::over(image, disk, directory.path().join("base.sqlite")));
        Ok((directory, file.map_err(Error::io("opening the database as it was"))?))
    }
}
