//! What a standby answers and refuses. `sim/tests/it/standby.rs` has its faults.

use harness::node::{Node, get};
use serde_json::json;
use tempfile::{TempDir, tempdir};

use crate::extensions;
use crate::undo::mistake;

/// Returns a store, its production with the table `t`, and a standby.
fn begin() -> (TempDir, Node, Node) {
    let store = tempdir().unwrap();
    let path = store.path().to_str().unwrap();
    let production = Node::started(&["-backup", path]);
    production.execute("CREATE TABLE t AS SELECT 1 AS a");
    assert_eq!(production.post("/auto-backup", "").status, 200);
    let standby = Node::started(&["-follow", path]);
    (store, production, standby)
}

fn wait_for_rows(production: &Node, standby: &Node) {
    const COUNT: &str = "SELECT count(*) FROM t";
    assert_eq!(production.post("/auto-backup", "").status, 200);
    let wanted = json!(production.query(COUNT));
    standby
        .wait_until(|node| node.post("/db/query", json!([COUNT]).to_string()).json()["results"][0]["values"] == wanted);
}

#[test]
fn it_reads_and_refuses_the_rest_with_the_reason() {
    let (_store, _production, standby) = begin();
    let (read, write) = (r#"["SELECT a FROM t"]"#, r#"["DELETE FROM t"]"#);
    let writes =
        ["/db/execute", "/db/execute?queue&noleader", "/db/request", "/db/request?level=none", "/db/load", "/boot"];
    let reads = ["/db/query?level=strong", "/db/request?level=linearizable", "/db/query?at=1s", "/auto-backup"];
    for (path, body) in writes.map(|path| (path, write)).into_iter().chain(reads.map(|path| (path, read))) {
        let answer = standby.post(path, body);
        assert!(
            answer.status == 503 && answer.text().starts_with("this node is a standby"),
            "{path}: {}",
            answer.text()
        );
    }
    assert_eq!(standby.post("/auto-backup?promote&force&full", "").status, 400);
    for path in ["/db/query", "/db/request"] {
        assert_eq!(standby.post(&format!("{path}?freshness=1h"), read).json()["results"][0]["values"], json!([[1]]));
        assert_eq!(standby.post(&format!("{path}?freshness=1ns"), read).json()["error"], "stale read");
    }
    let requests = ["BEGIN", "DELETE FROM t", "SELECT a FROM t", "COMMIT"]
        .map(|sql| json!({"type": "execute", "stmt": {"sql": sql}}));
    let results = standby.post("/v3/pipeline", json!({"requests": requests}).to_string()).json()["results"].take();
    assert_eq!(results[1]["error"]["code"], "SQLITE_READONLY", "{results}");
    assert_eq!(results[2]["response"]["result"]["rows"][0][0]["value"], "1", "{results}");
    assert!(get(&standby, "/db/backup?fmt=sql").text().contains("VALUES(1)"));
    assert!(get(&standby, "/metrics").text().contains("\nrqlite_standby_lag_seconds "));
}

#[test]
fn it_follows_a_large_load_and_a_boot() {
    let (store, production, standby) = begin();
    let file = store.path().join("large.sqlite");
    let sql = "CREATE TABLE t AS SELECT zeroblob(9e6) AS a FROM (VALUES (1), (2))";
    rusqlite::Connection::open(&file).unwrap().execute_batch(sql).unwrap();
    for path in ["/db/load", "/boot"] {
        assert_eq!(production.post(path, std::fs::read(&file).unwrap()).status, 200);
        wait_for_rows(&production, &standby);
        production.execute("INSERT INTO t VALUES (3)");
        wait_for_rows(&production, &standby);
    }
    assert!(!standby.log().contains("differs"), "{}", standby.log());
}

#[test]
fn it_needs_the_extensions_of_production() {
    let (store, directory) = (tempdir().unwrap(), tempdir().unwrap());
    let (path, extension) = (store.path().to_str().unwrap(), extensions::build(directory.path()));
    let production = Node::started(&["-backup", path, "-extensions-path", &extension]);
    production.execute("CREATE TABLE t AS SELECT twice(1) AS a");
    assert_eq!(production.post("/auto-backup", "").status, 200);
    let standby = Node::started(&["-follow", path, "-extensions-path", &extension]);
    production.execute("INSERT INTO t VALUES (twice(20))");
    wait_for_rows(&production, &standby);
    let read = standby.post("/db/query", r#"["SELECT twice(sum(a)) FROM t"]"#).json();
    assert_eq!(read["results"][0]["values"], json!([[84]]));

    let mut lacking = Node::temporary(&["-follow", path]);
    lacking.spawn();
    lacking.expect_log("-extensions-path");
}

#[test]
fn a_flag_alone_changes_no_role() {
    let (store, mut production, mut standby) = begin();
    let path = store.path().to_str().unwrap();
    for (node, flag, why) in [
        (&mut production, "-follow", "this one belongs to a cluster"),
        (&mut standby, "-backup", "this is the data directory of a standby"),
    ] {
        node.stop();
        node.set_flags(&[flag, path]);
        node.spawn();
        assert!(!node.wait().success() && node.log().contains(why), "{}", node.log());
    }
}

/// Its base backup has zeros where production's file still has the dropped rows.
#[test]
fn free_pages_do_not_make_it_differ_from_production() {
    let store = tempdir().unwrap();
    let path = store.path().to_str().unwrap();
    let mut production = Node::started(&[]);
    production.execute("CREATE TABLE t(a); CREATE TABLE gone AS SELECT randomblob(100000); DROP TABLE gone");
    production.stop();
    production.set_flags(&["-backup", path]);
    production.start();
    assert_eq!(production.post("/auto-backup", "").status, 200);
    let standby = Node::started(&["-follow", path]);
    assert_eq!(production.post("/attest", "").status, 200);
    let last = mistake(&production, "INSERT INTO t VALUES(1)").as_u64();
    assert_eq!(production.post("/auto-backup", "").status, 200);
    let differs = |node: &Node| node.log().contains("differs from production");
    standby
        .wait_until(|node| differs(node) || get(node, "/status").json()["standby"]["checked_index"].as_u64() >= last);
    assert!(!differs(&standby), "{}", standby.log());
}
