//! Queued writes: when a batch is written, and what is still written when a node stops.

use harness::cluster::Cluster;
use harness::node::{Answer, Node};
use serde_json::json;

const QUEUE: &str = "/db/execute?queue";
const WAIT: &str = "/db/execute?queue&wait";

fn node(flags: &[&str]) -> Node {
    let node = Node::started(flags);
    node.execute("CREATE TABLE t(a UNIQUE)");
    node
}

#[track_caller]
fn accepted(answer: &Answer) -> i64 {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["sequence_number"].as_i64().unwrap()
}

#[track_caller]
fn error(answer: &Answer) -> String {
    accepted(answer);
    let json = answer.json();
    assert_eq!(json["error"], json["results"][0]["error"]);
    json["error"].as_str().unwrap().into()
}

fn insert(value: i64) -> String {
    json!([["INSERT INTO t VALUES(?)", value]]).to_string()
}

#[test]
fn a_batch_is_written_when_it_is_full_in_the_order_of_its_numbers() {
    let node = node(&["-write-queue-timeout", "1h", "-write-queue-batch-size", "3"]);
    let first = accepted(&node.post(QUEUE, insert(3)));
    assert_eq!(accepted(&node.post(QUEUE, insert(1))), first + 1);
    assert_eq!(node.query("SELECT a FROM t"), Vec::<serde_json::Value>::new());

    // This statement fails, but the rest of its batch is written.
    assert_eq!(error(&node.post(WAIT, r#"["INSERT INTO nowhere VALUES(1)"]"#)), "no such table: nowhere");
    assert_eq!(node.query("SELECT a FROM t ORDER BY rowid"), [json!([3]), json!([1])]);
    let status = node.request("GET", "/status?key=http.queue._default", &[], Vec::new());
    let last = first + 2;
    assert_eq!(
        String::from_utf8_lossy(status.body()),
        format!(r#"{{"batch_size":3,"max_size":1024,"sequence_number":{last},"timeout":"1h0m0s"}}"#)
    );
    let refused = node.post("/db/execute?queue&wait&timeout=1ms", insert(4));
    assert_eq!((refused.status, refused.text().as_str()), (408, "queue wait timeout\n"));
}

#[test]
fn a_batch_that_is_a_transaction_is_all_or_nothing() {
    let node = node(&["-write-queue-tx", "-write-queue-timeout=1h", "-write-queue-batch-size=2"]);
    accepted(&node.post(QUEUE, insert(1)));
    assert_eq!(error(&node.post(WAIT, insert(1))), "UNIQUE constraint failed: t.a");
    accepted(&node.post(QUEUE, r#"["INSERT INTO nowhere VALUES(1)"]"#));
    assert!(error(&node.post(WAIT, insert(1))).starts_with("nothing was written, because another queued request"));
    assert_eq!(node.query("SELECT a FROM t"), Vec::<serde_json::Value>::new());
    accepted(&node.post(QUEUE, insert(1)));
    accepted(&node.post("/db/execute?queue&wait", insert(2)));
    assert_eq!(node.query("SELECT a FROM t"), [json!([1]), json!([2])]);
}

#[test]
fn what_is_queued_is_written_before_a_node_stops() {
    let mut node = node(&["-write-queue-timeout", "1h"]);
    accepted(&node.post(QUEUE, insert(1)));
    node.stop();
    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [json!([1])]);
}

#[test]
fn a_full_queue_refuses_after_the_time_that_the_client_gives_it() {
    let node = node(&["-write-queue-capacity=1", "-write-queue-batch-size=1"]);
    let long = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20000000)
        SELECT count(*) FROM n";
    // The first write is running, the second one fills the queue, and there is no room for a third.
    accepted(&node.post(QUEUE, json!([long]).to_string()));
    accepted(&node.post(QUEUE, insert(1)));
    let refused = node.post("/db/execute?queue&timeout=1ms", insert(2));
    assert_eq!((refused.status, refused.text().as_str()), (503, "too busy\n"));
    accepted(&node.post_expensive("/db/execute?queue&wait&timeout=1h", insert(3)));
    assert_eq!(node.query("SELECT a FROM t ORDER BY rowid"), [json!([20_000_000]), json!([1]), json!([3])]);
}

#[test]
fn what_could_never_be_written_is_refused() {
    let node = node(&[]);
    let refused = node.post(QUEUE, r#"["PRAGMA journal_mode=delete"]"#);
    assert_eq!(refused.text(), r#"{"results":[],"error":"disallowed pragma"}"#);
    let refused = node.post(QUEUE, "nope");
    assert_eq!((refused.status, refused.text().as_str()), (400, "invalid JSON body\n"));
    assert_eq!(node.post(QUEUE, "[]").text(), "no statements\n");
    accepted(&node.post("/db/execute?queue&wait", "[]"));
}

#[test]
fn a_client_that_waits_at_a_follower_gets_only_its_own_error() {
    let cluster = Cluster::form_with(2, &["-write-queue-timeout=1h", "-write-queue-batch-size=2"]);
    let node = cluster.follower();
    node.execute("CREATE TABLE t(a UNIQUE)");
    accepted(&node.post(QUEUE, r#"["INSERT INTO nowhere VALUES(1)"]"#));
    accepted(&node.post(WAIT, insert(1)));
    let both = r#"["INSERT INTO t VALUES(2)", "INSERT INTO t VALUES(1)"]"#;
    let failed = node.post("/db/execute?queue&wait&transaction", both);
    assert_eq!(error(&failed), "statement 2: UNIQUE constraint failed: t.a");
    // Single statements share a batch, and still keep no rows if they fail.
    accepted(&node.post("/db/execute?queue&transaction", insert(3)));
    let failed = node.post("/db/execute?queue&wait&transaction", r#"["INSERT OR FAIL INTO t VALUES(2), (1)"]"#);
    assert_eq!(error(&failed), "UNIQUE constraint failed: t.a");
    assert_eq!(node.query("SELECT a FROM t"), [json!([1]), json!([3])]);
}
