//! The parameter `at`: reads and backups of the database as it was at a recovery point.

use std::fs::{self, File};
use std::io;

use flate2::read::GzDecoder;
use harness::cluster::Cluster;
use harness::node::{Answer, Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::{config_file, configure, now, start, wait_for_archive};
use crate::system_sqlite;

/// Runs a query at a recovery point.
pub fn query(node: &Node, at: &str, sql: &str) -> Answer {
    node.post(&format!("/db/query?at={}", at.replace('+', "%2B")), json!([sql]).to_string())
}

/// The value that a query returns at a recovery point.
#[track_caller]
pub fn value(node: &Node, at: &str, sql: &str) -> Value {
    let answer = query(node, at, sql);
    assert!(answer.is_success(), "{at}: {}", answer.text());
    answer.json()["results"][0]["values"][0][0].clone()
}

/// Returns the number of restored recovery points that the node has in `tmp/`.
fn copies(node: &Node) -> usize {
    let names = fs::read_dir(node.data_dir.join("tmp")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_str().unwrap().starts_with("restore-")).count()
}

const COUNT: &str = "SELECT count(*) FROM t";

/// A node with a log archive, three rows that were there once, and the recovery points before and after they were
/// deleted.
fn mistaken(directory: &TempDir) -> (Node, String, String) {
    let node = start(directory);
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(1), (2), (3)");
    let before = now();
    node.execute("DELETE FROM t");
    let after = now();
    node.execute("INSERT INTO t VALUES(4)");
    (node, before, after)
}

#[test]
fn a_query_sees_the_database_as_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let (mut node, before, after) = mistaken(&directory);
    assert_eq!(value(&node, &before, COUNT), 3);
    assert_eq!(value(&node, &after, COUNT), 0);
    assert_eq!(value(&node, &now(), COUNT), 1);
    let answer = get(&node, &format!("/db/query?q=SELECT+a+FROM+t&associative&at={before}"));
    assert_eq!(answer.json()["results"][0]["rows"], json!([{"a": 1}, {"a": 2}, {"a": 3}]));

    // The list of writes names the recovery point before each of them.
    let deleted = get(&node, "/db/log?text=delete").json()["writes"][0].clone();
    assert_eq!(value(&node, deleted["before"].as_str().unwrap(), COUNT), 3);

    // A write with `at` is refused, and changes neither the past nor the present.
    let refused = query(&node, &before, "DELETE FROM t");
    assert!(refused.text().contains("attempt to change database via query operation"), "{}", refused.text());
    assert_eq!(node.query(COUNT), [json!([1])]);

    // The node keeps only three copies, and a start removes the copies that a crash has left.
    eventually("only three copies are there", || copies(&node) == 3);
    node.kill();
    node.start();
    assert_eq!(copies(&node), 0);
    assert_eq!(value(&node, &before, COUNT), 3);
}

/// Checks that `/db/request` and each kind of backup show `count` rows at a recovery point. SQLite reads the backups.
#[track_caller]
fn check_request_and_backups(node: &Node, at: &str, count: u64) {
    let answer = node.post(&format!("/db/request?at={at}"), json!([COUNT]).to_string());
    assert_eq!(answer.json()["results"][0]["values"], json!([[count]]), "{}", answer.text());
    for options in ["", "fmt=delete", "vacuum", "compress", "fmt=sql", "fmt=SQL&tables=t,%20,"] {
        let answer = node.request("GET", &format!("/db/backup?at={at}&{options}"), &[], Vec::new());
        assert_eq!(answer.status(), 200, "{options}: {}", String::from_utf8_lossy(answer.body()));
        assert_eq!(value(node, answer.headers()["x-rqlite-at"].to_str().unwrap(), COUNT), count);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("backup");
        match options {
            "compress" => drop(io::copy(&mut GzDecoder::new(&answer.body()[..]), &mut File::create(&file).unwrap())),
            _ if options.to_lowercase().starts_with("fmt=sql") => drop(system_sqlite::run(&file, answer.body())),
            _ => fs::write(&file, answer.body()).unwrap(),
        }
        let found = system_sqlite::run(&file, format!("PRAGMA integrity_check; {COUNT};"));
        assert_eq!(found.split_whitespace().collect::<Vec<_>>(), ["ok", &count.to_string()], "{options}");
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn requests_and_backups_see_the_database_as_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let (node, before, after) = mistaken(&directory);
    check_request_and_backups(&node, &before, 3);
    check_request_and_backups(&node, &after, 0);
    let opened = node.post("/db/open", "CREATE TABLE t(a); INSERT INTO t VALUES(1), (2); CREATE TABLE u(a);").json();
    let opened = opened["at"].as_str().unwrap();
    check_request_and_backups(&node, opened, 2);

    // The current schema doesn't affect what can be read at a recovery point. A write is refused even if the current
    // schema lacks its table, so that the node can't classify it in advance.
    node.execute("DROP TABLE t");
    check_request_and_backups(&node, &before, 3);
    let refused = node.post(&format!("/db/request?at={opened}"), json!(["DELETE FROM u"]).to_string()).text();
    assert!(refused.contains("attempt to change database via query operation"), "{refused}");
    assert_eq!(get(&node, "/db/backup?at=noon").status, 400);
}

#[test]
fn recovery_points_that_nobody_knows_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (node, ..) = mistaken(&directory);
    for (at, why) in [
        ("noon", "at: noon is neither a time"),
        ("2999-01-01T00:00:00Z", "at: this time is in the future"),
        ("2001-01-01T00:00:00Z", "the log archive doesn't have this recovery point. It has:\nline "),
        ("other/7", "the log archive doesn't have this recovery point. It has:\nline "),
    ] {
        let answer = query(&node, at, COUNT);
        assert!(answer.status == 400 && answer.text().starts_with(why), "{at}: {} {}", answer.status, answer.text());
    }
    let without = Node::started(&["-recent-past", "0s"]);
    let answer = query(&without, &now(), "SELECT 1");
    assert!(answer.status == 400 && answer.text().starts_with("point-in-time recovery is off"), "{}", answer.text());
}

#[test]
fn an_entry_after_the_end_of_the_log_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "50ms");
    let cluster = Cluster::form_with(2, &["-auto-backup", &config_file(&directory)]);
    let leader = &cluster.nodes[cluster.leader(0)];
    leader.execute("CREATE TABLE t(a)");
    wait_for_archive(leader);
    let timeline = get(leader, "/status?key=auto_backups.history.line").json();
    let at = |index: u64| format!("{}/{index}", timeline.as_str().unwrap());
    // The follower may not have applied a write that was just acknowledged.
    for count in 1..=5 {
        let written = leader.post("/db/execute?raft_index", json!(["INSERT INTO t VALUES(1)"]).to_string()).json();
        assert_eq!(value(cluster.follower(), &at(written["raft_index"].as_u64().unwrap()), COUNT), count);
    }
    let at = at(500);
    for node in &cluster.nodes {
        let compared = get(node, &format!("/db/compare?at={at}"));
        for answer in [query(node, &at, COUNT), compared, node.post(&format!("/db/restore?at={at}"), "")] {
            let why = answer.text();
            assert!(answer.status == 400 && why.starts_with("at: there is no entry 500 in the log"), "{why}");
        }
    }
}

/// A client with a short timeout gets a 503 with the progress. The restore continues, so a later request gets the
/// answer.
#[test]
fn a_recovery_point_is_restored_while_nobody_waits() {
    let directory = tempfile::tempdir().unwrap();
    let (node, before, _) = mistaken(&directory);
    let ask = || node.post(&format!("/db/query?timeout=1ns&at={before}"), json!([COUNT]).to_string());
    let first = ask();
    assert_eq!(first.status, 503, "{}", first.text());
    assert!(first.text().starts_with("the database as it was is being restored ("), "{}", first.text());
    eventually("the moment is restored", || ask().status == 200);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn a_node_that_does_not_know_the_log_archive_asks_the_leader() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "50ms");
    let mut cluster = Cluster::form_with(1, &["-auto-backup", &config_file(&directory)]);
    cluster.nodes[0].execute("CREATE TABLE t(a)");
    wait_for_archive(&cluster.nodes[0]);
    cluster.nodes[0].execute("INSERT INTO t VALUES(1)");
    let before = now();
    cluster.nodes[0].execute("DELETE FROM t");
    cluster.join(&["-raft-non-voter"]);
    assert_eq!(value(&cluster.nodes[1], &before, COUNT), 1);
    check_request_and_backups(&cluster.nodes[1], &before, 1);
    assert_eq!(copies(&cluster.nodes[1]), 0);
}

#[test]
fn a_recovery_point_since_the_last_checkpoint_needs_no_store() {
    let directory = tempfile::tempdir().unwrap();
    // With this interval, the node uploads and checks only on request. A check would find the truncated base backups,
    // and would make a checkpoint for a new one.
    configure(&directory, "1h");
    let mut node = Node::new(directory.path(), &["-auto-backup", &config_file(&directory), "-recent-past", "0s"]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    // Each backup makes a checkpoint.
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    node.execute("INSERT INTO t VALUES(1)");
    let recent = now();
    node.execute("INSERT INTO t VALUES(2)");
    let older = now();
    node.execute("DELETE FROM t");
    assert_eq!(node.post("/auto-backup", "").status, 200);
    // Truncate the base backups. The objects still exist, so the log archive continues, but they can't be read.
    let archive = directory.path().join("backups/db.gz.history");
    let truncate = "find \"$0\" -path '*/base/*.gz' -exec truncate -s 20 {} +";
    assert!(std::process::Command::new("sh").args(["-c", truncate]).arg(archive).status().unwrap().success());

    let count = |at: &str| get(&node, &format!("/db/query?at={at}&q=SELECT+count(*)+FROM+t"));
    assert_eq!(count(&recent).json()["results"][0]["values"][0][0], 1);
    assert_eq!(node.post("/snapshot", "").status, 200);
    assert!(!count(&older).is_success());
}
