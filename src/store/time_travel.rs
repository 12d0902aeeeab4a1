//! Time-travel queries: read-only copies of the database at a recovery point, each with readers of its own.

mod open;
mod recent;
pub mod undo;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Error;
use super::backup::{Backup, Backups};
use super::consistency::{Consistency, ReadBasis};
use super::execute::check_pragmas;
use super::query::{Query, Reads};
use super::temporaries::Temporaries;
use super::upload::Uploads;
use super::writes::AppliedLog;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_storage::db::backup::Format;
use rqlite_storage::db::current::CurrentDatabase;
use rqlite_storage::db::database::Paths;
use rqlite_storage::db::past::{DatabaseFile, RecentPast};
use rqlite_storage::db::query::QueryOptions;
use rqlite_storage::db::read_memory::Limits;
use rqlite_storage::db::readers::{PoolLimits, Readers};
use rqlite_storage::db::temporary::TemporaryDirectory;

/// Number of reads of a copy at the same time, and the part of the memory for reads that they may hold.
const READERS: usize = 4;
const MEMORY_PART: u64 = 8;

/// Stands for the timeline of a copy that comes from a file.
pub const FILE: &str = "file";

/// Stands for the cluster's own log, which needs no log archive.
pub const RECENT: &str = "recent";

/// A copy of the database as it was. Its files are removed when it is dropped.
pub struct DatabaseCopy {
    pub point: RestoredPoint,
    file: DatabaseFile,
    readers: Readers,
    metrics: Arc<Metrics>,
    _directory: TemporaryDirectory,
}

/// The recovery point of a copy.
#[derive(Clone, Debug, PartialEq)]
pub struct RestoredPoint {
    /// The timeline that it comes from, [`RECENT`] or [`FILE`].
    pub timeline: String,
    /// The last entry that it contains, and when that was proposed, as time since 1970. A file has a random number instead, and
    /// may have no time.
    pub index: u64,
    pub time: Option<Duration>,
}

impl RestoredPoint {
    /// Returns the recovery point as the parameter `at` takes it.
    pub fn name(&self) -> String {
        format!("{}/{}", self.timeline, self.index)
    }
}

/// Opens read-only copies of the database.
pub struct TimeTravel {
    pub(crate) world: World,
    pub(crate) options: Arc<crate::Options>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) past: Arc<RecentPast>,
    pub(crate) temporaries: Arc<Temporaries>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) log: Arc<AppliedLog>,
    pub(crate) uploads: Arc<Uploads>,
    /// Held by the undo that is being planned and written. It has the result of the last one, if its client has given up.
    pub(crate) undoing: Arc<tokio::sync::Mutex<Option<undo::Unclaimed>>>,
}

impl TimeTravel {
    /// Opens the database `file`, which is in `directory`. Nobody else uses it.
    pub fn open_copy(
        &self,
        directory: TemporaryDirectory,
        file: &DatabaseFile,
        point: RestoredPoint,
    ) -> Result<DatabaseCopy, Error> {
        let PoolLimits { memory: Limits { together, alone }, .. } = self.options.readers;
        let memory = Limits { together: together / MEMORY_PART, alone: alone / MEMORY_PART };
        let bounds = PoolLimits { readers: READERS, memory, ..self.options.readers };
        DatabaseCopy::open(&self.world, directory, file, point, bounds, self.metrics.clone())
    }

    /// Starts a backup of a copy. With `compress`, it is compressed with gzip.
    pub async fn backup(&self, copy: Arc<DatabaseCopy>, format: Format, compress: bool) -> Result<Backup, Error> {
        self.backups.backup_of_file(copy.file.clone(), copy, format, compress).await
    }
}

impl DatabaseCopy {
    /// Opens the database `file`, which is in `directory`, with or without a node.
    pub fn open(
        world: &World,
        directory: TemporaryDirectory,
        file: &DatabaseFile,
        point: RestoredPoint,
        bounds: PoolLimits,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Error> {
        let paths = Paths::new(directory.path());
        // Readers look for this name.
        let disk = &*world.disk;
        let renamed = disk.create_dir(&paths.directory()).and_then(|()| disk.rename(&file.path, &paths.main(0)));
        renamed.map_err(Error::io("renaming the copy of the database"))?;
        let file = file.at(disk, paths.main(0));
        let current = Arc::new(CurrentDatabase::new(0, Default::default()));
        let readers = Readers::new(&DatabaseFile::world(world, [&file]), &paths, current, bounds);
        Ok(Self { point, file, readers, metrics, _directory: directory })
    }

    /// Returns why a part of the copy could not be read, if one couldn't.
    pub fn failure(&self) -> Option<String> {
        self.file.failure()
    }

    /// Starts a read. Its consistency level makes no difference.
    pub async fn query(&self, query: Query) -> Result<Reads, Error> {
        check_pragmas(&query.statements)?;
        let deadline = query.db_timeout.map(|timeout| Instant::now() + timeout);
        let metrics = self.metrics.clone();
        let options = QueryOptions::new(query.transaction, deadline, metrics);
        let reading = self.readers.open(query.statements, options).await.ok_or(Error::TooBusy)?;
        Ok(Reads { reading, basis: ReadBasis::Own })
    }
}
