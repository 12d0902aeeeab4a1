//! The leader has plenty of disk space, and its follower hasn't.

use std::time::Duration;

use hyper::Method;

use super::small_cluster::{self, PATIENCE, Pair, VOTER, hand_over, rows, until};

/// The follower has a little more than its reserve of 32 MiB at first, and then less.
#[test]
fn a_statement_may_take_only_what_each_voter_has_room_for() {
    small_cluster::play(VOTER, async |Pair { mut leader, disk, .. }| {
        until(&mut leader, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
        hand_over(&mut leader, "n1").await;
        for free in [40 << 20, 20 << 20] {
            disk.set_size(Some(disk.used() + free));
            // The follower measures again, and tells the leader.
            tokio::time::sleep(Duration::from_secs(3)).await;
            let large = r#"["INSERT INTO t VALUES(zeroblob(30000000))"]"#.into();
            let answer = leader.call(Method::POST, "/db/execute", large, PATIENCE).await.unwrap();
            let text = String::from_utf8_lossy(&answer.body);
            assert!(text.contains("database or disk is full"), "with {free} bytes: {text}");
            until(&mut leader, Method::POST, "/db/execute", r#"["INSERT INTO t VALUES(1)"]"#).await;
        }
        assert_eq!(rows(&mut leader).await, 2);
    });
}
