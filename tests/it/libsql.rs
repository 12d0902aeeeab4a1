//! What applications know from libSQL beside Hrana: its first HTTP API, and its everyday functions.

use harness::cluster::Cluster;
use harness::node::Node;
use serde_json::{Value, json};

fn post(node: &Node, statements: Value) -> Value {
    node.post("/", json!({"statements": statements}).to_string()).json()
}

#[test]
fn the_first_api_passes_values_unchanged_through_a_follower() {
    let cluster = Cluster::form(2);
    let row = json!([null, i64::MIN, 1.0, "ü\"", {"base64": "/w"}]);
    let answers = post(
        cluster.follower(),
        json!([
            "CREATE TABLE t(a, b, c, d, e)",
            {"q": "INSERT INTO t VALUES (?, ?, ?, ?, ?)", "params": row},
            {"q": "SELECT * FROM t WHERE :x AND @y", "params": {":x": true, "y": 1}},
        ]),
    );
    assert_eq!(answers[1]["results"]["rows_written"], 1, "{answers}");
    assert_eq!(
        answers[2],
        json!({"results": {"columns": ["a", "b", "c", "d", "e"], "rows": [row], "rows_written": 0}})
    );
}

#[test]
fn a_request_of_the_first_api_writes_all_or_nothing() {
    const GOOD: &str = "INSERT INTO t VALUES (1, 1)";
    let node = Node::started(&["-fk"]);
    post(&node, json!(["CREATE TABLE t(a PRIMARY KEY, b REFERENCES t DEFERRABLE INITIALLY DEFERRED)"]));
    for (statements, failing, why) in [
        (json!([GOOD, GOOD, "SELECT 1"]), 1, "UNIQUE"),
        (json!(["BEGIN", GOOD, GOOD, "COMMIT"]), 2, "UNIQUE"),
        (json!([GOOD, "INSERT INTO t VALUES (2, 3)"]), 1, "FOREIGN KEY"),
    ] {
        let answers = post(&node, statements);
        assert!(answers[failing]["error"].to_string().contains(why) && answers[failing + 1].is_null(), "{answers}");
    }
    for open in [json!(["BEGIN", GOOD]), json!(["BEGIN", "COMMIT", "SAVEPOINT s", GOOD])] {
        assert_eq!(node.post("/", json!({"statements": open}).to_string()).status, 400);
    }
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([0])]);
}

#[test]
fn the_added_functions_compute_the_same_on_every_node() {
    let cluster = Cluster::form(2);
    let node = cluster.follower();
    node.execute(
        "CREATE TABLE t(n, id UNIQUE DEFAULT (uuid()) CHECK (id REGEXP '^[0-9a-f]{8}-.{4}-4...-[89ab]...-.{12}$'))",
    );
    node.execute("CREATE INDEX i ON t(n) WHERE id REGEXP '^[a-f]'");
    node.execute("INSERT INTO t(n) SELECT value FROM generate_series(100, 1, -3)");
    assert_eq!(node.query("SELECT count(*), median(n) FROM t"), [json!([34, 50.5])]);
    node.wait_until(|node| node.post("/attest", "").status == 200);
    assert_eq!(node.post("/attest", "").json()["different"], json!([]));
}

/// Each search is a single step of SQLite, and together they would take hours.
#[test]
fn regular_expressions_count_towards_the_time_limit() {
    const SLOW: &str = "SELECT sum(hex(zeroblob(100000 + value)) REGEXP '0{99}1') FROM generate_series(1, 100000)";
    let node = Node::started(&[]);
    for (path, sql) in [("query", SLOW.into()), ("execute", format!("CREATE TABLE t AS {SLOW}"))] {
        let answer = node.post(&format!("/db/{path}?db_timeout=50ms"), json!([sql]).to_string()).text();
        assert!(answer.contains("timeout"), "{answer}");
    }
}
