//! A client gets no answer to its COMMIT, and sends the COMMIT again. The answer to the second request must stay true,
//! whatever happens to the first request later.

use std::time::Duration;

use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::world::disk::PowerFailure;
use tokio::time::sleep;

use crate::script::{
    self, CALL_TIMEOUT, CREATE, Node, Pair, VOTER, execute, expect_success, form, hand_over, retry_get, retry_post,
    rows,
};

/// Sends a request of a stream. Returns the next baton, and the code of the error if there is one.
async fn send(node: &mut Client, baton: &Value, sql: &str) -> (Value, Option<String>) {
    send_all(node, baton, &[&json!({"type": "execute", "stmt": {"sql": sql}})]).await
}

/// Like [`send`], but sends several requests in one pipeline. The returned error is that of the last request.
async fn send_all(node: &mut Client, baton: &Value, requests: &[&Value]) -> (Value, Option<String>) {
    let body = json!({"baton": baton, "requests": requests}).to_string();
    loop {
        let answer = node.post("/v3/pipeline", body.clone(), CALL_TIMEOUT).await;
        // Other statuses say that there is no leader.
        if let Some(answer) = answer.ok().filter(|answer| answer.status == 200).and_then(|answer| answer.json()) {
            let error = &answer["results"][requests.len() - 1]["error"];
            return (answer["baton"].clone(), error["code"].as_str().map(String::from));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Begins a transaction on `n1` that inserts a row. Returns its baton.
async fn insert(leader: &mut Client, follower: &mut Client) -> Value {
    execute(leader, CREATE).await;
    retry_get(follower, "/readyz?sync").await;
    hand_over(leader, "n1").await;
    let mut baton = Value::Null;
    for sql in ["BEGIN", "INSERT INTO t VALUES(1)"] {
        let (next, error) = send(leader, &baton, sql).await;
        assert_eq!(error, None, "{sql}");
        baton = next;
    }
    baton
}

/// The first COMMIT is delayed in the network, and arrives when its node has become the leader again.
#[test]
fn what_another_leader_has_refused_is_never_committed() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        let baton = insert(&mut leader, &mut follower).await;
        hand_over(&mut follower, VOTER).await;
        assert_eq!(send(&mut follower, &baton, "COMMIT").await.1.as_deref(), Some("SQLITE_BUSY"));
        hand_over(&mut leader, "n1").await;
        assert_eq!(send(&mut leader, &baton, "COMMIT").await.1.as_deref(), Some("SQLITE_BUSY"));
        assert_eq!(rows(&mut leader).await, 0);
    });
}

/// The answer is lost, and the client asks the next leader, which knows the transaction only from its log.
#[test]
fn a_commit_of_an_earlier_leader_is_not_denied() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        let baton = insert(&mut leader, &mut follower).await;
        assert_eq!(send(&mut leader, &baton, "COMMIT").await.1, None);
        hand_over(&mut follower, VOTER).await;
        assert_eq!(send(&mut follower, &baton, "COMMIT").await.1, None);
        assert_eq!(rows(&mut follower).await, 1);
    });
}

/// The client ignores the first error, as if it had sent all statements together.
#[test]
fn nothing_of_a_lost_transaction_runs_by_itself() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        let mut baton = insert(&mut leader, &mut follower).await;
        hand_over(&mut follower, VOTER).await;
        for sql in ["INSERT INTO t VALUES(2)", "INSERT INTO t VALUES(3)", "COMMIT"] {
            let (next, error) = send(&mut follower, &baton, sql).await;
            assert_eq!(error.as_deref(), Some("SQLITE_BUSY"), "{sql}");
            baton = next;
        }
        assert_eq!(rows(&mut follower).await, 0);
    });
}

/// The leader regains its quorum before the transaction's entry is committed.
#[test]
fn an_entry_that_is_still_on_its_way_counts() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, disk }| {
        let baton = insert(&mut leader, &mut follower).await;
        disk.set_slowness(Duration::from_secs(8));
        let cut_off = async {
            sleep(Duration::from_millis(200)).await;
            turmoil::partition("n1", VOTER);
        };
        let ((_, error), ()) = tokio::join!(send(&mut leader, &baton, "COMMIT"), cut_off);
        assert_eq!(error.as_deref(), Some("OUTCOME_UNKNOWN"));
        turmoil::repair("n1", VOTER);
        disk.set_slowness(Duration::ZERO);
        assert_eq!(send(&mut leader, &baton, "COMMIT").await.1, None);
        assert_eq!(rows(&mut leader).await, 1);
    });
}

/// The old leader hears of the election, but is cut off before it has applied its entry.
#[test]
fn an_entry_that_is_in_the_log_during_an_election_counts() {
    script::cluster(1, &["n1", VOTER], &[], async |[mut leader, mut follower], [disk, _]| {
        let baton = insert(&mut leader, &mut follower).await;
        disk.hold_up("writer", Duration::from_secs(8));
        let election = async {
            sleep(Duration::from_millis(200)).await;
            hand_over(&mut follower, VOTER).await;
            turmoil::partition("n1", VOTER);
        };
        let ((_, error), ()) = tokio::join!(send(&mut leader, &baton, "COMMIT"), election);
        turmoil::repair("n1", VOTER);
        assert_eq!(rows(&mut follower).await, 1);
        assert_eq!(error.as_deref(), Some("OUTCOME_UNKNOWN"));
        assert_eq!(send(&mut follower, &baton, "COMMIT").await.1, None);
    });
}

/// The COMMIT refers to SQL that was stored with `store_sql`. The next leader doesn't have the stored SQL when the
/// request arrives.
#[test]
fn a_commit_by_a_stored_text_is_not_denied() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        let store = json!({"type": "store_sql", "sql_id": 1, "sql": "COMMIT"});
        let execute = json!({"type": "execute", "stmt": {"sql_id": 1}});
        let sequence = json!({"type": "sequence", "sql_id": 1});
        for (count, commit) in (1..).zip([&execute, &sequence]) {
            let baton = insert(&mut leader, &mut follower).await;
            assert_eq!(send_all(&mut leader, &baton, &[&store, commit]).await.1, None);
            hand_over(&mut follower, VOTER).await;
            assert_eq!(send_all(&mut follower, &baton, &[&store, commit]).await.1, None, "{commit}");
            assert_eq!(rows(&mut follower).await, count);
        }

        // Here the SQL was stored by an earlier request, so the client has to store it again on the next leader.
        let baton = insert(&mut leader, &mut follower).await;
        let (baton, _) = send_all(&mut leader, &baton, &[&store]).await;
        assert_eq!(send_all(&mut leader, &baton, &[&execute]).await.1, None);
        hand_over(&mut follower, VOTER).await;
        let (baton, error) = send_all(&mut follower, &baton, &[&execute]).await;
        assert_eq!(error.as_deref(), Some("ANSWER_LOST"));
        assert_eq!(send_all(&mut follower, &baton, &[&store, &execute]).await.1, None);
        assert_eq!(rows(&mut follower).await, 3);
    });
}

/// The second COMMIT is spelled differently, and comes through another node while the first COMMIT is still checking
/// its transaction.
#[test]
fn another_request_waits_for_the_first_one() {
    script::cluster(1, &["n1", VOTER], &[], async |[mut leader, mut follower], [disk, _]| {
        let baton = insert(&mut leader, &mut follower).await;
        disk.hold_up("reader", Duration::from_secs(1));
        let again = async {
            sleep(Duration::from_millis(200)).await;
            send(&mut follower, &baton, "commit").await
        };
        let ((_, first), (_, second)) = tokio::join!(send(&mut leader, &baton, "COMMIT"), again);
        assert_eq!((first, second), (None, None));
        assert_eq!(rows(&mut leader).await, 1);
    });
}

/// The answer is lost, and the client asks again only after the entry has been purged from the log.
#[test]
fn a_commit_that_is_not_in_the_log_any_more_is_not_denied() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        let baton = insert(&mut leader, &mut follower).await;
        assert_eq!(send(&mut leader, &baton, "COMMIT").await.1, None);
        hand_over(&mut follower, VOTER).await;
        for _ in 0..4 {
            execute(&mut follower, r#"["UPDATE t SET a = a + 1"]"#).await;
        }
        retry_get(&mut leader, "/readyz?sync").await;
        retry_post(&mut follower, "/snapshot?trailing_logs=1", "").await;
        assert_eq!(send(&mut follower, &baton, "COMMIT").await.1.as_deref(), Some("OUTCOME_UNKNOWN"));
        assert_eq!(rows(&mut follower).await, 1);
    });
}

/// The next leader has never had the entry, only a snapshot that contains it.
#[test]
fn a_write_in_a_snapshot_is_not_repeated() {
    const FLAGS: &[&str] = &["-raft-snap-int=1h", "-raft-snap=100000", "-raft-snap-wal-size=100000000"];
    script::cluster(1, &script::NODES, FLAGS, async |mut nodes, mut disks| {
        let [first, second, away] = script::begin_with_table(&mut nodes, &mut disks).await;
        let [leader, _, successor] = &mut nodes;
        let (baton, _) = send(leader, &Value::Null, "SELECT last_insert_rowid()").await;
        [first, second].into_iter().for_each(|node| turmoil::partition(node, away));
        assert_eq!(send(leader, &baton, "INSERT INTO t VALUES(1)").await.1, None);
        for _ in 0..4 {
            execute(leader, r#"["UPDATE t SET a = a + 1"]"#).await;
        }
        // A leader keeps its log for a follower that it has heard from recently, so wait until that time is over.
        sleep(Duration::from_secs(40)).await;
        assert_eq!(leader.post("/snapshot?trailing_logs=1", "", CALL_TIMEOUT).await.unwrap().status, 200);
        // The leader purges its log only after its last attempt to send these entries has failed.
        sleep(Duration::from_secs(5)).await;
        [first, second].into_iter().for_each(|node| turmoil::repair(node, away));
        retry_get(successor, "/db/query?level=strong&q=SELECT%201").await;
        hand_over(successor, away).await;
        assert_eq!(script::get(successor, "/debug/vars?key=store").await["store"]["num_restores"], 1);
        assert_eq!(send(successor, &baton, "INSERT INTO t VALUES(1)").await.1.as_deref(), Some("OUTCOME_UNKNOWN"));
        assert_eq!(rows(successor).await, 1);
    });
}

/// The process is new, and the log no longer has the entry of the first attempt.
#[test]
fn a_write_before_a_checkpoint_is_not_repeated_after_a_power_failure() {
    script::machines(["n1"], async |mut nodes| {
        nodes[0].flags = &["-recent-past=0s"];
        form(&mut nodes).await;
        let baton = write_and_purge(&mut nodes[0].client).await;
        repeat_after_a_power_failure(&mut nodes[0], &baton).await;
    });
}

/// The process is new, and the log has never had the entry of the first attempt.
#[test]
fn a_write_in_a_snapshot_is_not_repeated_after_a_power_failure() {
    script::machines(script::NODES, async |mut nodes| {
        form(&mut nodes).await;
        let [leader, _, successor] = &mut nodes;
        successor.kill().await;
        let baton = write_and_purge(&mut leader.client).await;
        successor.start().await;
        successor.wait_for_values(&[1, 2]).await;
        assert_eq!(script::get(&mut successor.client, "/debug/vars?key=store").await["store"]["num_restores"], 1);
        repeat_after_a_power_failure(successor, &baton).await;
    });
}

const APPEND: &str = "INSERT INTO t VALUES(NULL)";

/// Sends [`APPEND`] on a stream, and removes its entry from the log. Returns the baton that the request had.
async fn write_and_purge(leader: &mut Client) -> Value {
    let (baton, _) = send(leader, &Value::Null, "SELECT last_insert_rowid()").await;
    assert_eq!(send(leader, &baton, APPEND).await.1, None);
    // The log is purged in whole files, and not while a follower was heard from recently.
    let filler = json!([["DELETE FROM t WHERE v = ?", "x".repeat(100_000)]]).to_string();
    for _ in 0..100 {
        expect_success(leader, "/db/execute", &filler).await;
    }
    sleep(Duration::from_secs(40)).await;
    retry_post(leader, "/snapshot?trailing_logs=1", "").await;
    sleep(Duration::from_secs(5)).await;
    baton
}

async fn repeat_after_a_power_failure(node: &mut Node, baton: &Value) {
    node.kill().await;
    node.disk.power_fail(PowerFailure::DropAll);
    node.start().await;
    node.wait_for_values(&[1, 2]).await;
    let name = node.name().to_string();
    hand_over(&mut node.client, &name).await;
    assert_eq!(send(&mut node.client, baton, APPEND).await.1.as_deref(), Some("OUTCOME_UNKNOWN"));
    assert_eq!(rows(&mut node.client).await, 2);
}

/// The entry is in the log, and the disk fills up while it is applied. The node will apply it when there is space
/// again.
#[test]
fn a_commit_that_waits_for_disk_space_is_not_denied() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        execute(&mut node, CREATE).await;
        let (baton, _) = send(&mut node, &Value::Null, "BEGIN").await;
        let (baton, error) = send(&mut node, &baton, "INSERT INTO t VALUES(zeroblob(500000))").await;
        assert_eq!(error, None);
        disk.set_capacity(Some(disk.used() + 100_000));
        for _ in 0..2 {
            assert_eq!(send(&mut node, &baton, "COMMIT").await.1.as_deref(), Some("OUTCOME_UNKNOWN"));
            sleep(Duration::from_secs(1)).await;
        }
    });
}

/// The next leader has the entry, but applies it only after a read has stopped waiting.
#[test]
fn a_write_that_the_next_leader_has_not_applied_is_not_denied() {
    script::cluster(1, &["n1", VOTER], &[], async |[mut leader, mut follower], [_, disk]| {
        let baton = insert(&mut leader, &mut follower).await;
        let (baton, _) = send(&mut leader, &baton, "ROLLBACK").await;
        retry_get(&mut follower, "/readyz?sync").await;
        disk.hold_up("writer", Duration::from_secs(4));
        assert_eq!(send(&mut leader, &baton, "INSERT INTO t VALUES(2)").await.1, None);
        let again = async {
            sleep(Duration::from_secs(1)).await;
            send(&mut follower, &baton, "INSERT INTO t VALUES(2)").await
        };
        let ((_, error), ()) = tokio::join!(again, hand_over(&mut leader, VOTER));
        assert_eq!(error.as_deref(), Some("OUTCOME_UNKNOWN"));
        assert_eq!(rows(&mut follower).await, 1);
    });
}

/// The client sends its request only once and doesn't retry, like a program that was written for SQLite.
#[test]
fn a_request_waits_for_the_end_of_an_election() {
    script::cluster(1, &script::NODES, &[], async |mut nodes, mut disks| {
        let [leader, follower, other] = script::begin_with_table(&mut nodes, &mut disks).await;
        for node in [follower, other] {
            turmoil::partition(leader, node);
        }
        let body = json!({"requests": [{"type": "execute", "stmt": {"sql": "SELECT count(*) FROM t"}}]});
        let answer = nodes[1].post("/v3/pipeline", body.to_string(), Duration::from_secs(60)).await.unwrap();
        assert_eq!((answer.status, &answer.json().unwrap_or_default()["results"][0]["type"]), (200, &json!("ok")));
    });
}

/// The read replica still hears from a leader that has lost its quorum. That leader notices the loss only while it
/// prepares the write.
#[test]
fn a_request_waits_for_a_leader_that_loses_its_quorum() {
    script::cluster(1, &["n1", VOTER, script::NON_VOTER], &[], async |mut nodes, mut disks| {
        let names = script::begin_with_table(&mut nodes, &mut disks).await;
        let replica = names.iter().position(|name| *name == script::NON_VOTER).unwrap();
        for (count, (asked, delay_ms)) in (1..).zip([(replica, 700), (0, 0)]) {
            hand_over(&mut nodes[0], names[0]).await;
            let (baton, _) = send(&mut nodes[asked], &Value::Null, "SELECT 1").await;
            turmoil::partition("n1", VOTER);
            if asked == 0 {
                // A transfer of leadership ends the read lease at once.
                let _ = nodes[0].post("/leader", "", Duration::from_millis(100)).await;
            }
            sleep(Duration::from_millis(delay_ms)).await;
            let repair = async {
                sleep(Duration::from_secs(2)).await;
                turmoil::repair("n1", VOTER);
            };
            let write = json!({"type": "execute", "stmt": {"sql": "INSERT INTO t VALUES(1)"}});
            let body = json!({"baton": baton, "requests": [write]}).to_string();
            let (answer, ()) = tokio::join!(nodes[asked].post("/v3/pipeline", body, CALL_TIMEOUT), repair);
            assert_eq!((answer.unwrap().status, rows(&mut nodes[0]).await), (200, json!(count)));
        }
    });
}
