//! `/db/log` lists what is committed, and all nodes list the same.

use std::time::Duration;

use sim::clients::http::Client;

use crate::script::{self, CREATE, Pair, VOTER, execute, leader_id, retry_get};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

async fn list(client: &mut Client) -> String {
    let answer = client.get("/db/log", CALL_TIMEOUT).await.expect("the node answers");
    assert_eq!(answer.status, 200);
    answer.text()
}

/// A leader without a quorum has a write in its log that may never be committed. That write must not be listed.
#[test]
fn a_write_is_listed_once_it_is_committed() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, "/readyz").await;
        // Either node may have become the leader.
        if leader_id(&mut leader).await == VOTER {
            std::mem::swap(&mut leader, &mut follower);
        }
        turmoil::partition("n1", VOTER);
        let unknown = leader.post("/db/execute", r#"["INSERT INTO t VALUES('late')"]"#, CALL_TIMEOUT);
        assert!(!unknown.await.is_ok_and(|answer| answer.body.windows(13).any(|text| text == b"rows_affected")));
        for node in [&mut leader, &mut follower] {
            let list = list(node).await;
            assert!(list.contains("CREATE TABLE") && !list.contains("late"), "{list}");
        }
        turmoil::repair("n1", VOTER);

        execute(&mut leader, r#"["INSERT INTO t VALUES('after')"]"#).await;
        loop {
            let lists = [list(&mut leader).await, list(&mut follower).await];
            if lists[0] == lists[1] && lists[0].contains("after") {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

#[test]
fn with_sync_a_slow_follower_lists_the_last_write() {
    script::pair(script::NON_VOTER, async |Pair { mut leader, mut follower, disk }| {
        retry_get(&mut follower, "/readyz").await;
        disk.set_slowness(Duration::from_millis(300));
        execute(&mut leader, CREATE).await;
        assert!(!list(&mut follower).await.contains("CREATE TABLE"));
        assert!(follower.get("/db/log?sync", CALL_TIMEOUT).await.unwrap().text().contains("CREATE TABLE"));
    });
}
