//! Requests that break off between a follower and the leader.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::Vanishes;

use super::small_cluster::{self, NON_VOTER, PATIENCE, Pair, VOTER, hand_over, rows, until};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The follower hears nothing any more. When it gives up, it knows no leader. But it doesn't say that the write was refused.
#[test]
fn a_write_whose_answer_is_lost_is_not_called_refused() {
    small_cluster::run(1, &NODES, &[], async |mut nodes, _| {
        const CREATE: &str = r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#;
        until(&mut nodes[0], Method::POST, "/db/execute", CREATE).await;
        let leader = nodes[0].call(Method::GET, "/status?key=store.leader.node_id", "".into(), PATIENCE).await;
        let leader = leader.unwrap().json().unwrap();
        let leader = NODES.iter().position(|name| leader == *name).expect("there is a leader");
        let follower = (leader + 1) % NODES.len();
        // A connection that was just used takes the next request without a test.
        until(&mut nodes[follower], Method::POST, "/db/execute", CREATE).await;
        turmoil::partition_oneway(NODES[leader], NODES[follower]);

        let insert = r#"["INSERT INTO t VALUES(1)"]"#.into();
        let answer = nodes[follower].call(Method::POST, "/db/execute?timeout=4s", insert, PATIENCE).await.unwrap();
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains("error") && !text.contains("leader not found"), "{} {text}", answer.status);
        let rows = nodes[leader].call(Method::GET, "/db/query?q=SELECT%20a%20FROM%20t", "".into(), PATIENCE).await;
        assert_eq!(rows.unwrap().json().unwrap()["results"][0]["values"][0][0], 1);
    });
}

/// The node that forwards can't reach the old leader, and then hears of the new one. It still has the body of a write,
/// but not that of a load.
#[test]
fn a_request_goes_on_to_a_new_leader_only_with_its_body() {
    small_cluster::run(1, &["n1", VOTER, NON_VOTER], &[], async |[mut old, mut new, mut replica], _| {
        for (path, body, status) in
            [("/db/execute", r#"["INSERT INTO t VALUES(1)"]"#, 200), ("/db/load", "INSERT INTO t VALUES(2);", 503)]
        {
            hand_over(&mut old, "n1").await;
            until(&mut replica, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
            // A connection that was idle is tested first, so nothing is sent to the old leader.
            tokio::time::sleep(Duration::from_secs(2)).await;
            turmoil::hold("n1", NON_VOTER);
            let sent = replica.call(Method::POST, path, body.into(), PATIENCE);
            let (answer, ()) = tokio::join!(sent, hand_over(&mut new, VOTER));
            turmoil::release("n1", NON_VOTER);
            assert_eq!(rows(&mut new).await, 1, "{path}");
            assert_eq!(answer.unwrap().status, status, "{path}");
        }
    });
}

/// What has arrived is a valid text by itself.
#[test]
fn a_text_that_breaks_off_between_two_statements_is_not_loaded() {
    small_cluster::play(VOTER, async |Pair { mut leader, mut follower, .. }| {
        until(&mut follower, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
        hand_over(&mut leader, "n1").await;
        until(&mut follower, Method::GET, "/readyz?sync", "").await;
        // Each part that the client sends ends with a line.
        let text = format!("{:1023}\n", "INSERT INTO t VALUES(1);").repeat(64);
        let vanishing = PATIENCE.slow(Duration::from_millis(500)).vanishing(Vanishes::Sending(text.len() / 2));
        assert!(follower.call(Method::POST, "/db/load", text.into(), vanishing).await.is_err());
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(rows(&mut leader).await, 0);
    });
}
