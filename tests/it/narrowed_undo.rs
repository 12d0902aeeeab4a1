//! The undo of some writes of a range, selected by the filters of `/db/log`.

use harness::node::{Node, get};
use serde_json::json;

use crate::undo::{last_write, mistake, restore, value};

/// SQLite runs the same writes without those of the job. The job's deletes depend on the shop's orders.
#[test]
fn a_job_is_undone_and_the_orders_between_its_writes_stay() {
    let node = Node::started(&[]);
    let judge = rusqlite::Connection::open_in_memory().unwrap();
    let shop = |sql: &str| {
        judge.execute_batch(sql).unwrap();
        mistake(&node, sql)
    };
    let first = shop(
        "CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, note, price, seen DEFAULT 0); \
         INSERT INTO orders(note, price) VALUES('a', 1), ('b', 2), ('c', 3)",
    );
    for round in 0..40 {
        node.execute("DELETE /* Job */ FROM orders WHERE id = (SELECT min(id) FROM orders WHERE id > 1)");
        node.execute("UPDATE /* job */ orders SET price = price * 2");
        shop(&format!("INSERT INTO orders(note, price) VALUES(printf('%.900c', 'x'), {round})"));
        shop("UPDATE orders SET seen = seen + 1 WHERE id = 1");
    }
    let range = format!("write={first}..{}", last_write(&node)["index"]);
    shop("INSERT INTO orders(note) VALUES('later')");
    for filter in ["text=nothing", "text=job&user=nobody", "address=192.0.2.1"] {
        assert!(restore(&node, &format!("{range}&{filter}")).unwrap_err().starts_with("no write in this range"));
        assert_eq!(get(&node, &format!("/db/log?{filter}")).json()["writes"], json!([]));
    }
    let done = restore(&node, &format!("{range}&text=JOB&address=127.0.0.1&complete")).unwrap();
    assert_eq!((&done["writes"], &done["tables"][0]["added"]), (&json!(80), &json!(40)));
    let all = "SELECT json_group_array(json_array(id, note, price, seen)) FROM orders";
    assert_eq!(value(&node, all), judge.query_row(all, [], |row| row.get::<_, String>(0)).unwrap());
}

#[test]
fn what_another_write_of_the_range_has_changed_again_is_a_conflict() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(name PRIMARY KEY, price); INSERT INTO t VALUES('a', 1), ('b', 2)");
    let first = mistake(&node, "UPDATE t SET price = 777");
    let last = mistake(&node, "UPDATE t SET price = 5 WHERE name = 'b'");
    let request = format!("write={first}..{last}&text=777");
    assert!(restore(&node, &request).unwrap_err().contains("a row of t would stay"));
    assert_eq!(restore(&node, &format!("{request}&partial")).unwrap()["complete"], false);
    assert_eq!(value(&node, "SELECT group_concat(price) FROM t"), "1,5");
}

#[test]
fn the_only_copy_of_a_moved_row_is_not_removed() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(name PRIMARY KEY, a); CREATE TABLE old(name, a); INSERT INTO t VALUES('a', 1)");
    let first = mistake(&node, "INSERT /* job */ INTO old SELECT * FROM t");
    node.execute("INSERT INTO t VALUES('b', 2)");
    node.execute("DELETE /* job */ FROM t WHERE name = 'a'");
    let last = mistake(&node, "INSERT INTO t VALUES('a', 3)");
    assert!(restore(&node, &format!("write={first}..{last}&text=job")).unwrap_err().contains("the only copy"));
}

#[test]
fn queued_requests_in_one_entry_are_told_apart() {
    let node = Node::started(&["-write-queue-batch-size", "4", "-write-queue-timeout", "1m"]);
    node.execute("CREATE TABLE t(a INTEGER PRIMARY KEY); INSERT INTO t VALUES(1)");
    for (sql, wait) in [
        ("INSERT INTO t VALUES(2)", ""),
        ("DELETE FROM t", ""),
        ("INSERT INTO t VALUES(3)", ""),
        ("DELETE FROM t", "&wait"),
    ] {
        assert!(node.post(&format!("/db/execute?queue{wait}"), json!([sql]).to_string()).is_success());
    }
    restore(&node, &format!("write={}&text=delete&complete", last_write(&node)["index"])).unwrap();
    assert_eq!(value(&node, "SELECT group_concat(a) FROM t"), "1,2,3");
}

#[test]
fn a_delete_that_is_undone_casts_no_doubt_on_rowids() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, price, stock); INSERT INTO t VALUES(1, 1, 0), (2, 2, 0)");
    let first = mistake(&node, "UPDATE /* job */ t SET price = 0");
    node.execute("UPDATE t SET stock = 7");
    let last = mistake(&node, "DELETE /* job */ FROM t WHERE id = 1");
    restore(&node, &format!("write=recent:{first}..recent:{last}&text=job&complete")).unwrap();
    assert_eq!(node.query("SELECT price, stock FROM t"), [json!([1, 7]), json!([2, 7])]);
}
