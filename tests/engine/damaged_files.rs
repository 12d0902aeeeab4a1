//! Our check of a database file finds the same damage as `PRAGMA integrity_check`, although it does no lookups in
//! indexes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use generator::random_sql::Random;
use harness::length::rounds;
use rqlite::db::check::{CheckError, check, check_on_lanes};
use rqlite::world::os;
use rusqlite::Connection;

use crate::node::initialize;

const PAGE: usize = 512;

/// Tables with every kind of key. Nothing in them depends on SQLite's version.
const PLAIN: &str = "
    CREATE TABLE a(id INTEGER PRIMARY KEY, n INT, r REAL, t TEXT COLLATE NOCASE, v, u UNIQUE, CHECK(n < 100));
    CREATE INDEX a1 ON a(n, r DESC); CREATE INDEX a2 ON a(t); CREATE INDEX a3 ON a(v, t COLLATE RTRIM);
    CREATE UNIQUE INDEX a4 ON a(t COLLATE BINARY, id) WHERE n > 3;
    INSERT INTO a WITH RECURSIVE s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 70)
      SELECT i * 3, i % 7, i % 9 / 2.0, char(65 + i % 5 + i % 2 * 32, 97 + i % 3),
             CASE i % 6 WHEN 0 THEN NULL WHEN 1 THEN i WHEN 2 THEN i / 3.0 WHEN 3 THEN 'é' || i WHEN 4 THEN zeroblob(i * 2) ELSE '' END,
             nullif(i * 37 % 71, i) FROM s;
    ALTER TABLE a ADD d REAL DEFAULT 2; CREATE INDEX a5 ON a(d);
    CREATE TABLE w(k TEXT COLLATE NOCASE, j INT, x UNIQUE, y NOT NULL, PRIMARY KEY(k DESC, j)) WITHOUT ROWID;
    CREATE INDEX w1 ON w(y, j);
    INSERT INTO w SELECT t, id, u, n FROM a;
    CREATE TABLE s(k TEXT PRIMARY KEY, n INT NOT NULL UNIQUE) STRICT; INSERT INTO s SELECT 'k' || id, id FROM a;
    DELETE FROM a WHERE id % 11 = 0;";

/// Indexes and columns whose values SQLite computes. Damage in them can't be distinguished from the results of another
/// version of SQLite, but the check must still report it.
const COMPUTED: &str = "
    CREATE INDEX c1 ON a(lower(t), r * 2); CREATE INDEX c2 ON w(x) WHERE abs(y) > 2;
    CREATE TABLE g(a, b AS (a + 1) UNIQUE, c TEXT AS (a || 'c') STORED, CHECK(abs(a) < 250)); CREATE INDEX g1 ON g(c);
    INSERT INTO g SELECT id FROM a;";

#[test]
fn the_check_finds_what_integrity_check_finds() {
    compare(0..1500);
}

#[test]
#[ignore = "takes TEST_SECONDS, or a minute: `cargo xtask ci vacuum` runs it"]
fn the_check_finds_what_integrity_check_finds_for_long() {
    compare(rounds(1500, 1500, Duration::from_secs(60)));
}

fn compare(seeds: impl Iterator<Item = u64>) {
    initialize();
    let world = os::world();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file.sqlite");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let on_lanes = || runtime.block_on(check_on_lanes(&world, &path, ()));
    let kinds = [("", ""), ("PRAGMA encoding='UTF-16be'; PRAGMA auto_vacuum=FULL;", ""), ("", COMPUTED)];
    let files = kinds.map(|(pragmas, more)| {
        let _ = fs::remove_file(&path);
        let sql = format!("PRAGMA page_size={PAGE}; {pragmas} PRAGMA synchronous=OFF; {PLAIN} {more}");
        Connection::open(&path).unwrap().execute_batch(&sql).unwrap();
        let findings = on_lanes().unwrap();
        assert!(!findings.needs_rebuild() && findings.warnings.is_empty(), "{findings:?}");
        (fs::read(&path).unwrap(), more.is_empty())
    });
    let mut seen = BTreeMap::<&str, u32>::new();
    let mut wrong = Vec::new();
    for seed in seeds {
        let (file, is_plain) = &files[seed as usize % files.len()];
        fs::write(&path, damaged(file.clone(), &mut Random::new(seed))).unwrap();
        let ours = on_lanes();
        if seed % 10 == 0 {
            assert_eq!(check(&*world.disk, &path).is_ok(), ours.is_ok(), "seed {seed}: on one thread");
        }
        let theirs = integrity_check(&path);
        let is_right = match &ours {
            Err(CheckError::Unreadable(_)) => false,
            // SQLite only counts the entries of a partial index, so our check may find damage in `a4` and `c2` that
            // SQLite misses.
            Err(CheckError::Invalid(why)) => theirs != "ok" || why.contains("index a4") || why.contains("index c2"),
            Ok(_) if theirs == "ok" => true,
            // The damage has changed the name of a collation or function in the schema. The check accepts an unknown
            // name, because an application may have defined it.
            Ok(_) if theirs.starts_with("no such collation") || theirs.starts_with("unknown function") => true,
            // Older versions of SQLite store a string that is a number up to a zero byte, so this is only a warning.
            Ok(findings) if theirs.starts_with("TEXT value in ") => !findings.warnings.is_empty(),
            Ok(findings) => !is_plain && (findings.needs_rebuild() || !findings.warnings.is_empty()),
        };
        if !is_right {
            wrong.push(format!("seed {seed}: SQLite says {theirs:?}, and the check {ours:?}"));
        }
        for complaint in ["ok", "missing from index", "values differ", "PRIMARY KEY order", "in database main"] {
            *seen.entry(complaint).or_default() += u32::from(theirs.contains(complaint));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(seen.values().all(|count| *count > 0), "{seen:?}");
}

/// Returns `file` with random damage. The damage is small, because the check of the file's structure already detects
/// most larger changes.
fn damaged(mut file: Vec<u8>, random: &mut Random) -> Vec<u8> {
    let mut page = || PAGE * (1 + random.below((file.len() / PAGE - 1) as u32) as usize);
    let start = page();
    let other = page();
    let number = |at: usize| usize::from(u16::from_be_bytes([file[at], file[at + 1]]));
    let pointers = start + if matches!(file[start], 2 | 5) { 12 } else { 8 };
    let cells = number(start + 3).clamp(2, 100) as u32;
    let pointer = pointers + 2 * random.below(cells - 1) as usize;
    // A byte near the beginning of a cell.
    let at = start + (number(pointer) + random.below(12) as usize) % PAGE;
    match random.below(10) {
        0 => file[pointer..pointer + 4].rotate_left(2),
        1 => file.copy_within(other..other + PAGE, start),
        2 => file[start + random.below(PAGE as u32) as usize] = random.below(256) as u8,
        // A letter in the other case is equal for NOCASE.
        3 => {
            let letter = (at..start + PAGE).find(|&at| file[at].is_ascii_alphabetic()).unwrap_or(at);
            file[letter] ^= 0x20;
        }
        4 | 5 => file[at] = random.below(14) as u8,
        6 | 7 => file[at] = file[at].wrapping_add(if random.percent(50) { 1 } else { 255 }),
        _ => file[at] ^= 1 << random.below(8),
    }
    file
}

fn integrity_check(path: &Path) -> String {
    let connection = Connection::open(path).unwrap();
    let statement = connection.prepare("PRAGMA integrity_check(1)");
    let answer = statement.and_then(|mut statement| statement.query_row([], |row| row.get(0)));
    answer.unwrap_or_else(|error| error.to_string())
}
