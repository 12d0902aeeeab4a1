//! A small disk, of which the database takes a large part. No request may stop the node for good.

use std::fs;

use harness::cluster::wait_until_formed;
use harness::node::{Node, get, try_get, try_post};
use harness::programs;
use serde_json::json;

use crate::large_transactions::run_step_by_step;
use harness::small_disk::{Quota, SmallDisk};
use harness::wait::eventually;

/// Size of the disk, and of the database on it, in megabytes.
const DISK: u64 = 180;
const DATABASE: u64 = 40;

/// Starts a node whose table `t` has [`DATABASE`] megabytes of rows, a thousand bytes in each.
fn start(disk: &SmallDisk) -> Node {
    let mut node = Node::new(disk.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, b)");
    for _ in 0..DATABASE / 4 {
        node.execute(&insert(4));
    }
    node
}

fn insert(megabytes: u64) -> String {
    let rows = megabytes * 1024;
    format!(
        "INSERT INTO t(b) WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {rows}) \
         SELECT randomblob(1000) FROM n"
    )
}

fn count(node: &Node) -> u64 {
    node.query("SELECT count(*) FROM t")[0][0].as_u64().unwrap()
}

#[test]
fn all_rows_can_be_written_again_and_again() {
    let Some(disk) = SmallDisk::mount(DISK) else { return };
    let mut node = start(&disk);
    for _ in 0..3 {
        node.execute("UPDATE t SET b = randomblob(1000)");
    }
    // The updates of one entry need more space, because there is no checkpoint between them.
    let update = "UPDATE t SET b = randomblob(1000)";
    let answer = node.post("/db/execute", json!([update, update, update, update]).to_string());
    assert!(answer.text().contains("database or disk is full"), "{}", answer.text());
    node.kill();
    // The log has all these updates. The restart applies them again, on the same small disk.
    node.start();
    assert_eq!(count(&node), DATABASE * 1024);
}

#[test]
fn a_transaction_that_outgrows_the_disk_ends_and_frees_its_space() {
    let Some(disk) = SmallDisk::mount(DISK) else { return };
    let node = start(&disk);
    for growing in [insert(DISK), "CREATE TEMP TABLE u AS SELECT a.b FROM t a, t".into()] {
        let error = run_step_by_step(&node, &["BEGIN", &growing]).unwrap_err();
        assert!(error.contains("disk has too little space"), "{error}");
        eventually("a smaller one fits", || run_step_by_step(&node, &["BEGIN", &insert(4), "COMMIT"]).is_ok());
    }
    assert_eq!(count(&node), (DATABASE + 8) * 1024);
}

#[test]
fn a_vacuum_without_room_is_refused_by_all_and_ends_nobody() {
    let Some(disk) = SmallDisk::mount(DISK) else { return };
    let mut node = start(&disk);
    // The node checks the free space only once a second, so it may overestimate what is left. But a VACUUM needs far
    // more space in any case.
    node.execute(&insert(20));
    let answer = node.post("/db/execute", r#"["SELECT 1", "VACUUM"]"#);
    assert!(answer.text().contains("database or disk is full"), "{}", answer.text());
    // A VACUUM that is alone in its request is done in parts, which need no extra space.
    let answer = node.post("/db/execute", r#"["VACUUM"]"#);
    assert!(!answer.text().contains("error"), "{}", answer.text());
    node.execute("INSERT INTO t(b) VALUES(1)");
    node.kill();
    node.start();
    assert_eq!(count(&node), (DATABASE + 20) * 1024 + 1);
}

#[test]
fn a_node_whose_disk_others_have_filled_comes_back_by_itself() {
    let Some(disk) = SmallDisk::mount(DISK) else { return };
    let mut node = start(&disk);
    // Replace the program's file while the node runs, as an upgrade does.
    let built = &programs::rqlited();
    let directory = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let program = directory.path().join("rqlited");
    let install = || fs::hard_link(built, &program).unwrap();
    install();
    node.kill();
    node.program.clone_from(&program);
    node.start();
    fs::remove_file(&program).unwrap();
    install();
    let write =
        |node: &Node, sql: &str| try_post(&node.agent(), &node.url("/db/execute"), json!([sql]).to_string().as_bytes());
    // The node checks the free space only once a second, so right after the disk is filled, it accepts an entry that
    // needs more space than is left. If the node happens to check at that moment, it refuses the entry, and the test
    // tries again.
    let surprised = (0..20).find_map(|_| {
        node.wait_until(|node| write(node, "INSERT INTO t(b) VALUES(1)").is_ok_and(|answer| answer.is_success()));
        let rows = count(&node);
        let ballast = disk.fill_up_to(4);
        let answer = write(&node, &insert(20));
        if answer.as_ref().is_ok_and(|answer| answer.status == 507) {
            fs::remove_file(ballast).unwrap();
            return None;
        }
        Some((rows, ballast, answer))
    });
    let (rows, ballast, answer) = surprised.expect("the node looks up the free space too often for this test");
    assert!(answer.as_ref().is_ok_and(|answer| answer.status == 500) || answer.is_err(), "{}", answer.unwrap().text());
    let agent = node.agent();
    let url = node.url("/readyz");
    let why = "free some space";
    node.wait_until(|_| try_get(&agent, &url).is_ok_and(|answer| answer.text().contains(why)));
    // Until space is freed, the node serves reads, and says why it refuses writes.
    for level in ["none", "weak", "strong"] {
        let answer = node.post(&format!("/db/query?level={level}"), r#"["SELECT count(*) FROM t"]"#);
        assert_eq!(answer.json()["results"][0]["values"], json!([[rows]]), "{level}");
    }
    assert_eq!(write(&node, "INSERT INTO t(b) VALUES(2)").unwrap().status, 507);

    fs::remove_file(ballast).unwrap();
    node.wait_until_ready();
    assert_eq!(count(&node), rows + 20 * 1024);
}

#[test]
fn a_node_that_only_reads_because_its_disk_is_full_leaves_its_cluster_when_it_stops() {
    let Some(disk) = SmallDisk::mount(DISK) else { return };
    let leader = Node::started(&[]);
    leader.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, b)");
    let flags = ["-node-id", "replica", "-raft-non-voter", "-raft-cluster-remove-shutdown", "-join", &leader.raft()];
    let mut replica = Node::new(disk.path(), &flags);
    replica.spawn();
    wait_until_formed(&mut replica);
    let is_member = || get(&leader, "/nodes?nonvoters").json().get("replica").is_some();
    assert!(is_member());

    disk.fill_up_to(4);
    leader.execute(&insert(20));
    replica.wait_until(|replica| get(replica, "/readyz").text().contains("disk full: "));
    replica.stop();
    assert!(!is_member());
}

/// Each write is small, but must leave enough space for a checkpoint of all writes so far.
#[test]
fn small_writes_are_refused_before_the_disk_is_full() {
    let Some(disk) = SmallDisk::mount(120) else { return };
    check_refuses_in_time(Node::new(disk.path(), &[]));
}

/// systemd sets such a limit with `LimitFSIZE`. The limit doesn't show in the free disk space.
#[test]
fn a_limit_on_the_size_of_files_is_like_a_full_disk() {
    let mut node = Node::temporary(&[]);
    // In blocks of 512 bytes.
    node.set_limits(&["-f 204800"]);
    check_refuses_in_time(node);
}

/// A quota doesn't show in the free disk space, so the node can't refuse writes in advance: it learns of the quota when
/// a write fails.
#[test]
fn a_node_with_a_quota_goes_on_once_that_is_raised() {
    let Some(disk) = Quota::mount(100) else { return };
    let mut node = Node::new(&disk.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(b)");
    let insert = json!(["INSERT INTO t VALUES(randomblob(1000000))"]).to_string();
    let write = |node: &Node| try_post(&node.agent(), &node.url("/db/execute"), insert.as_bytes());
    let written = (0..).find(|_| !write(&node).is_ok_and(|answer| answer.is_success())).unwrap();
    assert!((10..100).contains(&written), "{written}");
    node.wait_until(|node| write(node).is_ok_and(|answer| answer.status == 507));
    assert!(count(&node) >= written);
    disk.limit("none");
    node.wait_until_ready();
    node.wait_until(|node| write(node).is_ok_and(|answer| answer.is_success()));
    assert!(count(&node) > written);
}

/// Writes until the node refuses a write. The node must then still serve reads, and be able to restart.
#[track_caller]
fn check_refuses_in_time(mut node: Node) {
    node.start();
    node.execute("CREATE TABLE t(b)");
    let insert = json!(["INSERT INTO t VALUES(randomblob(1000000))"]).to_string();
    let mut written = 0;
    let refused = loop {
        let answer = node.post("/db/execute", &insert);
        if !answer.is_success() {
            break answer;
        }
        written += 1;
    };
    assert!(refused.status == 507 || refused.text().contains("is full"), "after {written} rows: {}", refused.text());
    assert!(written > 10);
    assert_eq!(count(&node), written);
    node.kill();
    node.start();
    assert_eq!(count(&node), written);
}

#[test]
fn a_small_disk_is_small() {
    let Some(disk) = SmallDisk::mount(8) else { return };
    let ballast = disk.fill_up_to(2);
    assert!(std::fs::write(disk.path().join("more"), vec![0; 3 << 20]).is_err());
    std::fs::remove_file(ballast).unwrap();
    std::fs::write(disk.path().join("more"), vec![0; 3 << 20]).unwrap();
}
