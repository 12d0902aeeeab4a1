//! The reader of the node's log output stops reading, like a terminal after Ctrl-S or a log collector that hangs.

use std::io::{BufRead, BufReader};
use std::process::ChildStderr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use harness::node::Node;
use serde_json::json;

/// Makes the node log more lines than the pipe and the node's log buffer can hold. With `-log-slow 1ns`, each statement
/// counts as slow and is logged.
fn log_much(node: &Node) {
    let statement = format!("SELECT '{}'", "x".repeat(2000));
    for _ in 0..20 {
        assert!(node.post("/db/query", json!(vec![&statement; 100]).to_string()).is_success());
    }
}

/// Reads the log until a line contains `text`.
fn read_until(log: ChildStderr, text: &'static str) -> BufReader<ChildStderr> {
    let (found, wanted) = mpsc::channel();
    thread::spawn(move || {
        let mut log = BufReader::new(log);
        let mut line = Vec::new();
        while !String::from_utf8_lossy(&line).contains(text) {
            line.clear();
            assert!(log.read_until(b'\n', &mut line).unwrap() > 0, "the log has no line with `{text}`");
        }
        found.send(log)
    });
    wanted.recv_timeout(Duration::from_secs(60)).expect("the log has such a line")
}

#[test]
fn the_node_goes_on_while_nobody_reads_its_log() {
    let mut node = Node::temporary(&["-log-slow", "1ns"]);
    let log = node.spawn_with_pipe();
    node.wait_until_ready();
    log_much(&node);
    node.execute("CREATE TABLE t(a)");

    // The log says how much of it is missing.
    let _log = read_until(log, "lines of the log are missing here");
    log_much(&node);
    node.execute("INSERT INTO t VALUES(1)");
    node.stop();
}

#[test]
fn the_node_goes_on_after_the_reader_of_its_log_has_ended() {
    let mut node = Node::temporary(&["-log-slow", "1ns"]);
    drop(node.spawn_with_pipe());
    node.wait_until_ready();
    node.execute("CREATE TABLE t(a)");
    node.stop();
}
