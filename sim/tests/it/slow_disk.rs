//! A follower with a slow disk still answers its leader's heartbeats in time.

use std::time::Duration;

use crate::script::{self, CREATE, INSERT, Pair, VOTER, execute, hand_over, retry_get};

const READ: &str = "/db/query?level=weak&q=SELECT%20*%20FROM%20t";

/// The leader needs this follower for its quorum. While the follower's disk takes two seconds for an entry, the
/// follower still has to answer heartbeats at once. Otherwise the leader's lease of half a second ends, and with it all
/// reads and writes.
#[test]
fn a_slow_disk_costs_no_leadership() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, disk }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, READ).await;
        let timeout = Duration::from_secs(5);
        hand_over(&mut leader, "n1").await;
        disk.set_slowness(Duration::from_secs(2));
        let write = leader.post("/db/execute", INSERT, timeout);
        assert!(write.await.expect("the node answers").text().contains("rows_affected"));
        for _ in 0..20 {
            let read = leader.get(READ, timeout).await.expect("the node answers");
            assert_eq!(read.status, 200, "{}", read.text());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        disk.set_slowness(Duration::ZERO);
    });
}
