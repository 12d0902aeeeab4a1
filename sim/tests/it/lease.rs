//! The read lease. A leader that is cut off still answers weak reads for a while, because its followers have promised
//! not to elect another leader during that time. A follower must keep this promise even if it restarts, and the leader
//! must not rely on the promise for longer than it lasts.

use std::time::Duration;

use serde_json::json;
use sim::random::Random;
use tokio::time::sleep;

use crate::script::{
    self, INSERT, LATENCY, NODES, Node, SEEDS, begin_with_table, execute, rows_at_once, wait_for_successor,
};

/// Long enough for an election and a write.
const FLAGS: &[&str] = &["-raft-heartbeat-timeout=2s", "-raft-election-timeout=2s", "-raft-leader-lease-timeout=2s"];

#[test]
fn a_leader_that_is_cut_off_shows_nothing_old() {
    script::with_store(SEEDS, async |scene| {
        let mut nodes = scene.start_three(&json!({}), FLAGS).await;
        let mut random = Random::new(scene.seed).fork("pauses");
        let mut rows = Vec::new();
        for _ in 0..4 {
            nodes[0].wait_for_leader(0).await;
            write(&mut nodes[0], &mut rows).await;
            for node in &mut nodes {
                node.wait_for_rows(&rows).await;
            }
            let leader = nodes.iter().position(Node::leads).expect("somebody leads");
            let [restarted, other] = [(leader + 1) % 3, (leader + 2) % 3];
            let name = |node: usize| ["n1", "n2", "n3"][node];

            // Cut `other` off from the leader. It has the whole log, and starts to ask for votes.
            turmoil::partition(name(leader), name(other));
            sleep(Duration::from_millis(random.between(2_500, 5_000))).await;
            nodes[restarted].lose().await;
            turmoil::partition(name(leader), name(restarted));
            nodes[restarted].start().await;
            write(&mut nodes[other], &mut rows).await;
            if let Some(Ok(read)) = nodes[leader].read("weak").await {
                assert_eq!(read, rows, "{} was replaced, and shows an old state", name(leader));
            }
            for node in [restarted, other] {
                turmoil::repair(name(leader), name(node));
            }
        }
    });
}

/// The followers restart with the shorter default timeouts, one after the other. The leader, which still has the long
/// timeouts, is then cut off.
#[test]
fn a_lease_gets_shorter_with_the_timeouts_of_the_followers() {
    script::with_store(SEEDS, async |scene| {
        const LONG: &[&str] =
            &["-raft-heartbeat-timeout=8s", "-raft-election-timeout=8s", "-raft-leader-lease-timeout=8s"];
        let mut nodes = scene.start_three(&json!({}), LONG).await;
        let mut rows = Vec::new();
        write(&mut nodes[0], &mut rows).await;
        let first = nodes.iter().position(Node::leads).expect("somebody leads");
        nodes.rotate_left(first);
        let [leader, followers @ ..] = &mut nodes;
        for (follower, machine) in followers.iter_mut().zip(["x1", "x2"]) {
            follower.wait_for_rows(&rows).await;
            // A machine keeps its flags, so the node moves to another one.
            follower.lose().await;
            *follower = scene.copy(machine, follower, &[], 0).await;
            write(follower, &mut rows).await;
        }
        assert_eq!(leader.read("weak&redirect").await, Some(Ok(rows.clone())), "the leader is still the same");

        followers.iter().for_each(|follower| turmoil::partition(leader.name(), follower.name()));
        sleep(Duration::from_secs(2)).await;
        write(&mut followers[0], &mut rows).await;
        assert_eq!(leader.read("weak").await, None, "{} was replaced, and still answers", leader.name());
    });
}

/// The followers' answers to a heartbeat are delayed for almost the whole lease, and no message gets through after
/// them. The lease must count from when that heartbeat was sent, and not from its answer or from the later heartbeats
/// that were waiting.
#[test]
fn a_late_answer_does_not_renew_the_lease() {
    const LONG: &[&str] = &[
        "-raft-heartbeat-timeout=4s",
        "-raft-election-timeout=4s",
        "-raft-leader-lease-timeout=4s",
        "-raft-commit-timeout=100ms",
    ];
    script::cluster(1, &NODES, LONG, async |mut nodes, mut disks| {
        let [leader, followers @ ..] = begin_with_table(&mut nodes, &mut disks).await;
        // Wait until the first comparison of the nodes' databases (attestation) is over, so that only heartbeats are
        // sent.
        sleep(Duration::from_secs(3)).await;
        // First the next heartbeat is held back and delivered, and then its answer.
        for held_ms in [120, 3_500] {
            followers.iter().for_each(|name| turmoil::hold(leader, *name));
            sleep(Duration::from_millis(held_ms)).await;
            followers.iter().for_each(|name| turmoil::release(leader, *name));
            sleep(LATENCY / 2).await;
        }
        followers.iter().for_each(|name| turmoil::partition(leader, *name));
        wait_for_successor(&mut nodes[1], leader).await;
        execute(&mut nodes[1], INSERT).await;
        assert_eq!(rows_at_once(&mut nodes[0], "level=weak").await, None);
    });
}

/// Writes one more row through a node.
async fn write(node: &mut Node, rows: &mut Vec<String>) {
    node.rows.clone_from(rows);
    node.write().await;
    rows.clone_from(&node.rows);
}
