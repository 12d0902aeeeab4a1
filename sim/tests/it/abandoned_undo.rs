//! An undo goes on after its client has given up. Its result is kept for a while, so that a client that repeats the
//! request learns what was done. No other request may get that result.

use std::time::Duration;

use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::world::disk::SimDisk;
use tokio::time::sleep;

use crate::script::{self, CALL_TIMEOUT, execute, get};

/// How long the planning of an undo is held up. The client gives up after half of this time.
const PLANNING: Duration = Duration::from_secs(4);

/// Empties the tables `a` and `b`, and restores `a` with a client that gives up. Returns the path that restores a table
/// whose name is appended to it.
async fn abandon_restore(node: &mut Client, disk: &SimDisk) -> String {
    execute(node, r#"["CREATE TABLE a AS SELECT 1 AS v", "CREATE TABLE b AS SELECT 1 AS v"]"#).await;
    let deleted = node.post("/db/execute?raft_index", r#"["DELETE FROM a", "DELETE FROM b"]"#, CALL_TIMEOUT).await;
    let index = deleted.unwrap().json().unwrap()["raft_index"].as_u64().unwrap();
    let path = format!("/db/restore?at=recent/{}&table=", index - 1);
    disk.hold_up("compare", PLANNING);
    assert!(node.post(&format!("{path}a"), "", PLANNING / 2).await.is_err());
    sleep(2 * PLANNING).await;
    assert_eq!(rows(node).await, json!([1, 0]));
    path
}

/// Returns the numbers of rows in `a` and `b`.
async fn rows(node: &mut Client) -> Value {
    let path = "/db/query?q=SELECT(SELECT+count(*)+FROM+a),(SELECT+count(*)+FROM+b)";
    get(node, path).await["results"][0]["values"][0].take()
}

#[test]
fn the_repeated_request_gets_the_result() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        let path = abandon_restore(&mut node, &disk).await;
        let answer = node.post(&format!("{path}a"), "", CALL_TIMEOUT).await.unwrap().json().unwrap();
        assert_eq!(answer["tables"][0]["name"], "a", "{answer}");
        assert!(answer["index"].is_u64(), "{answer}");
    });
}

#[test]
fn a_request_for_another_table_is_carried_out() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        let path = abandon_restore(&mut node, &disk).await;
        let answer = node.post(&format!("{path}b"), "", CALL_TIMEOUT).await.unwrap().json().unwrap();
        assert_eq!(rows(&mut node).await, json!([1, 1]), "{answer}");
    });
}
