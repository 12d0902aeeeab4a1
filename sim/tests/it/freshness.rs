//! Checks how old a node believes its own state to be, measured by the simulation's clock.

use std::time::Duration;

use sim::clients::http::Client;

use crate::script::{
    self, CREATE, INSERT, LATENCY, NON_VOTER, Pair, begin_with_table, execute, insert_large_row, retry_get,
    rows_at_once,
};

/// How much longer each job takes on the follower's slow disk.
const SLOW: Duration = Duration::from_secs(2);

/// A follower's state is as old as the last message from its leader. Here the follower's disk takes two seconds to
/// store such a message, and meanwhile the leader is cut off. The follower must count the age from the message's
/// arrival. If it counted from its own answer, as rqlite does, it would serve rows that are [`SLOW`] older than the
/// client allows.
#[test]
fn a_slow_disk_does_not_make_old_rows_fresh() {
    script::pair(NON_VOTER, async |Pair { mut leader, mut follower, disk }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, "/db/query?level=none&q=SELECT%20*%20FROM%20t").await;
        disk.set_slowness(SLOW);
        execute(&mut leader, INSERT).await;
        tokio::time::sleep(4 * LATENCY).await;
        turmoil::partition("n1", NON_VOTER);
        tokio::time::sleep(SLOW + SLOW / 2).await;
        disk.set_slowness(Duration::ZERO);

        assert!(is_fresh(&mut follower, SLOW * 2).await);
        assert!(!is_fresh(&mut follower, SLOW).await);
    });
}

/// The follower got its last entry late, and the next entry is still in flight. Heartbeats overtake that entry, and
/// tell the follower that the entry is committed.
#[test]
fn a_follower_that_lacks_committed_entries_refuses_strict_reads() {
    const STRICT: &str = "level=none&freshness=300ms&freshness_strict";
    script::cluster(1, &["n1", NON_VOTER], &[], async |mut nodes, mut disks| {
        begin_with_table(&mut nodes, &mut disks).await;
        let [mut leader, mut follower] = nodes;
        // Wait until the first comparison of the nodes' databases (attestation) is over.
        tokio::time::sleep(Duration::from_secs(3)).await;
        turmoil::partition("n1", NON_VOTER);
        execute(&mut leader, INSERT).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        turmoil::repair("n1", NON_VOTER);
        retry_get(&mut follower, "/readyz?sync").await;
        assert_eq!(rows_at_once(&mut follower, STRICT).await, Some(1));

        insert_large_row(&mut leader).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(rows_at_once(&mut follower, STRICT).await, None);
        assert_eq!(rows_at_once(&mut follower, "level=none&freshness=300ms").await, Some(1));
        retry_get(&mut follower, "/readyz?sync").await;
        assert_eq!(rows_at_once(&mut follower, STRICT).await, Some(2));
    });
}

/// Two followers are cut off from the majority, and ask each other for votes again and again.
#[test]
fn followers_without_a_leader_do_not_keep_each_other_fresh() {
    script::cluster(1, &["n1", "n2", "n3", "n4", "n5"], &[], async |mut nodes, mut disks| {
        let names = begin_with_table(&mut nodes, &mut disks).await;
        let (majority, minority) = names.split_at(3);
        for name in minority {
            majority.iter().for_each(|other| turmoil::partition(*name, *other));
        }
        let most = Duration::from_secs(2);
        tokio::time::sleep(most).await;
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            for node in &mut nodes[majority.len()..] {
                assert!(!is_fresh(node, most).await, "{} takes itself for fresh", node.server());
            }
        }
    });
}

/// Whether the node answers a read whose `freshness` is `most`, instead of calling it stale.
async fn is_fresh(client: &mut Client, most: Duration) -> bool {
    let path = format!("/db/query?level=none&freshness={}ms&q=SELECT%20*%20FROM%20t", most.as_millis());
    let answer = client.get(&path, Duration::from_secs(5)).await;
    let body = String::from_utf8(answer.expect("the node answers").body.to_vec()).unwrap();
    assert!(body.contains("stale read") != body.contains("columns"), "{body}");
    body.contains("columns")
}
