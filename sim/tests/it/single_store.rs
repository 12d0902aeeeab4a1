//! Runs the store of one node on a simulated disk and with a paused clock, without a network. Tests call it directly
//! instead of through the HTTP API.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rqlite::data_dir::DataDir;
use rqlite::db::backup::Format;
use rqlite::db::command::{Execute, Statement};
use rqlite::db::query::Progress;
use rqlite::db::read_memory::Limits;
use rqlite::db::readers::{PoolLimits, Reading};
use rqlite::db::value::{Columns, RowSink, StatementResult, ValueRef};
use rqlite::store::backup::{self, Backup};
use rqlite::store::query::{ConsistencyLevel, Query};
use rqlite::store::timing::Timing;
use rqlite::store::{self, Error, Store, checkpoint, leader, maintenance};
use rqlite::world::{Disk, World, os, runtime, spawn};
use sim::random::Random;
use sim::world::clock::SimClock;
use sim::world::disk::SimDisk;
use sim::world::entropy::SimEntropy;
use sim::world::lanes::SimLanes;
use sim::world::vfs::{self, Registered};
use tokio::sync::Semaphore;

pub const DATA: &str = "/data";

/// More spool space than any test needs.
pub const PLENTY: u64 = 1 << 30;

/// The store of one running node, with its disk.
pub struct SingleStore {
    pub disk: SimDisk,
    pub store: Store,
    pub world: World,
    _directory: DataDir,
    _vfs: Registered,
}

/// Runs `story` with a new store, and checks that nothing is left in `tmp/` afterwards.
pub fn serve<F: Future<Output = ()>>(kept_bytes: u64, story: impl FnOnce(Arc<SingleStore>) -> F) {
    process(async {
        let served = Arc::new(SingleStore::new(kept_bytes).await);
        story(served.clone()).await;
        served.wait_for("tmp/ to be empty", || served.temporary_files().is_empty()).await;
        served.store.close().await;
    });
}

/// Runs `main` as a process would: when it ends, all its tasks end too.
pub fn process<T>(main: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(runtime::scope(1, main))
}

impl SingleStore {
    /// Starts a new single-node cluster, waits until the node leads, and creates the table `t`.
    pub async fn new(kept_bytes: u64) -> Self {
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new(DATA)).unwrap();
        let served = Self::start(disk, kept_bytes).await;
        served.store.members().bootstrap(BTreeMap::from([served.store.members().node()])).await.unwrap();
        served.wait_for("a leader", || served.store.is_leader()).await;
        served.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, b)").await;
        served
    }

    /// Starts the node that has this disk. Nobody leads yet.
    pub async fn start(disk: SimDisk, kept_bytes: u64) -> Self {
        let clock = Arc::new(SimClock::new(0, 0));
        let entropy = Arc::new(SimEntropy::new(Random::new(1)));
        let vfs = vfs::register(&disk, clock.clone(), entropy.clone(), &Path::new(DATA).join("tmp"));
        let lanes = Arc::new(SimLanes::new(Random::new(2), disk.clone(), 0));
        let world = World { clock, disk: Arc::new(disk.clone()), entropy, lanes, ..os::world() };
        let _directory = DataDir::open(&world, Path::new(DATA), "1").unwrap();
        let options = store::Options {
            data_dir: DATA.into(),
            node_id: "1".into(),
            node: Default::default(),
            began_with_instance: true,
            https: false,
            foreign_keys: false,
            stream_foreign_keys: None,
            archives: Arc::default(),
            delivers_changes: false,
            query_log: None,
            compresses_snapshots: false,
            changes_max: None,
            memory: u64::MAX,
            readers: PoolLimits { readers: 1000, kept_bytes, memory: Limits::NONE },
            // Checkpoints come only when the test asks for one.
            checkpoint: checkpoint::Options {
                entries: 1 << 40,
                wal_bytes: 0,
                interval: Duration::from_secs(1 << 30),
                away_after: checkpoint::AWAY_AFTER,
            },
            recent_past: Duration::from_secs(3600),
            maintenance: maintenance::Options {
                optimize: Duration::ZERO,
                vacuum: Duration::ZERO,
                attest: Duration::ZERO,
            },
            timing: Timing {
                heartbeat_timeout: Duration::from_secs(1),
                election_timeout: Duration::from_secs(1),
                leader_lease_timeout: Duration::from_millis(500),
                commit_timeout: Duration::from_millis(50),
                apply_timeout: Duration::from_secs(10),
            },
            write_lock: Default::default(),
            connect_timeout: Duration::from_secs(30),
            reap: Default::default(),
            skipped_entries: Vec::new(),
            awaits_backup: false,
            follows: false,
            takeover: None,
            startup_blocker: Default::default(),
            metrics: Default::default(),
        };
        let store = Store::open(&world, options).await.unwrap();
        spawn(leader::watch(store.clone()));
        Self { disk, store, world, _directory, _vfs: vfs }
    }

    pub async fn wait_for(&self, what: &str, is_there: impl Fn() -> bool) {
        for _ in 0..10_000 {
            if is_there() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("waited for {what}: {:?}", self.temporary_files());
    }

    /// Executes one write. Returns the index of its entry.
    pub async fn execute(&self, sql: &str) -> u64 {
        let statement = Statement { sql: sql.into(), parameters: Vec::new() };
        let request = Execute { statements: vec![statement].into(), transaction: false };
        let (executed, index) = self.store.execute(request, None).await.unwrap();
        assert!(!executed.results.iter().any(|result| matches!(result, StatementResult::Error(_))), "{executed:?}");
        index
    }

    /// Inserts `rows` rows of a kilobyte each. Returns the index of the entry.
    pub async fn insert(&self, rows: u64) -> u64 {
        self.execute(&format!(
            "INSERT INTO t(b) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
             SELECT hex(randomblob(500)) FROM n"
        ))
        .await
    }

    /// Opens a read of these statements, without taking any rows yet.
    pub async fn query(&self, sqls: &[&str]) -> Result<Reading, Error> {
        self.query_within(sqls, Duration::from_secs(1)).await
    }

    /// Like [`SingleStore::query`], but waits at most `timeout` for the entries that the read must see.
    pub async fn query_within(&self, sqls: &[&str], timeout: Duration) -> Result<Reading, Error> {
        let statements = sqls.iter().map(|sql| Statement { sql: (*sql).into(), parameters: Vec::new() }).collect();
        let query = Query {
            statements,
            level: ConsistencyLevel::None,
            transaction: false,
            db_timeout: None,
            linearizable_timeout: timeout,
        };
        self.store.query(query).await.map(|reads| reads.reading)
    }

    /// Runs a query and reads its whole result.
    pub async fn read(&self, sql: &str) -> Rows {
        rest(self.query(&[sql]).await.unwrap(), Rows::default()).await
    }

    pub async fn backup(&self, format: Format) -> Backup {
        self.try_backup(format).await.unwrap()
    }

    pub async fn try_backup(&self, format: Format) -> Result<Backup, Error> {
        let options = backup::Options { format, compress: false, noleader: false, timeout: Duration::from_secs(30) };
        self.store.backups().backup(options).await
    }

    pub async fn load(&self, file: Vec<u8>) {
        let body = futures::stream::iter([Ok::<_, ()>(Bytes::from(file))]);
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        self.store.loads().load(body, None, permit).await.unwrap();
    }

    /// Runs a checkpoint as the node does by itself. Returns the index of the state in the main file.
    pub async fn checkpoint(&self) -> u64 {
        self.store.checkpointer().run(checkpoint::Purge::Window).await;
        self.store.status().await["raft"]["last_snapshot_index"].as_u64().unwrap()
    }

    pub fn temporary_files(&self) -> Vec<String> {
        self.disk.undisturbed(|| self.disk.list(&Path::new(DATA).join("tmp")).unwrap())
    }
}

/// A client that counts the rows of a result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    pub rows: usize,
    /// The first column of the first row.
    pub first: Option<i64>,
    pub ended: usize,
    pub errors: Vec<String>,
    taken: usize,
}

impl RowSink for Rows {
    fn begin(&mut self, _: &Columns) {}
    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        self.rows += 1;
        if let (None, Some(ValueRef::Integer(first))) = (self.first, row.first()) {
            self.first = Some(*first);
        }
        Ok(())
    }
    fn end(&mut self, _: Duration) {
        self.ended += 1;
    }
    fn error(&mut self, text: &str) {
        self.errors.push(text.into());
    }
    /// Counts each row as one byte, so that a limit in bytes becomes a limit in rows.
    fn buffered(&self) -> usize {
        self.rows - self.taken
    }
}

/// Takes `rows` rows of a result, and no more.
pub async fn take(reading: &Reading, rows: usize) -> Rows {
    let (mut taken, progress) = reading.next(Rows::default(), rows).await;
    assert_eq!(progress, Progress::Paused);
    taken.taken = taken.rows;
    taken
}

/// Takes the rest of a result, in pieces.
pub async fn rest(reading: Reading, mut rows: Rows) -> Rows {
    loop {
        let (more, progress) = reading.next(rows, 7).await;
        rows = more;
        rows.taken = rows.rows;
        if progress == Progress::Finished {
            return rows;
        }
    }
}

/// Reads a backup to its end.
pub async fn all(mut backup: Backup) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(more) = backup.next().await? {
        bytes.extend(more);
    }
    Ok(bytes)
}
