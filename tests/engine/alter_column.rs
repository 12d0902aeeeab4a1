//! libSQL's `ALTER TABLE t ALTER COLUMN a TO a <definition>`. Only Hrana streams have this statement, both in their log
//! entries and in their overlays.

use rqlite::db::command::{Command, Limits, StreamState};
use rqlite::db::entry;
use rqlite::db::overlay::{Overlay, Start, Stop};
use rqlite::db::read_memory::{self, ReadMemory};

use crate::client::{Client, step};
use crate::node::{Node, TIME_MS, assert_equal, request, show, with_reads};

const ALTER: &str = "ALTER TABLE t ALTER COLUMN";
const TEXT: &str = "SELECT sql FROM sqlite_schema WHERE name = 't'";

fn node(schema: &str) -> Node {
    let mut node = Node::new();
    assert!(node.run(schema).contains('/'), "{schema}");
    node
}

fn on_stream(sqls: &[&str]) -> Command {
    Command { stream: Some(StreamState::default()), ..with_reads(request(sqls)) }
}

fn run(node: &mut Node, sql: &str) -> String {
    show(&node.apply(on_stream(&[sql])))
}

#[test]
fn the_text_of_the_column_is_replaced() {
    check("(/*0*/ a INT /*1*/ NOT NULL /*2*/ , b)", "a TO a TEXT", "(/*0*/ a TEXT, b)");
    check("(b DEFAULT ',', a DECIMAL(1, 2), CHECK(b))", "A TO `A` -- c", "(b DEFAULT ',', `A`, CHECK(b))");
    check("(a, b)", "a TO a CHECK(t.a > b) REFERENCES p(id);", "(a CHECK(t.a > b) REFERENCES p(id), b)");
    check("(a INTEGER PRIMARY KEY)", "a TO a integer PRIMARY KEY CHECK(a)", "(a integer PRIMARY KEY CHECK(a))");
    check("(b, a AS (b + 1))", "a TO a AS (b+1) NOT NULL", "(b, a AS (b+1) NOT NULL)");
    check("(a)", "a TO a INT; ALTER TABLE main.T ALTER COLUMN a TO a REAL", "(a REAL)");
    // `SET NOT NULL` is SQLite's own form of `ALTER COLUMN`. Its result is an empty list of rows.
    let mut own = node("CREATE TABLE t(a)");
    assert_eq!(run(&mut own, &format!("{ALTER} a SET NOT NULL")), "[]");
    assert_eq!(own.value(TEXT), "CREATE TABLE t(a NOT NULL)");

    #[track_caller]
    fn check(columns: &str, change: &str, want: &str) {
        let mut node = node(&format!("CREATE TABLE t{columns}"));
        assert_eq!(run(&mut node, &format!("{ALTER} {change}")), "0/0");
        assert_eq!(node.value(TEXT), format!("CREATE TABLE t{want}"));
    }
}

#[test]
fn a_refused_change_leaves_nothing_behind() {
    let mut node = node(
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, u UNIQUE, a, n INT, g AS (1), s TEXT, \"check\");
         INSERT INTO t(n, s) VALUES (9007199254740993, 'a'), (1, 'B'); CREATE INDEX i ON t(n, s > 'Z');
         CREATE VIEW v AS SELECT 1 a; CREATE VIRTUAL TABLE f USING fts5(a)",
    );
    let before = node.content();
    let changes = [
        ("id TO id INTEGER PRIMARY KEY", "AUTOINCREMENT"),
        ("id TO id INT PRIMARY KEY AUTOINCREMENT", "AUTOINCREMENT"),
        ("u TO u", "UNIQUE"),
        ("a TO a UNIQUE", "UNIQUE"),
        ("a TO a AS (1)", "generated"),
        ("g TO g AS (1) STORED", "generated"),
        ("u TO u UNIQUE COLLATE NOCASE", "collation"),
        ("s TO s TEXT COLLATE NOCASE", "missing from index i"),
        ("a TO z", "RENAME"),
        ("z TO z", "no such column"),
        ("a TO", "incomplete input"),
        ("a TO a, z", "syntax error"),
        ("a TO a) --", "syntax error"),
        ("a TO a NOT", "syntax error"),
        ("\"check\" TO check(1)", "syntax error"),
        ("a TO a DEFAULT 'x", "unrecognized token"),
        ("a TO a DEFAULT (n)", "not constant"),
        ("a TO a COLLATE nothing_known", "no such collation"),
        ("a TO a CHECK(z)", "no such column"),
        ("a TO a CHECK(fts3_tokenizer('simple'))", "not authorized"),
        ("a TO a NOT NULL DEFAULT 1", "NULL value in t.a"),
        ("n TO n INT CHECK(n > 1)", "CHECK constraint failed"),
        ("n TO n TEXT", "NUMERIC value in t.n"),
        ("n TO n REAL", "would change a stored value"),
    ];
    let tables = [
        ("v", "view"),
        ("f", "virtual table"),
        ("f_data", "may not be altered"),
        ("sqlite_sequence", "may not be altered"),
        ("temp.t", "no such table"),
    ];
    let changes = changes.map(|(change, want)| (format!("{ALTER} {change}"), want));
    let tables = tables.map(|(table, want)| (format!("ALTER TABLE {table} ALTER COLUMN a TO a"), want));
    let mut client = Client::begin(&mut node);
    for (sql, want) in changes.iter().chain(&tables) {
        for answer in [run(&mut node, sql), client.run(sql)] {
            assert!(answer.contains(want), "{sql}: {answer}");
        }
    }
    assert!(client.run("DELETE FROM f_data").contains("may not be modified"));
    assert!(run(&mut node, "DELETE FROM sqlite_schema").contains("may not be modified"));
    assert_eq!(client.commit(&mut node), "committed");
    assert_eq!(node.content(), before);
}

#[test]
fn a_key_does_not_become_the_rowid() {
    let mut node = node("CREATE TABLE t(a INT, PRIMARY KEY(a))");
    assert!(run(&mut node, &format!("{ALTER} a TO a INTEGER")).contains("type of a PRIMARY KEY"));
}

#[test]
fn rows_from_before_the_column_keep_their_value() {
    for options in ["", "WITHOUT ROWID"] {
        let mut node = node(&format!(
            "CREATE TABLE t(id PRIMARY KEY) {options}; INSERT INTO t VALUES (1); ALTER TABLE t ADD a DEFAULT 4;
             CREATE INDEX i ON t(a); CREATE TRIGGER g AFTER UPDATE ON t BEGIN SELECT RAISE(ABORT, 'fired'); END"
        ));
        let alter = format!("{ALTER} a TO a DEFAULT 5");
        let sqls = ["INSERT INTO t(id) VALUES (2)", &alter, "SELECT changes(), total_changes()"];
        assert!(show(&node.apply(on_stream(&sqls))).ends_with("[1,1]"));
        run(&mut node, "INSERT INTO t(id) VALUES (3)");
        assert_eq!(run(&mut node, "SELECT a FROM t ORDER BY id"), "[4 4 5]");
        assert_eq!(run(&mut node, "UPDATE t SET a = 1"), "fired");
        assert_eq!(node.value("PRAGMA integrity_check"), "ok");
    }
}

#[test]
fn it_is_a_part_of_its_transaction() {
    let schema = "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE t(a, p REFERENCES p)";
    let (mut node, mut restarted) = (node(schema), node(schema));
    let mut client = Client::begin_with(&mut node, Some(StreamState { foreign_keys: true, ..StreamState::default() }));
    for sql in [
        "PRAGMA defer_foreign_keys=1",
        &format!("{ALTER} a TO a DEFAULT 1"),
        "INSERT INTO t(p) VALUES (7)",
        "SAVEPOINT s",
        &format!("{ALTER} a TO a DEFAULT 2"),
        "ROLLBACK TO s",
        "INSERT INTO t(p) VALUES (7)",
    ] {
        assert!(client.run(sql).len() <= 2, "{sql}");
    }
    assert!(client.overlay.has_deferred_violations());
    client.run("INSERT INTO p VALUES (7)");
    assert_eq!(client.run("SELECT a FROM t"), "[1 1]");
    let command = client.command();
    restarted.restart();
    node.apply(command.clone());
    restarted.apply(command);
    assert_eq!(node.value("SELECT sum(a) FROM t"), "2");
    assert_equal(&mut node, &mut restarted);
}

#[test]
fn it_waits_for_the_write_lock() {
    let mut node = node("CREATE TABLE t(a)");
    let start = Start { foreign_keys: false, stream: Some(StreamState::default()) };
    let memory = ReadMemory::new(read_memory::Limits::NONE, &node.world().host).share();
    let path = node.main_path();
    let snapshots = node.machine().current().snapshots().clone();
    let mut overlay = Overlay::open(&snapshots, &path, &node.scratch(), start, &memory).unwrap();
    let run = |overlay: &mut Overlay, sql: &str| {
        let ran = entry::scope(TIME_MS, &[3; 16], || overlay.run(0, &step(sql), &Limits::default()));
        ran.map(|(ran, _)| format!("{:?}", ran.result))
    };
    let alter = format!("{ALTER} a TO a INT");
    assert_eq!(run(&mut overlay, &alter), Err(Stop::WantsToWrite));
    assert!(run(&mut overlay, "RELEASE alter_column").unwrap().contains("no such savepoint"));
    overlay.allow_writes();
    assert!(run(&mut overlay, &alter).unwrap().starts_with("Write"));
}

#[test]
fn it_ends_a_shared_transaction() {
    let mut node = node("CREATE TABLE t(a)");
    let alter = format!("{ALTER} a TO a DEFAULT 2");
    let insert = "INSERT INTO t DEFAULT VALUES";
    node.apply_together([insert, &alter, insert].map(|sql| on_stream(&[sql])).into());
    assert_eq!(run(&mut node, "SELECT a FROM t"), "[NULL 2]");
}

#[test]
fn an_entry_without_a_stream_keeps_its_syntax_error() {
    assert_eq!(node("CREATE TABLE t(a)").run(&format!("{ALTER} a TO a INT")), "near \"TO\": syntax error");
}
