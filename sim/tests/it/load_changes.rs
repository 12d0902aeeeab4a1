//! Entries before a load are never replayed. The changes that these entries have captured must therefore be durable
//! when the load is committed.

use sim::world::disk::PowerFailure;

use crate::harness::{database_file, undelivered_changes};
use crate::script::{self, CALL_TIMEOUT, execute, get, hand_over, retry_get};

/// Nobody listens at the endpoint, and no checkpoint is due.
const FLAGS: &[&str] = &["-cdc-config=http://n1:9/changes", "-raft-snap=10000", "-raft-snap-wal-size=0"];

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
