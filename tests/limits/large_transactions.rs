//! The size of a transaction is limited by the disk, and not by memory.

use std::time::Instant;

use harness::node::Node;
use serde_json::{Value, json};

/// Runs each statement in a request of its own, on one stream. Returns the message of the first error.
pub(crate) fn run_step_by_step(node: &Node, statements: &[&str]) -> Result<(), String> {
    let mut baton = Value::Null;
    for sql in statements {
        let began = Instant::now();
        let request = json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        let mut answer = node.post("/v3/pipeline", request.to_string()).json();
        println!("{:5.1} s, peak {} MiB: {sql}", began.elapsed().as_secs_f64(), node.peak_memory() >> 20);
        if let Some(message) = answer["results"][0]["error"]["message"].as_str() {
            return Err(message.into());
        }
        baton = answer["baton"].take();
    }
    Ok(())
}

/// Rebuilds a table of `parts` times 64 MB in one transaction, and then changes all of its rows in another transaction.
fn rebuild(parts: u64) {
    const MEMORY: u64 = 128 << 20;
    const ROWS: u64 = 64_000;
    let node = Node::started(&["-mem-limit", &MEMORY.to_string()]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a); CREATE TABLE child(t REFERENCES t ON DELETE CASCADE)");
    for _ in 0..parts {
        node.execute(&format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) INSERT INTO t(a) SELECT randomblob(1000) FROM n"
        ));
    }
    node.execute("INSERT INTO child VALUES (1)");
    let migration = [
        "BEGIN IMMEDIATE",
        "CREATE TABLE new_t(id INTEGER PRIMARY KEY, a BLOB NOT NULL, n DEFAULT 2)",
        "INSERT INTO new_t(id, a) SELECT id, a FROM t",
        "DROP TABLE t",
        "ALTER TABLE new_t RENAME TO t",
        "COMMIT",
    ];
    run_step_by_step(&node, &migration).unwrap();
    // The migration wrote mostly new pages. This UPDATE changes existing pages, which are also written to the journal.
    run_step_by_step(&node, &["BEGIN", "UPDATE t SET n = 3", "COMMIT"]).unwrap();
    assert_eq!(node.query("SELECT sum(n), (SELECT count(*) FROM child) FROM t"), [json!([3 * parts * ROWS, 1])]);
    assert!(node.peak_memory() < MEMORY, "{} MiB", node.peak_memory() >> 20);
}

#[test]
fn a_table_of_the_size_of_the_memory_is_rebuilt_in_one_transaction() {
    rebuild(2);
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_table_of_a_gigabyte_is_rebuilt_in_one_transaction() {
    rebuild(16);
}
