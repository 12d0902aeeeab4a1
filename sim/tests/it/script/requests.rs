//! Requests that many scripts send.

use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::world::disk::SimDisk;

/// Long enough for any answer that doesn't wait for a fault to end.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Request bodies for the table `t`, which most tests use.
pub const CREATE: &str = r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#;
pub const INSERT: &str = r#"["INSERT INTO t VALUES(1)"]"#;

/// Repeats a request until it succeeds.
async fn retry(client: &mut Client, method: Method, path: &str, body: &'static str) {
    loop {
        let answer = client.call(method.clone(), path, body, Duration::from_secs(5)).await;
        if answer.is_ok_and(|answer| answer.status == 200 && !answer.text().contains("\"error\"")) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub async fn retry_get(node: &mut Client, path: &str) {
    retry(node, Method::GET, path, "").await;
}

pub async fn retry_post(node: &mut Client, path: &str, body: &'static str) {
    retry(node, Method::POST, path, body).await;
}

/// Posts a request once. It must succeed.
pub async fn expect_success(node: &mut Client, path: &str, body: &str) {
    let answer =
        node.post(path, body.to_string(), CALL_TIMEOUT).await.unwrap_or_else(|error| panic!("{path}: {error}"));
    let is_success = answer.status == 200 && !answer.text().contains("\"error\"");
    assert!(is_success, "{path} on {}: {} {}", node.server(), answer.status, answer.text());
}

/// Repeats a write until it succeeds.
pub async fn execute(node: &mut Client, statements: &'static str) {
    retry(node, Method::POST, "/db/execute", statements).await;
}

/// Returns the id of the leader that `node` knows, or an empty string.
pub async fn leader_id(node: &mut Client) -> Value {
    node.get("/status?key=store.leader.node_id", CALL_TIMEOUT).await.unwrap().json().unwrap()
}

/// Returns the position in `nodes` of the leader that the first node knows.
pub async fn leader_position(nodes: &mut [Client]) -> usize {
    let leader = leader_id(&mut nodes[0]).await;
    nodes.iter().position(|node| leader == node.server()).expect("there is a leader")
}

/// Returns the JSON of a page, once the node answers.
pub async fn get(node: &mut Client, path: &str) -> Value {
    retry_get(node, path).await;
    node.get(path, CALL_TIMEOUT).await.unwrap().json().unwrap()
}

/// Returns the number of rows in the table `t`, after all writes so far.
pub async fn rows(node: &mut Client) -> Value {
    get(node, "/db/query?level=strong&q=SELECT%20count(*)%20FROM%20t").await["results"][0]["values"][0][0].take()
}

/// Makes the node `to` the leader, and waits until it has applied its log.
pub async fn hand_over(node: &mut Client, to: &str) {
    while get(node, "/status?key=store.leader.node_id").await != to {
        let _ = node.post("/leader?wait", json!({"id": to}).to_string(), CALL_TIMEOUT).await;
    }
    retry_get(node, "/db/query?level=strong&q=SELECT%201").await;
}

/// Waits until all nodes of a new cluster have the empty table `t`. Then moves the leader's client and disk to the
/// front, and returns the names of the nodes in the new order.
pub async fn begin_with_table<const N: usize>(nodes: &mut [Client; N], disks: &mut [SimDisk; N]) -> [&'static str; N] {
    execute(&mut nodes[0], CREATE).await;
    for node in &mut *nodes {
        retry_get(node, "/readyz?sync").await;
    }
    let leader = get(&mut nodes[0], "/status?key=store.leader.node_id").await;
    let first = nodes.iter().position(|node| leader == node.server()).expect("there is a leader");
    nodes.rotate_left(first);
    disks.rotate_left(first);
    nodes.each_ref().map(|node| &*node.server().to_string().leak())
}

/// Waits until the node knows another leader than `old`.
pub async fn wait_for_successor(node: &mut Client, old: &str) {
    loop {
        let leader = get(node, "/status?key=store.leader.node_id").await;
        if leader != "" && leader != old {
            return;
        }
    }
}

/// Returns the number of rows in the table `t` that a read with these parameters sees. `None`: the read is refused, or
/// isn't answered at once.
pub async fn rows_at_once(node: &mut Client, parameters: &str) -> Option<u64> {
    let path = format!("/db/query?{parameters}&q=SELECT%20count(*)%20FROM%20t");
    let answer = node.get(&path, Duration::from_millis(200)).await.ok()?;
    answer.json()?["results"][0]["values"][0][0].as_u64()
}

/// Adds a row of a megabyte to the table `t`. It needs more than a second to get from one node to another.
pub async fn insert_large_row(node: &mut Client) {
    let insert = format!(r#"["INSERT INTO t VALUES('{}')"]"#, "x".repeat(1 << 20));
    let answer = node.post("/db/execute", insert, CALL_TIMEOUT).await.unwrap();
    assert_eq!(answer.json().unwrap()["results"][0]["rows_affected"], 1, "{answer:?}");
}
