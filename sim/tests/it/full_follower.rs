//! The leader has plenty of disk space, and its follower hasn't.

use std::time::Duration;

use crate::script::{self, CALL_TIMEOUT, CREATE, INSERT, Pair, VOTER, execute, hand_over, rows};

/// The follower has a little more than its reserve of 32 MiB at first, and then less.
#[test]
fn a_statement_may_take_only_what_each_voter_has_room_for() {
    script::pair(VOTER, async |Pair { mut leader, disk, .. }| {
        execute(&mut leader, CREATE).await;
        hand_over(&mut leader, "n1").await;
        for free in [40 << 20, 20 << 20] {
            disk.set_size(Some(disk.used() + free));
            // The follower measures again, and tells the leader.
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
