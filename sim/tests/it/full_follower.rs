//! The leader has plenty of disk space, but its follower's disk is nearly full.

use std::time::Duration;

use crate::script::{self, CALL_TIMEOUT, CREATE, INSERT, Pair, VOTER, execute, hand_over, rows};

/// At first the follower has a little more free space than its reserve of 32 MiB, and then less than the reserve.
#[test]
fn a_statement_may_take_only_what_each_voter_has_room_for() {
    script::pair(VOTER, async |Pair { mut leader, disk, .. }| {
        execute(&mut leader, CREATE).await;
        hand_over(&mut leader, "n1").await;
        for free in [40 << 20, 20 << 20] {
            disk.set_size(Some(disk.used() + free));
            // Wait until the follower has measured its free space again, and has reported it to the leader.
            tokio::time::sleep(Duration::from_secs(3)).await;
            let large = r#"["INSERT INTO t VALUES(zeroblob(30000000))"]"#;
            let answer = leader.post("/db/execute", large, CALL_TIMEOUT).await.unwrap();
            let text = answer.text();
            assert!(text.contains("database or disk is full"), "with {free} bytes: {text}");
            execute(&mut leader, INSERT).await;
        }
        assert_eq!(rows(&mut leader).await, 2);
    });
}
