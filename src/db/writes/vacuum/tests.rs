mod random;

use std::cell::Cell;

use tempfile::TempDir;

use super::file::end_of;
use super::*;
use crate::semantics::rules::Rules;
use crate::testing::{self, initialize};

const SCHEMA: &str = "
    CREATE TABLE first(a);
    CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
    CREATE INDEX ta ON t(a);
    CREATE INDEX tba ON t(b, a);
    CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID;
    CREATE TABLE small(k PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE r(x, y);
    CREATE VIEW v AS SELECT * FROM r;
    CREATE TABLE empty(x UNIQUE);
    CREATE VIRTUAL TABLE f USING fts5(x);
    CREATE TABLE last(a UNIQUE);";

/// Inserts rows of many lengths in a scattered order. `?` stands for the number of the first row.
const ROWS: &str = "
    CREATE TEMP TABLE n AS WITH RECURSIVE n(n) AS (SELECT ? UNION ALL SELECT n + 1 FROM n WHERE n < ? + 1499) SELECT n, n * 7919 % 100003 m,
        CASE WHEN n % 97 = 0 THEN printf('%.*c', n * 31 % 9000, 'x') ELSE printf('%.*c', n * 31 % 90, 'y') END s FROM n;
    INSERT INTO first SELECT s FROM n;
    INSERT OR REPLACE INTO t SELECT m, s || m, n FROM n;
    INSERT OR REPLACE INTO w SELECT m || s, s FROM n;
    INSERT OR REPLACE INTO small SELECT m % 300 FROM n;
    INSERT INTO r SELECT s, m FROM n;
    INSERT INTO f SELECT m || ' ' || n FROM n WHERE n % 10 = 0;
    INSERT INTO last SELECT n FROM n;
    DROP TABLE n;";

const DELETES: &str = "
    DELETE FROM first;
    DELETE FROM t WHERE id % 5 > 0;
    DELETE FROM w WHERE length(v) % 3 > 0;
    DELETE FROM r WHERE rowid % 7 > 1;
    DELETE FROM f WHERE rowid % 2 = 0;";

pub(super) fn open(directory: &TempDir, name: &str, page_size: u32) -> Writer {
    initialize();
    let path = directory.path().join(name);
    let raw = rusqlite::Connection::open(&path).unwrap();
    raw.execute_batch(&format!("PRAGMA page_size={page_size}; CREATE TABLE zero(x)")).unwrap();
    drop(raw);
    testing::writer(&path)
}

fn run(writer: &mut Writer, sql: &str, first: u32) {
    writer.internal(&sql.replace('?', &first.to_string())).unwrap();
}

/// Runs a VACUUM in parts, with other work after each part.
fn vacuum(writer: &mut Writer, bytes: u32, mut between: impl FnMut(&mut Writer)) -> Vacuumed {
    let mut vacuumed = Vacuumed::default();
    for round in 0..4 {
        let mut part = Vacuum { from: None, bytes, packs: round == 0 };
        loop {
            vacuumed = writer.vacuum(&part).unwrap().expect("the database can be vacuumed in parts");
            part.from = vacuumed.next.clone();
            if part.from.is_none() {
                break;
            }
            between(writer);
        }
        if vacuumed.free == 0 {
            break;
        }
    }
    vacuumed
}

/// All rows of all tables with their rowids, after a check of the whole file.
fn content(writer: &Writer) -> Vec<String> {
    writer.connection().inspect(|raw| {
        let checked: String = raw.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
        assert_eq!(checked, "ok");
        raw.execute_batch("INSERT INTO f(f) VALUES ('integrity-check')").unwrap();
        let rows = |sql: &str| -> Option<Vec<String>> {
            let mut statement = raw.prepare(sql).ok()?;
            let columns = statement.column_count();
            let row = |row: &rusqlite::Row<'_>| {
                (0..columns).map(|n| Ok(format!("{:?}|", row.get_ref(n)?))).collect::<rusqlite::Result<String>>()
            };
            Some(statement.query_map([], row).unwrap().map(Result::unwrap).collect())
        };
        let tables = rows("SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY rowid").unwrap();
        let names = ["first", "t", "w", "small", "r", "empty", "f", "f_data", "f_idx", "f_content", "last"];
        let all = names.into_iter().flat_map(|name| {
            rows(&format!("SELECT rowid, * FROM {name}")).or_else(|| rows(&format!("SELECT * FROM {name}"))).unwrap()
        });
        tables.into_iter().chain(all).collect()
    })
}

fn pages(writer: &Writer) -> i64 {
    writer.connection.pragma("page_count").unwrap().unwrap()
}

#[test]
fn the_file_becomes_as_small_as_with_sqlite_s_own_vacuum() {
    for page_size in [512, 4096, 65_536] {
        let directory = TempDir::new().unwrap();
        let mut writer = open(&directory, "db", page_size);
        run(&mut writer, SCHEMA, 0);
        (0..4).for_each(|n| run(&mut writer, ROWS, n * 1500));
        run(&mut writer, DELETES, 0);
        let before = pages(&writer);
        let want = content(&writer);
        let vacuumed = vacuum(&mut writer, 16 << 10, |_| {});
        assert_eq!((vacuumed.free, i64::from(vacuumed.pages)), (0, pages(&writer)));
        assert_eq!(content(&writer), want);
        let after = pages(&writer);
        writer.internal("VACUUM").unwrap();
        let least = pages(&writer);
        assert!(after < before * 2 / 3 && after <= least + least / 20 + 8, "{before} pages, {after}, {least}");
    }
}

/// All nodes must produce the same file, even while some of them run an older version. If this test fails, your change
/// therefore needs a new format version (`docs/design/format-versions.md`), unless no release has a VACUUM in parts
/// yet.
#[test]
fn parts_write_the_same_bytes_as_in_earlier_versions() {
    let directory = TempDir::new().unwrap();
    let mut writer = open(&directory, "db", 1024);
    // Fill freed pages with zeros, as release 0.3.0 did.
    writer.follow(Rules { keeps_freed_pages: false, ..Rules::CURRENT }).unwrap();
    run(&mut writer, SCHEMA, 0);
    run(&mut writer, ROWS, 0);
    assert_eq!(checksum(&writer), 3_617_282_837, "SQLite itself makes another file, so all numbers here must change");
    run(&mut writer, DELETES, 0);
    let part = Vacuum { from: None, bytes: 200 << 10, packs: true };
    let vacuumed = writer.vacuum(&part).unwrap().unwrap();
    let after_one_part = checksum(&writer);
    assert_eq!((vacuumed.pages, vacuumed.free), (1053, 838));
    assert_eq!(vacuumed.next, Some(VacuumPlace { table: 7, path: vec![0, 0] }));
    vacuum(&mut writer, 16 << 10, |_| {});
    assert_eq!((after_one_part, checksum(&writer), pages(&writer)), (1_716_579_587, 1_711_782_254, 209));
}

/// Returns a checksum of all pages, without SQLite's counters in the first one.
fn checksum(writer: &Writer) -> u32 {
    let mut page = Box::new([0; rusqlite::PAGE_BYTES_MAX]);
    (1..=pages(writer) as u32).fold(0, |sum, number| {
        let size = rusqlite::read_page(&writer.connection.raw, number, &mut page).unwrap();
        if number == 1 {
            page[24..28].fill(0);
            page[92..100].fill(0);
        }
        crc32c::crc32c_append(sum, &page[..size])
    })
}

/// One inner page has more leaves below it than a part packs at once.
#[test]
fn all_leaves_below_a_page_are_packed() {
    let directory = TempDir::new().unwrap();
    let mut writer = open(&directory, "db", 4096);
    let rows = "CREATE TABLE t(id INTEGER PRIMARY KEY, a);
        INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 10000)
            SELECT n, printf('%.*c', 150, 'x') FROM n;
        DELETE FROM t WHERE id * 7919 % 100 < 55";
    writer.internal(rows).unwrap();
    vacuum(&mut writer, 400 << 10, |_| {});
    let after = pages(&writer);
    writer.internal("VACUUM").unwrap();
    let least = pages(&writer);
    assert!(after <= least + least / 20, "{after} pages, {least}");
}

#[test]
fn writes_between_the_parts_lose_nothing() {
    let directory = TempDir::new().unwrap();
    let mut writer = open(&directory, "a", 1024);
    let mut other = open(&directory, "b", 1024);
    let both = |writer: &mut Writer, other: &mut Writer, sql: &str, first: u32| {
        run(writer, sql, first);
        run(other, sql, first);
    };
    both(&mut writer, &mut other, SCHEMA, 0);
    (0..3).for_each(|n| both(&mut writer, &mut other, ROWS, n * 1500));
    both(&mut writer, &mut other, DELETES, 0);
    let parts = Cell::new(0);
    vacuum(&mut writer, 32 << 10, |writer| {
        parts.set(parts.get() + 1);
        match parts.get() % 40 {
            _ if parts.get() > 400 => {}
            7 => both(writer, &mut other, ROWS, 10_000 + parts.get() * 1500),
            17 => both(writer, &mut other, "DELETE FROM t WHERE id % 11 = 0; DELETE FROM w WHERE length(k) % 5 = 0", 0),
            27 => both(writer, &mut other, "CREATE TABLE IF NOT EXISTS more? AS SELECT * FROM t", parts.get()),
            37 => both(writer, &mut other, DELETES, 0),
            _ => {}
        }
    });
    assert!(parts.get() > 40, "{} parts", parts.get());
    assert_eq!(content(&writer), content(&other));
}

#[test]
fn a_damaged_file_is_left_alone_or_ends_the_vacuum() {
    let directory = TempDir::new().unwrap();
    let mut writer = open(&directory, "db", 512);
    run(&mut writer, SCHEMA, 0);
    run(&mut writer, ROWS, 0);
    run(&mut writer, DELETES, 0);
    let count = pages(&writer) as u32;
    let mut random = 1_u64;
    let mut below = |limit: u32| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) as u32 % limit
    };
    let mut refused = 0;
    for _ in 0..300 {
        writer.internal("BEGIN IMMEDIATE").unwrap();
        let mut page = Box::new([0; rusqlite::PAGE_BYTES_MAX]);
        for _ in 0..=below(4) {
            let number = 2 + below(count - 1);
            rusqlite::read_page(&writer.connection.raw, number, &mut page).unwrap();
            // Prefer the page's header, where damage has the largest effect.
            let at = if below(2) == 0 { below(16) } else { below(512) };
            page[at as usize] = below(256) as u8;
            rusqlite::write_page(&writer.connection.raw, number, &page[..512]).unwrap();
        }
        let part = Vacuum { from: None, bytes: u32::MAX, packs: true };
        refused += u32::from(matches!(writer.vacuum_part(&part), Err(Stop::Unfit)));
        writer.internal("ROLLBACK").unwrap();
    }
    assert!(refused > 30, "{refused}");
    content(&writer);
}

#[test]
fn a_database_in_auto_vacuum_mode_is_left_to_sqlite() {
    let directory = TempDir::new().unwrap();
    initialize();
    let path = directory.path().join("db");
    let raw = rusqlite::Connection::open(&path).unwrap();
    raw.execute_batch("PRAGMA auto_vacuum=INCREMENTAL; CREATE TABLE t(x)").unwrap();
    drop(raw);
    let mut writer = testing::writer(&path);
    assert_eq!(writer.vacuum(&Vacuum::default()).unwrap(), None);
    assert!(writer.connection.is_autocommit());
}

#[test]
fn the_page_that_sqlite_locks_is_never_the_last_one() {
    assert_eq!([8, 9, 10, 11].map(|used| end_of(used, 10)), [8, 9, 11, 12]);
}
