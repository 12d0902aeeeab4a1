//! Object stores as they are in practice: several clusters and programs share them, objects vanish, and accounts have
//! few permissions.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use bucket::server::S3;
use bucket::{Faults, Outcome};
use harness::node::{Node, get, write_config};
use harness::programs;
use harness::wait::eventually;
use serde_json::json;
use tempfile::tempdir;

use crate::archive::wait_for_archive;
use crate::auto_backups::{
    NAME, counter, node, own_name, remove_heartbeats, started_from, status, wait_for_backup, wait_until_backed_up,
};

#[test]
fn a_copy_of_a_cluster_that_lives_gets_a_backup_prefix_of_its_own() {
    for more in [json!({}), json!({"timestamp": true, "latest": true, "interval": "1s"})] {
        let directory = tempdir().unwrap();
        let store = S3::start();
        let mut production = node(directory.path(), &store, more.clone());
        production.start();
        production.execute("CREATE TABLE t(a)");
        production.wait_until(|node| counter(node, "num_uploads_ok") == 1);

        let elsewhere = tempdir().unwrap();
        let mut copy = started_from(elsewhere.path(), &store, more.clone());
        copy.execute("INSERT INTO t VALUES('of the copy')");
        copy.wait_until(|node| counter(node, "num_uploads_ok") == 1);
        let own = own_name(&copy);
        assert_eq!(status(&copy)["name"], own.as_str());
        let uploads = counter(&production, "num_uploads_ok");
        production.execute("INSERT INTO t VALUES('of production')");
        production.wait_until(|node| counter(node, "num_uploads_ok") > uploads);

        // The copy keeps its own prefix after a restart, even though production is gone by then.
        assert_eq!(production.post("/auto-backup?promote", "").status, 200);
        production.kill();
        copy.kill();
        copy.start();
        copy.execute("INSERT INTO t VALUES('of the copy')");
        copy.wait_until(|node| counter(node, "num_uploads_ok") == 1);
        assert_eq!(status(&copy)["name"], own.as_str());

        let elsewhere = tempdir().unwrap();
        let restored = started_from(elsewhere.path(), &store, more);
        assert_eq!(restored.query("SELECT a FROM t"), [json!(["of production"])]);
        restored.expect_log(" is the state of cluster ");
    }
}

#[test]
fn a_backup_that_somebody_removes_is_made_again() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    wait_for_backup(&node, &store);
    store.objects.remove("backups", NAME);
    node.wait_until(|_| store.objects.get("backups", NAME).is_some());
    node.expect_log("was removed from the store");
}

#[test]
fn unfinished_uploads_of_other_programs_stay() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let old = SystemTime::now() - Duration::from_secs(48 * 3600);
    for key in ["other-app/big_db.gz", "big_db.gz", "db.gz.old"] {
        store.objects.begin_upload("backups", key, old);
    }
    store.objects.begin_upload("backups", "20261122215447_db.gz", old);
    let config = write_config(directory.path(), "backup.json", &store.config("db.gz", json!({"timestamp": true})));
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| counter(node, "num_uploads_ok") == 1);
    assert_eq!(store.objects.unfinished(), 3);
}

/// An account that may write objects, but neither read nor list them.
struct WriteOnly;

impl Faults for WriteOnly {
    fn fate(&self, what: &'static str, _key: &str) -> Outcome {
        let is_read = ["HeadObject", "GetObject", "ListObjectsV2", "ListMultipartUploads"].contains(&what);
        if is_read { Outcome::Refused(403) } else { Outcome::Done }
    }
}

#[test]
fn an_account_that_may_only_write_makes_backups() {
    for more in [json!({}), json!({"timestamp": true, "interval": "1s"})] {
        let directory = tempdir().unwrap();
        let store = S3::start_with(Arc::new(WriteOnly));
        let config = write_config(directory.path(), "backup.json", &store.config(NAME, more.clone()));
        let tested = Command::new(programs::rqlited()).args(["-auto-backup-test", &config]).output().unwrap();
        let said = String::from_utf8_lossy(&tested.stdout);
        assert!(tested.status.success() && said.contains("note    read: 403 Forbidden"), "{said}");

        let mut node = node(directory.path(), &store, more);
        for _ in 0..2 {
            node.start();
            for uploads in 1..=2 {
                node.execute(&format!("CREATE TABLE t{}(a)", SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos()));
                node.wait_until(|node| counter(node, "num_uploads_ok") >= uploads);
            }
            assert_eq!(status(&node)["last_error"], "");
            node.kill();
        }
    }
}

/// An account that may not list objects. For such an account, S3 answers 403 instead of 404 if an object is missing.
struct NoList;

impl Faults for NoList {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let is_list = ["ListObjectsV2", "ListMultipartUploads"].contains(&what);
        // There is only one cluster here, so the heartbeat of any other backup prefix is missing.
        let is_missing = what == "HeadObject" && key.ends_with(".owner/sign") && key != format!("{NAME}.owner/sign");
        if is_list || is_missing { Outcome::Refused(403) } else { Outcome::Done }
    }
}

#[test]
fn an_account_that_may_not_list_makes_backups_after_a_restart() {
    let directory = tempdir().unwrap();
    let store = S3::start_with(Arc::new(NoList));
    let mut node = node(directory.path(), &store, json!({}));
    for table in ["one", "two"] {
        node.start();
        node.execute(&format!("CREATE TABLE {table}(a)"));
        wait_for_backup(&node, &store);
        node.kill();
    }
}

/// A bucket whose objects are locked for some time.
struct Locked;

impl Faults for Locked {
    fn wants_checksums(&self) -> bool {
        true
    }
}

#[test]
fn objects_have_checksums_if_the_store_wants_them() {
    let directory = tempdir().unwrap();
    let store = S3::start_with(Arc::new(Locked));
    let config = write_config(directory.path(), "backup.json", &store.config(NAME, json!({})));
    let tested = Command::new(programs::rqlited()).args(["-auto-backup-test", &config]).output().unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    // The first backup is uploaded in one request, and the second one in parts.
    node.execute("CREATE TABLE t(a)");
    wait_for_backup(&node, &store);
    node.execute("INSERT INTO t VALUES(randomblob(9000000))");
    wait_for_backup(&node, &store);
}

#[test]
fn odd_names_of_others_end_no_list() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    store.objects.put("backups", "dir//odd", "of others", Default::default());
    store.objects.put("backups", &format!("{NAME}.history//odd"), "of others", Default::default());
    let more = json!({"timestamp": true, "latest": true, "interval": "1s", "history": {"every": "50ms"}});
    let mut node = node(directory.path(), &store, more.clone());
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| counter(node, "num_uploads_ok") == 1);
    wait_for_archive(&node);
    let elsewhere = tempdir().unwrap();
    let restored = started_from(elsewhere.path(), &store, more);
    assert_eq!(restored.query("SELECT count(*) FROM t"), [json!([0])]);
}

#[test]
fn a_cluster_starts_from_a_log_archive_without_a_backup() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let more = json!({"interval": "1h", "history": {"every": "50ms"}});
    let mut node = node(directory.path(), &store, more.clone());
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    node.kill();
    store.objects.remove("backups", NAME);
    let elsewhere = tempdir().unwrap();
    let restored = started_from(elsewhere.path(), &store, more);
    assert_eq!(restored.query("SELECT a FROM t"), [json!([1])]);
}

#[test]
fn the_first_backup_does_not_wait_for_a_long_interval() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({"interval": "1h"}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    wait_for_backup(&node, &store);
}

#[test]
fn a_log_archive_that_somebody_removes_begins_again() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({"history": {"every": "50ms"}}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    let line = |node: &Node| status(node)["history"]["line"].clone();
    let before = line(&node);
    for (bucket, name) in store.objects.names().into_iter().filter(|(_, name)| name.contains(".history/")) {
        store.objects.remove(&bucket, &name);
    }
    // The node notices the loss without any further write.
    eventually("another line", || line(&node) != before);
    node.expect_log("so some recovery points are lost");
}

#[test]
fn a_cluster_that_follows_is_newer_whatever_clocks_say() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let more = json!({"timestamp": true, "latest": true, "interval": "1s"});
    let mut lost = node(directory.path(), &store, more.clone());
    lost.start();
    lost.execute("CREATE TABLE t(a)");
    for _ in 0..20 {
        lost.execute("INSERT INTO t VALUES('of the lost one')");
    }
    let is_backup = |name: &String| name.ends_with("_db.sqlite3.gz");
    let newest = || store.objects.names().into_iter().map(|(_, name)| name).rfind(is_backup);
    wait_until_backed_up(&lost);
    lost.kill();
    remove_heartbeats(&store);
    // Rename the backup, as if the lost cluster's clock had been far ahead.
    let name = newest().unwrap();
    let backup = store.objects.get("backups", &name).unwrap();
    store.objects.put("backups", "dir/20991231235959_db.sqlite3.gz", backup.body, backup.metadata);
    store.objects.remove("backups", &name);

    let elsewhere = tempdir().unwrap();
    let mut next = started_from(elsewhere.path(), &store, more.clone());
    next.execute("DELETE FROM t");
    next.wait_until(|node| counter(node, "num_uploads_ok") > 0);
    next.kill();
    let elsewhere = tempdir().unwrap();
    let restored = started_from(elsewhere.path(), &store, more);
    assert_eq!(restored.query("SELECT count(*) FROM t"), [json!([0])]);
}

/// Runs a proxy that connects clients with any server on this machine. Returns its URL, and counts the connections.
fn proxy() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let count = Arc::new(AtomicUsize::new(0));
    let url = format!("http://{}", listener.local_addr().unwrap());
    let counted = count.clone();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                (&client).read_exact(&mut byte).unwrap();
                request.push(byte[0]);
            }
            let request = String::from_utf8(request).unwrap();
            let port = request.strip_prefix("CONNECT localhost:").and_then(|rest| rest.split(' ').next()).unwrap();
            let server = TcpStream::connect(("localhost", port.parse().unwrap())).unwrap();
            counted.fetch_add(1, Ordering::Relaxed);
            (&client).write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            for (mut from, mut to) in [(client.try_clone(), server.try_clone()), (Ok(server), Ok(client))]
                .map(|(from, to)| (from.unwrap(), to.unwrap()))
            {
                // The connection breaks at the end of the test.
                thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    (url, count)
}

#[test]
fn stores_are_reached_through_a_proxy() {
    let directory = tempdir().unwrap();
    let (store, authority) = S3::start_encrypted(directory.path());
    let config = write_config(directory.path(), "backup.json", &store.config(NAME, json!({})));
    let (url, count) = proxy();
    for (exceptions, is_used) in [("", true), ("localhost", false)] {
        count.store(0, Ordering::Relaxed);
        let mut command = Command::new(programs::rqlited());
        command.args(["-auto-backup-test", &config]).env("AWS_CA_BUNDLE", &authority);
        let tested = command.env("HTTPS_PROXY", &url).env("NO_PROXY", exceptions).output().unwrap();
        assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
        assert_eq!(count.load(Ordering::Relaxed) > 0, is_used);
    }
}

/// FTS4 reports its index as malformed if a row of the content table is missing from it, although that state is
/// allowed.
#[test]
fn full_text_tables_with_rows_outside_the_index_are_restored() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("CREATE VIRTUAL TABLE f USING fts4(a, content='t')");
    node.execute("INSERT INTO t VALUES('hello')");
    wait_for_backup(&node, &store);
    node.wait_until(|node| counter(node, "num_verifications_ok") > 0);
    assert_eq!(counter(&node, "num_verifications_fail"), 0);
    let backup = get(&node, "/db/backup").body;
    for path in ["/db/load", "/boot"] {
        assert_eq!(node.post(path, backup.clone()).status, 200, "{path}");
    }
    let elsewhere = tempdir().unwrap();
    assert_eq!(started_from(elsewhere.path(), &store, json!({})).query("SELECT a FROM f"), [json!(["hello"])]);
}
