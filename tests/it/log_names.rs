//! Each log line names the part of the server that wrote it. In the text format the name is short, as in rqlite, and
//! operators filter by it. In JSON it is the path of a module.

use harness::node::{Node, write_config};
use serde_json::{Value, json};

/// A part of a message, its name in text, and the crate of its target in JSON.
const LINES: [(&str, &str, &str); 8] = [
    ("node HTTP API available", "rqlited", "rqlited"),
    ("opened the Raft log", "raft", "rqlite_raft"),
    ("is now Leader", "store", "rqlite_store"),
    ("forming a new cluster", "cluster", "rqlite_cluster"),
    ("starting upload to", "auto", "rqlite_backup"),
    ("delivering changes of rows", "cdc", "rqlite_cluster"),
    ("gets new checksums", "db", "rqlite_db"),
    ("refused a request to", "http", "rqlite_http"),
];

#[test]
fn a_line_of_text_begins_with_its_part() {
    let log = log("text");
    for (message, name, _) in LINES {
        let line = line(&log, message);
        assert!(line.starts_with(&format!("[{name}] ")), "not [{name}]: {line}");
    }
}

#[test]
fn a_line_of_json_has_its_module_as_the_target() {
    let log = log("json");
    for (message, _, name) in LINES {
        let line: Value = serde_json::from_str(line(&log, message)).unwrap();
        assert_eq!(line["target"].as_str().unwrap().split("::").next(), Some(name), "{line}");
    }
}

/// Makes a node write all [`LINES`], and returns its log.
fn log(format: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let sub = json!({"dir": directory.path().join("backups"), "name": "db.gz"});
    let backups = write_config(directory.path(), "backup.json", &json!({"type": "file", "interval": "1h", "sub": sub}));
    let flags = ["-log-format", format, "-auto-backup", &backups, "-cdc-config", "stdout"];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.stop();
    std::fs::remove_file(directory.path().join("data/db/1.sqlite-sums")).unwrap();
    node.start();
    let from_a_page = [("Origin", "http://other.example"), ("Content-Type", "text/plain")];
    node.request("POST", "/db/execute", &from_a_page, b"DROP TABLE t".to_vec());
    node.wait_until(|node| LINES.iter().all(|(message, ..)| node.log().contains(message)));
    // Stop the node first, so that the last line of the log is complete.
    node.stop();
    node.log()
}

fn line<'a>(log: &'a str, message: &str) -> &'a str {
    log.lines().find(|line| line.contains(message)).expect("the log has each message")
}
