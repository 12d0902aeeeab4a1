//! A leader can lose its quorum for a moment, and continue to lead in the same term. A load that it abandoned during
//! that moment must not block any later request.

use std::time::Duration;

use sim::plan::conditions::Conditions;
use tokio::time::sleep;

use crate::script::{self, CALL_TIMEOUT, Pair, VOTER, execute, expect_success, hand_over, retry_get, retry_post, rows};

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
        // Either node may have become the leader, but the disk that gets slow must be the follower's.
        hand_over(&mut leader, "n1").await;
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
            sleep(Duration::from_secs(5)).await;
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
                sleep(delay).await;
                turmoil::hold("n1", VOTER);
                sleep(Duration::from_secs(3)).await;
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

/// A checkpoint that has begun to change the main file stops when a load begins. Until another checkpoint ends, the
/// leader has no database that it could send to a follower.
#[test]
fn a_follower_gets_the_database_after_an_aborted_load_has_cut_a_checkpoint_short() {
    const STEP: Duration = Duration::from_secs(6);
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, follower, mut absent]| {
        absent.kill().await;
        // The log is kept for a follower until it has been away for a while.
        sleep(Duration::from_secs(40)).await;
        for value in 2..5 {
            leader.insert(value).await;
        }
        expect_success(&mut leader.client, "/snapshot?trailing_logs=1", "").await;

        // So many pages are synced in one step in the background, and copied in a second one.
        expect_success(&mut leader.client, "/db/execute", r#"["CREATE TABLE large AS SELECT zeroblob(2000000)"]"#)
            .await;
        leader.slow_down("checkpoint", STEP);
        let mut operator = leader.another_client();
        let mut loader = leader.another_client();
        let load = async {
            sleep(STEP * 3 / 2).await;
            follower.disk.set_slowness(Duration::from_secs(2));
            let comments = format!("-- {}\n", "x".repeat(1000)).repeat(12_000);
            loader.post("/db/load", format!("{comments}{TEXT}"), Duration::from_secs(60)).await
        };
        let abort = async {
            operator.post("/snapshot", "", CALL_TIMEOUT).await.expect("the node answers");
            turmoil::partition(leader.name(), follower.name());
        };
        let (given_up, ()) = tokio::join!(load, abort);
        assert_ne!(given_up.expect("the node answers").status, 200);
        leader.speed_up();
        follower.disk.set_slowness(Duration::ZERO);
        turmoil::repair(leader.name(), follower.name());
        let name = leader.name().to_string();
        hand_over(&mut leader.client, &name).await;

        absent.start().await;
        sleep(Duration::from_secs(30)).await;
        absent.wait_for_values(&[1, 2, 3, 4]).await;
    });
}
