//! Another version of SQLite may compute different results from the same entry. A node whose SQLite fingerprint isn't
//! the cluster's therefore applies only entries that run no SQL, and skips all others (`docs/design/hazards.md#h16`).

use rqlite::db::command::{Command, Kind, LoadContent, Recompute, Settings};
use rqlite::db::fingerprint;
use rqlite::format_version::LATEST;

use crate::node::{Node, executed, request, show};

fn settings(fingerprint: &str) -> Command {
    let settings = Settings { fingerprint: Some(fingerprint.into()), ..Settings::default() };
    Command { kind: Some(Kind::Settings(settings)), ..request(&[]) }
}

#[test]
fn a_node_with_another_sqlite_skips_what_it_would_compute_differently() {
    let mut node = Node::new();
    node.apply(settings(&fingerprint::sqlite_fingerprint()));
    node.run("CREATE TABLE t(v)");
    node.apply(settings("another"));
    // Settings run no SQL, so this entry applies.
    node.apply(settings("yet another"));
    let last = node.machine().applied().last_applied;
    node.apply(request(&["INSERT INTO t VALUES (1)"]));
    // The node has skipped that entry, so it must not apply any later entry either.
    node.apply(settings(&fingerprint::sqlite_fingerprint()));
    node.apply(request(&["INSERT INTO t VALUES (2)"]));
    assert_eq!(node.value("SELECT count(*) FROM t"), "0");
    assert_eq!(node.machine().applied().last_applied, last);
    assert!(!node.machine().observed().get().database.is_current());
}

#[test]
fn a_command_that_isn_t_known_stops_the_node() {
    let mut node = Node::new();
    let fault = node.try_apply(Command { kind: None, ..request(&[]) }).unwrap_err();
    assert!(fault.0.contains("this version of rqlited doesn't know its command"), "{}", fault.0);
}

/// Version 0.1.0 let clients write to the shadow tables of virtual tables. A write that it has acknowledged must have
/// the same result if a newer version applies it again. Only later writes are refused.
#[test]
fn writes_to_shadow_tables_succeed_only_in_entries_of_old_rules() {
    const WRITES: [&str; 3] =
        ["UPDATE f_content SET c0 = 'changed'", "INSERT INTO r_rowid VALUES (7, 7)", "DROP TABLE f_idx"];
    let ours = fingerprint::sqlite_fingerprint();
    let old = format!("{} rules 6", ours.split_once(" rules ").unwrap().0);
    let tables = [
        "CREATE VIRTUAL TABLE f USING fts5(x)",
        "CREATE VIRTUAL TABLE r USING rtree(id, a, b)",
        "INSERT INTO f VALUES ('one')",
    ];
    let instance = "this node";

    let mut node = Node::new();
    node.machine().set_instance(instance);
    node.apply(request(&tables));
    for write in WRITES {
        let answer = node.run(write);
        assert!(answer.contains("may not be"), "{write}: {answer}");
    }
    assert_eq!(node.run("INSERT INTO f VALUES ('two')"), "2/1");

    // This node is chosen (`Recompute`) to apply entries that were written under an older version's rules
    // (`docs/design/format-versions.md`).
    let mut node = Node::new();
    node.machine().set_instance(instance);
    node.apply(request(&tables));
    node.apply(settings(&old));
    node.apply(request(&WRITES[..1]));
    assert_eq!(node.value("SELECT c0 FROM f_content"), "one", "this node may not apply the entry yet");
    let recompute = Recompute { fingerprint: ours, instance: instance.into(), format_version: LATEST };
    node.apply(Command { kind: Some(Kind::Recompute(recompute)), ..request(&[]) });
    node.apply_missing();
    assert_eq!(node.value("SELECT c0 FROM f_content"), "changed");
    assert!(node.run(WRITES[0]).contains("may not be modified"));
}

/// An application can define functions of its own, and use them in defaults. As in SQLite, only a statement that needs
/// such a default fails.
#[test]
fn a_default_with_an_unknown_function_fails_only_where_it_is_needed() {
    let mut node = Node::new();
    node.run("CREATE TABLE users(id TEXT PRIMARY KEY DEFAULT (ulid()), name)");
    assert_eq!(node.run("INSERT INTO users VALUES ('a1', 'Ann')"), "1/1");
    assert_eq!(node.run("UPDATE users SET name = 'Anne' WHERE id = 'a1'"), "1/1");
    assert_eq!(node.value("SELECT id || name FROM users"), "a1Anne");
    assert_eq!(node.run("INSERT INTO users(name) VALUES ('Bo')"), "unknown function: ulid()");
    assert!(node.run("CREATE TABLE t(v DEFAULT (LOAD_EXTENSION('x')))").contains("not authorized"));
}

/// Version 0.3.0 refused a default with an unknown function. The client got an error, so the statement must not succeed
/// if a newer version applies it again.
#[test]
fn a_default_with_an_unknown_function_fails_in_entries_of_old_rules() {
    const CREATE: &str = "CREATE TABLE users(id DEFAULT (uuid()))";
    let ours = fingerprint::sqlite_fingerprint();
    let instance = "this node";
    let mut node = Node::new();
    node.machine().set_instance(instance);
    node.apply(settings(&format!("{} rules 9", ours.split_once(" rules ").unwrap().0)));
    node.apply(request(&[CREATE, "CREATE TABLE other(v)"]));
    let recompute = Recompute { fingerprint: ours, instance: instance.into(), format_version: LATEST };
    node.apply(Command { kind: Some(Kind::Recompute(recompute)), ..request(&[]) });
    node.apply_missing();
    assert_eq!(node.value("SELECT group_concat(name) FROM sqlite_schema"), "other");
    node.run(CREATE);
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), "2");
}

#[test]
fn the_added_functions_are_missing_in_entries_of_old_rules() {
    const WRITES: [&str; 5] = [
        "INSERT INTO t DEFAULT VALUES",
        "INSERT INTO t SELECT uuid()",
        "INSERT INTO t SELECT 'a' REGEXP 'a'",
        "INSERT INTO t SELECT median(1)",
        "INSERT INTO t SELECT * FROM generate_series(1, 1)",
    ];
    let ours = fingerprint::sqlite_fingerprint();
    let instance = "this node";
    let mut node = Node::new();
    node.machine().set_instance(instance);
    node.apply(settings(&format!("{} rules 12", ours.split_once(" rules ").unwrap().0)));
    node.apply(request(&["CREATE TABLE t(a DEFAULT (uuid()))"]));
    node.apply(request(&WRITES));
    let recompute = Recompute { fingerprint: ours, instance: instance.into(), format_version: LATEST };
    node.apply(Command { kind: Some(Kind::Recompute(recompute)), ..request(&[]) });
    node.apply_missing();
    assert_eq!(node.value("SELECT count(*) FROM t"), "0");
    node.apply(request(&WRITES));
    assert_eq!(node.value("SELECT count(*) FROM t"), "5");
}

/// The clients of these entries got the results of version 0.3.0, so a newer version must produce the same results.
#[test]
fn migrations_and_missing_arguments_keep_their_results_in_entries_of_old_rules() {
    let ours = fingerprint::sqlite_fingerprint();
    let instance = "this node";
    let run = |version: &str| {
        let mut node = Node::new();
        node.machine().set_instance(instance);
        node.apply(settings(&format!("{} rules {version}", ours.split_once(" rules ").unwrap().0)));
        node.apply(request(&[
            "CREATE TABLE log(what); CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE)",
            "PRAGMA foreign_keys=ON; INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)",
            "CREATE TEMP TABLE t(a); DROP TABLE t; INSERT INTO log VALUES ('temporary')",
            "PRAGMA page_count; INSERT INTO log VALUES ('question')",
            "PRAGMA journal_mode=WAL; INSERT INTO log VALUES ('holds')",
            "PRAGMA incremental_vacuum; INSERT INTO log VALUES ('vacuum')",
            "INSERT INTO log VALUES (coalesce(?, 'null'))",
            "BEGIN; PRAGMA foreign_keys=OFF; DROP TABLE p; INSERT INTO log SELECT 'child' FROM c; COMMIT",
        ]));
        if !node.machine().observed().get().database.is_current() {
            let recompute = Recompute { fingerprint: ours.clone(), instance: instance.into(), format_version: LATEST };
            node.apply(Command { kind: Some(Kind::Recompute(recompute)), ..request(&[]) });
            node.apply_missing();
        }
        node.value("SELECT group_concat(what) FROM log")
    };
    assert_eq!(run("9"), "null");
    assert_eq!(run("11"), "temporary,question,holds,vacuum,child");
}

/// A dump of a virtual table writes to its shadow tables. The dump announces this with `PRAGMA writable_schema=ON`, and
/// the database is checked at the end of the load.
#[test]
fn only_a_dump_may_write_to_shadow_tables() {
    let load = |text: &str| {
        let mut node = Node::new();
        node.apply(request(&["CREATE VIRTUAL TABLE f USING fts5(x)", "INSERT INTO f VALUES ('one')"]));
        let loaded = node.try_load(text.into(), LoadContent::Sql, None).unwrap();
        // The permission ends with the load.
        assert!(node.run("DELETE FROM f_data").contains("may not be modified"));
        show(&executed(loaded))
    };
    assert_eq!(load("UPDATE f_content SET c0 = 'x'"), "table f_content may not be modified");
    assert_eq!(load("PRAGMA writable_schema=ON; UPDATE f_content SET c0 = 'one'; PRAGMA writable_schema=OFF"), "1/1");
}
