//! A read keeps the state at which it began, across any number of checkpoints, and blocks none of them
//! (`docs/design/hazards.md#h15`). What happens when the disk fails or fills up is tested in
//! `sim/tests/it/long_reads.rs`.

use std::time::Duration;

use rqlite::db::query::{Progress, QueryOptions};
use rqlite::db::read_memory::Limits;
use rqlite::db::readers::{PoolLimits, Readers, Reading};
use rqlite::db::value::{Columns, RowSink, ValueRef};
use rqlite::raft::machine::{self, Checkpoint, Step};
use rqlite::world::runtime;

use crate::node::{Node, statement};

/// Reads all pages of the table and of its index.
const QUERY: &str = "SELECT id || ' ' || v FROM t UNION ALL SELECT v FROM (SELECT v FROM t INDEXED BY i ORDER BY v)";

/// Collects the first column of a read, and its errors.
#[derive(Debug, Default, PartialEq)]
struct Texts(Vec<String>);

impl RowSink for Texts {
    fn begin(&mut self, _: &Columns) {}
    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        self.0.push(String::from_utf8_lossy(row[0].as_bytes().unwrap()).into());
        Ok(())
    }
    fn end(&mut self, _: Duration) {}
    fn error(&mut self, text: &str) {
        self.0.push(text.into());
    }
    fn buffered(&self) -> usize {
        self.0.len()
    }
}

/// A read that has begun, its rows so far, and the rows that it has to return.
struct Begun {
    reading: Reading,
    found: Texts,
    want: Vec<String>,
}

impl Begun {
    /// Fetches `rows` more rows. If the read ends, checks that all its rows were right, and returns `None`.
    async fn advance(self, rows: usize) -> Option<Self> {
        let enough = self.found.0.len().saturating_add(rows);
        let (found, progress) = self.reading.next(self.found, enough).await;
        if progress == Progress::Paused {
            return Some(Self { found, ..self });
        }
        assert!(
            found.0 == self.want,
            "{} rows for {}, the last is {:?}",
            found.0.len(),
            self.want.len(),
            found.0.last()
        );
        None
    }
}

async fn open(readers: &Readers, sql: &str) -> Reading {
    let opened = readers.open(vec![statement(sql, vec![])].into(), QueryOptions::default()).await;
    opened.expect("a reader is free")
}

fn readers(node: &mut Node) -> Readers {
    let world = node.world().clone();
    let paths = node.paths();
    let current = node.machine().current().clone();
    Readers::new(&world, &paths, current, PoolLimits { readers: 100, kept_bytes: 1 << 30, memory: Limits::NONE })
}

fn block_on(future: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime::scope(1, future));
}

/// Makes a checkpoint in steps, as a node does. `between` runs at the points where the writer would continue to apply
/// entries.
fn checkpoint_in_steps(node: &mut Node, rounds: u32, mut between: impl FnMut(&mut Node)) -> Checkpoint {
    let mut progress = machine::Progress::new(rounds);
    loop {
        match node.machine().continue_checkpoint(&mut progress).unwrap() {
            Step::Done(outcome) => return outcome,
            Step::Sync(wal) => wal.sync().unwrap(),
            Step::Keep(keeper) => keeper.keep_changed(),
            Step::Copy(background) => {
                between(node);
                background.copy().unwrap();
                progress.copied = Some(background);
            }
        }
    }
}

/// The expected rows come from a plain SQLite connection to another database. That database gets the same writes, and
/// is read completely at the time when our read begins.
#[test]
fn reads_return_what_sqlite_returned_when_they_began() {
    for seed in 1..=2_u64 {
        let mut state = seed;
        let mut draw = move |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let mut node = Node::new();
        let judge = rusqlite::Connection::open_in_memory().unwrap();
        let write = |node: &mut Node, sql: &str| {
            node.run(sql);
            judge.execute_batch(sql).unwrap();
        };
        write(&mut node, "CREATE TABLE t(id INTEGER PRIMARY KEY, v TEXT); CREATE INDEX i ON t(v)");
        let readers = readers(&mut node);
        block_on(async {
            let mut begun: Vec<Begun> = Vec::new();
            for round in 0..150 {
                let modulus = 2 + draw(9);
                let count = 1 + draw(600);
                match draw(10) {
                    0 | 1 => write(
                        &mut node,
                        &format!(
                            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) \
                             INSERT INTO t(v) SELECT printf('%d %0700d', i * 7919 % 1000, {round}) FROM n"
                        ),
                    ),
                    2 => write(&mut node, &format!("UPDATE t SET v = '{round}' || v WHERE id % {modulus} = 0")),
                    // The file becomes shorter, and may grow again before the next checkpoint.
                    3 => {
                        write(&mut node, &format!("DELETE FROM t WHERE id % {modulus} = 1"));
                        write(&mut node, "VACUUM");
                    }
                    4 | 5 => {
                        let update = format!("UPDATE t SET v = v || '.' WHERE id % 97 = {modulus}");
                        let outcome = match draw(3) {
                            0 => node.machine().checkpoint().unwrap(),
                            rounds => checkpoint_in_steps(&mut node, rounds as u32, |node| write(node, &update)),
                        };
                        assert!(matches!(outcome, Checkpoint::Clean(_)), "seed {seed}: {outcome:?}");
                        let wal = node.paths().wal(readers.generation());
                        assert_eq!(node.world().disk.stat(&wal).unwrap().size, 0, "seed {seed}: the WAL isn't empty");
                    }
                    6 | 7 => {
                        let mut query = judge.prepare(QUERY).unwrap();
                        let want = query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
                        let read = Begun { reading: open(&readers, QUERY).await, found: Texts::default(), want };
                        begun.extend(read.advance(1).await);
                    }
                    _ if begun.is_empty() => {}
                    _ => {
                        let read = begun.swap_remove(draw(begun.len() as u64) as usize);
                        begun.extend(read.advance(5 * count as usize).await);
                    }
                }
            }
            for read in begun {
                assert!(read.advance(usize::MAX).await.is_none());
            }
        });
    }
}

#[test]
fn a_reader_describes_the_real_database() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let readers = readers(&mut node);
    let path = node.main_path().display().to_string();
    block_on(async {
        for (sql, want) in [("PRAGMA journal_mode", "wal"), ("SELECT file FROM pragma_database_list", &path)] {
            assert_eq!(open(&readers, sql).await.next(Texts::default(), usize::MAX).await.0.0, [want]);
        }
    });
}

/// The task that started a background checkpoint may be cancelled before the checkpoint ends. Later checkpoints must
/// not wait for the abandoned one.
#[test]
fn a_background_checkpoint_that_is_given_up_is_in_nobodys_way() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let given_up = node.machine().begin_background().unwrap().expect("there is something to copy");
    assert_eq!(node.machine().checkpoint().unwrap(), Checkpoint::Running);
    drop(given_up);
    assert_eq!(node.machine().checkpoint().unwrap(), Checkpoint::Clean(Some(1)));
}
