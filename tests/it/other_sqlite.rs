//! Database files that another version of SQLite has written. Indexes and stored columns that the other version
//! computed differently are rebuilt, however the file is loaded. Files with real damage are still refused.

use std::fs;

use harness::cluster::Cluster;
use harness::node::{Answer, Node, get, write_config};
use harness::programs;
use harness::wait::eventually;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, ffi};
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::system_sqlite;

/// This SQLite rounds 2.675 to 2.67, because the nearest floating-point number is a little smaller. SQLite 3.40 gives
/// 2.68.
const ITEMS: &str = "CREATE TABLE item(id INTEGER PRIMARY KEY, price REAL, note TEXT);
    INSERT INTO item(price) VALUES(2.675), (0.1 + 0.2), (7);";

const CENTS: &str = "CREATE INDEX cents ON item(round(price, 2));";
const BY_CENTS: &str = "SELECT id FROM item INDEXED BY cents WHERE round(price, 2) = 2.67";

/// Returns a file in which `sql` was run by a SQLite that computes like 3.40: it rounds up, and writes numbers with 15
/// digits.
fn older(sql: &str) -> Vec<u8> {
    const SQLITE_TESTCTRL_FP_DIGITS: i32 = 36;
    let directory = tempdir().unwrap();
    let path = directory.path().join("older.sqlite");
    let connection = Connection::open(&path).unwrap();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    connection
        .create_scalar_function("round", 2, flags, |at| Ok((at.get::<f64>(0)? * 100.0 + 0.01).round() / 100.0))
        .unwrap();
    connection.create_scalar_function("date", 1, flags, |_| Ok("2020-01-01")).unwrap();
    connection.create_scalar_function("own", 1, flags, |_| Ok(1)).unwrap();
    // SAFETY: the connection is open, and this setting takes a number and a pointer that may be null.
    unsafe {
        ffi::sqlite3_test_control(SQLITE_TESTCTRL_FP_DIGITS, connection.handle(), 15, std::ptr::null_mut::<i32>())
    };
    connection
        .execute_batch(&format!("PRAGMA synchronous=OFF; {sql}"))
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
    drop(connection);
    fs::read(path).unwrap()
}

/// Returns the only warning of an answer.
#[track_caller]
fn warning(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.text());
    let warnings = warnings(answer);
    assert_eq!(warnings.len(), 1, "{}", answer.text());
    warnings[0].clone()
}

/// Returns the warnings of a load, except the warning about the unknown function `own`, which no load can fix.
fn warnings(answer: &Answer) -> Vec<String> {
    let warnings: Vec<String> = serde_json::from_value(answer.json()["warnings"].clone()).unwrap_or_default();
    warnings.into_iter().filter(|warning| !warning.ends_with("will fail: own")).collect()
}

#[test]
fn what_differs_by_version_is_rebuilt() {
    let node = Node::started(&[]);
    let index = "rebuilt index i of table item,";
    for (sql, said, query, want) in [
        ("CREATE INDEX i ON item(round(price, 2))", index, "item INDEXED BY i WHERE round(price, 2) = 2.67", 1),
        ("PRAGMA journal_mode=WAL; CREATE INDEX i ON item(price || '')", index, "item WHERE price || '' = '0.3'", 0),
        ("CREATE INDEX i ON item(id) WHERE round(price, 2) = 2.67", index, "item WHERE round(price, 2) = 2.67", 1),
        // A surplus entry in a partial index.
        ("CREATE INDEX i ON item(id) WHERE round(price, 2) = 2.68", index, "item WHERE round(price, 2) = 2.68", 0),
        ("ALTER TABLE item ADD v TEXT AS (price); CREATE INDEX i ON item(v)", index, "item WHERE v = '0.3'", 0),
        (
            "CREATE TABLE o(a CHECK(own(a))); CREATE INDEX o1 ON o(own(a)); INSERT INTO o VALUES(1);
             CREATE UNIQUE INDEX i ON item(round(price, 2))",
            index,
            "item WHERE round(price, 2) = 2.67",
            1,
        ),
        (
            "CREATE TABLE s(k PRIMARY KEY, price, cents AS (round(price, 2)) STORED UNIQUE, note) WITHOUT ROWID;
             INSERT INTO s(k, price) SELECT id, price FROM item; CREATE TRIGGER t AFTER UPDATE ON s BEGIN DELETE FROM s; END",
            "rebuilt the stored generated columns of table s,",
            "s WHERE cents = 2.67",
            1,
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f SELECT price FROM item",
            "rebuilt the full-text index of table f,",
            "f('30000000000000004')",
            1,
        ),
        (
            "CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f SELECT price FROM item",
            "rebuilt the full-text index of table f,",
            "f WHERE f MATCH '30000000000000004'",
            1,
        ),
    ] {
        let answer = node.post("/db/load", older(&format!("{ITEMS} {sql}")));
        assert!(warning(&answer).starts_with(said), "{sql}: {}", answer.text());
        assert_eq!(answer.json()["results"], json!([]));
        assert_eq!(node.query(&format!("SELECT count(*) FROM {query}")), [json!([want])], "{sql}");
        node.execute("UPDATE item SET price = price + 1");
        let again = node.post("/db/load", get(&node, "/db/backup").body);
        assert!(again.is_success() && warnings(&again).is_empty(), "{sql}: {}", again.text());
    }
    node.expect_log(index);

    // The values of stored generated columns count as data. They aren't recomputed unless an index depends on them.
    let stored = older("CREATE TABLE s(price, cents AS (round(price, 2)) STORED); INSERT INTO s VALUES(2.675)");
    assert_eq!(node.post("/db/load", stored).text(), r#"{"results":[]}"#);
    assert_eq!(node.query("SELECT cents FROM s"), [json!([2.68])]);
}

#[test]
fn rows_stay_if_a_constraint_computes_differently() {
    let node = Node::started(&[]);
    for (columns, said) in [
        (
            "a CHECK(a > 0) CHECK(round(a, 2) > 2.67)",
            "CHECK constraint round(a, 2) > 2.67 of table t fails for some rows",
        ),
        ("a CONSTRAINT past CHECK(a < date('now'))", "CHECK constraint past of table t can't be evaluated"),
        ("a, b NOT NULL AS (nullif(round(a, 2), 2.67))", "NULL value in t.b: "),
    ] {
        let mut file = older(&format!("CREATE TABLE t({columns}); INSERT INTO t VALUES(2.675), (2.675)"));
        for _ in 0..2 {
            let answer = node.post("/db/load", file);
            assert!(warning(&answer).starts_with(said), "{}", answer.text());
            assert_eq!(node.query("SELECT sum(a) FROM t"), [json!([5.35])]);
            file = get(&node, "/db/backup").body;
        }
    }
}

#[test]
fn a_number_with_a_zero_byte_stays_a_text() {
    let node = Node::started(&[]);
    let file = |value: &str| {
        older(&format!(
            "CREATE TABLE t(a); CREATE INDEX i ON t(a); INSERT INTO t VALUES('1' || char(0)), ('one'), ({value});
             PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a INT)' WHERE name = 't'"
        ))
    };
    assert_eq!(node.post("/db/load", file("'2'")).text(), "invalid SQLite data: TEXT value in t.a\n");
    let warning = warning(&node.post("/db/load", file("2")));
    assert_eq!(node.query("SELECT hex(a) FROM t WHERE rowid = 1"), [json!(["3100"])]);
    node.execute(warning.rsplit_once(": ").unwrap().1);
    assert_eq!(node.query("PRAGMA integrity_check"), [json!(["ok"])]);
}

#[test]
fn damage_and_what_cannot_be_rebuilt_are_refused() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE old(a)");
    let redefine =
        |sql: &str| format!("PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql = '{sql}' WHERE name = 'i'");
    for (sql, said) in [
        (
            "INSERT INTO item(price) VALUES(2.67); CREATE UNIQUE INDEX i ON item(round(price, 2))".into(),
            &["cannot rebuild index i of table item", "UNIQUE constraint failed", "REINDEX", "drop the index"][..],
        ),
        ("CREATE INDEX i ON item(date('now'))".into(), &["can't compute index i (non-deterministic", "drop the index"]),
        (
            "CREATE TABLE p(a, b AS (round(a, 2)) STORED UNIQUE); CREATE TABLE c(b REFERENCES p(b));
             INSERT INTO p VALUES(2.675); INSERT INTO c VALUES(2.68)"
                .into(),
            &["cannot rebuild the stored generated columns of table p", "FOREIGN KEY"],
        ),
        (
            format!("CREATE INDEX i ON item(note); {}", redefine("CREATE INDEX i ON item(price)")),
            &["row 1 missing from index i"],
        ),
        (
            format!("CREATE INDEX i ON item(id) WHERE id > 1; {}", redefine("CREATE INDEX i ON item(id) WHERE id > 2")),
            &["wrong # of entries in index i"],
        ),
        (
            format!("CREATE INDEX i ON item(abs(id)) WHERE id > 1; {}", redefine("CREATE INDEX i ON item(abs(id))")),
            &["wrong # of entries in index i"],
        ),
        (
            "CREATE TABLE t(a CHECK(round(a, 2) > 2.67), b TEXT CHECK(length(b) > 0)); PRAGMA ignore_check_constraints=ON;
             INSERT INTO t VALUES(2.675, '')"
                .into(),
            &["CHECK constraint failed in t"],
        ),
    ] {
        // Each file also has an index that can be rebuilt. That index must not hide the other problem.
        let answer = node.post("/db/load", older(&format!("{ITEMS} {CENTS} {sql}")));
        assert!(answer.status == 400 && said.iter().all(|part| answer.text().contains(part)), "{sql}: {}", answer.text());
        assert_eq!(node.query("SELECT name FROM sqlite_schema"), [json!(["old"])]);
    }
}

#[test]
fn boot_open_and_the_shell_say_what_was_rebuilt() {
    let directory = tempdir().unwrap();
    let node = Node::started(&[]);
    let file = older(&format!("{ITEMS} {CENTS}"));
    let path = directory.path().join("older.sqlite");
    assert!(warning(&node.post("/boot", &file)).starts_with("rebuilt index cents"));
    assert_eq!(node.query(BY_CENTS), [json!([1])]);

    let opened = node.post("/db/open", &file);
    assert!(warning(&opened).starts_with("rebuilt index cents"));
    let at = opened.json()["at"].as_str().unwrap().to_string();
    assert_eq!(values(&node, &format!("at={at}")), json!([[1]]));

    fs::write(&path, &file).unwrap();
    for command in [".restore", ".boot", ".compare --file"] {
        let mut shell = std::process::Command::new(programs::rqlite());
        shell.args(["-p", node.port(), &format!("{command} {}", path.display())]);
        let output = shell.env("HOME", directory.path()).env_remove("RQLITE_HOST").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("Warning: rebuilt index cents"), "{command}: {said}");
    }
    assert!(fs::read(&path).unwrap() == file, "the user's file has changed");
}

#[test]
fn all_nodes_begin_with_the_rebuilt_backup() {
    let directory = tempdir().unwrap();
    fs::write(directory.path().join("backup.sqlite"), older(&format!("{ITEMS} {CENTS}"))).unwrap();
    let config = json!({"version": 1, "type": "file", "sub": {"dir": directory.path(), "name": "backup.sqlite"}});
    let cluster = Cluster::form_with(3, &["-auto-restore", &write_config(directory.path(), "restore.json", &config)]);
    for node in &cluster.nodes {
        eventually("the index finds its row", || values(node, "level=none") == json!([[1]]));
    }
}

/// The file is written by whichever version of `sqlite3` this machine has.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn a_file_of_stock_sqlite_is_sound_after_its_load() {
    let directory = tempdir().unwrap();
    let node = Node::started(&[]);
    let indexes =
        ["round(a, 2)", "a || ''", "printf('%.20f', a)", "quote(a)", "json_array(a)", "datetime(a * 1e5)", "t + 0"];
    let indexes = indexes.iter().enumerate().map(|(number, key)| format!("CREATE INDEX i{number} ON n({key});"));
    let script = format!(
        "CREATE TABLE n(a REAL, t TEXT); {}
         WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 3000)
         INSERT INTO n SELECT i / 200.0 + i % 2 / 7.0, i || '.12345678901234567890e-' || (i % 300) FROM s;
         CREATE VIRTUAL TABLE f USING fts5(a, tokenize=trigram); INSERT INTO f VALUES('ab' || char(0) || 'cdef');",
        indexes.collect::<String>()
    );
    let answer = node.post("/db/load", system_sqlite::create(&directory.path().join("stock.sqlite"), script));
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(node.query("PRAGMA integrity_check"), [json!(["ok"])]);
    node.execute("DELETE FROM n WHERE a > 1");
}

fn values(node: &Node, parameters: &str) -> Value {
    node.post(&format!("/db/query?{parameters}"), json!([BY_CENTS]).to_string()).json()["results"][0]["values"].clone()
}
