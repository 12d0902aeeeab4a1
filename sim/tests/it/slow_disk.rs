//! A follower with a slow disk still answers its leader's heartbeats in time.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::Manner;

use super::small_cluster::{self, Pair, VOTER, until};

const READ: &str = "/db/query?level=weak&q=SELECT%20*%20FROM%20t";

/// The leader needs this follower for its quorum. While the follower's disk takes two seconds for an entry, the
/// follower still has to answer heartbeats at once. Otherwise the leader's lease of half a second ends, and with it all
/// reads and writes.
#[test]
fn a_slow_disk_costs_no_leadership() {
    small_cluster::play(VOTER, async |Pair { mut leader, mut follower, disk }| {
        until(&mut leader, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(id)"]"#).await;
        until(&mut follower, Method::GET, READ, "").await;
        let patience = Manner::quick(Duration::from_secs(5));
        let status = leader.call(Method::GET, "/status?key=store.leader.node_id", "".into(), patience).await;
        if !status.expect("the node answers").body.starts_with(b"\"n1\"") {
            let hand_over = leader.call(Method::POST, "/leader?wait", r#"{"id":"n1"}"#.into(), patience).await;
            assert_eq!(hand_over.expect("the node answers").status, 200);
        }
        disk.set_slowness(Duration::from_secs(2));
        let write = leader.call(Method::POST, "/db/execute", r#"["INSERT INTO t VALUES(1)"]"#.into(), patience);
        assert!(String::from_utf8_lossy(&write.await.expect("the node answers").body).contains("rows_affected"));
        for _ in 0..20 {
            let read = leader.call(Method::GET, READ, "".into(), patience).await.expect("the node answers");
            assert_eq!(read.status, 200, "{}", String::from_utf8_lossy(&read.body));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        disk.set_slowness(Duration::ZERO);
    });
}
