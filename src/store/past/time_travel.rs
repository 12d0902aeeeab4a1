//! Time-travel queries: read-only copies of the database at a recovery point, each with readers of its own.

mod open;
mod recent;
pub mod undo;

use std::sync::Arc;

use tokio::time::Instant;

use super::course::Narrowed;
use super::writes::AppliedLog;
use crate::Error;
use crate::ids::TimelineId;
use crate::lifecycle::core::Core;
use crate::statements::consistency::{Consistency, ReadBasis};
use crate::statements::execute::check_pragmas;
use crate::statements::query::{Query, Reads};
use crate::transfers::backup::{Backup, Backups};
use crate::transfers::upload::Uploads;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::{UnixTime, World};
use rqlite_db::backup::Format;
use rqlite_db::current::CurrentDatabase;
use rqlite_db::database::Paths;
use rqlite_db::past::DatabaseFile;
use rqlite_db::query::QueryOptions;
use rqlite_db::read_memory::Limits;
use rqlite_db::readers::{PoolLimits, Readers};
use rqlite_db::temporary::TemporaryDirectory;
use rqlite_undo::Report;

/// A copy allows `READERS` concurrent reads, which may use one part in `MEMORY_PART` of the node's memory for reads.
const READERS: usize = 4;
const MEMORY_PART: u64 = 8;

/// Used in place of a timeline's name for a copy that comes from a file.
pub const FILE: &str = "file";

/// Used in place of a timeline's name for a copy that comes from the cluster's own log, and needs no log archive.
pub const RECENT: &str = "recent";

/// What the timeline's name in a recovery point refers to. Clients send these names, so they are part of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    /// A file that a client has opened ([`FILE`]).
    File,
    /// The cluster's own log ([`RECENT`]).
    Recent,
    /// The timeline with this name in the log archive.
    Timeline(&'a str),
}

impl<'a> Source<'a> {
    pub fn of(name: &'a str) -> Self {
        match name {
            FILE => Self::File,
            RECENT => Self::Recent,
            name => Self::Timeline(name),
        }
    }

    /// Whether the indexes are those of the cluster's own log, whose timeline is `own`.
    pub fn is_own_log(self, own: &TimelineId) -> bool {
        self == Self::Recent || self == Source::of(own)
    }
}

/// A copy of the database as it was. Its files are removed when it is dropped.
pub struct DatabaseCopy {
    pub point: RestoredPoint,
    /// Set if the copy lacks the writes that an undo has selected. `point` is then the one before their range.
    pub narrowed: Option<Narrowed>,
    file: DatabaseFile,
    readers: Readers,
    metrics: Arc<Metrics>,
    _directory: TemporaryDirectory,
}

/// The recovery point of a copy.
#[derive(Clone, Debug, PartialEq)]
pub struct RestoredPoint {
    /// The timeline that the copy comes from, or [`RECENT`] or [`FILE`].
    pub timeline: TimelineId,
    /// Index of the last entry that the copy contains, and when that entry was proposed. A copy
    /// from a file has a random number as its index, and may have no time.
    pub index: u64,
    pub time: Option<UnixTime>,
}

impl RestoredPoint {
    /// Returns the recovery point in the format of the parameter `at`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.timeline, self.index)
    }
}

/// Opens read-only copies of the database.
pub struct TimeTravel {
    pub(crate) core: Arc<Core>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) log: Arc<AppliedLog>,
    pub(crate) uploads: Arc<Uploads>,
    /// Locked while an undo is planned and written. Holds the result of the last undo if its client disconnected before
    /// the end.
    pub(crate) undoing: Arc<tokio::sync::Mutex<Option<undo::Unclaimed>>>,
}

impl TimeTravel {
    /// Opens the database `file`, which is in `directory`. The file must not be in use elsewhere.
    pub fn open_copy(
        &self,
        directory: TemporaryDirectory,
        file: &DatabaseFile,
        point: RestoredPoint,
    ) -> Result<DatabaseCopy, Error> {
        let PoolLimits { memory: Limits { together, alone }, .. } = self.core.options.readers;
        let memory = Limits { together: together / MEMORY_PART, alone: alone / MEMORY_PART };
        let bounds = PoolLimits { readers: READERS, memory, ..self.core.options.readers };
        DatabaseCopy::open(&self.core.world, directory, file, point, bounds, self.core.metrics.clone())
    }

    /// Starts a backup of a copy. With `compress`, it is compressed with gzip.
    pub async fn backup(&self, copy: Arc<DatabaseCopy>, format: Format, compress: bool) -> Result<Backup, Error> {
        self.backups.backup_of_file(copy.file.clone(), copy, format, compress).await
    }
}

impl DatabaseCopy {
    /// Opens the database `file`, which is in `directory`. This needs no running node.
    pub fn open(
        world: &World,
        directory: TemporaryDirectory,
        file: &DatabaseFile,
        point: RestoredPoint,
        bounds: PoolLimits,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Error> {
        let paths = Paths::new(directory.path());
        // Readers expect the file under the name of a main file.
        let disk = &*world.disk;
        let renamed = disk.create_dir(&paths.directory()).and_then(|()| disk.rename(&file.path, &paths.main(0)));
        renamed.map_err(Error::io("renaming the copy of the database"))?;
        let file = file.at(disk, paths.main(0));
        let current = Arc::new(CurrentDatabase::new(0, Default::default()));
        let readers = Readers::new(&DatabaseFile::world(world, [&file]), &paths, current, bounds);
        Ok(Self { point, narrowed: None, file, readers, metrics, _directory: directory })
    }

    /// Adds to the `report` of an undo the rows that were kept when this copy was narrowed.
    fn with_kept(&self, mut report: Report) -> Report {
        if let Some(narrowed) = &self.narrowed {
            report.add_kept(&narrowed.kept);
        }
        report
    }

    /// Returns the error, if a part of the copy could not be read.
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
