//! Entries during which the node's process ends. Such an entry is already committed, so the node applies it again at
//! each start.

use std::fs;
use std::thread;

use harness::node::{Node, try_get, try_post};

/// Takes some seconds to apply.
const LONG: &str = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20000000) \
                    SELECT max(n) FROM n";

/// Returns the index of the first entry that is being applied, which the node records in the file `applying`. Returns 0
/// if there is none.
pub fn applying(node: &Node) -> u64 {
    let note = fs::read(node.data_dir.join("applying")).unwrap_or_default();
    note.get(..8).map_or(0, |first| u64::from_le_bytes(first.try_into().unwrap()))
}

/// Kills the node in the middle of a long write. Returns the index of its entry.
fn killed_in_a_long_write(node: &mut Node) -> u64 {
    node.start();
    node.execute("CREATE TABLE t(a)");
    let agent = node.agent();
    let url = node.url("/db/execute");
    let client =
        thread::spawn(move || try_post(&agent, &url, serde_json::json!([LONG]).to_string().as_bytes()).is_ok());
    node.wait_until(|node| applying(node) > 0);
    let index = applying(node);
    node.kill();
    assert!(!client.join().unwrap(), "the write was answered");
    index
}

#[test]
fn an_entry_in_which_the_node_ends_is_named_and_starts_slow_down() {
    let mut node = Node::temporary(&[]);
    let index = killed_in_a_long_write(&mut node);
    node.spawn();
    let named = format!("the previous process ended while log entry {index} (INSERT INTO t WITH RECURSIVE");
    node.expect_log(&named);
    node.expect_log(&format!("start all nodes with -skip-entry {index}"));
    node.wait_until(|node| applying(node) == index);
    node.kill();

    node.spawn();
    let agent = node.agent();
    let why = format!("[+]store not open: the last 2 processes ended while log entry {index} (");
    node.wait_until(|node| try_get(&agent, &node.url("/readyz")).is_ok_and(|answer| answer.text().contains(&why)));
    // Nothing was wrong with the entry, so this start succeeds.
    node.wait_until_ready();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([20_000_000])]);
    node.kill();
    node.start();
    assert_eq!(node.log().matches("processes ended").count(), 1, "{}", node.log());
}

#[test]
fn an_entry_can_be_passed_over_for_good() {
    let mut node = Node::temporary(&[]);
    let index = killed_in_a_long_write(&mut node);
    node.set_flags(&["-skip-entry", &format!("{index},{}", index + 1000)]);
    node.start();
    assert!(node.query("SELECT a FROM t").is_empty());
    node.execute("INSERT INTO t VALUES(1)");

    // The log still has the entry. A start without the flag must skip it too.
    node.kill();
    node.set_flags(&[]);
    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1])]);
}
