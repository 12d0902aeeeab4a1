//! To load a long SQL text, the text is first turned into a database file. This file may replace the database only if
//! the database is still empty (`docs/design/hazards.md#h24`).

use rqlite::db::command::{Limits, LoadContent};
use rqlite::db::load_text::{self, Context};
use rqlite::raft::machine::{Refusal, Response};
use rqlite::world::os;

use crate::node::{Node, executed, initialize, show};

/// Makes a database file with one table.
fn file(directory: &std::path::Path) -> std::path::PathBuf {
    let path = directory.join("built.sqlite");
    let connection = rusqlite::Connection::open(&path).unwrap();
    connection.execute_batch("CREATE TABLE built(a); INSERT INTO built VALUES(1)").unwrap();
    path
}

#[test]
fn a_database_that_was_written_to_meanwhile_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let built = file(directory.path());
    let mut node = Node::new();
    let since = node.machine().last_change_if_empty().unwrap().expect("a new database is empty");
    node.run("CREATE TABLE written(a)");
    assert_eq!(node.machine().last_change_if_empty().unwrap(), None);
    assert_eq!(node.load_if(&built, Some(since)), Response::Refused(Refusal::Changed));
    assert_eq!(node.value("SELECT group_concat(name) FROM sqlite_schema"), "written");

    // The database is empty again, but it has changed in between.
    node.run("DROP TABLE written");
    let later = node.machine().last_change_if_empty().unwrap().expect("nothing is left");
    assert!(later > since);
    assert_eq!(node.load_if(&built, Some(since)), Response::Refused(Refusal::Changed));
    assert_eq!(node.load_if(&built, Some(later)), Response::Done);
    assert_eq!(node.value("SELECT group_concat(name) FROM sqlite_schema"), "built");
    node.restart();
    assert_eq!(node.value("SELECT group_concat(name) FROM sqlite_schema"), "built");
}

/// A file that was built from SQL text still counts as a load of text. Unlike the load of a database file, it doesn't
/// change the replicated setting for foreign keys.
#[test]
fn foreign_keys_stay_as_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let built = file(directory.path());
    let mut node = Node::new();
    node.run("PRAGMA foreign_keys=ON");
    assert_eq!(node.machine().last_change_if_empty().unwrap(), Some(0), "the setting counts as content");
    assert_eq!(node.load_if(&built, Some(0)), Response::Done);
    assert!(node.machine().applied().foreign_keys);
    node.load(&built);
    assert!(!node.machine().applied().foreign_keys);
}

#[test]
fn what_a_new_file_would_not_have_is_not_empty() {
    let mut node = Node::new();
    node.run("PRAGMA user_version=7");
    assert_eq!(node.machine().last_change_if_empty().unwrap(), None);
    node.run("PRAGMA user_version=0");
    assert!(node.machine().last_change_if_empty().unwrap().is_some());
    node.run("PRAGMA application_id=7");
    assert_eq!(node.machine().last_change_if_empty().unwrap(), None);
}

/// Loads a text, and returns the answer as [`show`] prints it.
fn load(node: &mut Node, text: &str) -> String {
    show(&executed(node.try_load(text.to_owned().into(), LoadContent::Sql, None).unwrap()))
}

/// Exports of Cloudflare D1 begin with `PRAGMA defer_foreign_keys`. SQLite resets that pragma when it reads the schema
/// outside of a transaction, which a node does after a restart.
#[test]
fn deferred_foreign_keys_hold_for_a_text_whatever_the_node_did_before() {
    let text = "PRAGMA defer_foreign_keys=TRUE;
        CREATE TABLE books(id INTEGER PRIMARY KEY, writer REFERENCES writers(id));
        CREATE TABLE writers(id INTEGER PRIMARY KEY);
        INSERT INTO books VALUES(1, 5);
        INSERT INTO writers VALUES(5);";
    for restarts in [false, true] {
        let mut node = Node::new();
        node.run("PRAGMA foreign_keys=1");
        node.run("CREATE TABLE old(a)");
        if restarts {
            node.checkpoint();
            node.restart();
        }
        assert_eq!(load(&mut node, text), "5/1", "restarts: {restarts}");
        assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), "3");
    }
}

#[test]
fn a_text_that_fails_leaves_nothing_behind() {
    let mut node = Node::new();
    let text = "PRAGMA user_version=7; PRAGMA application_id=8; CREATE TABLE t(v); INSERT INTO nowhere VALUES (1);";
    assert_eq!(load(&mut node, text), "no such table: nowhere");
    assert_eq!(node.value("SELECT user_version FROM pragma_user_version"), "0");
    assert_eq!(node.value("SELECT application_id FROM pragma_application_id"), "0");
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), "0");
}

#[test]
fn a_text_can_turn_foreign_keys_off_for_itself() {
    let mut node = Node::new();
    node.run("PRAGMA foreign_keys=1");
    let text = |value| {
        format!("PRAGMA foreign_keys={value}; BEGIN; CREATE TABLE c(p REFERENCES p(id)); CREATE TABLE p(id INTEGER PRIMARY KEY);
            INSERT INTO c VALUES (1); DROP TABLE c; DROP TABLE p; COMMIT;")
    };
    assert_eq!(load(&mut node, &text("ON")), "FOREIGN KEY constraint failed");
    assert!(!load(&mut node, &text("OFF")).contains("failed"));
    node.run("CREATE TABLE p(id INTEGER PRIMARY KEY)");
    node.run("CREATE TABLE c(p REFERENCES p(id))");
    assert_eq!(node.run("INSERT INTO c VALUES (1)"), "FOREIGN KEY constraint failed");
}

/// Both the text of a statement and its prepared form take memory, which a small node may not have.
#[test]
fn the_length_of_a_statement_is_limited() {
    initialize();
    let world = os::world();
    let directory = tempfile::tempdir().unwrap();
    let load = |name: &str, length: usize, end: &str| {
        let text = format!("CREATE TABLE t(v); INSERT INTO t VALUES('{}{end}", "a".repeat(length));
        let path = directory.path().join(name);
        std::fs::write(&path, &text).unwrap();
        let limits = Limits { statement_bytes: 16 << 20, ..Limits::default() };
        let context = Context { foreign_keys: false, time_ms: 0, seed: [0; 16], limits };
        let target = directory.path().join(format!("{name}.sqlite"));
        show(&load_text::build(&*world.disk, &path, text.len() as u64, &target, &context).unwrap())
    };
    let refused = "the SQL text has a statement of more than 8 MiB";
    assert_eq!(load("short", 8_000_000, "'); SELECT 1;"), "1/1");
    assert_eq!(load("long", 8_500_000, "'); SELECT 1;"), refused);
    assert_eq!(load("endless", 20_000_000, ""), refused);
}

/// A dump creates virtual tables by inserting rows into `sqlite_schema`. FTS4 reports its index as malformed if a row
/// of the content table is missing from it. But SQLite allows that state, and a database file with such a table can be
/// loaded too.
#[test]
fn rows_outside_a_full_text_index_can_be_loaded() {
    let mut node = Node::new();
    let text = "PRAGMA writable_schema=ON;
        CREATE TABLE t(a);
        INSERT INTO t VALUES('hello');
        INSERT INTO sqlite_schema VALUES('table', 'f', 'f', 0, 'CREATE VIRTUAL TABLE f USING fts4(a, content=''t'')');
        CREATE TABLE f_segments(blockid INTEGER PRIMARY KEY, block BLOB);
        CREATE TABLE f_segdir(level INTEGER, idx INTEGER, start_block INTEGER, leaves_end_block INTEGER,
            end_block INTEGER, root BLOB, PRIMARY KEY(level, idx));
        CREATE TABLE f_docsize(docid INTEGER PRIMARY KEY, size BLOB);
        CREATE TABLE f_stat(id INTEGER PRIMARY KEY, value BLOB);
        PRAGMA writable_schema=OFF;";
    let answer = load(&mut node, text);
    assert!(!answer.contains("malformed"), "{answer}");
    assert_eq!(node.value("SELECT count(*) FROM f"), "1");
}

#[test]
fn a_text_cannot_damage_the_schema() {
    let mut node = Node::new();
    let text = "CREATE TABLE a(x); PRAGMA writable_schema=ON;
        INSERT INTO sqlite_schema SELECT type, 'b', 'b', rootpage, 'CREATE TABLE b(x)' FROM sqlite_schema;";
    let answer = load(&mut node, text);
    assert!(answer.contains("2nd reference to page"), "{answer}");
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), "0");
}

/// Otherwise later requests on this node could write to `sqlite_schema`, until the node restarts.
#[test]
fn the_schema_is_writable_only_during_a_load() {
    let mut node = Node::new();
    assert_eq!(load(&mut node, "PRAGMA writable_schema=ON; INSERT INTO nowhere VALUES(1);"), "no such table: nowhere");
    let write = "INSERT INTO sqlite_schema VALUES('view', 'v', 'v', 0, 'CREATE VIEW v AS SELECT 1')";
    let answer = node.run(write);
    assert!(answer.contains("may not be modified"), "{answer}");
}
