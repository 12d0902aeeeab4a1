//! How long a node waits for its leader when it forwards a request.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::{Client, Manner};
use tokio::time::{Instant, sleep};

use super::small_cluster::{self, Pair, VOTER, until};

const EXECUTE: &str = "/db/execute";
const INSERT: &str = r#"["INSERT INTO t VALUES(1)"]"#;

/// The leader needs the follower's disk for each write. While that is slow, writes take longer than the 30 seconds that a
/// client's `timeout` has by default. Without a `timeout`, the client still gets the answer that the leader would give it.
#[test]
fn a_follower_waits_as_long_as_its_leader_works() {
    small_cluster::play(VOTER, async |Pair { mut leader, mut follower, disk }| {
        until(&mut leader, Method::POST, EXECUTE, r#"["CREATE TABLE IF NOT EXISTS t(id)"]"#).await;
        until(&mut follower, Method::GET, "/readyz", "").await;
        let patience = Manner::quick(Duration::from_secs(5));
        let status = leader.call(Method::GET, "/status?key=store.leader.node_id", "".into(), patience).await;
        if !status.expect("the node answers").body.starts_with(b"\"n1\"") {
            let hand_over = leader.call(Method::POST, "/leader?wait", r#"{"id":"n1"}"#.into(), patience).await;
            assert_eq!(hand_over.expect("the node answers").status, 200);
        }

        disk.set_slowness(Duration::from_secs(32));
        let (answer, took) = write(&mut follower, EXECUTE).await;
        assert!(answer.contains("rows_affected") && took > Duration::from_secs(30), "{took:?}: {answer}");

        disk.set_slowness(Duration::from_secs(10));
        let (answer, took) = write(&mut follower, "/db/execute?timeout=5s").await;
        assert!(answer.contains("i/o timeout") && took < Duration::from_secs(6), "{took:?}: {answer}");
        disk.set_slowness(Duration::ZERO);
        until(&mut follower, Method::POST, EXECUTE, INSERT).await;

        // A leader that no longer shows that it works isn't waited for.
        disk.set_slowness(Duration::from_secs(20));
        let ((answer, took), ()) = tokio::join!(write(&mut follower, EXECUTE), async {
            sleep(Duration::from_secs(1)).await;
            turmoil::partition("n1", VOTER);
        });
        assert!(answer.contains("i/o timeout") && took < Duration::from_secs(8), "{took:?}: {answer}");
        disk.set_slowness(Duration::ZERO);
        turmoil::repair("n1", VOTER);
    });
}

/// Returns the answer to a write, and how long it took.
async fn write(node: &mut Client, path: &str) -> (String, Duration) {
    let began = Instant::now();
    let answer = node.call(Method::POST, path, INSERT.into(), Manner::quick(Duration::from_secs(100))).await;
    (String::from_utf8_lossy(&answer.expect("the node answers").body).into(), began.elapsed())
}
