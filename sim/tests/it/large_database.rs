//! Work that takes long on a large database must not make anything else fail. The tests imitate a large database with
//! slow disks and a slow network.

use std::time::Duration;

use tokio::time::sleep;

use crate::script::{self, CREATE, INSERT, VOTER, execute, leader_id};

const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A load can keep the nodes from answering for longer than the leader's lease. No other node can be elected in so
/// short a time, so a pending write must wait instead of failing.
#[test]
fn a_write_outlasts_a_moment_without_a_quorum() {
    const FLAGS: &[&str] =
        &["-raft-heartbeat-timeout=4s", "-raft-election-timeout=4s", "-raft-leader-lease-timeout=500ms"];
    script::cluster(1, &["n1", VOTER], FLAGS, async |[mut leader, mut follower], _| {
        execute(&mut leader, CREATE).await;
        if leader_id(&mut leader).await == VOTER {
            std::mem::swap(&mut leader, &mut follower);
        }
        turmoil::hold("n1", VOTER);
        let write = leader.post("/db/execute", INSERT, CALL_TIMEOUT);
        let (answer, ()) = tokio::join!(write, async {
            sleep(Duration::from_secs(2)).await;
            turmoil::release("n1", VOTER);
        });
        let answer = answer.expect("the node answers");
        assert!(answer.status == 200 && answer.text().contains("rows_affected"), "{answer:?}");
    });
}

/// A backup's `timeout` limits how long it waits for other clients. It doesn't apply to the wait for a checkpoint,
/// which ends by itself.
#[test]
fn a_backup_waits_for_a_long_checkpoint() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        execute(&mut node, CREATE).await;
        disk.slow_down("checkpoint", Duration::from_secs(4));
        // A checkpoint first syncs the WAL, and then copies it. The two rounds request the backup during each of these
        // steps.
        for seconds in [1, 5] {
            execute(&mut node, r#"["INSERT INTO t VALUES(zeroblob(1500000))"]"#).await;
            let left = node.post("/snapshot", "", Duration::from_secs(seconds)).await;
            assert!(left.is_err(), "the checkpoint is still running");
            let answer = node.get("/db/backup?compress&timeout=500ms", CALL_TIMEOUT).await.expect("the node answers");
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
    });
}
