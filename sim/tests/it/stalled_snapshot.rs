//! A leader is cut off while it sends a snapshot. The receiver abandons that snapshot, and accepts a snapshot from the
//! next leader.

use std::path::Path;
use std::time::Duration;

use rqlite::world::Disk;
use sim::world::disk::SimDisk;
use tokio::time::{Instant, sleep};

use crate::script::{
    self, CALL_TIMEOUT, LATENCY, NODES, begin_with_table, execute, hand_over, retry_get, rows_at_once,
};

/// The nodes make checkpoints only when the test asks for them.
const FLAGS: &[&str] = &["-raft-snap-int=1h", "-raft-snap=100000", "-raft-snap-wal-size=100000000"];

#[test]
fn a_snapshot_that_stalls_makes_way_for_the_next_one() {
    script::cluster(1, &NODES, FLAGS, async |mut nodes, mut disks| {
        let [first, second, behind] = begin_with_table(&mut nodes, &mut disks).await;
        let [mut next, mut sender, mut receiver] = nodes;
        let [.., disk] = disks;
        turmoil::partition(behind, first);
        turmoil::partition(behind, second);
        execute(&mut next, r#"["INSERT INTO t VALUES(zeroblob(500000))"]"#).await;
        // Change the leader, because a leader keeps no log entries for a node that has never answered it.
        hand_over(&mut sender, second).await;
        for node in [&mut next, &mut sender] {
            retry_get(node, "/readyz?sync").await;
            let purged = node.post("/snapshot?trailing_logs=1", "", CALL_TIMEOUT).await;
            assert_eq!(purged.unwrap().status, 200);
        }
        // The leader purges its log only after its last attempt to send these entries has failed.
        sleep(Duration::from_secs(2)).await;

        turmoil::repair(behind, second);
        let began = Instant::now();
        while !receives_a_snapshot(&disk) {
            assert!(began.elapsed() < Duration::from_secs(5), "no snapshot is sent");
            sleep(LATENCY).await;
        }
        sleep(10 * LATENCY).await;
        turmoil::partition(second, first);
        turmoil::partition(second, behind);
        turmoil::repair(behind, first);
        assert_eq!(rows_at_once(&mut receiver, "level=none").await, Some(0));
        let began = Instant::now();
        while rows_at_once(&mut receiver, "level=none").await != Some(1) {
            assert!(began.elapsed() < Duration::from_secs(20), "the node doesn't catch up");
            sleep(Duration::from_millis(500)).await;
        }
        assert!(!receives_a_snapshot(&disk), "a part of the first snapshot is left");
    });
}

fn receives_a_snapshot(disk: &SimDisk) -> bool {
    let names = disk.undisturbed(|| disk.list(Path::new("/data/tmp"))).unwrap();
    names.iter().any(|name| name.starts_with("snapshot-"))
}
