//! Signals that operators, terminals and supervisors send.

use std::thread;

use harness::node::{Node, try_post};
use harness::programs::program;
use serde_json::json;

use crate::fatal_entries::applying;

/// In rqlite these signals do nothing either, except for SIGHUP.
const HARMLESS: &[libc::c_int] = &[
    libc::SIGHUP,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGIO,
    libc::SIGPIPE,
];

#[test]
fn most_signals_end_nothing() {
    let mut node = Node::started(&["-write-queue-timeout", "1s"]);
    node.execute("CREATE TABLE t(a)");
    assert_eq!(node.post("/db/execute?queue", r#"["INSERT INTO t VALUES(1)"]"#).status, 200);
    for &signal in HARMLESS {
        node.signal(signal);
    }
    node.wait_until(|node| node.query("SELECT a FROM t") == [json!([1])]);
    node.expect_log("received SIGHUP");
    node.stop();
}

/// A statement can't be interrupted once it is in the log. The node therefore stops without waiting for it, and applies
/// it again at the next start.
#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_stop_takes_a_minute_at_most() {
    let mut node = Node::started(&[]);
    let created =
        node.post("/db/execute?raft_index", r#"["CREATE TABLE t(a)"]"#).json()["raft_index"].as_u64().unwrap();
    let agent = node.agent();
    let url = node.url("/db/execute");
    let endless = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n) SELECT max(n) FROM n";
    let client = thread::spawn(move || try_post(&agent, &url, json!([endless]).to_string().as_bytes()).is_ok());
    node.wait_until(|node| applying(node) > created);
    node.signal(libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(0));
    node.expect_log("stopping without a last checkpoint");
    client.join().unwrap();
}

/// The named pipe imitates a disk that hangs: opening it blocks until somebody writes to it.
#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_node_that_hangs_ends_within_a_minute_of_the_signal() {
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users.json");
    assert!(program("mkfifo").arg(&users).status().unwrap().success());
    let mut node = Node::new(directory.path(), &["-auth", users.to_str().unwrap()]);
    node.spawn();
    node.expect_log("launch command");
    node.signal(libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("has not stopped within 50s");
}
