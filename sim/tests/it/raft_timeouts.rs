//! Checks by the simulation's clock that each of Raft's timeouts does what its flag says. With the default timeouts
//! every test here would fail.

use std::time::Duration;

use sim::clients::http::Client;
use tokio::time::{Instant, sleep};

use crate::script::{
    self, CALL_TIMEOUT, CREATE, LATENCY, NODES, NON_VOTER, execute, leader_id, leader_position, retry_get,
};

#[test]
fn followers_wait_for_the_heartbeat_timeout() {
    let flags = &["-raft-heartbeat-timeout=4s", "-raft-election-timeout=4s"];
    script::cluster(1, &NODES, flags, async |mut nodes, _| {
        let old = wait_for_cluster(&mut nodes).await;
        let began = Instant::now();
        isolate(&[old]);
        wait_for_successor(&mut nodes, old).await;
        between(began.elapsed(), 4_000, 5_500);
    });
}

/// All nodes are cut off from each other until both followers have asked for votes. The followers ask again only after
/// the election timeout.
#[test]
fn candidates_wait_for_the_election_timeout() {
    script::cluster(1, &NODES, &["-raft-election-timeout=8s"], async |mut nodes, _| {
        let old = wait_for_cluster(&mut nodes).await;
        let began = Instant::now();
        isolate(&[0, 1, 2]);
        sleep(Duration::from_secs(2)).await;
        let [one, other] = [(old + 1) % 3, (old + 2) % 3];
        turmoil::repair(NODES[one], NODES[other]);
        wait_for_successor(&mut nodes, old).await;
        between(began.elapsed(), 9_000, 12_000);
    });
}

#[test]
fn idle_followers_are_called_once_in_the_commit_timeout() {
    script::cluster(1, &["n1", NON_VOTER], &["-raft-commit-timeout=20ms"], async |[mut leader, mut follower], _| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, "/readyz").await;
        for _ in 0..50 {
            let contact = follower.get("/status?key=store.raft.last_contact", CALL_TIMEOUT).await.unwrap().text();
            let ms = contact.trim().trim_matches('"').strip_suffix("ms").and_then(|ms| ms.parse::<f64>().ok());
            // Times below a millisecond are given in microseconds, and give `None` here.
            assert!(ms.is_none_or(|ms| ms < 45.0), "{contact}");
            sleep(Duration::from_millis(17)).await;
        }
    });
}

/// A seed with which the log may hold only little in memory (see `Log::open`).
const SMALL_LOGS: u64 = 8;

/// A write has to wait if the entries that are queued for the leader's disk already exceed what the log may hold in
/// memory.
#[test]
fn writes_wait_for_the_log_for_the_apply_timeout() {
    script::cluster(SMALL_LOGS, &["n1"], &["-raft-apply-timeout=3s"], async |[mut leader], [disk]| {
        execute(&mut leader, CREATE).await;
        disk.set_slowness(Duration::from_secs(20));
        let large = format!(r#"["INSERT INTO t VALUES('{}')"]"#, "x".repeat(41 << 10));
        let _ = leader.post("/db/execute", large, Duration::from_secs(5)).await;
        let began = Instant::now();
        let write = leader.post("/db/execute", r#"["INSERT INTO t VALUES('small')"]"#, CALL_TIMEOUT);
        let answer = write.await.expect("the node answers");
        assert_eq!(answer.body, r#"{"results":[],"error":"timed out enqueuing operation"}"#);
        between(began.elapsed(), 3_000, 3_100);
        disk.set_slowness(Duration::ZERO);
        let count = "/db/query?level=strong&q=SELECT%20count(*)%20FROM%20t%20WHERE%20a='small'";
        let count = leader.get(count, CALL_TIMEOUT).await.expect("the node answers");
        assert!(count.text().contains(r#""values":[[0]]"#), "the write was executed");
    });
}

/// Waits until all nodes work. Returns the number of the leader.
async fn wait_for_cluster(nodes: &mut [Client; 3]) -> usize {
    execute(&mut nodes[0], CREATE).await;
    for node in &mut *nodes {
        retry_get(node, "/readyz").await;
    }
    leader_position(nodes).await
}

/// Cuts these nodes off from all others.
fn isolate(nodes: &[usize]) {
    for node in nodes {
        for other in NODES.iter().filter(|other| **other != NODES[*node]) {
            turmoil::partition(NODES[*node], *other);
        }
    }
}

/// Waits until a node other than `old` leads.
async fn wait_for_successor(nodes: &mut [Client; 3], old: usize) {
    let node = &mut nodes[(old + 1) % 3];
    loop {
        let leader = leader_id(node).await;
        if leader != "" && leader != NODES[old] {
            return;
        }
        sleep(LATENCY).await;
    }
}

#[track_caller]
fn between(time: Duration, least_ms: u64, most_ms: u64) {
    assert!((least_ms..=most_ms).contains(&(time.as_millis() as u64)), "{time:?}");
}
