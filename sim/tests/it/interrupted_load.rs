//! A leader can lose its quorum for a moment, and continue to lead in the same term. A load that it abandoned during
//! that moment must not block any later request.

use std::time::Duration;

use crate::script::{self, CALL_TIMEOUT, Pair, VOTER, execute, hand_over, leader_id, retry_get, retry_post, rows};

const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
const TEXT: &str = "CREATE TABLE IF NOT EXISTS t(id);";

/// The entry that begins the load waits for a quorum until the request fails, but is still committed later. By then,
/// nobody will send the data of this load. If the leader didn't abort the load, no other load and no backup would be
/// possible until the leader changes.
#[test]
fn a_load_that_begins_late_is_ended() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, disk }| {
        retry_post(&mut leader, "/db/load", TEXT).await;
        retry_get(&mut follower, "/readyz").await;
        // Either node may have become the leader.
        if leader_id(&mut leader).await == VOTER {
            std::mem::swap(&mut leader, &mut follower);
        }
        turmoil::partition("n1", VOTER);
        let given_up = leader.post("/db/load?timeout=1s", TEXT, SHORT_TIMEOUT).await;
        assert_ne!(given_up.expect("the node answers").status, 200);
        turmoil::repair("n1", VOTER);

        retry_get(&mut leader, "/db/backup").await;
        retry_post(&mut leader, "/db/load", TEXT).await;

        // The quorum is gone while the leader sends the data. The load ends, and doesn't go on later.
        let comments = format!("-- {}\n", "x".repeat(1000)).repeat(12_000);
        disk.set_slowness(Duration::from_secs(2));
        let load = leader.post("/db/load", format!("{comments}{TEXT}"), Duration::from_secs(60));
        let (given_up, ()) = tokio::join!(load, async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            turmoil::partition("n1", VOTER);
        });
        assert_ne!(given_up.expect("the node answers").status, 200);
        disk.set_slowness(Duration::ZERO);
        turmoil::repair("n1", VOTER);
        retry_post(&mut leader, "/db/load", TEXT).await;
    });
}

/// The quorum is lost a little later in each round, until the load finishes first. A client whose load is refused may
/// send its SQL again, so a refused load must not have run.
#[test]
fn a_load_that_may_still_happen_is_not_called_refused() {
    script::pair(VOTER, async |Pair { mut leader, .. }| {
        let mut was_unknown = false;
        for delay in (0..).step_by(15).map(Duration::from_millis) {
            hand_over(&mut leader, "n1").await;
            retry_post(&mut leader, "/db/load", "DROP TABLE IF EXISTS t; CREATE TABLE t(id);").await;
            let load = leader.post("/db/load", "INSERT INTO t VALUES(1);", CALL_TIMEOUT);
            let (answer, ()) = tokio::join!(load, async {
                tokio::time::sleep(delay).await;
                turmoil::hold("n1", VOTER);
                tokio::time::sleep(Duration::from_secs(3)).await;
                turmoil::release("n1", VOTER);
            });
            let answer = answer.expect("the node answers");
            let text = answer.text();
            let count = rows(&mut leader).await;
            if text.contains("load outcome unknown") {
                was_unknown = true;
                continue;
            }
            assert_eq!(count, u64::from(answer.status == 200), "after {delay:?}: {text}");
            if answer.status == 200 && was_unknown {
                break;
            }
        }
    });
}

/// The client has sent the whole load, and disconnects while the data is being replicated through the log.
#[test]
fn a_load_whose_client_is_gone_runs_to_its_end() {
    script::pair(VOTER, async |Pair { mut leader, disk, .. }| {
        execute(&mut leader, r#"["CREATE TABLE IF NOT EXISTS other(id)"]"#).await;
        hand_over(&mut leader, "n1").await;
        let comments = format!("-- {}\n", "x".repeat(1000)).repeat(3_000);
        disk.set_slowness(Duration::from_secs(2));
        let load = leader.post("/db/load", format!("{comments}{TEXT}"), SHORT_TIMEOUT).await;
        assert!(load.is_err(), "the load has ended before its client gave up");
        disk.set_slowness(Duration::ZERO);
        retry_get(&mut leader, "/db/query?q=SELECT%20*%20FROM%20t").await;
        retry_get(&mut leader, "/db/backup").await;
    });
}
