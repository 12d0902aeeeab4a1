//! Opens recovery points from what this node has: a checkpoint in its recent past, and the log after it. Nothing is copied.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{DatabaseCopy, RestoredPoint, TimeTravel};
use crate::Error;
use crate::archive::BaseBackup;
use crate::replay::{PartOfEntry, Replay};
use rqlite_raft::applied::Applied;
use rqlite_raft::machine::Machine;
use rqlite_storage::db::image::Image;
use rqlite_storage::db::past::DatabaseFile;
use rqlite_storage::db::temporary::TemporaryDirectory;

/// How long the present state may wait for a quorum, and for an open load to end.
const TIMEOUT: Duration = Duration::from_secs(10);

impl TimeTravel {
    /// Whether the node keeps a recent past.
    pub fn has_recent_past(&self) -> bool {
        self.past.is_kept()
    }

    /// Returns the index of the oldest entry after which the recent past has the state, and when it was proposed. `None`: there is none
    /// just now.
    pub fn recent_past_begins(&self) -> Option<(u64, Duration)> {
        self.past.points().first().map(|oldest| (oldest.next.saturating_sub(1), oldest.time))
    }

    /// Returns how far back the recent past reaches, if the node keeps one. It is 0 if that is before the cluster's first write.
    pub(crate) fn recent_past_time(&self) -> Option<Duration> {
        let (_, time) = self.recent_past_begins().filter(|_| self.has_recent_past())?;
        Some(time)
    }

    /// Returns the database as it was after the entry at `index`, or a `part` of it, which belongs to `timeline`. `None`: that is before the recent past, or
    /// this node can't have it now.
    pub async fn restore_recent(
        &self,
        timeline: &str,
        index: u64,
        part: Option<PartOfEntry>,
    ) -> Result<Option<DatabaseCopy>, Error> {
        if !self.consistency.is_ready() {
            return Ok(None);
        }
        let applied = self.consistency.applied_index();
        // What follows the last command has changed nothing.
        let last = index.min(self.log.applied_end().next.saturating_sub(1));
        if index > last.max(applied) {
            return Ok(None);
        }
        let Some((image, applied)) = self.past.image_before(index - u64::from(part.is_some())) else { return Ok(None) };
        let applied = Applied::decode(&applied).map_err(Error::database("reading the recent past"))?;
        let (directory, file) = self.layer_over(image)?;
        let (replay, mut next, mut time) = match BaseBackup::new(applied, String::new()) {
            Some(base) => (Replay::begin(&self.world, directory.path(), file, &base).await?, base.index + 1, base.time),
            None => (Replay::begin_empty(&self.world, directory.path()).await?, 0, Duration::ZERO),
        };
        let mut replay = replay.up_to(part);
        while next <= last {
            let entries = self.log.recent_entries_from(next, last).await?;
            next = entries.last().ok_or(Error::EntryPurged(next))?.index + 1;
            for entry in entries {
                time = entry.time().unwrap_or(time);
                replay.apply(entry).await?;
            }
        }
        let file = replay.finish().await?;
        self.open_copy(directory, &file, RestoredPoint { timeline: timeline.into(), index, time: Some(time) }).map(Some)
    }

    /// Returns the database as it is now, and the directory that has its file. Only the leader can do this.
    pub(crate) async fn present(&self) -> Result<(TemporaryDirectory, DatabaseFile), Error> {
        let deadline = Instant::now() + TIMEOUT;
        self.consistency.read_index(TIMEOUT).await?;
        let past = self.past.clone();
        let (_, image, _) = self.backups.pin_with(deadline, move |_: &Machine| past.image_before(u64::MAX)).await?;
        self.layer_over(image.ok_or(Error::NotReady)?.0)
    }

    /// Returns the state that this node has applied last, and the directory that has its file. It is meant to be read at once, because
    /// checkpoints have to keep its pages.
    pub(crate) async fn present_without_checkpoint(&self) -> Result<(TemporaryDirectory, DatabaseFile), Error> {
        let past = self.past.clone();
        let image = self
            .backups
            .machine
            .call(move |machine| machine.present(past.image_before(u64::MAX).map(|(image, _)| image)));
        self.layer_over(image.await.map_err(Error::database("opening the database as it is"))?)
    }

    fn layer_over(&self, image: Arc<dyn Image>) -> Result<(TemporaryDirectory, DatabaseFile), Error> {
        let (directory, disk) = (self.temporaries.directory(), &*self.world.disk);
        let file = disk
            .create_dir(directory.path())
            .and_then(|()| DatabaseFile::over(image, disk, directory.path().join("base.sqlite")));
        Ok((directory, file.map_err(Error::io("opening the database as it was"))?))
    }
}
