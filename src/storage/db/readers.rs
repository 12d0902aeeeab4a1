//! The pool of readers: read-only connections, each on its own lane. New reads pass a gate, which closes while a
//! checkpoint needs all other reads to end.
//!
//! ```text
//! open() ─► permit ─► gate ─► idle reader (or a new one) ─► Reading ─► next(sink), next(sink), … ─► back to the pool
//!                      ▲                                       │
//!             close() ─┘          undelivered results ─► tmp/ ─┘
//! ```
//!
//! A checkpoint can't complete while a read transaction uses a state older than the end of the WAL. So one slow client,
//! or many short reads that overlap, could keep it waiting for ever (`docs/design/hazards.md#h15`). When a checkpoint
//! is due, the rest of all results is written to `tmp/` at the disk's speed, and new reads wait for the short time that
//! the checkpoint takes.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::InterruptHandle;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore};
use tokio::time::{Instant, timeout};

use super::SqlError;
use super::authorizer::Role;
use super::connection::{CACHE_BYTES, Connection};
use super::current::CurrentDatabase;
use super::database::Paths;
use super::doubt::Sign;
use super::overlays::Overlays;
use super::query::{Class, Cursor, Progress, QueryOptions, classify};
use super::read_memory::{Limits, ReadMemory, Share};
use super::spool::{Space, Spool};
use super::value::RowSink;
use crate::command::Statements;
use rqlite_base::world::{Lane, World};

/// A read that waits longer than this at the gate is refused.
const GATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits of the pool.
#[derive(Clone, Copy, Debug)]
pub struct PoolLimits {
    /// Number of reads at the same time.
    pub readers: usize,
    /// Bytes in `tmp/` for results that clients haven't taken yet.
    pub spool_bytes: u64,
    /// A read that has run for longer than this is ended if it keeps a checkpoint waiting. Otherwise the WAL would grow
    /// without limit.
    pub age: Duration,
    pub memory: Limits,
}

/// A request that waits longer than this for a free reader is refused.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The class of each text (see [`classify`]). The outer error means that the database can't be opened.
pub type Classes = Result<Vec<Result<Class, SqlError>>, SqlError>;

/// The pool of readers. Cloning is cheap.
#[derive(Clone)]
pub struct Readers {
    pub(super) world: World,
    paths: Paths,
    pub(super) current: Arc<CurrentDatabase>,
    max_readers: usize,
    permits: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Lane<Reader>>>>,
    gate: Arc<RwLock<()>>,
    /// The reads that have passed the gate.
    active: Arc<Mutex<Vec<ActiveRead>>>,
    space: Arc<Space>,
    spools: Arc<AtomicU64>,
    age_max: Duration,
    memory: Arc<ReadMemory>,
    /// Size of a connection's page cache in bytes.
    cache: i64,
    pub(super) overlays: Arc<Overlays>,
}

/// A read that has passed the gate. It is over when its pass is dropped.
struct ActiveRead {
    pass: Weak<Pass>,
    lane: Lane<Reader>,
}

/// The right to have a read transaction open.
struct Pass {
    began: Instant,
    /// Interrupts the running statement. Empty until the read has a connection.
    interrupt: OnceLock<InterruptHandle>,
    /// See [`QueryOptions::ended`].
    ended: Arc<OnceLock<String>>,
    _gate: OwnedRwLockReadGuard<()>,
}

/// The closed gate: while this value exists, no read transaction begins.
pub struct ClosedGate {
    _gate: OwnedRwLockWriteGuard<()>,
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
    /// The connection, and the generation that it has open.
    connection: Option<(u64, Box<Connection>)>,
    work: Work,
}

/// What a reader is doing.
enum Work {
    Idle,
    /// A read transaction is open. The number is the generation of the connection.
    Reads(u64, Box<Cursor>, Arc<Pass>),
    /// The read transaction has ended, and the rest of the result is in `tmp/`.
    Spooled(Box<Spool>),
    /// There are no results, or no more, for this reason.
    Failed(String),
}

/// The running reads of a request. Dropping it ends them.
pub struct Reading {
    pass: Weak<Pass>,
    lane: Lane<Reader>,
    idle: Arc<Mutex<Vec<Lane<Reader>>>>,
    permit: Option<OwnedSemaphorePermit>,
    is_finished: AtomicBool,
    /// What this read takes of the memory for reads.
    pub memory: Arc<Share>,
}

impl Readers {
    /// Creates a pool without any running read.
    pub fn new(world: &World, paths: &Paths, current: Arc<CurrentDatabase>, bounds: PoolLimits) -> Self {
        Self {
            world: world.clone(),
            paths: paths.clone(),
            overlays: Arc::new(Overlays::new(world, paths, current.clone(), bounds.readers)),
            current,
            max_readers: bounds.readers,
            permits: Arc::new(Semaphore::new(bounds.readers)),
            idle: Arc::default(),
            gate: Arc::default(),
            active: Arc::default(),
            space: Arc::new(Space::new(bounds.spool_bytes)),
            spools: Arc::default(),
            age_max: bounds.age,
            memory: ReadMemory::new(bounds.memory, &world.host),
            // All of them take at most half of what reads may hold.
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

    /// Starts to read `statements`. `None`: all readers stayed busy, or the gate stayed closed. If the reads can't
    /// start for another reason, the first result is that error.
    pub async fn open(&self, statements: Statements, mut options: QueryOptions) -> Option<Reading> {
        let memory = self.memory.share();
        options.memory = Some(memory.clone());
        let permit = self.permit().await?;
        let gate = self.pass_gate().await?;
        let interrupt = OnceLock::new();
        let ended = options.ended.clone();
        let pass = Arc::new(Pass { began: Instant::now(), interrupt, ended, _gate: gate });
        let lane = self.take_idle();
        self.enter(&pass, lane.clone());
        // Created before the read begins, because a caller can give up at any time, and dropping this ends the read.
        let (idle, reader) = (self.idle.clone(), lane.clone());
        let reading = Reading {
            pass: Arc::downgrade(&pass),
            lane,
            idle,
            permit: Some(permit),
            is_finished: AtomicBool::new(false),
            memory,
        };
        // Nobody waits for this job. The lane runs it before the job that returns the first rows.
        reader.submit_quick(move |reader| reader.start(statements, options, pass));
        Some(reading)
    }

    /// Asks SQLite for the class of each statement's text under the current schema, and returns the statements too.
    /// `None`: all readers stayed busy, or the gate stayed closed.
    pub async fn classify(&self, statements: Statements) -> Option<(Statements, Classes)> {
        let permit = self.permit().await?;
        let gate = self.pass_gate().await?;
        let lane = self.take_idle();
        let classified = lane
            .call(move |reader| {
                // The job owns the pass through the gate: if the caller gives up, the gate must not close before the
                // schema was read.
                let _gate = gate;
                let classes = reader.connect().map(|(generation, connection)| {
                    let classes = statements.texts().map(|sql| classify(&connection, sql)).collect();
                    reader.connection = (!connection.has_reader_settings()).then_some((generation, connection));
                    classes
                });
                (statements, classes)
            })
            .await;
        self.idle.lock().push(lane);
        drop(permit);
        Some(classified)
    }

    /// Closes the gate, and waits until no read transaction is open. The gate stays closed until the returned value is
    /// dropped. Results that clients haven't taken yet go to `tmp/`. `None`: a read was still running after `limit`,
    /// and the gate is open again.
    pub async fn close(&self, limit: Duration) -> Option<ClosedGate> {
        // This first wait leaves the gate open. So if a long read doesn't end in time, no new read has waited in vain.
        if timeout(limit, self.spool()).await.is_err() {
            self.interrupt_old_reads();
            return None;
        }
        let mut closing = std::pin::pin!(self.gate.clone().write_owned());
        if let std::task::Poll::Ready(gate) = futures::poll!(closing.as_mut()) {
            return Some(ClosedGate { _gate: gate });
        }
        // `closing` is now in the queue for the gate, so no new read can pass. Reads that have passed it
        // during the first `spool` must end too.
        let leave = async {
            self.spool().await;
            closing.await
        };
        timeout(limit, leave).await.ok().map(|gate| ClosedGate { _gate: gate })
    }

    /// Returns the number of readers, and some values that one of them reads from the database.
    pub async fn pool(&self) -> PoolStatus {
        let idle = self.idle.lock().len();
        let in_use = self.max_readers.saturating_sub(self.permits.available_permits());
        let mut pages = Vec::new();
        if let Some(gate) = self.pass_gate().await {
            // This needs no permit, so /status also works while all readers are busy. There may be one reader more than
            // `most` then.
            let lane = self.take_idle();
            pages = lane
                .call(move |reader| {
                    let _gate = gate;
                    reader.pages()
                })
                .await;
            self.idle.lock().push(lane);
        }
        PoolStatus { max_readers: self.max_readers, in_use, idle, pages }
    }

    /// Waits a while for a permit, because a reader that has just finished returns its permit a moment later.
    pub(super) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        // The timer and the wait are boxed, so that each read's future doesn't have to hold them.
        Box::pin(timeout(PERMIT_TIMEOUT, self.permits.clone().acquire_owned())).await.ok()?.ok()
    }

    async fn pass_gate(&self) -> Option<OwnedRwLockReadGuard<()>> {
        let gate = &self.gate;
        // This fails while a checkpoint waits for the gate, so it overtakes none.
        if let Ok(passed) = gate.clone().try_read_owned() {
            return Some(passed);
        }
        Box::pin(timeout(GATE_TIMEOUT, gate.clone().read_owned())).await.ok()
    }

    fn take_idle(&self) -> Lane<Reader> {
        let idle = self.idle.lock().pop();
        idle.unwrap_or_else(|| {
            let (world, paths, current) = (self.world.clone(), self.paths.clone(), self.current.clone());
            let reader = Reader { world, paths, current, cache: self.cache, connection: None, work: Work::Idle };
            Lane::serial_queue(&*self.world.lanes, "reader", reader)
        })
    }

    /// Closes idle connections to a generation that was replaced. Its file takes up disk space until then.
    pub fn close_stale(&self) {
        for lane in self.idle.lock().iter() {
            lane.submit(Reader::close_if_stale);
        }
        let overlays = self.overlays.clone();
        Lane::serial_queue(&*self.world.lanes, "reader", ()).submit(move |()| overlays.close_stale());
    }

    fn enter(&self, pass: &Arc<Pass>, lane: Lane<Reader>) {
        let mut active = self.active.lock();
        active.retain(|read| read.pass.strong_count() > 0);
        active.push(ActiveRead { pass: Arc::downgrade(pass), lane });
    }

    /// Makes each running read write the rest of its result to `tmp/`. Returns when all have done so.
    async fn spool(&self) {
        let lanes: Vec<_> = {
            let mut active = self.active.lock();
            active.retain(|read| read.pass.strong_count() > 0);
            active.iter().map(|read| read.lane.clone()).collect()
        };
        // The jobs run on all lanes at the same time.
        let spooled = lanes.into_iter().map(|lane| {
            let number = self.spools.fetch_add(1, Ordering::Relaxed);
            let path = self.paths.temporary().join(format!("result-{number}"));
            let space = self.space.clone();
            async move { lane.call(move |reader| reader.spool(path, &space)).await }
        });
        futures::future::join_all(spooled).await;
    }

    /// Interrupts the reads that have run for longer than `age_max`.
    fn interrupt_old_reads(&self) {
        for read in self.active.lock().iter() {
            if let Some(pass) = read.pass.upgrade()
                && pass.began.elapsed() > self.age_max
            {
                tracing::warn!(
                    "interrupted a query after more than {:?}, because a checkpoint had to wait for it; its client \
                     gets an error",
                    self.age_max
                );
                // It may have been set at an earlier attempt.
                let _ = pass.ended.set(format!(
                    "interrupted: the read took more than {:?}, and a checkpoint had to wait for it",
                    self.age_max
                ));
                pass.interrupt();
            }
        }
    }
}

impl Pass {
    fn interrupt(&self) {
        if let Some(interrupt) = self.interrupt.get() {
            interrupt.interrupt();
        }
    }
}

impl Reading {
    /// Continues until `sink` contains `enough` bytes, or all statements are done.
    pub async fn next<S: RowSink + 'static>(&self, mut sink: S, enough: usize) -> (S, Progress) {
        let next = self.lane.begin_quick(move |reader| {
            let progress = reader.advance(&mut sink, enough);
            (sink, progress)
        });
        let (sink, progress) = next.await.expect("a lane's job panicked");
        self.is_finished.store(progress == Progress::Finished, Ordering::Relaxed);
        (sink, progress)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let idle = self.idle.clone();
        let permit = self.permit.take();
        let lane = self.lane.clone();
        if *self.is_finished.get_mut() {
            idle.lock().push(lane);
            return;
        }
        // Nobody wants the result of a statement that may still be running.
        if let Some(pass) = self.pass.upgrade() {
            pass.interrupt();
        }
        // This job runs after the one that may still be running on the lane.
        self.lane.submit(move |reader| {
            reader.finish();
            idle.lock().push(lane);
            drop(permit);
        });
    }
}

impl Reader {
    fn start(&mut self, statements: Statements, mut options: QueryOptions, pass: Arc<Pass>) {
        options.foreign_keys = self.current.foreign_keys();
        self.connection.take_if(|_| options.is_uncached);
        self.work = match self.connect() {
            Ok((generation, connection)) => {
                // This can't fail: the handle is set only here.
                let _ = pass.interrupt.set(connection.interrupt_handle());
                Work::Reads(generation, Box::new(Cursor::new(connection, statements, options)), pass)
            }
            Err(error) => Work::Failed(error.message),
        };
    }

    fn connect(&mut self) -> Result<(u64, Box<Connection>), SqlError> {
        loop {
            let generation = self.current.generation();
            match self.connection.take() {
                Some((opened, connection)) if opened == generation => return Ok((opened, connection)),
                _ => {}
            }
            let path = self.paths.main(generation);
            match Connection::open(&path, self.world.disk.sqlite_vfs(), Role::Reader) {
                Ok(connection) => {
                    if self.cache < CACHE_BYTES {
                        connection.run(&format!("PRAGMA cache_size={}", -self.cache / 1024))?;
                    }
                    return Ok((generation, Box::new(connection)));
                }
                // A load replaced the file after `generation` was read.
                Err(_) if self.current.generation() != generation => {}
                Err(error) => {
                    self.current.doubt(generation, Sign::of(&error));
                    return Err(error);
                }
            }
        }
    }

    fn pages(&mut self) -> Vec<(&'static str, i64)> {
        let Ok((generation, connection)) = self.connect() else { return Vec::new() };
        let value = |name: &'static str| Some((name, connection.pragma(name).ok()??));
        let pages = PAGES.into_iter().filter_map(value).collect();
        self.connection = Some((generation, connection));
        pages
    }

    fn close_if_stale(&mut self) {
        let current = self.current.generation();
        self.connection.take_if(|(opened, _)| *opened != current);
    }

    fn advance(&mut self, sink: &mut dyn RowSink, enough: usize) -> Progress {
        let advanced = match &mut self.work {
            Work::Reads(..) if self.current.is_faulty() => Err("the node is stopping".into()),
            Work::Reads(generation, cursor, _) => {
                let progress = cursor.advance(sink, enough);
                self.current.doubt(*generation, cursor.take_sign());
                Ok(progress)
            }
            Work::Spooled(spool) => spool.advance(sink, enough).map_err(|error| spool_failure(&error)),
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

    /// Ends the read transaction, and writes the rest of its result to `path`.
    fn spool(&mut self, path: PathBuf, space: &Arc<Space>) {
        let Work::Reads(generation, cursor, _) = &mut self.work else {
            return;
        };
        let filled = Spool::fill(&self.world.disk, path, space, |sink, enough| cursor.advance(sink, enough));
        self.current.doubt(*generation, cursor.take_sign());
        self.finish();
        self.work = match filled {
            Ok(spool) => Work::Spooled(Box::new(spool)),
            Err(error) => {
                tracing::warn!("cannot store the rest of a result for a slow client, which gets an error: {error}");
                Work::Failed(spool_failure(&error))
            }
        };
    }

    /// Ends the read transaction, and removes a stored result. The connection is kept for the next request.
    fn finish(&mut self) {
        if let Work::Reads(generation, cursor, _pass) = std::mem::replace(&mut self.work, Work::Idle)
            && let Ok(Some(connection)) = cursor.into_connection()
        {
            self.connection = Some((generation, connection));
        }
    }
}

fn spool_failure(error: &io::Error) -> String {
    format!("the rest of the result could not be stored until the client reads it: {error}")
}
