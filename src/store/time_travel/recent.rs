//! Restores a recovery point from what this node has: the main file as of the last checkpoint, and the log after it.

use std::time::Duration;

use futures::StreamExt;
use tokio::time::timeout;

use super::{DatabaseCopy, RestoredPoint, TimeTravel};
use crate::Error;
use crate::archive::BaseBackup;
use crate::replay::Replay;
use rqlite_base::world::Lane;

/// How long to wait for the writer's lane, which a long statement may hold.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);

impl TimeTravel {
    /// Returns the database as it was after the entry at `index`, which belongs to `timeline`. `None`: that is before the last checkpoint, or
    /// this node can't have it now.
    pub async fn restore_recent(&self, timeline: &str, index: u64) -> Result<Option<DatabaseCopy>, Error> {
        if !self.consistency.is_ready() || index >= self.log.applied_end().next {
            return Ok(None);
        }
        let Ok(pinned) = timeout(WRITER_TIMEOUT, self.machine.call(|machine| machine.pin_last_checkpoint())).await
        else {
            return Ok(None);
        };
        let Some((pin, applied)) = pinned.map_err(|fault| self.fatal.stop(fault))? else { return Ok(None) };
        let Some(base) = BaseBackup::new(applied, String::new()).filter(|base| base.index <= index) else {
            return Ok(None);
        };

        let failed = Error::io("copying the database");
        let directory = self.temporaries.directory();
        let disk = self.world.disk.clone();
        let file = directory.path().join("base.sqlite");
        disk.create_dir(directory.path()).map_err(failed)?;
        let lane = Lane::background(&*self.world.lanes, "backup", ());
        let file = lane.call(move |()| pin.copy_to(&*disk, &file).map(|()| file)).await.map_err(failed)?;

        let mut replay = Replay::begin(&self.world, directory.path(), file, &base).await?;
        let mut entries = self.archive.archived(base.index + 1, index).await;
        let mut time = base.time;
        for next in base.index + 1..=index {
            let entry = entries
                .next()
                .await
                .transpose()
                .map_err(Error::io("reading the log"))?
                .filter(|entry| entry.index == next);
            let entry = entry.ok_or(Error::EntryPurged(next))?;
            time = entry.time().unwrap_or(time);
            replay.apply(entry).await?;
        }
        let file = replay.finish().await?;
        self.open_copy(directory, &file, RestoredPoint { timeline: timeline.into(), index, time: Some(time) }).map(Some)
    }
}
