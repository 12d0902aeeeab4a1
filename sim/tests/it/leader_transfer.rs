//! A leader transfers leadership while it uses the object store. The tests cover these cases:
//!
//! - The leader is uploading a base backup. The upload is still completed, and the next leader builds on that base
//!   backup.
//! - The leader watches that the newest backup still exists. It must do so again when it leads for the second time.
//! - The leader is downloading the backup that the cluster starts from. The next leader finishes its download first,
//!   and the writes that it acknowledges must not be overwritten.
//! - The leader has no backup to start from, but another node has one.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};
use sim::cluster::object_store::BUCKET;
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Node, SEEDS, Scene};

#[test]
fn a_late_download_replaces_no_writes() {
    script::with_store("0..1", download_slowly);
}

async fn call(node: &mut Node, method: Method, path: &str, body: Value) -> Value {
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    node.wait_for(path, async |client| {
        let answer = client.call(method.clone(), path, body.clone(), Duration::from_secs(20)).await;
        let answer = answer.ok().filter(|answer| answer.status == 200)?;
        Some(answer.json().unwrap_or_default()).filter(|found| found["error"].is_null())
    })
    .await
}

/// Makes `node` the leader.
async fn lead(node: &mut Node) {
    while !node.leads() {
        let to = json!({"id": node.name()});
        call(node, Method::POST, "/leader?wait", to).await;
    }
}

#[test]
fn a_base_backup_outlives_its_leader() {
    script::with_store(SEEDS, async |scene| {
        let settings = scene.settings(true, NAME, &json!({"history": {"every": "1s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        for node in &mut nodes {
            call(node, Method::GET, "/readyz?sync", Value::Null).await;
            // Each step of a base backup takes this long, and there are at least eight.
            node.slow_down("backup", Duration::from_secs(3));
        }
        let first = [
            "CREATE TABLE IF NOT EXISTS large AS SELECT randomblob(1900000)",
            "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)",
        ];
        call(&mut nodes[0], Method::POST, "/db/execute", json!(first)).await;
        assert!(change_leader(&scene, &mut nodes).await, "the log archive has no base backup");

        // Let any base backup that has begun late finish now. Otherwise it could end while the test watches for the
        // next one.
        nodes.iter().for_each(Node::speed_up);
        sleep(Duration::from_secs(10)).await;
        nodes.iter().for_each(|node| node.slow_down("backup", Duration::from_secs(3)));

        // With most seeds, each write is followed by another base backup.
        call(&mut nodes[0], Method::POST, "/db/execute", json!(["CREATE TABLE IF NOT EXISTS more(a)"])).await;
        change_leader(&scene, &mut nodes).await;
    });
}

/// Transfers leadership while a base backup is being uploaded. Returns whether a new base backup appears, and checks
/// that it is the one that the old leader had begun.
async fn change_leader(scene: &Scene, nodes: &mut [Node; 3]) -> bool {
    let before = scene.bases();
    sleep(Duration::from_secs(15)).await;
    assert_eq!(scene.bases(), before, "the base backup is still on its way");

    let old = nodes.iter().position(Node::leads).expect("there is a leader");
    let rows = std::mem::take(&mut nodes[old].rows);
    let new = &mut nodes[(old + 1) % 3];
    new.rows = rows;
    new.write().await;
    call(new, Method::GET, "/readyz?sync", Value::Null).await;
    let written = call(new, Method::GET, "/db/log?limit=1", Value::Null).await["writes"][0]["index"].as_u64().unwrap();
    lead(new).await;
    // Speed the old leader up. The tree of its base backup may have more levels than that of the next leader, which
    // would otherwise finish first.
    nodes[old].slow_down("backup", Duration::from_millis(200));
    let new = &mut nodes[(old + 1) % 3];
    new.write().await;
    let point = new.wait_for_archive().await;
    sleep(Duration::from_secs(60)).await;
    let next = scene.bases().get(before.len()).copied();
    assert!(
        next.is_none_or(|next| next < written),
        "the next base backup is at {next:?}, after the write at {written}"
    );
    assert_eq!(scene.restored(NAME, &json!({"at": point})).await, new.rows);
    next.is_some()
}

#[test]
fn a_node_that_leads_again_replaces_a_removed_backup() {
    script::with_store("0..1", async |scene| {
        let settings = scene.settings(true, NAME, &json!({"interval": "1s"}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        for node in &mut nodes {
            call(node, Method::GET, "/readyz?sync", Value::Null).await;
        }
        let first = nodes.iter().position(Node::leads).expect("there is a leader");
        nodes[first].write().await;
        nodes[first].wait_for_backup().await;
        for next in [(first + 1) % 3, first] {
            lead(&mut nodes[next]).await;
            sleep(Duration::from_secs(5)).await;
        }

        scene.clean_up(&[NAME]);
        sleep(Duration::from_secs(15)).await;
        assert!(scene.has_backup(NAME), "the backup is not replaced");
        assert!(scene.objects.get(BUCKET, &format!("{NAME}.owner/sign")).is_some(), "there is no ownership heartbeat");
    });
}

/// A download has several steps, and each takes this long.
const STEP: Duration = Duration::from_secs(10);

const RESTORE: &[&str] = &["-auto-restore=/backup.json"];

/// Starts a cluster, lets it make a backup, and then loses the cluster. Returns the backup settings, and the rows in
/// the backup.
async fn leave_a_backup(scene: &Scene) -> (Value, Vec<String>) {
    let settings = scene.settings(true, NAME, &json!({}));
    let mut lost = scene.start("lost", settings.clone(), BACKUP, 0).await;
    lost.write().await;
    lost.wait_for_backup().await;
    lost.lose().await;
    (settings, lost.rows)
}

/// Starts a cluster that restores a backup slowly. Returns the rows in the backup, and the nodes with the leader first.
async fn start_downloads(scene: &Scene) -> (Vec<String>, [Node; 3]) {
    let (settings, rows) = leave_a_backup(scene).await;
    let mut nodes = scene.start_three(&settings, RESTORE).await;
    for node in &nodes {
        node.slow_down("fetch", STEP);
    }
    nodes[0].wait_for_leader(0).await;
    sleep(Duration::from_secs(2)).await;
    let first = nodes.iter().position(Node::leads).expect("there is a leader");
    nodes.rotate_left(first);
    (rows, nodes)
}

async fn download_slowly(scene: Scene) {
    let (rows, [slow, fast, _]) = &mut start_downloads(&scene).await;
    fast.speed_up();
    lead(fast).await;
    fast.wait_for_rows(rows).await;
    fast.rows.clone_from(rows);
    fast.write().await;

    lead(slow).await;
    let downloads = async |node: &mut Node| {
        let counters = call(node, Method::GET, "/debug/vars", Value::Null).await;
        counters["downloader"]["num_downloads_ok"].as_u64()
    };
    assert_eq!(downloads(slow).await, Some(0), "the download ends too early");
    slow.speed_up();
    sleep(STEP + Duration::from_secs(5)).await;
    assert_eq!(downloads(slow).await, Some(0), "the download has gone on in vain");
    assert_eq!(slow.read("strong").await, Some(Ok(fast.rows.clone())));
}

/// A read replica still hears from a leader that has lost its quorum, and forwards queued writes to that leader.
#[test]
fn a_leader_without_a_quorum_takes_no_write_before_the_backup() {
    script::with_store("0..1", async |scene| {
        let (rows, [slow, second, third]) = &mut start_downloads(&scene).await;
        let mut replica = scene.join("r1", slow).await;
        call(&mut replica, Method::GET, "/status", Value::Null).await;
        sleep(Duration::from_secs(2)).await;

        second.kill().await;
        third.kill().await;
        // The write arrives after the lease of 500 ms has run out, and before Raft refuses entries, at 625 ms.
        sleep(Duration::from_millis(480)).await;
        let write = json!(["CREATE TABLE IF NOT EXISTS early(a)"]);
        call(&mut replica, Method::POST, "/db/execute?queue", write).await;
        sleep(Duration::from_secs(1)).await;

        second.start().await;
        [&slow, &second].into_iter().for_each(|node| node.speed_up());
        replica.wait_for_rows(rows).await;
    });
}

/// With slow writes to the log, a follower knows its leader before the leader has heard from a quorum. The seeds must
/// be ones in which the node with the backup loses the first election. About half of all seeds are.
#[test]
fn a_leader_hands_over_for_the_backup_once_it_has_a_quorum() {
    script::with_store("1..3", async |scene| {
        let (settings, rows) = leave_a_backup(&scene).await;
        let mut nodes = scene.start_each(&settings, [&[], RESTORE, &[]]).await;
        nodes.iter().for_each(|node| node.slow_down("raft-log", Duration::from_millis(200)));
        nodes[0].wait_for_leader(0).await;
        assert!(!nodes[1].leads(), "nobody has to hand over");
        nodes[0].wait_for_rows(&rows).await;
    });
}

/// The successor has the entry long before a majority of the five voters does.
#[test]
fn a_leader_that_stops_first_commits_its_last_write() {
    script::machines(["n1", "n2", "n3", "n4", "n5"], async |mut nodes| {
        script::form(&mut nodes).await;
        nodes[2..].iter().for_each(|node| node.disk.set_sync_time(Duration::from_millis(900)));
        let mut client = nodes[1].another_client();
        let writing = script::expect_success(&mut client, "/db/execute", r#"["INSERT INTO t VALUES (2)"]"#);
        let stopping = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            nodes[0].stop().await;
        };
        tokio::join!(writing, stopping);
    });
}
