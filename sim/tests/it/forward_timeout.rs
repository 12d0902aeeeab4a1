//! How long a node waits for its leader when it forwards a request.

use std::time::Duration;

use sim::clients::http::Client;
use tokio::time::{Instant, sleep};

use crate::script::{self, CREATE, INSERT, Pair, VOTER, execute, hand_over, retry_get};

/// The leader needs the follower for its quorum, so each write waits for the follower's disk. While that disk is slow,
/// a write takes longer than 30 seconds, which is the default of the parameter `timeout`. A client that sets no
/// `timeout` must still get the same answer through the follower as it would get from the leader.
#[test]
fn a_follower_waits_as_long_as_its_leader_works() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, disk }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, "/readyz").await;
        hand_over(&mut leader, "n1").await;

        disk.set_slowness(Duration::from_secs(32));
        let (answer, took) = write(&mut follower, "/db/execute").await;
        assert!(answer.contains("rows_affected") && took > Duration::from_secs(30), "{took:?}: {answer}");

        disk.set_slowness(Duration::from_secs(10));
        let (answer, took) = write(&mut follower, "/db/execute?timeout=5s").await;
        assert!(answer.contains("i/o timeout") && took < Duration::from_secs(6), "{took:?}: {answer}");
        disk.set_slowness(Duration::ZERO);
        execute(&mut follower, INSERT).await;

        // The follower doesn't wait for a leader that sends no more keep-alives.
        disk.set_slowness(Duration::from_secs(20));
        let ((answer, took), ()) = tokio::join!(write(&mut follower, "/db/execute"), async {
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
    let answer = node.post(path, INSERT, Duration::from_secs(100)).await;
    (answer.expect("the node answers").text(), began.elapsed())
}
