//! A node is behind, and can't tell so from the messages that it has received. It must not present its data as current.

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::script::{
    self, BACKUP, CALL_TIMEOUT, CREATE, INSERT, NAME, NODES, NON_VOTER, Pair, Scene, begin_with_table, execute, get,
    hand_over, insert_large_row, leader_position, retry_get, retry_post, rows_at_once,
};

/// The entry is lost on its way, and the leader takes a while to notice that.
#[test]
fn a_node_that_has_missed_an_entry_is_not_in_sync() {
    script::pair(NON_VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, "/readyz?sync").await;
        turmoil::partition("n1", NON_VOTER);
        execute(&mut leader, INSERT).await;
        turmoil::repair("n1", NON_VOTER);
        retry_get(&mut follower, "/readyz?sync").await;
        assert_eq!(rows_at_once(&mut follower, "level=none").await, Some(1));
    });
}

/// The old leader hears nothing from its successor, and its lease would not have expired yet.
#[test]
fn a_leader_that_has_handed_over_shows_nothing_old() {
    const FLAGS: &[&str] =
        &["-raft-heartbeat-timeout=4s", "-raft-election-timeout=4s", "-raft-leader-lease-timeout=4s"];
    script::cluster(1, &NODES, FLAGS, async |mut nodes, disks| {
        execute(&mut nodes[0], CREATE).await;
        for node in &mut nodes {
            retry_get(node, "/readyz?sync").await;
        }
        let old = leader_position(&mut nodes).await;
        let others = [(old + 1) % 3, (old + 2) % 3];
        assert_eq!(rows_at_once(&mut nodes[old], "level=weak").await, Some(0));

        // Delay the successor's write of its vote. It asks the others for their votes only after that write, which
        // leaves time to cut the old leader off.
        others.iter().for_each(|node| disks[*node].hold_up("raft-log", Duration::from_millis(500)));
        retry_post(&mut nodes[old], "/leader", "").await;
        sleep(Duration::from_millis(300)).await;
        others.iter().for_each(|node| turmoil::partition(NODES[*node], NODES[old]));
        sleep(Duration::from_millis(1_500)).await;
        let at_once = Duration::from_millis(500);
        let written = nodes[others[0]].post("/db/execute", INSERT, at_once).await;
        assert_eq!(written.unwrap().json().unwrap()["results"][0]["rows_affected"], 1);
        for parameters in ["level=none&freshness=100ms", "level=weak"] {
            assert_ne!(rows_at_once(&mut nodes[old], parameters).await, Some(0), "{parameters}");
        }
        let synced = nodes[old].get("/readyz?sync&timeout=200ms", CALL_TIMEOUT).await.unwrap();
        assert!(synced.text().contains("sync timeout"), "{synced:?}");
    });
}

/// The old leader acknowledges a write, and is cut off before it tells any follower of the commit. Its successor can
/// commit the write only after the third node has caught up. But the third node answers heartbeats at once, so the
/// successor's leadership is confirmed before the write is applied.
#[test]
fn the_backup_of_a_new_leader_has_all_acknowledged_writes() {
    script::cluster(1, &NODES, &[], async |mut nodes, mut disks| {
        let [leader, successor, third] = begin_with_table(&mut nodes, &mut disks).await;
        let [mut old, mut new, _] = nodes;
        turmoil::partition(leader, third);
        insert_large_row(&mut old).await;
        retry_get(&mut new, "/readyz?sync").await;

        disks[1].hold_up("raft-log", Duration::from_millis(200));
        let cut = async {
            sleep(Duration::from_millis(100)).await;
            turmoil::partition_oneway(leader, successor);
        };
        let write = old.post("/db/execute", r#"["CREATE TABLE last(a)"]"#, CALL_TIMEOUT);
        let (written, ()) = tokio::join!(write, cut);
        assert!(written.unwrap().json().unwrap()["results"][0].as_object().is_some_and(|it| !it.contains_key("error")));
        turmoil::partition(leader, successor);

        let backup = loop {
            let answer = new.get("/db/backup?fmt=sql&redirect", CALL_TIMEOUT).await.unwrap();
            if answer.status == 200 {
                break answer.body;
            }
        };
        assert!(String::from_utf8_lossy(&backup).contains("CREATE TABLE last"), "the backup lacks the last write");
    });
}

/// As above, no follower is told of the last commit. The new leader's disk is slow, so for a while it has a follower, but
/// doesn't know that the write is committed. A follower answers time travel by itself only if it has the log archive.
#[test]
fn time_travel_on_a_follower_of_a_new_leader_has_all_acknowledged_writes() {
    script::with_store("0..1", async |scene: Scene| {
        let settings = scene.settings(true, NAME, &json!({"interval": "1h", "history": {"every": "1s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        execute(&mut nodes[0].client, CREATE).await;
        let leader = nodes.iter().position(script::Node::leads).expect("there is a leader");
        nodes.rotate_left(leader);
        let [mut old, new, mut third] = nodes;
        old.wait_for_archive().await;
        retry_get(&mut third.client, "/readyz?sync").await;

        let names = [&old, &new, &third].map(|node| node.name().to_string());
        let [leader, successor, follower] = names.each_ref().map(String::as_str);
        turmoil::partition(leader, follower);
        new.slow_down("raft-log", Duration::from_millis(300));
        let cut = async {
            sleep(Duration::from_millis(100)).await;
            turmoil::partition_oneway(leader, successor);
        };
        tokio::join!(execute(&mut old.client, INSERT), cut);
        old.kill().await;

        // From now on, "a second ago" lies after the write.
        sleep(Duration::from_millis(1_010)).await;
        let rows = third.wait_for("time travel", async |client| rows_at_once(client, "at=1s").await).await;
        assert_eq!(rows, 1);
    });
}

/// The cluster is idle, so the node applies no entry after the snapshot. Time travel and the list of writes search the
/// log backwards from the entry that `fsm_index` shows.
#[test]
fn a_node_knows_of_the_writes_in_a_snapshot() {
    script::cluster(1, &NODES, &[], async |mut nodes, mut disks| {
        let [first, second, third] = begin_with_table(&mut nodes, &mut disks).await;
        let [mut old, mut new, mut behind] = nodes;
        turmoil::partition(third, first);
        turmoil::partition(third, second);
        execute(&mut old, INSERT).await;
        // A leader keeps no log entries for a node that has never answered it.
        hand_over(&mut new, second).await;
        sleep(Duration::from_secs(10)).await;
        retry_post(&mut new, "/snapshot?trailing_logs=1", "").await;
        sleep(Duration::from_secs(2)).await;
        turmoil::repair(third, second);
        retry_get(&mut behind, "/readyz?sync").await;

        let status = get(&mut behind, "/status?key=store").await;
        assert_ne!(status["raft"]["last_snapshot_index"], 0);
        assert_eq!(status["fsm_index"], status["raft"]["applied_index"]);
    });
}

#[test]
fn a_late_read_shows_nothing_that_the_next_leader_lacks() {
    overtake("reader", "/db/query?level=linearizable&q=SELECT+name+FROM+sqlite_schema");
}

#[test]
fn a_late_strong_read_shows_nothing_that_the_next_leader_lacks() {
    overtake("reader", "/db/query?level=strong&q=SELECT+name+FROM+sqlite_schema");
}

#[test]
fn a_late_backup_shows_nothing_that_the_next_leader_lacks() {
    overtake("checkpoint", "/db/backup?fmt=sql");
}

/// A quorum confirms the leader for a read of `path`, which then waits for the slow `lane`. Meanwhile the leader
/// becomes a follower, and applies a write before its successor does. If the delayed read shows this write, the
/// client's next read must show it too.
fn overtake(lane: &'static str, path: &'static str) {
    script::cluster(1, &NODES, &[], async move |mut nodes, mut disks| {
        let [_, successor, _] = begin_with_table(&mut nodes, &mut disks).await;
        let [mut old, mut new, mut third] = nodes;
        // With a long WAL, a backup begins with a checkpoint in the background.
        insert_large_row(&mut old).await;
        insert_large_row(&mut old).await;
        retry_get(&mut new, "/readyz?sync").await;
        retry_get(&mut third, "/readyz?sync").await;

        disks[0].hold_up(lane, Duration::from_secs(4));
        let read_twice = async {
            let first = old.get(path, CALL_TIMEOUT).await.unwrap();
            let again = third.get("/db/query?level=linearizable&q=SELECT+name+FROM+sqlite_schema", CALL_TIMEOUT);
            (first, again.await.unwrap())
        };
        let write = async {
            sleep(Duration::from_millis(500)).await;
            hand_over(&mut new, successor).await;
            disks[1].hold_up("writer", Duration::from_secs(8));
            let written = new.post("/db/execute", r#"["CREATE TABLE latest(a)"]"#, CALL_TIMEOUT).await;
            assert_eq!(written.unwrap().status, 200);
        };
        let ((first, again), ()) = tokio::join!(read_twice, write);
        assert_eq!((first.status, again.status), (200, 200));
        let [first, again] = [first, again].map(|answer| String::from_utf8_lossy(&answer.body).contains("latest"));
        assert!(again || !first, "a table has appeared and vanished");
    });
}

/// The new node's disk is slow, so the node is behind, and hasn't been promoted to a voter yet.
#[test]
fn a_node_that_waits_for_its_vote_is_no_read_replica() {
    script::machines(["n1", "n2"], async |[mut leader, mut joiner]| {
        leader.start().await;
        leader.insert(1).await;
        joiner.disk.slow_down("raft-log", Duration::from_secs(2));
        joiner.join(&leader).await;
        while joiner.call(Method::GET, "/db/query?level=none&q=SELECT+v+FROM+t", "").await.is_err() {
            leader.insert(1).await;
        }
        leader.insert(2).await;
        assert_eq!(joiner.status("store.raft.voter").await, false);
        let answer = joiner.call(Method::GET, "/db/query?level=auto&q=SELECT+count(*)+FROM+t", "").await.unwrap();
        assert_eq!(answer["results"][0]["values"][0][0], 2);
    });
}
