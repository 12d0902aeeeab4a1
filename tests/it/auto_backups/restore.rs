//! Clusters that start from an automatic backup, with `-auto-restore`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bucket::server::S3;
use bucket::{Faults, Outcome};
use harness::cluster;
use harness::node::{Node, write_config};
use harness::wait::eventually;
use parking_lot::Mutex;
use serde_json::json;
use tempfile::tempdir;

use super::{NAME, counter, node, remove_heartbeats, started_from, status, wait_for_backup};

#[test]
fn s11_s46_a_cluster_begins_with_a_backup_once_and_goes_on_with_its_own() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    for _ in 0..10 {
        node.execute("INSERT INTO t VALUES(0)");
    }
    node.execute("INSERT INTO t VALUES(3)");
    let second = wait_for_backup(&node, &store);
    node.kill();
    remove_heartbeats(&store);

    // The restored cluster has a new log, with lower indexes.
    let other = tempdir().unwrap();
    let mut restored = started_from(other.path(), &store, json!({}));
    assert_eq!(restored.query("SELECT sum(a) FROM t"), [json!([3])]);
    restored.execute("INSERT INTO t VALUES(4)");
    let third = wait_for_backup(&restored, &store);
    assert_ne!(third.metadata["rqlite-cluster"], second.metadata["rqlite-cluster"]);
    // The first cluster may only be down temporarily, so its last backup is kept under another name.
    let own = format!("{NAME}.{}", second.metadata["rqlite-cluster"]);
    assert_eq!(store.objects.get("backups", &own).unwrap().body, second.body);
    // A restart doesn't restore the backup a second time.
    restored.kill();
    restored.start();
    assert_eq!(restored.query("SELECT sum(a) FROM t"), [json!([7])]);

    // The first cluster comes back. The backup now belongs to the restored cluster, so the first cluster must not
    // replace it.
    let fourth = wait_for_backup(&restored, &store);
    node.start();
    node.execute("INSERT INTO t VALUES(9)");
    node.wait_until(|_| store.objects.get("backups", &own).is_some_and(|object| object.body != second.body));
    node.wait_until(|node| status(node)["name"] == own.as_str());
    assert_eq!(store.objects.get("backups", NAME).unwrap().etag, fourth.etag);
    assert_eq!(fourth.etag, third.etag);
}

/// An object store that refuses the next HEAD request for the object with this key.
#[derive(Default)]
struct Unseen(Mutex<Option<String>>);

impl Faults for Unseen {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let unseen = self.0.lock().take_if(|unseen| what == "HeadObject" && unseen == key);
        if unseen.is_some() { Outcome::Refused(400) } else { Outcome::Done }
    }
}

#[test]
fn an_older_backup_is_not_restored_because_the_newest_cant_be_looked_at() {
    let faults = Arc::new(Unseen::default());
    let directory = tempdir().unwrap();
    let store = S3::start_with(faults.clone());
    let mut node = node(directory.path(), &store, json!({"timestamp": true, "interval": "1s"}));
    node.start();
    for n in 0..2 {
        node.execute(&format!("CREATE TABLE t{n}(a)"));
        node.wait_until(|node| counter(node, "num_uploads_ok") > n);
    }
    node.kill();
    *faults.0.lock() =
        store.objects.names().into_iter().map(|(_, name)| name).rfind(|name| name.ends_with("_db.sqlite3.gz"));

    let other = tempdir().unwrap();
    let config = write_config(other.path(), "restore.json", &store.config(NAME, json!({"latest": true})));
    let mut restored = Node::new(other.path(), &["-auto-restore", &config]);
    restored.start();
    assert_eq!(restored.query("SELECT count(*) FROM sqlite_schema"), [json!([2])]);
    assert_eq!(*faults.0.lock(), None);
}

#[test]
fn s33_a_cluster_without_its_backup_doesn_t_begin_unless_it_may() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let restore = json!({"timeout": "1s"});
    let config = write_config(directory.path(), "restore.json", &store.config(NAME, restore));
    let mut node = Node::new(directory.path(), &["-auto-restore", &config, "-auto-backup", &config]);
    let began = Instant::now();
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    let says_why = |line: &str| {
        line.contains("failed to download auto-restore file: ")
            && line.contains(NAME)
            && line.contains("404 Not Found: NoSuchKey")
    };
    assert!(node.log().lines().any(says_why), "{}", node.log());
    assert!(began.elapsed() >= Duration::from_secs(1), "the download is retried for the whole timeout");

    // The next start tries again.
    store.objects.put("backups", NAME, "SQLite format is what this text is about", Default::default());
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("is not a valid SQLite file");

    let restore = json!({"timeout": "1s", "continue_on_failure": true});
    write_config(directory.path(), "restore.json", &store.config(NAME, restore));
    node.start();
    node.execute("CREATE TABLE t(a)");
    // A backup that couldn't be restored must never be replaced.
    node.wait_until(|node| status(node)["name"].as_str().is_some_and(|name| name.starts_with(&format!("{NAME}."))));
    assert!(node.post("/auto-backup", "").text().contains("a recovery would refuse"));
    assert_eq!(store.objects.versions("backups", NAME).len(), 1);
}

/// An object store that cuts off this number of downloads halfway.
#[derive(Default)]
struct Cut(AtomicU32);

impl Faults for Cut {
    fn fate(&self, what: &'static str, _key: &str) -> Outcome {
        let take = || self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        if what == "GetObject" && take().is_ok() { Outcome::CutShort } else { Outcome::Done }
    }
}

#[test]
fn a_download_goes_on_where_its_connection_broke() {
    let faults = Arc::new(Cut::default());
    let directory = tempdir().unwrap();
    let store = S3::start_with(faults.clone());
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t AS SELECT randomblob(4000000) AS a");
    wait_for_backup(&node, &store);
    node.kill();

    // Six failures are more than the crate `object_store` retries by itself.
    faults.0.store(6, Ordering::Relaxed);
    let other = tempdir().unwrap();
    let restored = started_from(other.path(), &store, json!({}));
    assert_eq!(restored.query("SELECT length(a) FROM t"), [json!([4_000_000])]);
    assert_eq!(faults.0.load(Ordering::Relaxed), 0);
    assert!(!restored.log().contains("damaged"), "{}", restored.log());
}

#[test]
fn a_node_says_if_its_cluster_has_begun_without_the_backup() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    // Without `leader-ops`, the node with the flag can't make the leader hand over.
    let users = json!([{"username": "*", "perms": ["join", "ready", "status", "query", "execute"]}]);
    let users = write_config(directory.path(), "users.json", &users);
    let config = write_config(directory.path(), "restore.json", &store.config(NAME, json!({})));
    let [mut leader, mut restoring] = [1, 2].map(|number| cluster::node(directory.path(), number));
    leader.add_flags(&["-auth", &users]);
    leader.start();
    let join = [leader.raft(), restoring.raft()].join(",");
    restoring.add_flags(&["-auth", &users, "-auto-restore", &config, "-bootstrap-expect", "2", "-join", &join]);
    restoring.spawn();
    eventually("it has asked in vain", || restoring.log().contains("may begin without the backup"));
    leader.execute("CREATE TABLE t(v)");
    eventually("it warns", || restoring.log().contains("-auto-restore was not applied"));
}

#[test]
fn a_restore_file_that_was_wrong_can_be_corrected() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    wait_for_backup(&node, &store);

    let other = tempdir().unwrap();
    let config = write_config(other.path(), "restore.json", &store.config("typo", json!({"timeout": "1ms"})));
    let mut restored = Node::new(other.path(), &["-auto-restore", &config]);
    restored.spawn();
    assert_eq!(restored.wait().code(), Some(1));
    write_config(other.path(), "restore.json", &store.config(NAME, json!({})));
    restored.start();
    assert_eq!(restored.query("SELECT count(*) FROM t"), [json!([0])]);
}

#[test]
fn a_cluster_that_begins_with_a_backup_of_rqlite_goes_on_backing_up() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    let backup = wait_for_backup(&node, &store);
    node.kill();
    store.objects.names().iter().for_each(|(bucket, key)| store.objects.remove(bucket, key));
    let rqlite = [("x-rqlite-auto-backup-id".to_string(), "7".to_string())];
    store.objects.put("backups", NAME, backup.body, rqlite.into());

    let other = tempdir().unwrap();
    let restored = started_from(other.path(), &store, json!({}));
    restored.execute("INSERT INTO t VALUES(1)");
    wait_for_backup(&restored, &store);
    assert!(store.objects.get("backups", &format!("{NAME}.rqlite")).is_some());
}
