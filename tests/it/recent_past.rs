//! The *recent past*: time travel without a log archive, from the old pages that a node keeps in its own data
//! directory.

use std::fs;
use std::path::PathBuf;

use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::archive::now;
use crate::time_travel::{query, value};

const SUM: &str = "SELECT sum(a) FROM t";

/// Runs a write, and returns the recovery point after it.
fn write(node: &Node, sql: &str) -> String {
    format!("recent/{}", node.post("/db/execute?raft_index", json!([sql]).to_string()).json()["raft_index"])
}

fn checkpoint(node: &Node) {
    assert_eq!(node.post("/snapshot?trailing_logs=1", "").status, 200);
}

fn files(node: &Node) -> Vec<PathBuf> {
    fs::read_dir(node.data_dir.join("past")).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn filled(flags: &[&str]) -> Node {
    let node = Node::started(flags);
    node.execute("CREATE TABLE t(a, b)");
    node.execute("INSERT INTO t WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500) SELECT i, randomblob(900) FROM n");
    node
}

#[test]
fn every_state_outlasts_checkpoints_a_vacuum_a_load_and_a_crash() {
    let mut node = filled(&[]);
    let file = node.request("GET", "/db/backup", &[], Vec::new()).into_body();
    let mut points: Vec<(String, Value)> = Vec::new();
    for round in 0..12 {
        let sql = [
            "UPDATE t SET a = a + 1 WHERE rowid % 7 = 0",
            "DELETE FROM t WHERE rowid % 5 = a % 3",
            "INSERT INTO t SELECT * FROM t LIMIT 90",
        ];
        let entry = write(&node, sql[round % 3]);
        let sum = node.query(SUM)[0][0].clone();
        points.extend([(entry, sum.clone()), (now(), sum)]);
        match round {
            3 => node.execute("VACUUM"),
            6 => assert_eq!(node.post("/db/load", &file).status, 200),
            8 => {
                node.kill();
                node.start();
            }
            _ if round % 2 == 0 => checkpoint(&node),
            _ => {}
        }
    }
    for (at, sum) in &points {
        assert_eq!(value(&node, at, SUM), *sum, "{at}");
        assert_eq!(value(&node, at, "SELECT * FROM pragma_integrity_check"), "ok", "{at}");
    }
}

#[test]
fn a_write_is_listed_compared_and_undone() {
    let node = filled(&[]);
    node.execute("DELETE FROM t WHERE a > 490");
    for _ in 0..2 {
        node.execute("UPDATE t SET b = NULL WHERE a = 1");
        checkpoint(&node);
    }
    let deleted = get(&node, "/db/log?text=delete").json()["writes"][0].clone();
    let compared = get(&node, &format!("/db/compare?at={}", deleted["before"].as_str().unwrap())).json();
    assert_eq!([&compared["tables"][0]["added"], &compared["tables"][0]["changed"]], [10, 1], "{compared}");
    let undone = node.post(&format!("/db/restore?write={}", deleted["index"]), "");
    assert!(undone.is_success(), "{}", undone.text());
    assert_eq!(node.query("SELECT count(*), count(b) FROM t"), [json!([500, 499])]);
}

#[test]
fn what_has_expired_is_removed_and_refused() {
    let node = filled(&["-recent-past", "1s"]);
    checkpoint(&node);
    let then = write(&node, "UPDATE t SET a = 0");
    node.execute("DELETE FROM t");
    checkpoint(&node);
    eventually("the overwritten pages are gone", || files(&node).is_empty());
    let refused = query(&node, &then, SUM);
    assert!(refused.status == 400 && refused.text().contains("its recent past begins with"), "{}", refused.text());
    assert_eq!(value(&node, &now(), "SELECT count(*) FROM t"), 0);

    let without = filled(&["-recent-past", "0s"]);
    checkpoint(&without);
    assert_eq!(files(&without), Vec::<PathBuf>::new());
}

#[test]
fn a_damaged_file_gives_an_error_and_no_wrong_answer() {
    let node = filled(&[]);
    checkpoint(&node);
    let then = write(&node, "UPDATE t SET a = 1 WHERE a = 2");
    node.execute("UPDATE t SET a = 0");
    checkpoint(&node);
    let run = files(&node).into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&run).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&run, bytes).unwrap();
    let answer = query(&node, &then, SUM).text();
    assert!(answer.contains(".run is damaged") && !answer.contains("values"), "{answer}");
    assert_eq!(query(&node, &then, SUM).status, 400);
    node.execute("INSERT INTO t VALUES(7, 7)");
    assert_eq!(value(&node, &now(), SUM), 7);
}
