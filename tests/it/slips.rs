//! Ordinary slips in a request. Each gets an error, or the result that was meant.

use std::fs;

use harness::cluster::Cluster;
use harness::node::{Node, get};
use serde_json::{Value, json};

use crate::system_sqlite;
use crate::undo::value;

/// Runs statements, and returns the first error, or an empty text.
fn error(node: &Node, path: &str, statements: Value) -> String {
    let answer = node.post(path, statements.to_string()).json();
    let mut errors = answer["results"].as_array().unwrap().iter().chain([&answer]).map(|it| it["error"].as_str());
    errors.find_map(|error| error).unwrap_or_default().into()
}

#[test]
fn a_named_placeholder_needs_a_value() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a); INSERT INTO t VALUES('kept')");
    for (path, sql) in [
        ("/db/execute", "UPDATE t SET a = :email"),
        ("/db/request", "UPDATE t SET a = :email"),
        ("/db/execute?queue&wait", "UPDATE t SET a = :email"),
        ("/db/query", "SELECT :email"),
    ] {
        let error = error(&node, path, json!([[sql, {"emial": "new"}]]));
        assert_eq!(error, "the statement got no argument for its parameter :email", "{path}");
    }
    assert_eq!(value(&node, "SELECT a FROM t"), "kept");
}

#[test]
fn a_mistyped_parameter_or_value_is_refused() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    for (path, want) in [
        ("/db/execute?transactoin", "unknown parameter \"transactoin\"; did you mean transaction?"),
        ("/db/execute?Transaction", "unknown parameter \"Transaction\"; did you mean transaction?"),
        ("/db/execute?qeue", "unknown parameter \"qeue\"; did you mean queue?"),
        ("/db/execute?pretty?transaction", "the query string has a second ?"),
        ("/db/execute?queue=false", "queue takes no value"),
        ("/db/request?level=stong", "level must be one of"),
        ("/db/execute?db_timeout=1h&db_timeout=1s", "db_timeout is given twice"),
        ("/db/restore?write=1&partial=false", "partial takes no value"),
    ] {
        let answer = node.post(path, r#"["INSERT INTO t VALUES(1)"]"#);
        assert!(answer.status == 400 && answer.text().starts_with(want), "{path}: {}", answer.text());
    }
    assert_eq!(value(&node, "SELECT count(*) FROM t"), 0);
    for (query, want) in [
        ("fmt=sq", "fmt must be one of"),
        ("fmt=sql&tables=t,u", "no such table: u"),
        ("fmt=sql&tables=t&tables=u", "no such table: u"),
        ("fmt=sql&tables=", "tables is empty"),
        ("fmt=sql&tables=t&tables=,", "tables is empty"),
        ("fmt=binary&fmt=sql", "fmt is given twice"),
        ("tables=t", "tables needs fmt=sql"),
    ] {
        let answer = get(&node, &format!("/db/backup?{query}"));
        assert!(answer.status == 400 && answer.text().starts_with(want), "{query}: {}", answer.text());
    }
    // Clients label their requests, and send rqlite's parameters everywhere.
    assert!(
        node.post("/db/execute?trace_id=7&level=weak&timings=false&timeout=9s&timeout=9s", r#"["SELECT 1"]"#)
            .is_success()
    );
}

#[test]
fn a_typed_text_does_not_become_a_blob_in_a_column_of_text() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE users(name TEXT UNIQUE, picture BLOB, other); INSERT INTO users(name) VALUES('admin')");
    let typed = "x'61646d696e'";
    for sql in [
        "INSERT INTO users(name) VALUES(?)",
        "INSERT INTO users(name) SELECT (SELECT ?)",
        "UPDATE users SET name = ?",
        "UPDATE users SET name = substr(?, 1, 4)",
    ] {
        assert!(error(&node, "/db/execute", json!([[sql, typed]])).contains("column of text"), "{sql}");
    }
    assert_eq!(error(&node, "/db/execute", json!([["UPDATE users SET picture = ?, other = ?", typed, typed]])), "");
    let types = node.query("SELECT typeof(name), typeof(picture), typeof(other) FROM users");
    assert_eq!(types, [json!(["text", "blob", "blob"])]);
    assert_eq!(error(&node, "/db/execute", json!([["INSERT INTO users(name) VALUES(?)", [1, 2]]])), "");
}

#[test]
fn every_value_of_a_result_comes_back() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a DATE, b TIMESTAMP, c BOOLEAN, d TEXT)");
    node.execute("INSERT INTO t VALUES('31.01.2024', 1000000000000, -1, x'ff00'), ('2024-01-31', 0, 1, x'61')");
    assert_eq!(
        node.query("SELECT * FROM t; -- all of them"),
        [
            json!(["31.01.2024", 1_000_000_000_000_i64, -1, "/wA="]),
            json!(["2024-01-31T00:00:00Z", "1970-01-01T00:00:00Z", true, "a"])
        ]
    );
    let rows = get(&node, "/db/query?associative&q=SELECT+1+AS+id,2+AS+id").json()["results"][0]["rows"].take();
    assert_eq!(rows, json!([{"id:1": 1, "id": 2}]));
}

#[test]
fn all_nodes_store_the_local_time_of_the_leader() {
    let mut zones = ["AAA-9", "BBB+5"].into_iter();
    let cluster = Cluster::form_in(tempfile::tempdir().unwrap(), 2, |node| node.set_env("TZ", zones.next().unwrap()));
    let leader = cluster.leader(0);
    let hours = "round((julianday('now', 'localtime') - julianday('now')) * 24)";
    let want = json!([9, -5][leader]);
    assert_eq!(value(&cluster.nodes[leader], &format!("SELECT CAST({hours} AS INT)")), want);
    cluster.follower().execute(&format!("CREATE TABLE t AS SELECT CAST({hours} AS INT)"));
    for node in &cluster.nodes {
        assert_eq!(get(node, "/readyz?sync").status, 200);
        let stored = get(node, "/db/query?level=none&q=SELECT+*+FROM+t").json();
        assert_eq!(stored["results"][0]["values"][0][0], want);
    }
    // An entry doesn't describe the zone that far back.
    let old = json!(["INSERT INTO t VALUES(datetime('1990-01-01', 'localtime'))"]);
    assert!(error(cluster.follower(), "/db/execute", old).contains("local time"));
}

#[test]
fn a_pragma_keeps_its_promise_or_is_refused() {
    let node = Node::started(&[]);
    for (path, pragma) in [
        ("/db/execute", "foreing_keys=ON"),
        ("/db/execute", "trusted_schema=OFF"),
        ("/db/execute", "recursive_triggers=ON"),
        ("/db/query", "case_sensitive_like=ON"),
        ("/db/query", "secure_delete=ON"),
    ] {
        assert_ne!(error(&node, path, json!([format!("PRAGMA {pragma}")])), "", "{pragma}");
    }
}

fn count(file: &[u8], text: &str) -> usize {
    file.windows(text.len()).filter(|bytes| *bytes == text.as_bytes()).count()
}

const SECRETS: &str = "CREATE TABLE t AS WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1000)
    SELECT n, printf('%s%.200c', 'sec' || 'ret', '.') AS text FROM n";

#[test]
fn secure_delete_is_obeyed_also_after_a_restart() {
    let mut node = Node::started(&[]);
    for setting in ["ON", "OFF", "ON"] {
        assert_eq!(error(&node, "/db/request", json!([format!("PRAGMA secure_delete={setting}")])), "");
    }
    node.execute(SECRETS);
    node.stop();
    node.start();
    assert_eq!(value(&node, "PRAGMA secure_delete"), 1);
    node.execute("DELETE FROM t WHERE n % 10 > 0");
    assert_eq!(count(&get(&node, "/db/backup").body, "secret"), 100);
}

#[test]
fn the_free_pages_of_a_backup_are_empty() {
    let node = Node::started(&[]);
    node.execute(SECRETS);
    node.execute("DROP TABLE t");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let backup = get(&node, "/db/backup").body;
    assert_eq!(count(&backup, "secret"), 0);
    fs::write(&file, backup).unwrap();
    assert_eq!(
        system_sqlite::run(&file, "PRAGMA integrity_check; SELECT freelist_count > 40 FROM pragma_freelist_count"),
        "ok\n1\n"
    );
}

#[test]
fn a_long_call_of_a_function_ends_at_the_time_limit() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    let patch = Value::from_iter((0..200_000).map(|key| (format!("k{key}"), key))).to_string();
    let statement = json!([["INSERT INTO t VALUES(json_patch('{}', ?))", patch]]);
    // To its end, this call would take minutes.
    assert_eq!(error(&node, "/db/execute?db_timeout=200ms", statement), "execute timeout");
    // These calls take few steps.
    let calls = "INSERT INTO t SELECT sum(length(replace(printf('%.*c', 300000, 'a'), 'a', value))) FROM generate_series(1, 999)";
    assert_eq!(error(&node, "/db/execute?db_timeout=100ms", json!([calls])), "execute timeout");
}

#[test]
fn a_follower_passes_a_step_down_on_to_its_leader() {
    let cluster = Cluster::form(2);
    let follower = cluster.follower();
    assert_eq!(follower.post("/leader", "").status, 200);
    follower.wait_until(|node| node.status("store.raft.state") == "Leader");
}
