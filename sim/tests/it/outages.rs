//! Nothing is given up too early: neither a queued write while there is no leader, nor a node that is away.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::{Client, Manner};
use tokio::time::sleep;

use super::pair::{self, NON_VOTER, Pair, VOTER, get, hand_over, until};

const CREATE: &str = r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#;

/// The outage lasts several times as long as any timeout of the queue.
#[test]
fn a_queued_write_waits_for_a_leader_however_long() {
    pair::play(VOTER, async |Pair { mut leader, mut follower, .. }| {
        until(&mut leader, Method::POST, "/db/execute", CREATE).await;
        turmoil::partition("n1", VOTER);
        sleep(Duration::from_secs(10)).await;
        for node in [&mut leader, &mut follower] {
            let (insert, patience) = (r#"["INSERT INTO t VALUES(1)"]"#.into(), Manner::quick(Duration::from_secs(1)));
            let queued = node.call(Method::POST, "/db/execute?queue&noleader", insert, patience).await;
            assert_eq!(queued.unwrap().status, 200);
        }
        sleep(Duration::from_secs(130)).await;
        turmoil::repair("n1", VOTER);
        for node in [&mut leader, &mut follower] {
            until(node, Method::POST, "/db/execute?queue&wait", "[]").await;
        }
        let rows = get(&mut leader, "/db/query?q=SELECT%20count(*)%20FROM%20t").await;
        assert_eq!(rows["results"][0]["values"][0][0], 2);
    });
}

/// A leader hands over, and is elected again at once. In its new term, it has never heard from the node without a vote.
#[test]
fn a_node_that_leads_again_waits_before_it_reaps() {
    async fn members(node: &mut Client) -> usize {
        get(node, "/status?key=store.nodes").await.as_array().expect("it is a list").len()
    }
    pair::run(
        1,
        &["n1", "n2", NON_VOTER],
        &["-raft-reap-read-only-node-timeout=10s"],
        async |[mut n1, mut n2, mut r1], _| {
            for node in [&mut n1, &mut n2, &mut r1] {
                until(node, Method::GET, "/readyz?sync", "").await;
            }
            hand_over(&mut n1, "n1").await;
            sleep(Duration::from_secs(12)).await;
            // The leader looks once a second. In some of these rounds, it never sees that it doesn't lead.
            for _ in 0..4 {
                ["n1", "n2"].into_iter().for_each(|node| turmoil::partition(node, NON_VOTER));
                hand_over(&mut n1, "n2").await;
                hand_over(&mut n2, "n1").await;
                sleep(Duration::from_secs(4)).await;
                assert_eq!(members(&mut n1).await, 3);
                ["n1", "n2"].into_iter().for_each(|node| turmoil::repair(node, NON_VOTER));
                sleep(Duration::from_millis(8_000)).await;
            }
            ["n1", "n2"].into_iter().for_each(|node| turmoil::partition(node, NON_VOTER));
            sleep(Duration::from_secs(13)).await;
            assert_eq!(members(&mut n1).await, 2);
        },
    );
}
