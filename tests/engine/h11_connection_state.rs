//! The state of a connection, and anything else that is specific to one node, must never get into the data
//! (`docs/design/hazards.md#h11`).

use rqlite::db::authorizer::Role;
use rqlite::db::connection::Connection;
use rqlite::db::execute::Executed;
use rqlite::db::value::StatementResult;

use crate::node::{Node, assert_equal, command, request, show, transaction};

/// Runs the `earlier` statements on two nodes, restarts one of them, and runs `entry` on both. Errors and content must
/// be equal. Returns the answer.
#[track_caller]
fn same_after_restart(earlier: &[&str], entry: &[&str], in_transaction: bool) -> String {
    let mut warm = Node::new();
    let mut cold = Node::new();
    for sql in earlier {
        assert_eq!(warm.run(sql), cold.run(sql));
    }
    cold.checkpoint();
    cold.restart();
    let command = command(entry, in_transaction);
    let answer = warm.apply(command.clone());
    let again = cold.apply(command);
    // The write counters belong to the connection and may differ (`docs/reference/http.md`), so only errors are
    // compared.
    let errors = |executed: &Executed| {
        let error = |result: &_| match result {
            StatementResult::Error(error) => Some(error.to_string()),
            _ => None,
        };
        (executed.results.iter().map(error).collect::<Vec<_>>(), executed.error.as_ref().map(ToString::to_string))
    };
    assert_eq!(errors(&answer), errors(&again));
    assert_equal(&mut warm, &mut cold);
    show(&answer)
}

const TABLES: &[&str] =
    &["CREATE TABLE t(id INTEGER PRIMARY KEY, v)", "CREATE TABLE seen(v)", "INSERT INTO t(v) VALUES (1), (2), (3)"];

/// Virtual tables prepare statements of their own when a connection first uses them. That must not affect which writes
/// share a transaction, because the number of segments in a full-text index would show the difference.
#[test]
fn the_first_use_of_a_virtual_table_is_like_any_other() {
    let earlier = [
        "CREATE VIRTUAL TABLE words USING fts4(text)",
        "CREATE VIRTUAL TABLE more USING fts5(text)",
        "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)",
        "INSERT INTO words VALUES ('one')",
        "SELECT * FROM boxes",
    ];
    let [words, more] = ["words", "more"].map(|table| format!("INSERT INTO {table} VALUES ('two')"));
    same_after_restart(&earlier, &[&words, &words], false);
    same_after_restart(&earlier, &[&more, "SELECT * FROM boxes", &more], false);
}

#[test]
fn a_full_text_index_remembers_nothing_of_earlier_requests() {
    let create = "CREATE VIRTUAL TABLE words USING fts5(text, content='', contentless_delete=1)";
    // An earlier row without words must not be counted for the next segment.
    same_after_restart(&[create, "INSERT INTO words VALUES (NULL)"], &["INSERT INTO words VALUES ('one')"], false);
    // The hidden column with the table's name contains the id of a cursor, which must not depend on earlier queries.
    let earlier = [create, "CREATE TABLE t(v)", "INSERT INTO words VALUES ('one')", "SELECT * FROM words"];
    same_after_restart(&earlier, &["INSERT INTO t SELECT words FROM words"], false);
    // A new row gets its rowid by inserting a placeholder row, which must not keep a bound value of the previous row.
    // The placeholder's size decides where in the page the row is stored.
    let insert = "INSERT INTO words VALUES ('one')";
    let delete = "DELETE FROM words WHERE rowid = 1";
    same_after_restart(&[create, insert, insert, insert, delete], &[insert], false);
}

#[test]
fn counters_start_at_zero_with_each_request() {
    for function in ["changes()", "total_changes()", "last_insert_rowid()"] {
        same_after_restart(TABLES, &[&format!("INSERT INTO seen VALUES ({function})")], false);
        same_after_restart(TABLES, &[&format!("INSERT INTO seen VALUES ({function}), ({function})")], true);
    }
}

/// At the start of a trigger, `changes()` returns the count from before the statement that fired it. An earlier request
/// may have left that count.
#[test]
fn counters_in_triggers_start_at_zero_too() {
    let mut earlier = TABLES.to_vec();
    let trigger = "CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO seen VALUES (changes() || '/' || total_changes() || '/' || last_insert_rowid()); END";
    earlier.push(trigger);
    earlier.push("UPDATE t SET v = 0");
    same_after_restart(&earlier, &["INSERT INTO t(v) VALUES (4), (5), (6)"], false);
    same_after_restart(&earlier, &["UPDATE t SET v = 1 WHERE 0", "INSERT INTO t(v) VALUES (4), (5), (6)"], true);
}

#[test]
fn flags_that_pragmas_set_end_with_their_request() {
    let earlier = |pragma| {
        vec![
            "PRAGMA foreign_keys=1",
            "CREATE TABLE p(id INTEGER PRIMARY KEY)",
            "CREATE TABLE c(p REFERENCES p(id))",
            "CREATE TABLE r(n)",
            "CREATE TRIGGER again AFTER INSERT ON r WHEN new.n < 5 BEGIN INSERT INTO r VALUES (new.n + 1); END",
            pragma,
        ]
    };
    for pragma in ["PRAGMA defer_foreign_keys=1", "PRAGMA defer_foreign_keys(1)", "EXPLAIN PRAGMA defer_foreign_keys=1"]
    {
        same_after_restart(&earlier(pragma), &["INSERT INTO c VALUES (1)", "INSERT INTO p VALUES (1)"], true);
    }
    for pragma in
        ["PRAGMA recursive_triggers=1", "EXPLAIN PRAGMA recursive_triggers=1", "PRAGMA recursive_triggers=1 x"]
    {
        same_after_restart(&earlier(pragma), &["INSERT INTO r VALUES (1)"], false);
    }
}

/// The pragma takes effect although its text has an error. A statement that was cached before must notice it.
#[test]
fn cached_statements_follow_a_pragma_that_fails() {
    let insert = "INSERT INTO r VALUES (1)";
    let earlier = [
        "CREATE TABLE r(n)",
        "CREATE TRIGGER again AFTER INSERT ON r WHEN new.n < 5 BEGIN INSERT INTO r VALUES (new.n + 1); END",
        insert,
    ];
    same_after_restart(&earlier, &["PRAGMA recursive_triggers=1 x", insert], false);
}

#[test]
fn localtime_is_utc_whatever_the_machine_thinks() {
    // SAFETY: SQLite reads no environment while tests run, and no other test sets it.
    unsafe { std::env::set_var("TZ", "Asia/Kathmandu") };
    let mut node = Node::new();
    node.run("CREATE TABLE t(a DEFAULT (datetime('now', 'localtime')), b)");
    node.run("INSERT INTO t(b) VALUES (datetime('2026-07-01 12:00:00', 'utc'))");
    assert_eq!(node.value("SELECT a || ' ' || b FROM t"), "2026-01-01 00:00:00 2026-07-01 12:00:00");
}

#[test]
fn foreign_keys_are_replicated_state() {
    let mut node = Node::new();
    node.apply(request(&["CREATE TABLE p(id INTEGER PRIMARY KEY)", "CREATE TABLE c(p REFERENCES p(id))"]));
    assert_eq!(node.run("INSERT INTO c VALUES (1)"), "1/1");
    node.run("PRAGMA foreign_keys=1");
    let refused = "FOREIGN KEY constraint failed";
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), refused);
    node.restart();
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), refused);
    node.checkpoint();
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), refused);
    node.restart();
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), refused);
    // As in SQLite, this pragma does nothing inside a transaction.
    node.apply(transaction(&["PRAGMA foreign_keys=0"]));
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), refused);
    node.run("PRAGMA foreign_keys=0");
    node.checkpoint();
    node.restart();
    assert_eq!(node.run("INSERT INTO c VALUES (2)"), "2/1");
}

/// The pragmas whose value may get into the data. The values of all other pragmas of this SQLite must not.
const DATA_PRAGMAS: &[&str] = &[
    "application_id",
    "data_version",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "index_xinfo",
    "legacy_alter_table",
    "optimize",
    "page_size",
    "recursive_triggers",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];

/// Pragmas that do something even without a value, or that take long.
const ACTING_PRAGMAS: &[&str] =
    &["incremental_vacuum", "integrity_check", "optimize", "quick_check", "shrink_memory", "wal_checkpoint"];

fn pragmas(node: &mut Node) -> Vec<String> {
    node.inspect(|connection| {
        let mut statement = connection.prepare("PRAGMA pragma_list").unwrap();
        let mut names: Vec<String> = statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
        names.sort();
        names
    })
}

/// The values of all pragmas on the writer's connection.
fn settings(node: &mut Node) -> Vec<String> {
    let names =
        pragmas(node).into_iter().filter(|name| !ACTING_PRAGMAS.contains(&name.as_str()) && name != "data_version");
    let value = |name: String| {
        node.inspect(|connection| {
            let mut statement = connection.prepare(&format!("PRAGMA {name}")).unwrap();
            let mut rows = statement.query([]).unwrap();
            let value = rows.next().unwrap().map(|row| row.get::<_, rusqlite::types::Value>(0).unwrap());
            format!("{name} {value:?}")
        })
    };
    names.map(value).collect()
}

#[test]
fn no_pragma_changes_the_writers_connection() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    for pragma in pragmas(&mut node) {
        let allowed = DATA_PRAGMAS.contains(&pragma.as_str());
        let before = settings(&mut node);
        let content = node.content();
        for sql in [
            format!("PRAGMA {pragma}"),
            format!("PRAGMA main.{pragma}"),
            format!("PRAGMA {pragma}=1"),
            format!("PRAGMA {pragma}('t')"),
            format!("/**/ PRAGMA {}(1)", pragma.to_uppercase()),
            format!("EXPLAIN PRAGMA {pragma}=1"),
        ] {
            node.run(&sql);
            // These four may change something: it is replicated state, which is the same on all nodes.
            if !["application_id", "foreign_keys", "optimize", "user_version"].contains(&pragma.as_str()) {
                assert_eq!(settings(&mut node), before, "{sql}");
                assert_eq!(node.content(), content, "{sql}");
            }
        }
        let before = node.content();
        for sql in [
            format!("CREATE TABLE y AS SELECT * FROM pragma_{pragma}"),
            format!("CREATE TABLE y AS SELECT * FROM main.pragma_{pragma}"),
            format!("CREATE TABLE y AS SELECT * FROM pragma_{pragma}('t')"),
            format!("INSERT INTO t SELECT (SELECT 1 FROM pragma_{pragma})"),
        ] {
            let answer = node.run(&sql);
            let refused = ["not authorized", "no such table", "prohibited", "too many arguments", "'pragma_"];
            assert!(allowed || refused.iter().any(|text| answer.contains(text)), "{sql}: {answer}");
        }
        if !allowed {
            assert_eq!(node.content(), before, "{pragma}");
        }
        node.apply(request(&["DROP TABLE IF EXISTS y", "DELETE FROM t", "PRAGMA user_version=0"]));
        assert_eq!(node.run("INSERT INTO t VALUES (1)").split('/').next_back(), Some("1"), "after {pragma}");
    }
}

/// Tools send pragmas that tune their connection, or ask for its state. These must not fail.
#[test]
fn what_clients_get_for_pragmas() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let path = node.main_path();
    let read = |sql: &str| {
        let answer = crate::execute::read(Connection::open(&path, "unix-excl", Role::Reader).unwrap(), &[sql]);
        match answer.as_str() {
            ":" => "nothing".to_string(),
            answer if answer.contains("refused") => "refused".into(),
            answer if answer.contains("would end with") || answer.contains("can't turn") => "refused at the end".into(),
            answer if answer.starts_with("attempt") => "refused as a write".into(),
            _ => "a value".into(),
        }
    };
    let mut table = format!("{:<26}{:<20}{:<20}write: =1\n", "", "read", "read: =1");
    for pragma in pragmas(&mut node) {
        let set = format!("PRAGMA {pragma}=1");
        let written = node.run(&set);
        let written = if written.contains("refused") { "refused" } else { "accepted" };
        table += &format!("{pragma:<26}{:<20}{:<20}{written}\n", read(&format!("PRAGMA {pragma}")), read(&set));
    }
    insta::assert_snapshot!(table);
    let why = "PRAGMA case_sensitive_like is refused: it would change a single node";
    assert_eq!(node.run("PRAGMA case_sensitive_like=1"), why);
}

/// A reader's setting applies for the rest of the request. Later requests don't see it.
#[test]
fn a_readers_settings_hold_for_the_request() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let path = node.main_path();
    let reader = Connection::open(&path, "unix-excl", Role::Reader).unwrap();
    let like = "SELECT 'a' LIKE 'A' AS same";
    let answer = crate::execute::read(reader, &[like, "PRAGMA case_sensitive_like=1", like]);
    assert_eq!(answer, "same:Integer(1); :; same:Integer(0)");
}

#[test]
fn what_belongs_to_one_node_is_refused() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    node.run("CREATE TRIGGER bad AFTER DELETE ON t BEGIN INSERT INTO t SELECT file FROM pragma_database_list; END");
    let outside = tempfile::tempdir().unwrap();
    let copy = outside.path().join("copy").display().to_string();
    for sql in [
        "ATTACH ':memory:' AS other",
        "DETACH main",
        "CREATE TEMP TABLE x(v)",
        "CREATE TABLE temp.x(v)",
        "CREATE TEMP VIEW x AS SELECT 1",
        "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE TEMP TABLE x AS SELECT 1",
        "SELECT load_extension('x')",
        "INSERT INTO t SELECT load_extension('x')",
        "INSERT INTO t SELECT path FROM dbstat",
        "INSERT INTO t SELECT pageno FROM main.dbstat('main')",
        "CREATE VIRTUAL TABLE s USING dbstat",
        "CREATE VIRTUAL TABLE s USING dbstat(main)",
        "INSERT INTO t SELECT file FROM pragma_database_list",
        "CREATE TABLE y AS SELECT * FROM pragma_optimize",
        "SELECT * FROM pragma_optimize(65538)",
        "SELECT * FROM pragma_data_version",
        "INSERT INTO t SELECT fts3_tokenizer('simple')",
        &format!("VACUUM INTO '{copy}'"),
        &format!("VACUUM main INTO '{copy}'"),
        "VACUUM INTO '/nowhere/at/all'",
        "VACUUM INTO ':memory:'",
    ] {
        let answer = node.run(sql);
        let refused = ["not authorized", "authorization denied", "prohibited"];
        assert!(refused.iter().any(|text| answer.contains(text)), "{sql}: {answer}");
        assert!(node.run("INSERT INTO t VALUES (1)").ends_with("/1"), "after {sql}");
    }
    assert!(node.run("DELETE FROM t").contains("prohibited"), "inside a trigger");
    assert!(std::fs::read_dir(outside.path()).unwrap().next().is_none());
    // A table whose name begins with `pragma_` is a table like any other.
    assert!(!node.run("CREATE TABLE pragma_mine(v)").contains("authorized"));
    assert!(!node.run("INSERT INTO pragma_mine SELECT 1").contains("authorized"));
    assert!(!node.run("INSERT INTO t SELECT v FROM pragma_mine").contains("authorized"));
}

/// FTS5 prepares statements of its own while a client's statement runs. With an external content table, the client
/// chooses what they read.
#[test]
fn an_external_content_table_cannot_read_pragmas() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    node.run("CREATE VIRTUAL TABLE f USING fts5(seq, name, file, content='pragma_database_list', content_rowid='seq')");
    let answer = node.run("INSERT INTO t SELECT file FROM f WHERE rowid = 0");
    assert!(answer.contains("prohibited"), "{answer}");
    node.run("CREATE VIRTUAL TABLE d USING fts5(path, content='dbstat', content_rowid='pageno')");
    let answer = node.run("INSERT INTO t SELECT path FROM d WHERE rowid = 1");
    assert_eq!(answer, r#"unsafe use of virtual table "dbstat""#);
    assert_eq!(node.value("SELECT count(*) FROM t"), "0");
}

/// The authorizer must let SQLite's own nested statements and functions through.
#[test]
fn every_kind_of_ddl_works() {
    let mut node = Node::new();
    for sql in [
        "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b, c)",
        "INSERT INTO t(b, c) VALUES (1, 2), (3, 4)",
        "CREATE INDEX i ON t(b)",
        "CREATE UNIQUE INDEX e ON t(lower(b), c) WHERE c > 0",
        "CREATE VIEW v AS SELECT b, c FROM t",
        "CREATE TRIGGER tr AFTER UPDATE ON t BEGIN UPDATE t SET c = 0 WHERE 0; END",
        "ALTER TABLE t RENAME TO u",
        "ALTER TABLE u RENAME COLUMN b TO bb",
        "ALTER TABLE u ADD COLUMN d DEFAULT 7",
        "ALTER TABLE u ADD COLUMN e NOT NULL DEFAULT 7",
        "ALTER TABLE u ADD COLUMN f CHECK (f IS NULL)",
        "ALTER TABLE u ADD COLUMN g AS (a + 1)",
        "ALTER TABLE u DROP COLUMN d",
        "CREATE TABLE s(a INTEGER NOT NULL) STRICT",
        "INSERT INTO s VALUES (1)",
        "ALTER TABLE s ADD COLUMN b INTEGER NOT NULL DEFAULT 3",
        "REINDEX",
        "ANALYZE",
        "VACUUM",
        "CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID",
        "CREATE VIRTUAL TABLE f USING fts5(x)",
        "INSERT INTO f VALUES ('one two')",
        "INSERT INTO f(f) VALUES ('optimize')",
        "ALTER TABLE f RENAME TO ff",
        "CREATE VIRTUAL TABLE f4 USING fts4(x)",
        "INSERT INTO f4 VALUES ('one two')",
        "CREATE VIRTUAL TABLE r USING rtree(id, x0, x1)",
        "INSERT INTO r VALUES (1, 0, 1)",
        "CREATE VIRTUAL TABLE g USING geopoly()",
        "CREATE VIRTUAL TABLE fv USING fts5vocab('ff', 'row')",
        "DROP VIEW v",
        "DROP TRIGGER tr",
        "DROP INDEX e",
        "DROP TABLE u",
        "DROP TABLE ff",
        "CREATE TABLE c AS SELECT * FROM json_each('[1,2]')",
        "PRAGMA optimize",
        "PRAGMA user_version=3",
    ] {
        let answer = node.run(sql);
        assert!(answer.split('/').all(|part| part.parse::<i64>().is_ok()), "{sql}: {answer}");
    }
    let answer = node.run("ALTER TABLE s ADD COLUMN c INTEGER NOT NULL");
    assert!(answer.contains("Cannot add a NOT NULL column"), "{answer}");
    let answer = node.run("ALTER TABLE s ADD COLUMN c CHECK (c > 0) DEFAULT 0");
    assert!(answer.contains("constraint failed") || answer.contains("datatype"), "{answer}");
    assert!(node.run("CREATE TABLE q AS SELECT * FROM pragma_quick_check").contains("prohibited"));
    assert_eq!(node.value("PRAGMA user_version"), "3");
}
