//! The pool of readers: read-only connections, each on its own lane.
//!
//! ```text
//! open() ─► permit ─► idle reader (or a new one) ─► Reading ─► next(sink), next(sink), … ─► back to the pool
//! ```
//!
//! A reader doesn't open the database file directly. Each of its transactions reads a [snapshot](super::read_snapshot).
//! A read may therefore take as long as its statement or its client needs, without blocking checkpoints.

mod stalled;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::InterruptHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::current::CurrentDatabase;
use super::query::{Class, Cursor, Progress, QueryOptions, classify};
use super::read_memory::{Limits, ReadMemory, Share};
use super::read_snapshot::KeptLimits;
use crate::SqlError;
use crate::binding::connection::{CACHE_BYTES, Connection};
use crate::binding::value::RowSink;
use crate::command::Statements;
use crate::files::database::Paths;
use crate::files::image::private_file::PrivateFile;
use crate::files::image::vfs;
use crate::semantics::authorizer::Role;
use crate::transactions::overlays::Overlays;
use rqlite_base::world::{Lane, World};
use stalled::{Claim, PausedReads};

/// Limits of the pool.
#[derive(Clone, Copy, Debug)]
pub struct PoolLimits {
    /// Maximum number of reads that run at the same time.
    pub readers: usize,
    /// Limit in bytes on the old pages in `tmp/` that reads and transactions still need after a checkpoint.
    pub kept_bytes: u64,
    pub memory: Limits,
}

/// A request that waits longer than this for a free reader is refused.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The class of each text (see [`classify`]). The outer error means that the database can't be opened.
pub type Classes = Result<Vec<Result<Class, SqlError>>, SqlError>;

/// The pool of readers. Cloning is cheap.
#[derive(Clone)]
pub struct Readers {
    pub(crate) world: World,
    paths: Paths,
    pub(crate) current: Arc<CurrentDatabase>,
    max_readers: usize,
    permits: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Lane<Reader>>>>,
    paused: Arc<PausedReads>,
    memory: Arc<ReadMemory>,
    /// Size of a connection's page cache in bytes.
    cache: i64,
    pub(crate) overlays: Arc<Overlays>,
}

/// What /status shows about the readers.
pub struct PoolStatus {
    pub max_readers: usize,
    pub in_use: usize,
    pub idle: usize,
    /// Values of the pragmas in `PAGES`, with their names. Empty if the database can't be opened now.
    pub pages: Vec<(&'static str, i64)>,
}

impl PoolStatus {
    /// Size of the database with its WAL, in bytes.
    pub fn db_size(&self) -> u64 {
        let page = |name: &str| self.pages.iter().find(|(key, _)| *key == name).map_or(0, |(_, value)| *value as u64);
        page("page_count") * page("page_size")
    }
}

/// The pragmas whose values /status shows.
const PAGES: [&str; 7] =
    ["cache_size", "freelist_count", "hard_heap_limit", "max_page_count", "page_count", "page_size", "soft_heap_limit"];

/// A reader: the state that its lane owns.
struct Reader {
    world: World,
    paths: Paths,
    current: Arc<CurrentDatabase>,
    cache: i64,
    connection: Option<(Version, Box<Connection>)>,
    /// The private file of this reader's latest connection.
    file: Weak<Mutex<PrivateFile>>,
    work: Work,
}

/// The state of the database for which a connection was opened. The connection is replaced when either number changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    generation: u64,
    /// Number of changes to the statistics. SQLite reads the statistics for its query plans only together with the
    /// schema. A repeated `ANALYZE` doesn't change the schema, so an open connection would keep the old statistics.
    statistics: u64,
}

/// What a reader is doing.
enum Work {
    Idle,
    /// A read transaction is open.
    Reads(Version, Box<Cursor>),
    /// The read couldn't start, or was ended early. The string is the error message for the client.
    Failed(String),
}

/// The running reads of a request. Dropping it ends them.
pub struct Reading {
    /// Interrupts the running statement. Empty until the read has a connection.
    interrupt: Arc<OnceLock<InterruptHandle>>,
    claim: Arc<Claim>,
    idle: Arc<Mutex<Vec<Lane<Reader>>>>,
    paused: Arc<PausedReads>,
    is_finished: AtomicBool,
    /// What this read takes of the memory for reads.
    pub memory: Arc<Share>,
}

impl Readers {
    /// Creates a pool without any running read.
    pub fn new(world: &World, paths: &Paths, current: Arc<CurrentDatabase>, bounds: PoolLimits) -> Self {
        current.snapshots().set_limits(KeptLimits { disk: bounds.kept_bytes, memory: bounds.memory.together / 4 });
        Self {
            world: world.clone(),
            paths: paths.clone(),
            overlays: Arc::new(Overlays::new(world, paths, current.clone(), bounds.readers)),
            current,
            max_readers: bounds.readers,
            permits: Arc::new(Semaphore::new(bounds.readers)),
            idle: Arc::default(),
            paused: Arc::default(),
            memory: ReadMemory::new(bounds.memory, &world.host),
            // The page caches of all readers together take at most half of the memory for reads.
            cache: i64::try_from(bounds.memory.together / 2 / bounds.readers.max(1) as u64)
                .map_or(CACHE_BYTES, |bytes| bytes.min(CACHE_BYTES)),
        }
    }

    /// Returns the generation of the database that new reads open.
    pub fn generation(&self) -> u64 {
        self.current.generation()
    }

    /// Returns what the writer tells the readers.
    pub fn current(&self) -> &Arc<CurrentDatabase> {
        &self.current
    }

    /// Returns a share of the memory for reads, which holds nothing yet.
    pub fn memory(&self) -> Arc<Share> {
        self.memory.share()
    }

    /// Starts to read `statements`. Returns `None` if no reader became free in time. If the reads can't start for
    /// another reason, the first result is that error.
    pub async fn open(&self, statements: Statements, mut options: QueryOptions) -> Option<Reading> {
        let memory = self.memory.share();
        options.memory = Some(memory.clone());
        let permit = self.permit().await?;
        let reading = self.reading(Some(permit), memory);
        let interrupt = reading.interrupt.clone();
        // Nobody waits for this job. The lane runs it before the job that returns the first rows.
        reading.claim.lane.submit_quick(move |reader| reader.start(statements, options, &interrupt));
        Some(reading)
    }

    /// Asks SQLite whether each of the SQL strings is a read or a write under the current schema. The statements are
    /// handed back together with their classes. Returns `None` if no reader became free in time.
    pub async fn classify(&self, statements: Statements) -> Option<(Statements, Classes)> {
        let reading = self.reading(Some(self.permit().await?), self.memory.share());
        let classified = reading.claim.lane.call_cancellable(move |reader| {
            let classes = reader.connect().map(|(version, connection)| {
                let classes = statements.texts().map(|sql| classify(&connection, sql)).collect();
                reader.connection = (!connection.has_reader_settings()).then_some((version, connection));
                classes
            });
            (statements, classes)
        });
        let classified = classified.await;
        reading.is_finished.store(true, Ordering::Relaxed);
        Some(classified)
    }

    /// Returns the number of readers, and some values that one of them reads from the database.
    pub async fn pool(&self) -> PoolStatus {
        let idle = self.idle.lock().len();
        let in_use = self.max_readers.saturating_sub(self.permits.available_permits());
        // This needs no permit, so /status also works while all readers are busy. There may be more than `max_readers`
        // then.
        let reading = self.reading(None, self.memory.share());
        let pages = reading.claim.lane.call(Reader::pages).await;
        reading.is_finished.store(true, Ordering::Relaxed);
        PoolStatus { max_readers: self.max_readers, in_use, idle, pages }
    }

    /// Whether any table has a foreign key. `None`: the schema can't be read just now.
    pub async fn schema_has_foreign_keys(&self) -> Option<bool> {
        let reading = self.reading(Some(self.permit().await?), self.memory.share());
        let found = reading.claim.lane.call(Reader::schema_has_foreign_keys).await;
        reading.is_finished.store(true, Ordering::Relaxed);
        found
    }

    /// Takes a reader from the pool. The reader returns to the pool when the result is dropped, even if the caller is
    /// cancelled in the middle of a job.
    fn reading(&self, permit: Option<OwnedSemaphorePermit>, memory: Arc<Share>) -> Reading {
        Reading {
            interrupt: Arc::default(),
            claim: Claim::new(self.take_idle(), permit),
            idle: self.idle.clone(),
            paused: self.paused.clone(),
            is_finished: AtomicBool::new(false),
            memory,
        }
    }

    /// Gets a permit to use a reader. If none is free, this waits for a while, because a reader that has just finished
    /// returns its permit a moment later.
    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        self.paused.end_longest_stalled();
        // The timer and the wait are boxed, so that each read's future doesn't have to hold them.
        Box::pin(timeout(PERMIT_TIMEOUT, self.permits.clone().acquire_owned())).await.ok()?.ok()
    }

    fn take_idle(&self) -> Lane<Reader> {
        let idle = self.idle.lock().pop();
        idle.unwrap_or_else(|| {
            let world = self.world.clone();
            let paths = self.paths.clone();
            let current = self.current.clone();
            let reader = Reader {
                world,
                paths,
                current,
                cache: self.cache,
                connection: None,
                file: Weak::new(),
                work: Work::Idle,
            };
            Lane::serial_queue(&*self.world.lanes, "reader", reader)
        })
    }

    /// Closes idle connections to a generation that was replaced. As long as they keep its file open, the file takes up
    /// disk space.
    pub fn close_stale(&self) {
        for lane in self.idle.lock().iter() {
            lane.submit(Reader::close_if_stale);
        }
        let overlays = self.overlays.clone();
        Lane::serial_queue(&*self.world.lanes, "reader", ()).submit(move |()| overlays.close_stale());
    }
}

impl Reading {
    /// Continues until `sink` contains `enough` bytes, or all statements are done.
    pub async fn next<S: RowSink + 'static>(&self, mut sink: S, enough: usize) -> (S, Progress) {
        self.claim.resume();
        let next = self.claim.lane.call_quick_cancellable(move |reader| {
            let progress = reader.advance(&mut sink, enough);
            (sink, progress)
        });
        let (sink, progress) = next.await;
        match progress {
            Progress::Finished => self.is_finished.store(true, Ordering::Relaxed),
            Progress::Paused => self.paused.note(&self.claim),
        }
        (sink, progress)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let idle = self.idle.clone();
        let permit = self.claim.end();
        let lane = self.claim.lane.clone();
        if *self.is_finished.get_mut() {
            idle.lock().push(lane);
            return;
        }
        // A job that is still running has been cancelled, which the progress handler notices between two VM steps. But
        // a single step can be long, such as that of `count(*)`, and only an interrupt ends such a step.
        if let Some(interrupt) = self.interrupt.get() {
            interrupt.interrupt();
        }
        // This job runs after the one that may still be running on the lane.
        self.claim.lane.submit(move |reader| {
            reader.finish();
            idle.lock().push(lane);
            drop(permit);
        });
    }
}

impl Reader {
    fn start(&mut self, statements: Statements, mut options: QueryOptions, interrupt: &OnceLock<InterruptHandle>) {
        options.foreign_keys = self.current.foreign_keys();
        options.secure_delete = self.current.secure_delete();
        let connected = self.connect().and_then(|connected| {
            if let Some(file) = self.file.upgrade().filter(|_| options.keeps_state) {
                file.lock().hold_snapshot()?;
            }
            Ok(connected)
        });
        self.work = match connected {
            Ok((version, connection)) => {
                // This can't fail: the handle is set only here.
                let _ = interrupt.set(connection.interrupt_handle());
                Work::Reads(version, Box::new(Cursor::new(connection, statements, options)))
            }
            Err(error) => Work::Failed(error.message),
        };
    }

    fn connect(&mut self) -> Result<(Version, Box<Connection>), SqlError> {
        loop {
            let generation = self.current.generation();
            let version = Version { generation, statistics: self.current.schema_changes().of_statistics };
            match self.connection.take() {
                Some((opened, connection)) if opened == version => return Ok((opened, connection)),
                _ => {}
            }
            match self.open(generation) {
                Ok(connection) => {
                    if self.cache < CACHE_BYTES {
                        connection.run(&format!("PRAGMA cache_size={}", -self.cache / 1024))?;
                    }
                    return Ok((version, Box::new(connection)));
                }
                // A load replaced the file after `generation` was read.
                Err(_) if self.current.generation() != generation => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn open(&mut self, generation: u64) -> Result<Connection, SqlError> {
        let path = self.paths.main(generation);
        let base = self.world.disk.sqlite_vfs();
        let file = Arc::new(Mutex::new(PrivateFile::following(self.current.snapshots().open(&path, base)?)));
        self.file = Arc::downgrade(&file);
        vfs::open_private(file, &path, base, Role::Reader)
    }

    fn pages(&mut self) -> Vec<(&'static str, i64)> {
        let Ok((version, connection)) = self.connect() else { return Vec::new() };
        let value = |name: &'static str| Some((name, connection.pragma(name).ok()??));
        let pages = PAGES.into_iter().filter_map(value).collect();
        self.connection = Some((version, connection));
        pages
    }

    fn schema_has_foreign_keys(&mut self) -> Option<bool> {
        const SQL: &str =
            "SELECT EXISTS(SELECT 1 FROM sqlite_schema t, pragma_foreign_key_list(t.name) WHERE t.type = 'table')";
        let (version, connection) = self.connect().ok()?;
        let found = connection.value(SQL).ok();
        self.connection = Some((version, connection));
        found
    }

    fn close_if_stale(&mut self) {
        let current = self.current.generation();
        self.connection.take_if(|(opened, _)| opened.generation != current);
    }

    fn advance(&mut self, sink: &mut dyn RowSink, enough: usize) -> Progress {
        let advanced = match &mut self.work {
            Work::Reads(version, cursor) => {
                self.current.check_readable(version.generation).map(|()| cursor.advance(sink, enough))
            }
            Work::Failed(why) => Err(why.clone()),
            Work::Idle => unreachable!("rows are requested only until the read is finished"),
        };
        let progress = advanced.unwrap_or_else(|why| {
            sink.error(&why);
            Progress::Finished
        });
        if progress == Progress::Finished {
            self.finish();
        }
        progress
    }

    /// Ends the read with the error `why`, and closes the connection. This reader stays with its stalled client, and
    /// the pool uses another reader in its place.
    fn abandon(&mut self, why: &str) {
        self.finish();
        self.connection = None;
        self.work = Work::Failed(why.into());
    }

    /// Ends the read transaction. The connection is kept for the next request.
    fn finish(&mut self) {
        if let Work::Reads(version, cursor) = std::mem::replace(&mut self.work, Work::Idle)
            && let Ok(Some(connection)) = cursor.into_connection()
        {
            self.file.upgrade().inspect(|file| file.lock().let_go());
            self.connection = Some((version, connection));
        }
    }
}
