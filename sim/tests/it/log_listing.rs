//! `/db/log` lists what is committed, and all nodes list the same.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::{Client, Manner};

use super::small_cluster::{self, Pair, VOTER, until};

const PATIENCE: Manner = Manner::quick(Duration::from_secs(5));

async fn list(client: &mut Client) -> String {
    let answer = client.call(Method::GET, "/db/log", "".into(), PATIENCE).await.expect("the node answers");
    assert_eq!(answer.status, 200);
    String::from_utf8_lossy(&answer.body).into_owned()
}

/// Without its quorum, a leader has a write in its log that may never happen.
#[test]
fn a_write_is_listed_once_it_is_committed() {
    small_cluster::play(VOTER, async |Pair { mut leader, mut follower, .. }| {
        until(&mut leader, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(id)"]"#).await;
        until(&mut follower, Method::GET, "/readyz", "").await;
        // Either node may have become the leader.
        let status = leader.call(Method::GET, "/status?key=store.leader.node_id", "".into(), PATIENCE).await;
        if status.expect("the node answers").body.starts_with(b"\"n2\"") {
            std::mem::swap(&mut leader, &mut follower);
        }
        turmoil::partition("n1", VOTER);
        let unknown = leader.call(Method::POST, "/db/execute", r#"["INSERT INTO t VALUES('late')"]"#.into(), PATIENCE);
        assert!(!unknown.await.is_ok_and(|answer| answer.body.windows(13).any(|text| text == b"rows_affected")));
        for node in [&mut leader, &mut follower] {
            let list = list(node).await;
            assert!(list.contains("CREATE TABLE") && !list.contains("late"), "{list}");
        }
        turmoil::repair("n1", VOTER);

        until(&mut leader, Method::POST, "/db/execute", r#"["INSERT INTO t VALUES('after')"]"#).await;
        loop {
            let lists = [list(&mut leader).await, list(&mut follower).await];
            if lists[0] == lists[1] && lists[0].contains("after") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}
