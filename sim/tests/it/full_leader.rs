//! The disk of a leader is full, so its Raft stops. The other voters go on without it.

use std::time::Duration;

use sim::world::disk::{Counted, Error, Failure};

use crate::script::{
    self, CALL_TIMEOUT, CREATE, INSERT, NODES, begin_with_table, execute, rows_at_once, wait_for_successor,
};

#[test]
fn a_leader_with_a_full_disk_shows_nothing_old() {
    script::cluster(1, &NODES, &[], async |mut nodes, mut disks| {
        let [leader, ..] = begin_with_table(&mut nodes, &mut disks).await;
        let [mut old, mut other, _] = nodes;
        let [disk, ..] = disks;
        // The disk gets full after the leader has accepted a write, and before the write is in its log.
        disk.hold_up("raft-log", Duration::from_millis(200));
        let _ = old.post("/db/execute", INSERT, Duration::from_millis(100)).await;
        disk.set_capacity(Some(disk.used()));
        disk.arm(Failure { counted: Counted::Changes, path: ".seg".into(), after: 0, error: Error::NoSpace });

        wait_for_successor(&mut other, leader).await;
        execute(&mut other, INSERT).await;
        let ready = old.get("/readyz", CALL_TIMEOUT).await.unwrap();
        assert!(ready.text().contains("disk full"), "{ready:?}");
        let own = rows_at_once(&mut old, "level=none").await.expect("the node still shows its own data");
        for level in ["weak", "auto", "linearizable", "strong", "none&freshness=100ms"] {
            assert_ne!(rows_at_once(&mut old, &format!("level={level}")).await, Some(own), "{level}");
        }
    });
}

/// The entry is in the log, and the disk fills up while the entry is applied. The write must not get status 507, which
/// would promise that it will never be applied.
#[test]
fn a_write_that_a_full_disk_interrupts_is_not_called_refused() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        execute(&mut node, CREATE).await;
        disk.set_capacity(Some(disk.used() + 100_000));
        let insert = r#"["INSERT INTO t VALUES(zeroblob(500000))"]"#;
        for status in [500, 507] {
            let answer = node.post("/db/execute", insert, CALL_TIMEOUT).await.unwrap();
            assert_eq!(answer.status, status, "{answer:?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
}
