//! `/db/compare` and `/db/restore`: what a restore would change, and the restore itself.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::cluster::Cluster;
use harness::node::{Answer, Node, get};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::{config_file, configure, now, start, wait_for_archive};

/// Checks that a comparison or restore has succeeded, and returns its JSON.
#[track_caller]
fn done(answer: &Answer) -> Value {
    assert!(answer.is_success(), "{} {}", answer.status, answer.text());
    answer.json()
}

fn compare(node: &Node, query: &str) -> Answer {
    get(node, &format!("/db/compare?{query}"))
}

fn restore(node: &Node, query: &str) -> Answer {
    node.post(&format!("/db/restore?{query}"), "")
}

/// Follows the link in `undo`.
#[track_caller]
fn undo(node: &Node, answer: &Value) -> Value {
    done(&node.post(answer["undo"].as_str().unwrap(), ""))
}

/// Returns how many rows of the only table were added, removed, changed and kept.
#[track_caller]
fn counts(answer: &Value) -> [u64; 4] {
    let [table] = &answer["tables"].as_array().unwrap()[..] else { panic!("{answer}") };
    ["added", "removed", "changed", "kept"].map(|key| table[key].as_u64().unwrap())
}

const ORDERS: &str = "SELECT id, customer FROM orders ORDER BY id";

/// A shop with four orders, and the recovery point when it had them.
fn shop(directory: &TempDir) -> (Node, String) {
    let node = start(directory);
    node.execute("CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, customer)");
    wait_for_archive(&node);
    node.execute("CREATE TABLE items(id INTEGER PRIMARY KEY, what, sold INTEGER)");
    node.execute("INSERT INTO items VALUES(1, 'pen', 0), (2, 'cup', 0)");
    node.execute("INSERT INTO orders(customer) VALUES('Ada'), ('Bo'), ('Ada'), ('Cleo')");
    (node, now())
}

/// The index of the last write with this text.
fn write(node: &Node, text: &str) -> u64 {
    get(node, &format!("/db/log?text={text}")).json()["writes"][0]["index"].as_u64().unwrap()
}

#[test]
fn a_parameter_that_would_be_ignored_restores_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (node, before) = shop(&directory);
    node.execute("DELETE FROM items");
    for (parameter, why) in [
        ("tables=orders", "unknown parameter \"tables\""),
        ("dry_run=true", "unknown parameter \"dry_run\""),
        ("table=", "table is empty"),
        ("table=orders&table", "table is empty"),
        ("at=x/1", "at is given twice"),
    ] {
        let answer = restore(&node, &format!("at={before}&{parameter}"));
        assert!(answer.status == 400 && answer.text().starts_with(why), "{parameter}: {}", answer.text());
    }
    assert_eq!(node.query("SELECT count(*) FROM items"), [json!([0])]);
}

#[test]
fn the_rows_of_a_wrong_write_come_back_and_nothing_later_is_lost() {
    let directory = tempfile::tempdir().unwrap();
    let (node, _) = shop(&directory);
    node.execute("DELETE FROM orders WHERE customer = 'Ada'");
    node.execute("INSERT INTO orders(customer) VALUES('Dan')");
    node.execute("UPDATE items SET sold = 1 WHERE id = 1");
    let deleted = write(&node, "delete");

    let shown = done(&compare(&node, &format!("write={deleted}")));
    let samples = json!([{"change": "added", "row": [1, "Ada"]}, {"change": "added", "row": [3, "Ada"]}]);
    assert_eq!(
        shown["tables"],
        json!([{
            "name": "orders", "added": 2, "removed": 0, "changed": 0, "kept": 0, "columns": ["id", "customer"], "samples": samples,
        }])
    );
    assert!(shown["at"].as_str().unwrap().ends_with(&format!("/{}", deleted - 1)), "{shown}");
    assert_eq!(shown["schema"], json!([]));

    let answer = done(&restore(&node, &format!("write={deleted}")));
    assert_eq!(answer["tables"], json!([{"name": "orders", "added": 2, "removed": 0, "changed": 0, "kept": 0}]));
    let all = [json!([1, "Ada"]), json!([2, "Bo"]), json!([3, "Ada"]), json!([4, "Cleo"]), json!([5, "Dan"])];
    assert_eq!(node.query(ORDERS), all);
    assert_eq!(node.query("SELECT sold FROM items"), [json!([1]), json!([0])]);

    // The restore is a write like any other, and so is its undo.
    node.execute("UPDATE orders SET customer = 'Ava' WHERE id = 3");
    let undone = done(&node.post(&format!("{}&partial", answer["undo"].as_str().unwrap()), ""));
    assert_eq!(counts(&undone), [0, 1, 0, 1]);
    assert_eq!(node.query(ORDERS), [json!([2, "Bo"]), json!([3, "Ava"]), json!([4, "Cleo"]), json!([5, "Dan"])]);
    undo(&node, &undone);
    assert_eq!(node.query("SELECT customer FROM orders WHERE id = 1"), [json!(["Ada"])]);

    // Repeating the restore changes nothing, so its answer has no link for an undo.
    let answer = done(&restore(&node, &format!("write={deleted}")));
    assert_eq!((&answer["undo"], &answer["index"]), (&Value::Null, &Value::Null), "{answer}");
}

/// A large restore goes through the log as a load, rather than as a single entry.
#[test]
fn a_large_table_comes_back_beside_new_rows() {
    let directory = tempfile::tempdir().unwrap();
    let (node, _) = shop(&directory);
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20000)";
    node.execute(&format!("INSERT INTO items(what, sold) {numbers} SELECT printf('%0500d', i), i FROM n"));
    let sum = "SELECT count(*), sum(id), sum(sold), sum(length(what)) FROM items";
    let before = node.query(sum);
    node.execute("DELETE FROM items");
    node.execute("INSERT INTO items VALUES(7, 'new', 7)");
    let deleted = write(&node, "delete");
    let answer = done(&restore(&node, &format!("write={deleted}&partial")));
    assert_eq!(counts(&answer), [20001, 0, 0, 1]);
    assert_eq!(node.query("SELECT count(*) FROM items"), [json!([20002])]);
    let undone = undo(&node, &answer);
    assert_eq!(undone["tables"], json!([{"name": "items", "added": 0, "removed": 20001, "changed": 0, "kept": 0}]));
    assert_eq!(node.query("SELECT what FROM items"), [json!(["new"])]);

    node.execute("DROP TABLE items");
    let dropped = write(&node, "drop");
    node.execute("INSERT INTO orders(customer) VALUES('Eve')");
    done(&restore(&node, &format!("write={dropped}")));
    assert_eq!(node.query("SELECT what FROM items"), [json!(["new"])]);
    done(&restore(&node, &format!("write={deleted}&partial")));
    node.execute("DELETE FROM items WHERE id = 7");
    node.execute("INSERT INTO items VALUES(7, printf('%0500d', 5), 5)");
    assert_eq!(node.query(sum), before);
}

#[test]
fn some_tables_or_all_go_back_to_a_recovery_point() {
    let directory = tempfile::tempdir().unwrap();
    let (node, before) = shop(&directory);
    node.execute("UPDATE orders SET customer = 'nobody'");
    node.execute("DROP TABLE items");
    node.execute("CREATE TABLE more(a)");
    node.execute("INSERT INTO more VALUES(1)");

    let shown = done(&compare(&node, &format!("at={before}")));
    let schema = json!([
        {"type": "table", "name": "items", "change": "added"}, {"type": "table", "name": "more", "change": "removed"},
    ]);
    assert_eq!(shown["schema"], schema);
    let first = |shown: &Value| shown["tables"][0]["samples"][0].clone();
    assert_eq!(first(&shown), json!({"change": "changed", "row": [1, "Ada"], "now": [1, "nobody"]}));
    let shown = done(&compare(&node, &format!("at={before}&table=items")));
    assert_eq!(first(&shown), json!({"change": "added", "row": [1, "pen", 0]}));
    assert_eq!(shown["tables"].as_array().unwrap().len(), 1);

    let some = done(&restore(&node, &format!("at={before}&table=items&table=orders")));
    let names: Vec<_> = some["tables"].as_array().unwrap().iter().map(|table| table["name"].clone()).collect();
    assert_eq!(names, ["orders", "items"]);
    assert_eq!(
        node.query("SELECT * FROM items JOIN orders USING(id)"),
        [json!([1, "pen", 0, "Ada"]), json!([2, "cup", 0, "Bo"])]
    );
    assert_eq!(node.query("SELECT a FROM more"), [json!([1])]);

    let all = done(&restore(&node, &format!("at={before}")));
    assert_eq!(all["tables"], json!([{"name": "more", "added": 0, "removed": 1, "changed": 0, "kept": 0}]));
    let tables = "SELECT group_concat(name) FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'";
    assert_eq!(node.query(tables), [json!(["orders,items"])]);
    undo(&node, &all);
    assert_eq!(node.query("SELECT a FROM more"), [json!([1])]);
    undo(&node, &some);
    assert_eq!(node.query("SELECT DISTINCT customer FROM orders"), [json!(["nobody"])]);
}

#[test]
fn wishes_that_mean_nothing_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (node, before) = shop(&directory);
    node.execute("ALTER TABLE items ADD COLUMN price");
    let columns = format!("write={}", write(&node, "price"));
    node.execute("ALTER TABLE items ADD COLUMN weight");
    let unknown = format!("at={before}&table=other");
    for (query, why) in [
        ("", "either at or write must say what to restore"),
        ("at=noon&write=3", "either at or write must say what to restore, but not both"),
        ("at=noon", "at: noon is neither a time"),
        ("at=2999-01-01T00:00:00Z", "at: this time is in the future"),
        ("at=2001-01-01T00:00:00Z", "the log archive doesn't have this recovery point"),
        ("write=last", "write must be the index of a write, as in /db/log"),
        ("write=0", "write: there is no entry 0 in the log"),
        ("write=999999", "write: there is no entry 999999 in the log"),
        ("write=3&table=other", "there is no table other"),
        (&unknown, "there is no table other, neither now nor at this recovery point"),
    ] {
        for answer in [compare(&node, query), restore(&node, query)] {
            assert!(
                answer.status == 400 && answer.text().starts_with(why),
                "{query}: {} {}",
                answer.status,
                answer.text()
            );
        }
    }
    let refused = restore(&node, &columns);
    assert!(
        refused.status == 400
            && refused.text().starts_with("nothing was changed: the table items has been changed since"),
        "{}",
        refused.text()
    );
    assert_eq!(node.query("SELECT count(*) FROM orders"), [json!([4])]);

    let other = tempfile::tempdir().unwrap();
    let mut without = Node::new(other.path(), &["-recent-past", "0s"]);
    without.start();
    let answer = restore(&without, &format!("at={before}"));
    assert!(answer.status == 400 && answer.text().starts_with("point-in-time recovery is off"), "{}", answer.text());
}

#[test]
fn a_restore_needs_a_permission_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "50ms");
    let user = |name: &str, permissions: Value| json!({"username": name, "password": name, "perms": permissions});
    let users = json!([
        user("reader", json!(["query", "history", "execute", "load"])),
        user("saver", json!(["query", "history", "restore"])),
        {"username": "*", "perms": ["ready"]},
    ]);
    let file = directory.path().join("users.json");
    fs::write(&file, users.to_string()).unwrap();
    let flags = ["-auto-backup", &config_file(&directory), "-auth", file.to_str().unwrap()];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    let status = |user: &str, method: &str, path: &str| {
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{user}")));
        node.request(method, path, &[("Authorization", &authorization)], Vec::new()).status().as_u16()
    };
    for (user, method, path, want) in [
        ("reader", "GET", "/db/compare?write=0", 400),
        ("reader", "POST", "/db/restore?write=0", 401),
        ("saver", "POST", "/db/restore?write=0", 400),
        ("saver", "POST", "/db/load", 401),
    ] {
        assert_eq!(status(user, method, path), want, "{user} {method} {path}");
    }
}

#[test]
fn any_node_can_be_asked_to_restore() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "50ms");
    let mut cluster = Cluster::form_with(1, &["-auto-backup", &config_file(&directory)]);
    cluster.nodes[0].execute("CREATE TABLE t(a)");
    wait_for_archive(&cluster.nodes[0]);
    cluster.nodes[0].execute("INSERT INTO t VALUES(1)");
    let before = now();
    cluster.nodes[0].execute("DELETE FROM t");
    cluster.join(&["-raft-non-voter"]);
    assert_eq!(done(&compare(&cluster.nodes[1], &format!("at={before}")))["tables"][0]["added"], 1);
    done(&restore(&cluster.nodes[1], &format!("at={before}&table=t")));
    assert_eq!(cluster.nodes[0].query("SELECT a FROM t"), [json!([1])]);
}
