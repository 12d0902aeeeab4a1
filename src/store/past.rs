//! The database as it was: which state a time means, and copies of such states that are read apart from the database.

mod recent;
pub mod step;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::execute::check_pragmas;
use super::query::{Grounds, Query, Reads};
use super::{Error, Store};
use rqlite_base::metrics::Metrics;
use rqlite_storage::db::database::Paths;
use rqlite_storage::db::query::QueryOptions;
use rqlite_storage::db::read_memory::Limits;
use rqlite_storage::db::readers::{Bounds, Current, Readers};
use rqlite_storage::db::temporary::TemporaryDirectory;

/// Number of reads of a copy at the same time, and the part of the memory for reads that they may hold.
const READERS: usize = 4;
const MEMORY_PART: u64 = 8;

/// How often to check whether the archive has an entry.
const LOOK: Duration = Duration::from_millis(50);

/// Takes the place of a line in the moment of a copy that comes from a file.
pub const FILE: &str = "file";

/// A copy of the database as it was. Its files are removed when it is dropped.
pub struct PastDatabase {
    pub moment: Moment,
    file: PathBuf,
    readers: Readers,
    metrics: Arc<Metrics>,
    _directory: TemporaryDirectory,
}

/// Which state a copy has.
#[derive(Clone, Debug, PartialEq)]
pub struct Moment {
    /// The line of the history that it comes from, or [`FILE`].
    pub line: String,
    /// The last entry that it contains, and when that was proposed, as time since 1970. A file has a random number instead, and
    /// may have no time.
    pub index: u64,
    pub time: Option<Duration>,
}

impl Moment {
    /// Returns the moment as the parameter `at` takes it.
    pub fn name(&self) -> String {
        format!("{}/{}", self.line, self.index)
    }
}

impl Store {
    /// Fails if the disk has no room for a copy of the database, and for the work to make it.
    pub fn admit_copy(&self) -> Result<(), Error> {
        self.free_space.admit(2 * self.free_space.used().unwrap_or(0))
    }

    /// Whether the disk is so full that no copy should stay there.
    pub fn is_short_of_space(&self) -> bool {
        self.free_space.admit(0).is_err()
    }

    /// Returns the last entry that was proposed at `time` or before, as time since 1970. `None`: the log doesn't reach back to then.
    pub async fn entry_at(&self, time: Duration) -> Result<Option<u64>, Error> {
        let mut end = self.applied_end().next;
        loop {
            let entries = self.entries_before(end).await?;
            let Some(first) = entries.first() else { return Ok(None) };
            end = first.index;
            let is_found = |proposed: Duration| proposed <= time;
            if let Some(found) = entries.iter().rev().find(|entry| entry.time().is_some_and(is_found)) {
                return Ok(Some(found.index));
            }
        }
    }

    /// Waits until the archive has everything that has changed the database up to the entry at `index`. Returns the last entry that
    /// it then needs for this state, or `None` if that takes longer than `timeout`.
    pub async fn wait_until_archived(&self, index: u64, timeout: Duration) -> Option<u64> {
        let began = Instant::now();
        loop {
            let (changed, archived) = {
                let observed = self.observed.lock();
                (observed.last_change.map_or(0, |id| id.index), observed.archived)
            };
            let wanted = index.min(changed);
            if archived >= wanted {
                return Some(wanted);
            }
            if began.elapsed() >= timeout {
                return None;
            }
            // Only a leader uploads. Another node has to wait for it.
            self.archive_wanted.notify_one();
            sleep(LOOK).await;
        }
    }

    /// Opens the database at `file`, which is in `directory`. Nobody else uses it.
    pub fn open_copy(&self, directory: TemporaryDirectory, file: &Path, moment: Moment) -> Result<PastDatabase, Error> {
        let paths = Paths::new(directory.path());
        // Readers look for this name.
        let disk = &self.world.disk;
        let renamed = disk.create_dir(&paths.directory()).and_then(|()| disk.rename(file, &paths.main(0)));
        renamed.map_err(|error| Error::Backup(format!("cannot rename {}: {error}", file.display())))?;
        let Bounds { memory: Limits { together, alone }, .. } = self.options.readers;
        let memory = Limits { together: together / MEMORY_PART, alone: alone / MEMORY_PART };
        let bounds = Bounds { readers: READERS, memory, ..self.options.readers };
        let readers = Readers::new(&self.world, &paths, Arc::new(Current::new(0)), bounds);
        Ok(PastDatabase { moment, file: paths.main(0), readers, metrics: self.metrics.clone(), _directory: directory })
    }
}

impl PastDatabase {
    /// Starts a read. Its consistency level makes no difference.
    pub async fn query(&self, query: Query) -> Result<Reads, Error> {
        check_pragmas(&query.statements)?;
        let deadline = query.db_timeout.map(|timeout| Instant::now() + timeout);
        let metrics = self.metrics.clone();
        let options = QueryOptions { transaction: query.transaction, deadline, metrics, ..QueryOptions::default() };
        let reading = self.readers.open(query.statements, options).await.ok_or(Error::TooBusy)?;
        Ok(Reads { reading, grounds: Grounds::Own })
    }
}
