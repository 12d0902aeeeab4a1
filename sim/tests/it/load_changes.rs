//! A load must not lose the changes that the entries before it have captured.

use std::time::Duration;

use sim::world::disk::PowerFailure;
use tokio::time::sleep;

use crate::harness::{database_file, undelivered_changes};
use crate::script::{self, CALL_TIMEOUT, execute, form, get, hand_over, retry_get, retry_post};

/// Nobody listens at the endpoint, and no checkpoint is due.
const FLAGS: &[&str] = &["-cdc-config=http://n1:9/changes", "-raft-snap=10000", "-raft-snap-wal-size=0"];

/// Entries before a load are never replayed, so their changes must be durable when the load is committed.
#[test]
fn changes_from_before_a_load_outlive_the_power() {
    script::cluster(1, &["n1", "n2"], FLAGS, async |[mut node, mut follower], [_, disk]| {
        hand_over(&mut node, "n1").await;
        while get(&mut node, "/status?key=store.cdc.enabled").await != true {}
        execute(&mut node, r#"["CREATE TABLE t(a)", "INSERT INTO t VALUES('undelivered')"]"#).await;
        let file = database_file("CREATE TABLE loaded(b)");
        let loaded = node.post("/db/load", file, CALL_TIMEOUT).await;
        assert_eq!(loaded.unwrap().status, 200);

        // The leader makes a checkpoint right after a load, but a follower doesn't.
        retry_get(&mut follower, "/db/query?level=none&q=SELECT%20b%20FROM%20loaded").await;
        disk.power_fail(PowerFailure::DropAll);
        assert!(undelivered_changes(&disk).contains("undelivered"));
    });
}

/// The followers reach only the leader, so none of them could be elected. They have captured the changes of a write that
/// the leader couldn't apply, and a repair by a load would drop these.
#[test]
fn a_load_does_not_repair_a_leader_that_has_a_sound_voter() {
    script::machines(["n1", "n2", "n3", "n4"], async |mut nodes| {
        nodes.iter_mut().for_each(|node| node.flags = FLAGS);
        form(&mut nodes).await;
        let leader = &mut nodes[0];
        execute(&mut leader.client, r#"["CREATE TABLE large AS SELECT zeroblob(12000000) AS b"]"#).await;
        retry_post(&mut leader.client, "/snapshot", "").await;
        for (one, other) in [("n2", "n3"), ("n2", "n4"), ("n3", "n4")] {
            turmoil::partition(one, other);
        }
        sleep(Duration::from_secs(20)).await;

        leader.damage_a_page();
        let write = r#"["INSERT INTO t SELECT length(hex(b)) FROM large"]"#;
        let skipped = leader.client.post("/db/execute", write, CALL_TIMEOUT).await.unwrap().text();
        assert!(skipped.contains("leadership lost"), "{skipped}");
        let loaded = leader.client.post("/db/load", database_file("CREATE TABLE loaded(b)"), CALL_TIMEOUT * 4).await;
        assert_eq!(loaded.unwrap().text().trim(), "leader not found");
        nodes[1].wait_for_values(&[1, 24_000_000]).await;
    });
}
