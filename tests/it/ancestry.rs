//! Time travel, the list of writes and undo reach into the clusters from which a cluster was recovered.

use harness::node::{Node, get, write_config};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::{config_file, now, start, wait_for_archive};
use crate::dumps::{file_of, load};
use crate::time_travel::{query, value};
use crate::undo::restore;

const ROWS: &str = "SELECT group_concat(a) FROM t";

fn begin(directory: &TempDir) -> Node {
    let node = start(directory);
    node.execute("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(1), (2)");
    node
}

fn recover(directory: &TempDir, at: &str) -> Node {
    let sub = json!({"dir": directory.path().join("backups"), "name": "db.gz"});
    let source = write_config(directory.path(), "restore.json", &json!({"type": "file", "at": at, "sub": sub}));
    let node = Node::started(&["-auto-restore", &source, "-auto-backup", &config_file(directory)]);
    wait_for_archive(&node);
    node
}

/// Returns the writes with this `text`, the newest first. Each page has only one.
fn writes(node: &Node, text: &str) -> Vec<Value> {
    let mut found = Vec::new();
    let mut next = Some(String::new());
    while let Some(from) = next {
        let page = get(node, &format!("/db/log?limit=1&text={text}{from}")).json();
        found.extend(page["writes"].as_array().unwrap().iter().filter(|write| write["kind"] != "load").cloned());
        next = page["next"].as_str().map(|next| format!("&next={next}"));
    }
    found
}

#[test]
fn a_mistake_is_found_and_undone_two_recoveries_later() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    let mut states = vec![(now(), "1,2")];
    node.execute("DELETE FROM t");
    for (row, rows) in [(3, "3"), (4, "3,4")] {
        node.execute(&format!("INSERT INTO t VALUES({row})"));
        wait_for_archive(&node);
        node.kill();
        states.push((now(), rows));
        node = recover(&directory, "latest");
    }
    for (time, rows) in states {
        assert_eq!(value(&node, &time, ROWS), rows);
    }
    assert_eq!(writes(&node, "insert").len(), 3);
    let mistake = &writes(&node, "delete")[0]["write"];
    restore(&node, &format!("write={}&text=delete&complete", mistake.as_str().unwrap())).unwrap();
    assert_eq!(node.query(ROWS), [json!(["1,2,3,4"])]);
}

#[test]
fn an_undo_sees_the_later_writes_of_every_timeline_and_around_a_load() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.execute(
        "CREATE TABLE flags(id INTEGER PRIMARY KEY, v); INSERT INTO flags VALUES(1, 0), (2, 0), (3, 0), (4, 0)",
    );
    node.execute("UPDATE flags SET v = 1 -- mistake");
    let toggle = |node: &Node, id: u8| {
        (0..2).for_each(|value| node.execute(&format!("UPDATE flags SET v = {value} WHERE id = {id}")));
    };
    toggle(&node, 1);
    // A database of this size is archived as a base backup, so a replay can't pass its load.
    node.execute("CREATE TABLE filler AS SELECT zeroblob(17000000)");
    load(&node, &file_of(&node));
    node.execute("DROP TABLE filler");
    toggle(&node, 2);
    wait_for_archive(&node);
    node.kill();
    let node = recover(&directory, "latest");
    toggle(&node, 3);
    let mistake = &writes(&node, "mistake")[0]["write"];
    restore(&node, &format!("write={}&partial", mistake.as_str().unwrap())).unwrap();
    assert_eq!(node.query("SELECT group_concat(v) FROM flags"), [json!(["1,1,1,0"])]);
}

#[test]
fn what_the_ancestor_wrote_after_the_recovered_point_is_not_in_the_past() {
    let directory = tempfile::tempdir().unwrap();
    let old = begin(&directory);
    let early = now();
    old.execute("INSERT INTO t VALUES(3)");
    assert!(old.post("/auto-backup?full", "").is_success());
    let fork = now();
    old.execute("DELETE FROM t");
    let late = now();
    old.execute("INSERT INTO t VALUES(4)");
    wait_for_archive(&old);
    for at in ["backup", &fork] {
        let new = recover(&directory, at);
        assert_eq!(value(&new, &early, ROWS), "1,2", "{at}");
        assert_eq!((writes(&new, "insert").len(), writes(&new, "delete").len()), (2, 0), "{at}");
        let refusal = query(&new, &late, ROWS);
        assert!(refusal.status == 400 && refusal.text().contains("-restore-from"), "{at}: {}", refusal.text());
    }
}
