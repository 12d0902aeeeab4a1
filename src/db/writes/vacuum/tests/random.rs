//! Compares random databases that are vacuumed in parts with twins that get the same writes, but aren't vacuumed.
//!
//! Small pages and long keys give b-trees many levels even with few rows, so each case takes only some milliseconds.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::env;
use std::process::Command;
use std::time::{Duration, Instant};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use rusqlite::types::ValueRef;
use tempfile::TempDir;

use crate::binding::connection::Connection;
use crate::command::Vacuum;
use crate::semantics::authorizer::Role;
use crate::testing::{self, VFS};
use crate::writes::vacuum::Vacuumed;
use crate::writes::writer::Writer;

const SCHEMA: &str = "
    CREATE TABLE numbers(n INTEGER PRIMARY KEY);
    INSERT INTO numbers WITH RECURSIVE n(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM n WHERE n < 400) SELECT n FROM n;
    CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
    CREATE INDEX ta ON t(a);
    CREATE INDEX tb ON t(b DESC, a COLLATE NOCASE);
    CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID;
    CREATE TABLE c(a, b, v, PRIMARY KEY(b, a)) WITHOUT ROWID;
    CREATE INDEX cv ON c(v) WHERE a > 1;
    CREATE TABLE s(k PRIMARY KEY) WITHOUT ROWID;
    CREATE VIEW v AS SELECT * FROM r;
    CREATE TABLE r(x);
    CREATE TABLE q(id INTEGER PRIMARY KEY AUTOINCREMENT, x UNIQUE);";

const VIRTUAL: &str = "
    CREATE VIRTUAL TABLE f USING fts5(x);
    CREATE VIRTUAL TABLE g USING rtree(id, low, high);
    CREATE VIRTUAL TABLE h USING fts4(x);";

/// `#a` stands for a number, `#n` for a number of rows, and `#d` for a digit. `#k` and `#p` are strings of varying
/// lengths. The values of `#k` differ from each other at the beginning, and those of `#p` at the end.
const WRITES: &[&str] = &[
    "INSERT OR REPLACE INTO t(id, a, b) SELECT (n * 7919 + #a) % 5003, #k, n FROM numbers WHERE n < #n",
    "INSERT INTO t(a, b) SELECT #p, #a FROM numbers WHERE n < #n",
    "DELETE FROM t WHERE id % 7 < #a % 8",
    "DELETE FROM t WHERE id BETWEEN #a AND #a + 10 * #n",
    "UPDATE t SET a = (SELECT #k FROM numbers WHERE n = id % 300) WHERE id % 5 = #a % 5",
    "INSERT OR REPLACE INTO w SELECT #k, #p FROM numbers WHERE n < #n",
    "INSERT OR REPLACE INTO w SELECT #p, n FROM numbers WHERE n < #n",
    "UPDATE w SET v = (SELECT #p FROM numbers WHERE n = length(k) % 300) WHERE length(k) % 3 = #a % 3",
    "DELETE FROM w WHERE length(k || v) % 5 < #a % 6",
    "INSERT OR REPLACE INTO c SELECT n % 7, #k, #p FROM numbers WHERE n < #n",
    "INSERT OR REPLACE INTO c SELECT n, #a % 3, NULL FROM numbers WHERE n < #n",
    "DELETE FROM c WHERE a % 9 < #a % 10",
    "INSERT OR REPLACE INTO s SELECT (n * 79 + #a) % 503 FROM numbers WHERE n < #n",
    "DELETE FROM s WHERE k % 5 < #a % 6",
    "INSERT INTO r(x) SELECT #k FROM numbers WHERE n < #n",
    "INSERT INTO r(x) SELECT NULL FROM numbers WHERE n < #n",
    "INSERT OR REPLACE INTO r(rowid, x) SELECT ((n * 7919 + #a) % 5003 - 2500) * 3000000019, n FROM numbers WHERE n < #n",
    "INSERT INTO r(x) VALUES (zeroblob(#a * 10))",
    "DELETE FROM r WHERE abs(rowid) % 7 < #a % 8",
    "INSERT OR IGNORE INTO q(x) SELECT #k FROM numbers WHERE n < #n",
    "DELETE FROM q WHERE id % 3 < #a % 4",
    "CREATE TABLE IF NOT EXISTS x#d AS SELECT * FROM t",
    "CREATE TABLE IF NOT EXISTS x#d(a PRIMARY KEY, b UNIQUE, c UNIQUE) WITHOUT ROWID",
    "DROP TABLE IF EXISTS x#d",
    "CREATE INDEX IF NOT EXISTS i#d ON t(b, id, a)",
    "DROP INDEX IF EXISTS i#d",
    "ALTER TABLE r ADD COLUMN c#d DEFAULT 'more'",
    "ANALYZE",
    "VACUUM",
    "INSERT INTO f SELECT #k || ' ' || n || ' ' || #p FROM numbers WHERE n < #n",
    "DELETE FROM f WHERE rowid % 3 < #a % 4",
    "INSERT INTO f(f) VALUES ('optimize')",
    "INSERT OR REPLACE INTO g SELECT n + #a, n, n + #n FROM numbers WHERE n < #n",
    "DELETE FROM g WHERE id % 3 < #a % 4",
    "INSERT INTO h SELECT #k || ' ' || n FROM numbers WHERE n < #n",
    "DELETE FROM h WHERE rowid % 3 < #a % 4",
];

/// Small writes whose statements are prepared once, and then run between the parts.
const TOUCHES: &[&str] = &[
    "INSERT INTO r(x) VALUES ('one')",
    "INSERT INTO t(a, b) SELECT max(a), min(b) FROM t",
    "DELETE FROM w WHERE k = (SELECT min(k) FROM w)",
    "UPDATE c SET v = 'touched' WHERE (b, a) = (SELECT b, a FROM c ORDER BY v LIMIT 1)",
];

#[derive(Clone, Copy, Debug)]
struct Shape {
    page_size: usize,
    /// Number of reserved bytes at the end of each page, which SQLite doesn't use.
    reserved: u8,
    /// Number of pages that SQLite keeps in memory.
    cache: u32,
    has_virtual_tables: bool,
    /// Number of tables that make the schema larger.
    tables: u32,
}

#[derive(Clone, Copy, Debug)]
struct Numbers {
    a: u32,
    rows: u32,
    length: u32,
}

#[derive(Clone, Debug)]
enum Step {
    Write(&'static str, Numbers),
    /// Runs up to `parts` parts of a VACUUM. If `touches` is set, a small write runs after each part.
    Vacuum {
        parts: usize,
        bytes: u32,
        packs: bool,
        touches: bool,
    },
    /// Opens a reader of the current state, and closes the previous reader.
    Read,
    Checkpoint,
    Reopen,
    /// Overwrites some bytes, each given by its page and offset, runs parts of a VACUUM, and rolls everything back.
    Damage(Vec<(u32, u32, u8)>, u32),
}

fn shape(page_sizes: &'static [usize], has_virtual_tables: bool) -> impl Strategy<Value = Shape> {
    let rest = (select(&[0, 0, 0, 1, 32][..]), select(&[5, 50, 2000][..]), select(&[0, 0, 3, 80][..]));
    (select(page_sizes), rest).prop_map(move |(page_size, (reserved, cache, tables))| Shape {
        page_size,
        reserved,
        cache,
        has_virtual_tables,
        tables,
    })
}

fn step() -> impl Strategy<Value = Step> {
    let numbers = (0..5000u32, select(&[1, 20, 100, 400][..]), select(&[1, 15, 60, 120, 500, 3000][..]));
    let numbers = numbers.prop_map(|(a, rows, length)| Numbers { a, rows, length });
    let parts = (1..40usize, select(&[1, 1, 8 << 10, 1 << 20][..]), any::<(bool, bool)>());
    // Prefer the page's header, where damage has the largest effect.
    let byte = (any::<u32>(), prop_oneof![0..16u32, any::<u32>()], any::<u8>());
    prop_oneof![
        12 => (select(WRITES), numbers).prop_map(|(sql, numbers)| Step::Write(sql, numbers)),
        6 => parts.prop_map(|(parts, bytes, (packs, touches))| Step::Vacuum { parts, bytes, packs, touches }),
        1 => Just(Step::Read),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Reopen),
        1 => (vec(byte, 1..4), 1..100_000u32).prop_map(|(damage, bytes)| Step::Damage(damage, bytes)),
    ]
}

/// What a database contains: a checksum of the rows of each table, in their order.
type Content = BTreeMap<String, u32>;

struct Database {
    path: std::path::PathBuf,
    shape: Shape,
    writer: Option<Writer>,
}

impl Database {
    fn new(directory: &TempDir, name: &str, shape: Shape) -> Self {
        let path = directory.path().join(name);
        std::fs::write(&path, empty(shape)).unwrap();
        let mut database = Self { path, shape, writer: None };
        database.open();
        database.inspect(|raw| {
            raw.execute_batch(SCHEMA).unwrap();
            raw.execute_batch(if shape.has_virtual_tables { VIRTUAL } else { "" }).unwrap();
            for n in 0..shape.tables {
                let name = "a_long_name_".repeat(1 + n as usize % 3);
                let sql = format!("CREATE TABLE {name}{n}(first, second UNIQUE, {name} DEFAULT '{}')", name.repeat(5));
                raw.execute_batch(&sql).unwrap();
            }
        });
        database
    }

    fn open(&mut self) {
        self.writer = None;
        self.writer = Some(testing::writer(&self.path));
        let pragma = format!("PRAGMA cache_size={}", self.shape.cache);
        self.inspect(|raw| raw.execute_batch(&pragma).unwrap());
    }

    fn writer(&mut self) -> &mut Writer {
        self.writer.as_mut().expect("the database is open")
    }

    fn inspect<R>(&mut self, look: impl FnOnce(&rusqlite::Connection) -> R) -> R {
        self.writer().connection().inspect(look)
    }

    /// Runs a statement as a client's request would. Returns SQLite's counters, which also show whether it has failed.
    fn run(&mut self, sql: &str) -> [i64; 2] {
        testing::execute(self.writer(), &[sql], false).expect("nothing was undone").counts
    }

    fn pages(&mut self) -> u32 {
        self.inspect(|raw| raw.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap())
    }
}

/// Returns a database file without tables. It is built by hand, because SQLite itself wouldn't reserve bytes.
fn empty(Shape { page_size, reserved, .. }: Shape) -> Vec<u8> {
    let mut page = vec![0; page_size];
    page[..16].copy_from_slice(b"SQLite format 3\0");
    // 65,536 is stored as 1 here, and as 0 below.
    page[16..18].copy_from_slice(&((page_size >> 16 | page_size & 0xffff) as u16).to_be_bytes());
    page[18..24].copy_from_slice(&[1, 1, reserved, 64, 32, 32]);
    for (at, number) in [(27, 1), (31, 1), (47, 4), (59, 1), (95, 1), (100, 13)] {
        page[at] = number;
    }
    page[105..107].copy_from_slice(&((page_size - usize::from(reserved)) as u16).to_be_bytes());
    page
}

fn content(raw: &rusqlite::Connection) -> Content {
    let rows = |sql: &str| -> rusqlite::Result<u32> {
        let mut statement = raw.prepare_cached(sql)?;
        let mut rows = statement.query([])?;
        let mut sum = 0;
        while let Some(row) = rows.next()? {
            for n in 0..row.as_ref().column_count() {
                let (kind, number, bytes) = match row.get_ref(n)? {
                    ValueRef::Null => (0, 0, &[][..]),
                    ValueRef::Integer(integer) => (1, integer as u64, &[][..]),
                    ValueRef::Real(real) => (2, real.to_bits(), &[][..]),
                    ValueRef::Text(text) => (3, text.len() as u64, text),
                    ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
                };
                sum = crc32c::crc32c_append(crc32c::crc32c_append(sum, &[kind]), &number.to_be_bytes());
                sum = crc32c::crc32c_append(sum, bytes);
            }
        }
        Ok(sum)
    };
    let mut names = raw.prepare_cached("SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0").unwrap();
    let names: Vec<String> = names.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
    let table = |name: String| {
        let sum = rows(&format!("SELECT rowid, * FROM \"{name}\" NOT INDEXED"));
        let sum = sum.or_else(|_| rows(&format!("SELECT * FROM \"{name}\""))).unwrap();
        (name, sum)
    };
    let schema = rows("SELECT rowid, type, name, tbl_name, sql FROM sqlite_schema").unwrap();
    names.into_iter().map(table).chain([("sqlite_schema".into(), schema)]).collect()
}

fn check(raw: &rusqlite::Connection, want: &Content) {
    let checked: String = raw.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
    assert_eq!(checked, "ok");
    assert_eq!(content(raw), *want);
}

/// Runs the steps, and then a whole VACUUM.
fn compare(shape: Shape, steps: &[Step]) {
    let directory = TempDir::new().unwrap();
    let mut vacuumed = Database::new(&directory, "vacuumed", shape);
    let mut twin = Database::new(&directory, "twin", shape);
    let mut reader = None;
    let mut want = twin.inspect(content);
    for step in steps {
        match *step {
            Step::Damage(ref damage, bytes) => {
                vacuum_damaged(vacuumed.writer(), damage, bytes);
                vacuumed.inspect(|raw| check(raw, &want));
            }
            Step::Write(sql, numbers) => {
                let sql = complete(sql, numbers);
                assert_eq!(vacuumed.run(&sql), twin.run(&sql), "{sql}");
                want = twin.inspect(content);
                vacuumed.inspect(|raw| check(raw, &want));
            }
            Step::Vacuum { parts, bytes, packs, touches } => {
                let mut part = Vacuum { from: None, bytes, packs };
                for n in 0..parts {
                    part.from = vacuumed.writer().vacuum(&part).unwrap().expect("SQLite isn't needed").next;
                    vacuumed.inspect(|raw| check(raw, &want));
                    if touches {
                        let sql = TOUCHES[n % TOUCHES.len()];
                        assert_eq!(vacuumed.run(sql), twin.run(sql), "{sql}");
                        want = twin.inspect(content);
                        vacuumed.inspect(|raw| check(raw, &want));
                    }
                    if part.from.is_none() {
                        break;
                    }
                }
            }
            Step::Read => {
                close(reader.take());
                let other = Connection::open(&vacuumed.path, VFS, Role::Reader).unwrap();
                other.inspect(|raw| raw.execute_batch("BEGIN").unwrap());
                other.inspect(|raw| check(raw, &want));
                reader = Some((other, want.clone()));
            }
            Step::Checkpoint => vacuumed.inspect(|raw| {
                raw.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap();
            }),
            Step::Reopen => {
                close(reader.take());
                vacuumed.open();
                vacuumed.inspect(|raw| check(raw, &want));
            }
        }
    }
    close(reader.take());

    let last = super::vacuum(vacuumed.writer(), 64 << 10, |_| {});
    vacuumed.inspect(|raw| check(raw, &want));
    if shape.has_virtual_tables {
        vacuumed.run("INSERT INTO f(f) VALUES ('integrity-check')");
        vacuumed.run("INSERT INTO h(h) VALUES ('integrity-check')");
    }
    let pages = vacuumed.pages();
    assert_eq!((last.free, last.pages), (0, pages));
    vacuumed.inspect(|raw| raw.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap());
    assert_eq!(std::fs::metadata(&vacuumed.path).unwrap().len(), u64::from(pages) * shape.page_size as u64);
    vacuumed.open();
    vacuumed.inspect(|raw| check(raw, &want));
    twin.inspect(|raw| raw.execute_batch("VACUUM").unwrap());
    // The tolerance is large, because in so small a database a few half-full pages make a big difference.
    let least = twin.pages();
    assert!(pages <= least + least / 4 + 10, "{pages} pages, and {least} after SQLite's own VACUUM");
}

/// Runs parts of a VACUUM in a damaged database. The VACUUM may refuse, or produce any result, but it must terminate.
fn vacuum_damaged(writer: &mut Writer, damage: &[(u32, u32, u8)], bytes: u32) {
    writer.internal("BEGIN IMMEDIATE").unwrap();
    let count: u32 =
        writer.connection().inspect(|raw| raw.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap());
    let mut page = Box::new([0; rusqlite::PAGE_BYTES_MAX]);
    for (number, at, value) in damage {
        // Don't damage the file header before the fields of the freelist, or SQLite would refuse the whole file.
        let first = if number % count == 0 { 32 } else { 0 };
        let number = 1 + number % count;
        if number != rusqlite::locked_page(&writer.connection.raw) {
            let size = rusqlite::read_page(&writer.connection.raw, number, &mut page).unwrap();
            page[first + *at as usize % (size - first)] = *value;
            rusqlite::write_page(&writer.connection.raw, number, &page[..size]).unwrap();
        }
    }
    let mut part = Vacuum { from: None, bytes, packs: true };
    for _ in 0..20 {
        // If the schema is damaged, SQLite itself may refuse it.
        let Ok((Vacuumed { next: Some(next), .. }, _)) = writer.vacuum_part(&part) else { break };
        part.from = Some(next);
    }
    writer.internal("ROLLBACK").unwrap();
}

/// Checks that a reader still sees its old state, and that it can read the new state once its transaction has ended.
fn close(reader: Option<(Connection, Content)>) {
    let Some((reader, want)) = reader else { return };
    reader.inspect(|raw| {
        check(raw, &want);
        raw.execute_batch("COMMIT").unwrap();
        content(raw);
    });
}

fn complete(sql: &str, Numbers { a, rows, length }: Numbers) -> String {
    let text = format!("printf('%.*c', n * 31 % {length}, 'k')");
    sql.replace("#k", &format!("((n * 7919 + {a}) % 5003 || {text})"))
        .replace("#p", &format!("({text} || n)"))
        .replace("#a", &a.to_string())
        .replace("#n", &rows.to_string())
        .replace("#d", &(a % 4).to_string())
}

fn run(shape: impl Strategy<Value = Shape>, cases: u32) {
    let config = Config { cases, failure_persistence: None, max_shrink_iters: 2_000, ..Config::default() };
    let result = TestRunner::new(config).run(&(shape, vec(step(), 3..24)), |(shape, steps)| {
        compare(shape, &steps);
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
}

const SMALL: &[usize] = &[512];
const OTHERS: &[usize] = &[1024, 4096, 65_536];

#[test]
fn parts_change_no_row() {
    run(shape(SMALL, false), 40);
    run(shape(OTHERS, true), 5);
}

/// The test moves the lock-byte page closer to the beginning of the file. That setting applies to all files of a
/// process, so the test runs in a process of its own.
#[test]
fn the_locked_page_stays_empty() {
    const IS_CHILD: &str = "RQLITE_TEST_LOCKED_PAGE";
    if env::var_os(IS_CHILD).is_none() {
        let name = concat!(module_path!(), "::the_locked_page_stays_empty").split_once("::").unwrap().1;
        let mut child = Command::new(env::current_exe().unwrap());
        let output = child.args([name, "--exact", "--nocapture"]).env(IS_CHILD, "1").output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
        return;
    }
    // SAFETY: SQLite has no open file yet.
    unsafe { rusqlite::ffi::sqlite3_test_control(rusqlite::ffi::SQLITE_TESTCTRL_PENDING_BYTE, 1_u32 << 16) };
    run(shape(SMALL, false), 20);
    run(shape(OTHERS, false), 4);
}

/// Runs for some minutes, or for as many seconds as `VACUUM_SECONDS` says.
#[test]
#[ignore = "takes some minutes: `cargo xtask ci vacuum` runs it"]
fn parts_change_no_row_for_long() {
    let seconds = env::var("VACUUM_SECONDS").map_or(300, |seconds| seconds.parse().expect("a number of seconds"));
    let began = Instant::now();
    let mut n = 0;
    while began.elapsed() < Duration::from_secs(seconds) {
        n += 1;
        match n % 4 {
            0 => run(shape(SMALL, true), 50),
            1 => run(shape(OTHERS, n % 8 == 1), 50),
            _ => run(shape(SMALL, false), 200),
        }
    }
}
