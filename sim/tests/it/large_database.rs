//! Work that takes long with a large database makes nothing else fail. Slow disks and a slow network stand for the size.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::{Client, Manner};
use tokio::time::sleep;

use super::small_cluster::{self, VOTER, until};

const PATIENCE: Manner = Manner::quick(Duration::from_secs(120));

async fn call(node: &mut Client, method: Method, path: &str, body: &'static str) -> (u16, String) {
    let answer = node.call(method, path, body.into(), PATIENCE).await.expect("the node answers");
    (answer.status, String::from_utf8_lossy(&answer.body[..answer.body.len().min(200)]).into())
}

/// A load keeps the nodes from answering for longer than the leader's lease. Nobody else can be elected so soon.
#[test]
fn a_write_outlasts_a_moment_without_a_quorum() {
    const FLAGS: &[&str] =
        &["-raft-heartbeat-timeout=4s", "-raft-election-timeout=4s", "-raft-leader-lease-timeout=500ms"];
    small_cluster::run(1, &["n1", VOTER], FLAGS, async |[mut leader, mut follower], _| {
        until(&mut leader, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
        if call(&mut leader, Method::GET, "/status?key=store.leader.node_id", "").await.1.contains(VOTER) {
            std::mem::swap(&mut leader, &mut follower);
        }
        turmoil::hold("n1", VOTER);
        let write = call(&mut leader, Method::POST, "/db/execute", r#"["INSERT INTO t VALUES(1)"]"#);
        let ((status, text), ()) = tokio::join!(write, async {
            sleep(Duration::from_secs(2)).await;
            turmoil::release("n1", VOTER);
        });
        assert!(status == 200 && text.contains("rows_affected"), "{status} {text}");
    });
}

/// The checkpoint ends by itself, so the time for which a backup waits for other clients doesn't count.
#[test]
fn a_backup_waits_for_a_long_checkpoint() {
    small_cluster::run(1, &["n1"], &[], async |[mut node], [disk]| {
        until(&mut node, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
        disk.slow_down("checkpoint", Duration::from_secs(4));
        // The checkpoint first syncs the WAL, and then copies it.
        for seconds in [1, 5] {
            until(&mut node, Method::POST, "/db/execute", r#"["INSERT INTO t VALUES(zeroblob(1500000))"]"#).await;
            let left =
                node.call(Method::POST, "/snapshot", "".into(), Manner::quick(Duration::from_secs(seconds))).await;
            assert!(left.is_err(), "the checkpoint is still running");
            let (status, text) = call(&mut node, Method::GET, "/db/backup?compress&timeout=500ms", "").await;
            assert_eq!(status, 200, "{text}");
        }
    });
}
