//! Change data capture: which row changes are recorded when entries are applied (`src/db/writes/capture.rs`,
//! `src/db/changes`).

use rqlite::db::changes::{Change, Kind, Operation, Position};
use rqlite::db::command::{self, Capture, Command, Limits, LoadContent, Settings};
use rqlite::raft::machine::Response;

use crate::node::{Node, assert_equal, limited, request, transaction};

const SCHEMA: &[&str] = &[
    "CREATE TABLE t(id INTEGER PRIMARY KEY, v UNIQUE, twice AS (id * 2))",
    "CREATE TABLE child(id INTEGER PRIMARY KEY, t REFERENCES t(id) ON DELETE CASCADE)",
    "CREATE TABLE pairs(k TEXT PRIMARY KEY, v) WITHOUT ROWID",
    "CREATE TABLE old(v)",
    "CREATE TRIGGER before BEFORE UPDATE ON t BEGIN INSERT INTO old VALUES (old.v); END",
    "INSERT INTO t VALUES (1, 'one'), (2, 'two')",
    "INSERT INTO child VALUES (7, 1)",
];

fn capture(on: bool) -> Command {
    Command { kind: Some(command::Kind::Capture(Capture { on })), ..Command::default() }
}

fn settings(settings: Settings) -> Command {
    Command { kind: Some(command::Kind::Settings(settings)), ..Command::default() }
}

fn node() -> Node {
    let mut node = Node::new();
    node.apply(settings(Settings { foreign_keys_default: Some(true), ..Settings::default() }));
    node.apply(capture(true));
    node.apply(request(SCHEMA));
    node
}

/// Returns all changes from the number `from` on.
fn changes(node: &mut Node, from: u64) -> Vec<Change> {
    let mut reader = node.machine().changes().expect("changes are recorded");
    let mut position = reader.find(from).unwrap();
    std::iter::from_fn(|| reader.next(&mut position).unwrap()).collect()
}

/// Shows a change with the number of its transaction, such as `0 INSERT t 1 (1,one)`.
fn show(change: &Change) -> String {
    let row = |values: &Vec<rqlite::db::changes::Value>| {
        let value = |value: &rqlite::db::changes::Value| match &value.kind {
            Some(Kind::Integer(integer)) => integer.to_string(),
            Some(Kind::Real(real)) => real.to_string(),
            Some(Kind::Text(bytes) | Kind::Blob(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            None => "NULL".into(),
        };
        format!("({})", values.iter().map(value).collect::<Vec<_>>().join(","))
    };
    let Change { transaction, table, before, after, old_row, new_row, .. } = change;
    match change.operation() {
        Operation::Insert => format!("{transaction} INSERT {table} {new_row} {}", row(after)),
        Operation::Delete => format!("{transaction} DELETE {table} {old_row} {}", row(before)),
        Operation::Update => format!("{transaction} UPDATE {table} {old_row} {new_row} {}{}", row(before), row(after)),
    }
}

#[test]
fn what_requests_change() {
    check(
        request(&["INSERT INTO t VALUES (3, x'61')", "INSERT INTO t VALUES (4, 1.5), (5, NULL)"]),
        &["0 INSERT t 3 (3,a)", "1 INSERT t 4 (4,1.5)", "1 INSERT t 5 (5,NULL)"],
    );
    check(
        transaction(&["INSERT INTO pairs VALUES ('k', 1)", "UPDATE pairs SET v = 2"]),
        &["0 INSERT pairs 0 (k,1)", "0 UPDATE pairs 0 0 (k,1)(k,2)"],
    );
    // Changes that triggers and foreign key actions make are recorded too.
    check(
        request(&["UPDATE t SET id = 3 WHERE id = 2", "DELETE FROM t WHERE id = 1"]),
        &["0 INSERT old 1 (two)", "0 UPDATE t 2 3 (2,two)(3,two)", "1 DELETE t 1 (1,one)", "1 DELETE child 7 (7,1)"],
    );
    check(request(&["DELETE FROM t"]), &["0 DELETE t 1 (1,one)", "0 DELETE child 7 (7,1)", "0 DELETE t 2 (2,two)"]);
    check(request(&["REPLACE INTO t VALUES (3, 'two')"]), &["0 DELETE t 2 (2,two)", "0 INSERT t 3 (3,two)"]);
    // The changes that a statement made before its error are rolled back, unless the statement has `OR FAIL`.
    check(
        request(&["INSERT INTO t VALUES (3, 3), (4, 'one')", "INSERT INTO t VALUES (5, 5)"]),
        &["0 INSERT t 5 (5,5)"],
    );
    check(request(&["INSERT OR FAIL INTO t VALUES (3, 3), (4, 'one')"]), &["0 INSERT t 3 (3,3)"]);
    check(transaction(&["INSERT INTO t VALUES (3, 3)", "INSERT INTO t VALUES (4, 'one')"]), &[]);
    check(
        request(&[
            "BEGIN",
            "INSERT INTO t VALUES (3, 3)",
            "INSERT INTO t VALUES (4, 4), (5, 'one')",
            "INSERT OR FAIL INTO t VALUES (6, 6), (7, 'one')",
            "COMMIT",
            "DELETE FROM t WHERE id = 3",
        ]),
        &["0 INSERT t 3 (3,3)", "0 INSERT t 6 (6,6)", "1 DELETE t 3 (3,3)"],
    );
    check(
        request(&["BEGIN", "INSERT INTO t VALUES (3, 3)", "ROLLBACK", "INSERT INTO t VALUES (4, 4)"]),
        &["0 INSERT t 4 (4,4)"],
    );
    check(request(&["BEGIN", "INSERT INTO t VALUES (3, 3)"]), &[]);
    // Savepoints, also with names in another case, and with the same name twice.
    check(
        request(&[
            "SAVEPOINT a",
            "INSERT INTO old VALUES (1)",
            "SAVEPOINT b",
            "INSERT INTO old VALUES (2)",
            "SAVEPOINT B",
            "INSERT INTO old VALUES (3)",
            "ROLLBACK TO b",
            "INSERT INTO old VALUES (4)",
            "RELEASE b",
            "ROLLBACK TO \"b\"",
            "INSERT INTO old VALUES (5)",
            "RELEASE a",
            "INSERT INTO old VALUES (6)",
        ]),
        &["0 INSERT old 1 (1)", "0 INSERT old 2 (5)", "1 INSERT old 3 (6)"],
    );
    // Changes of the schema aren't recorded, but each change has the columns that the table had at that time.
    check(
        request(&[
            "ALTER TABLE old ADD COLUMN w DEFAULT 9",
            "INSERT INTO old(v) VALUES (1)",
            "ALTER TABLE old DROP COLUMN v",
            "UPDATE old SET w = 8",
            "CREATE TABLE copy AS SELECT * FROM old",
            "DROP TABLE copy",
        ]),
        &["0 INSERT old 1 (1,9)", "1 UPDATE old 1 1 (9)(8)"],
    );
    check(request(&["ANALYZE", "VACUUM", "PRAGMA user_version=3", "SELECT 1"]), &[]);

    #[track_caller]
    fn check(command: Command, want: &[&str]) {
        let mut node = node();
        let before = node.machine().applied().changes;
        node.apply(command);
        let found = changes(&mut node, before);
        assert_eq!(found.iter().map(show).collect::<Vec<_>>(), want);
        assert_eq!(
            found.iter().map(|change| change.number).collect::<Vec<_>>(),
            (before..).take(want.len()).collect::<Vec<_>>()
        );
        assert_eq!(node.machine().applied().changes, before + want.len() as u64);
    }
}

/// Entries that are applied together share a transaction, and some of them are rolled back and run again. A node that
/// restarts applies them one by one. The recorded changes must be the same in both cases.
#[test]
fn all_nodes_record_the_same() {
    let values = ["1", "2", "1", "3", "3", "4"];
    let commands = || {
        let inserts = values.iter().map(|value| format!("INSERT INTO t(v) VALUES ({value}), (10 + {value})"));
        inserts.map(|sql| request(&[&sql, "INSERT INTO old VALUES (0)"])).collect::<Vec<_>>()
    };
    let mut alone = node();
    let mut together = node();
    for command in commands() {
        alone.apply(command);
    }
    together.apply_together(commands());
    let expected = changes(&mut alone, 0);
    assert!(expected.len() > values.len());
    assert_eq!(changes(&mut together, 0), expected);
    assert_equal(&mut alone, &mut together);
    together.restart();
    assert_eq!(changes(&mut together, 0), expected);
    together.checkpoint();
    together.run("DELETE FROM old");
    alone.run("DELETE FROM old");
    together.restart();
    assert_eq!(changes(&mut together, 0), changes(&mut alone, 0));
    assert_equal(&mut alone, &mut together);
}

#[test]
fn a_loaded_text_changes_rows_and_a_loaded_database_does_not() {
    let mut node = node();
    let before = node.machine().applied().changes;
    let text = b"BEGIN; CREATE TABLE u(a); INSERT INTO u VALUES ('x'); COMMIT;".to_vec();
    assert!(matches!(node.try_load(text, LoadContent::Sql, None).unwrap(), Response::Executed(_)));
    assert_eq!(changes(&mut node, before).iter().map(show).collect::<Vec<_>>(), ["0 INSERT u 1 (x)"]);
    let file = node.file();
    assert_eq!(node.try_load(file, LoadContent::Database, None).unwrap(), Response::Done);
    node.run("INSERT INTO u VALUES ('y')");
    let found = changes(&mut node, before);
    assert_eq!(found.iter().map(show).collect::<Vec<_>>(), ["0 INSERT u 1 (x)", "0 INSERT u 2 (y)"]);
}

#[test]
fn changes_are_removed_when_they_are_delivered_or_no_longer_wanted() {
    let mut node = node();
    let files = |node: &Node| std::fs::read_dir(node.paths().changes()).unwrap().count();
    let big = "INSERT INTO old VALUES (randomblob(3000000))";
    for _ in 0..8 {
        node.run(big);
    }
    assert!(files(&node) > 2);
    let delivered = |number| settings(Settings { delivered: Some(number), ..Settings::default() });
    let all = node.machine().applied().changes;
    node.apply(delivered(all));
    assert_eq!(files(&node), 1);
    // The replay after this restart begins before the changes that were removed.
    node.restart();
    node.run("INSERT INTO old VALUES (1)");
    assert_eq!(changes(&mut node, all).iter().map(show).collect::<Vec<_>>(), ["0 INSERT old 9 (1)"]);
    node.apply(capture(false));
    assert_eq!(files(&node), 0);
    node.run("INSERT INTO old VALUES (2)");
    assert!(node.machine().changes().is_none());
    assert_eq!(node.machine().applied().changes, all + 1);
}

#[test]
fn the_oldest_changes_make_room_for_new_ones() {
    let mut node = node();
    node.machine().limit_changes(20 << 20);
    for _ in 0..12 {
        node.run("INSERT INTO old VALUES (zeroblob(3000000))");
    }
    let mut reader = node.machine().changes().unwrap();
    let mut position = reader.find(0).unwrap();
    let first = reader.next(&mut position).unwrap().unwrap();
    assert!(first.number > 0 && first.number < 10, "{first:?}");
    assert_ne!(position, Position::default());
}

/// SQLite decides whether `DELETE FROM t` reports each row when it prepares the statement. A statement that was cached
/// before the capture began must therefore be prepared again.
#[test]
fn a_statement_that_was_used_before_is_recorded_too() {
    let mut node = Node::new();
    node.apply(request(&["CREATE TABLE t(a)"]));
    for _ in 0..2 {
        node.apply(request(&["INSERT INTO t VALUES (1), (2)"]));
        node.apply(request(&["DELETE FROM t"]));
    }
    node.apply(request(&["INSERT INTO t VALUES (1), (2)"]));
    node.apply(capture(true));
    node.apply(request(&["DELETE FROM t"]));
    assert_eq!(changes(&mut node, 0).iter().map(show).collect::<Vec<_>>(), ["0 DELETE t 1 (1)", "0 DELETE t 2 (2)"]);
}

/// Recorded changes need disk space until they are delivered. A statement whose changes exceed the entry's limit on
/// disk space fails and changes nothing, even if the database itself hardly grows.
#[test]
fn changes_count_for_the_space_that_a_statement_may_take() {
    let mut node = node();
    node.apply(request(&[
        "CREATE TABLE wide(a, b)",
        "INSERT INTO wide VALUES (0, zeroblob(3000000)), (0, zeroblob(3000000))",
    ]));
    let before = node.machine().applied().changes;
    for sql in ["UPDATE wide SET a = 1", "UPDATE wide SET a = a", "UPDATE wide SET a = a WHERE rowid = 1"] {
        let limits = Limits { growth_bytes: 4 << 20, ..Limits::default() };
        let executed = node.apply(limited(&[sql], limits));
        assert_eq!(crate::node::show(&executed), "database or disk is full", "{sql}");
        assert_eq!(node.machine().applied().changes, before, "{sql}");
    }
    assert_eq!(node.value("SELECT sum(a) FROM wide"), "0");
}
