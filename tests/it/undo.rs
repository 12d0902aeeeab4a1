//! What an undo reports, and how it interacts with queued writes, the list of writes and other nodes. No node needs a
//! flag to enable undo.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::cluster::Cluster;
use harness::node::{Node, get};
use serde_json::{Value, json};

use crate::cdc::Endpoint;

pub fn last_write(node: &Node) -> Value {
    get(node, "/db/log?limit=1").json()["writes"][0].take()
}

/// Runs a write, and returns its log index.
pub fn mistake(node: &Node, sql: &str) -> Value {
    node.execute(sql);
    last_write(node)["index"].take()
}

/// Returns the answer, or the text of a refusal.
pub fn restore(node: &Node, query: &str) -> Result<Value, String> {
    let answer = node.post(&format!("/db/restore?{query}"), "");
    assert!(matches!(answer.status, 200 | 400), "{query}: {}", answer.text());
    if answer.is_success() { Ok(answer.json()) } else { Err(answer.text()) }
}

pub fn value(node: &Node, sql: &str) -> Value {
    node.query(sql)[0][0].take()
}

#[test]
fn a_part_is_never_undone_in_silence() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE accounts(name PRIMARY KEY, balance); INSERT INTO accounts VALUES('Ada', 10), ('Bo', 0)");
    let transfer = mistake(&node, "UPDATE accounts SET balance = 5");
    node.execute("UPDATE accounts SET balance = 7 WHERE name = 'Bo'");
    let balances = || value(&node, "SELECT group_concat(balance) FROM accounts");
    let refusal = restore(&node, &format!("write={transfer}")).unwrap_err();
    assert!(refusal.starts_with("nothing was changed: a row of accounts would stay as it is, because it was changed"));
    let shown = get(&node, &format!("/db/compare?write={transfer}")).json();
    let agreed = format!("write={transfer}&accept={}", shown["conflicts"].as_str().unwrap());
    // After this write, the number of conflicting rows is the same, but they aren't the conflicts that the client has
    // accepted.
    let swap = mistake(&node, "UPDATE accounts SET balance = 12 - balance");
    assert!(restore(&node, &agreed).unwrap_err().starts_with("nothing was changed: the conflicts are others now"));
    restore(&node, &format!("write={swap}")).unwrap();
    assert_eq!(balances(), "5,7");
    let done = restore(&node, &agreed).unwrap();
    let kept = json!([{"change": "changed", "row": ["Bo", 0], "now": ["Bo", 7], "reason": "it was changed since", "columns": ["balance"]}]);
    for answer in [shown, done] {
        assert_eq!((&answer["complete"], &answer["tables"][0]["kept_rows"]), (&json!(false), &kept));
    }
    assert_eq!(balances(), "10,7");
}

#[test]
fn a_value_that_others_have_changed_back_is_a_conflict() {
    for (later, is_conflict) in [("stock + 1", true), ("stock", false)] {
        let node = Node::started(&[]);
        node.execute("CREATE TABLE products(stock); CREATE TABLE orders(a); INSERT INTO products VALUES(10)");
        let order = mistake(&node, "INSERT INTO orders VALUES(1); UPDATE products SET stock = stock - 1");
        node.execute(&format!("UPDATE products SET stock = {later}"));
        let undone = restore(&node, &format!("write={order}"));
        assert_eq!(undone.is_err(), is_conflict, "{undone:?}");
        assert_eq!(
            node.query("SELECT stock, (SELECT count(*) FROM orders) FROM products"),
            [json!([10, u8::from(is_conflict)])]
        );
    }
}

#[test]
fn a_value_that_others_have_changed_and_then_given_again_is_a_conflict() {
    let node = Node::started(&[]);
    let tables = [
        "(id INTEGER PRIMARY KEY, v REAL, other)",
        "(id PRIMARY KEY, v, other)",
        "(id PRIMARY KEY, v, other) WITHOUT ROWID",
    ];
    let (lock, insert) = ("UPDATE t SET v = 1", "INSERT INTO t VALUES(2, 1, 0)");
    // The write, the later ones, and whether its undo has a conflict.
    let histories: [(&str, &[&str], bool); 10] = [
        (lock, &["UPDATE t SET v = 0", lock], true),
        (lock, &["DELETE FROM t", "INSERT INTO t VALUES(1, 1, 0)"], true),
        (insert, &["DELETE FROM t WHERE id = 2", insert], true),
        (insert, &["UPDATE t SET other = 6", "UPDATE t SET other = 0"], true),
        (lock, &[lock, "UPDATE t SET v = 1, other = 1", "UPDATE t SET other = 0"], false),
        (lock, &["REPLACE INTO t VALUES(1, 1, 0)"], false),
        (lock, &["UPDATE t SET v = 0; UPDATE t SET v = 1"], true),
        (lock, &["BEGIN; UPDATE t SET v = 0; UPDATE t SET v = 1; COMMIT"], false),
        (lock, &["BEGIN; UPDATE t SET v = 0; ROLLBACK", insert], false),
        (insert, &["UPDATE t SET v = 1 WHERE id = 1"], false),
    ];
    for (table, (write, later, is_conflict)) in tables.iter().flat_map(|table| histories.map(|it| (table, it))) {
        node.execute(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t{table}; INSERT INTO t VALUES(1, 0, 0)"));
        let write = mistake(&node, write);
        later.iter().for_each(|sql| node.execute(sql));
        let shown = get(&node, &format!("/db/compare?write={write}")).json();
        let undone = restore(&node, &format!("write={write}"));
        assert_eq!([shown["complete"] == false, undone.is_err()], [is_conflict; 2], "{table} {later:?}: {shown}");
    }
}

#[test]
fn a_value_is_followed_into_virtual_tables_and_through_renames_and_vacuums() {
    let node = Node::started(&[]);
    let (fts, rtree) = ("VIRTUAL TABLE t USING fts5(id, other, v)", "VIRTUAL TABLE t USING rtree(id, other, v)");
    let (keyed, keyless) = ("TABLE t(id INTEGER PRIMARY KEY, other, v)", "TABLE t(id, other, v REAL)");
    let (away, back) = ("UPDATE t SET v = 5 WHERE id = 2", "UPDATE t SET v = 9 WHERE id = 2");
    let as_u = "ALTER TABLE t RENAME TO u; UPDATE u SET v = 5; UPDATE u SET v = 9; ALTER TABLE u RENAME TO t";
    let as_w = "ALTER TABLE t RENAME v TO w; UPDATE t SET w = 5; UPDATE t SET w = 9; ALTER TABLE t RENAME w TO v";
    let rebuild =
        "CREATE TABLE n(id INTEGER PRIMARY KEY, other, v); INSERT INTO n SELECT id, other, iif(v = 5, 9, v) FROM t;
        DROP TABLE t; ALTER TABLE n RENAME TO t";
    let neighbour = "UPDATE t SET v = 4 WHERE id = 3";
    // The table, the writes after `back`, and whether its undo has a conflict.
    let histories: [(&str, &[&str], bool); 18] = [
        (fts, &[away, back], true),
        (fts, &[back, neighbour, "UPDATE t SET other = 1"], false),
        (fts, &["BEGIN; UPDATE t SET v = 5; ROLLBACK"], false),
        ("VIRTUAL TABLE t USING fts4(id, other, v)", &["UPDATE t SET v = 5", "UPDATE t SET v = 9"], true),
        (rtree, &[away, back], true),
        (rtree, &["DELETE FROM t WHERE id = 2", "INSERT INTO t VALUES(2, 0, 9)"], true),
        (rtree, &[back, neighbour], false),
        (keyless, &["VACUUM", away, back], true),
        (keyless, &[away, back, "VACUUM"], true),
        (keyless, &["VACUUM", back, neighbour], false),
        (keyed, &[as_u], true),
        (keyed, &[as_w], true),
        (keyed, &["ALTER TABLE t RENAME v TO old; ALTER TABLE t ADD v DEFAULT 9"], true),
        (keyed, &["ALTER TABLE t ADD new DEFAULT 9"], false),
        (keyed, &[away, rebuild], true),
        (
            keyed,
            &["ALTER TABLE t RENAME v TO w", "UPDATE t SET w = 5", "UPDATE t SET w = 9", "ALTER TABLE t RENAME w TO v"],
            true,
        ),
        (keyed, &["ALTER TABLE t RENAME TO u; UPDATE u SET other = 1 WHERE id = 2; ALTER TABLE u RENAME TO t"], false),
        (
            keyed,
            &["BEGIN; ALTER TABLE t RENAME TO u; ROLLBACK; CREATE TABLE u AS SELECT * FROM t; UPDATE u SET v = 9"],
            false,
        ),
    ];
    for (table, later, is_conflict) in histories {
        node.execute(&format!("DROP TABLE IF EXISTS t; CREATE {table}"));
        node.execute("INSERT INTO t VALUES(1, 0, 1), (2, 0, 1), (3, 0, 1); DELETE FROM t WHERE id = 1");
        let write = mistake(&node, if table.contains("fts4") { "UPDATE t SET v = 9" } else { back });
        later.iter().for_each(|sql| node.execute(sql));
        let undone = restore(&node, &format!("write={write}"));
        assert_eq!(undone.is_err(), is_conflict, "{table} {later:?}: {undone:?}");
        assert_eq!(value(&node, "SELECT count(*) FROM t WHERE v + 0 = 9") != 0, is_conflict, "{table} {later:?}");
    }
}

#[test]
fn a_value_is_followed_into_the_tables_that_replace_its_table() {
    let node = Node::started(&[]);
    let (keyed, keyless) = ("id INTEGER PRIMARY KEY, v", "id, v");
    let rebuild = |columns: &str, values: &str| {
        format!(
            "CREATE TABLE n({columns}); INSERT INTO n SELECT {values} FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t"
        )
    };
    let rename_first = |columns: &str, values: &str| {
        format!(
            "BEGIN; ALTER TABLE t RENAME TO o; CREATE TABLE t({columns}); INSERT INTO t SELECT {values} FROM o; DROP TABLE o; COMMIT"
        )
    };
    let renamed = rebuild("id INTEGER PRIMARY KEY, x", "*") + "; UPDATE t SET x = 5; UPDATE t SET x = 9";
    let without_row = rebuild(keyed, "id + 5, v");
    // The columns, the writes after the mistake, and whether its undo has a conflict.
    let histories = [
        (keyed, [rebuild(keyed, "*"), rebuild(keyed, "*")], false),
        (keyless, [rebuild(keyless, "*"), rebuild(keyless, "*")], false),
        (keyed, [rebuild(keyed, "id, iif(id = 3, 7, v)"), rebuild(keyed, "*")], false),
        (keyed, [rebuild(keyed, "id, v * 100"), rebuild(keyed, "id, v / 100")], true),
        (keyless, [rebuild(keyless, "id, v * 100"), rebuild(keyless, "id, v / 100")], true),
        (keyed, [rename_first(keyed, "*"), rename_first(keyed, "*")], false),
        (keyless, [rename_first(keyless, "*"), rebuild(keyless, "*")], false),
        (keyed, [rename_first(keyed, "id, v * 100"), rename_first(keyed, "id, v / 100")], true),
        (keyed, [rebuild(keyed, "*").replacen(");", ") WITHOUT ROWID;", 1), rebuild(keyed, "*")], false),
        (keyed, [renamed, rebuild(keyed, "*")], true),
        (keyed, [without_row, rebuild(keyed, "id - 5, v")], true),
        (keyed, ["DROP TABLE t".into(), "ALTER TABLE other RENAME TO t".into()], true),
    ];
    for (columns, later, is_conflict) in histories {
        for (table, value) in [("t", 1), ("other", 9)] {
            node.execute(&format!("DROP TABLE IF EXISTS {table}; CREATE TABLE {table}({columns})"));
            node.execute(&format!(
                "INSERT INTO {table} VALUES(1, 1), (2, {value}), (3, 1); DELETE FROM {table} WHERE id = 1"
            ));
        }
        let write = mistake(&node, "UPDATE t SET v = 9 WHERE id = 2");
        later.iter().for_each(|sql| node.execute(sql));
        let undone = restore(&node, &format!("write={write}"));
        assert_eq!(undone.is_err(), is_conflict, "{later:?}: {undone:?}");
        assert_eq!(value(&node, "SELECT v FROM t WHERE id = 2"), if is_conflict { 9 } else { 1 }, "{later:?}");
    }
}

#[test]
fn a_deleted_row_that_others_have_inserted_and_deleted_again_stays_deleted() {
    let node = Node::started(&[]);
    let (reusing, counting) =
        ("TABLE t(id INTEGER PRIMARY KEY, v)", "TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, v)");
    let (natural, keyless) = ("TABLE t(id PRIMARY KEY, v)", "TABLE t(id, v)");
    let unique = "TABLE t(id INTEGER PRIMARY KEY, v, name UNIQUE)";
    let comeback = |id: u8, v: u8| format!("INSERT INTO t VALUES({id}, {v}); DELETE FROM t WHERE id = {id}");
    // The table, the deleted row, the later writes, and whether the undo has a conflict.
    let histories = [
        (reusing, 2, comeback(2, 0), true),
        (reusing, 1, comeback(1, 5), true),
        (counting, 2, comeback(2, 5), true),
        (natural, 2, comeback(2, 5), true),
        ("TABLE t(id PRIMARY KEY, v) WITHOUT ROWID", 2, comeback(2, 5), true),
        (keyless, 2, comeback(2, 0), true),
        ("VIRTUAL TABLE t USING fts5(id, v)", 2, comeback(2, 0), true),
        (natural, 2, "INSERT INTO t VALUES(2, 0); DELETE FROM t".into(), true),
        (
            unique,
            2,
            "INSERT INTO t VALUES(2, 0, 'b'); REPLACE INTO t VALUES(3, 0, 'b'); UPDATE t SET name = id".into(),
            true,
        ),
        (unique, 2, "INSERT INTO t VALUES(7, 5, 'b'); DELETE FROM t WHERE id = 7".into(), true),
        // Another row has only got the same number.
        (unique, 2, "INSERT INTO t VALUES(2, 0, 'c'); DELETE FROM t WHERE id = 2".into(), false),
        (reusing, 2, comeback(2, 5), false),
        (keyless, 2, comeback(2, 5), false),
        (natural, 2, comeback(3, 0), false),
        (natural, 2, format!("BEGIN; {}; COMMIT", comeback(2, 0)), false),
    ];
    for (table, id, later, is_conflict) in histories {
        node.execute(&format!("DROP TABLE IF EXISTS t; CREATE {table}; INSERT INTO t(id, v) VALUES(1, 0), (2, 0)"));
        if table == unique {
            node.execute("UPDATE t SET name = char(96 + id)");
        }
        let write = mistake(&node, &format!("DELETE FROM t WHERE id = {id}"));
        node.execute(&later);
        let undone = restore(&node, &format!("write={write}"));
        let is_refused = undone.as_ref().is_err_and(|why| why.contains("deleted again"));
        assert_eq!(is_refused, is_conflict, "{table} {later}: {undone:?}");
        assert_eq!(value(&node, &format!("SELECT count(*) FROM t WHERE id = {id}")), u8::from(!is_conflict));
    }
}

#[test]
fn a_document_that_others_have_indexed_again_stays() {
    let node = Node::started(&[]);
    node.execute("CREATE VIRTUAL TABLE f USING fts5(a, content='', contentless_delete=1)");
    for (rowid, other, stays) in [(1, 1, true), (2, 3, false)] {
        let write = mistake(&node, &format!("INSERT INTO f(rowid, a) VALUES({rowid}, 'w{rowid}')"));
        node.execute(&format!("DELETE FROM f WHERE rowid = {other}"));
        node.execute(&format!("INSERT INTO f(rowid, a) VALUES({other}, 'w{other}')"));
        assert_eq!(restore(&node, &format!("write={write}")).is_err(), stays);
        assert_eq!(value(&node, &format!("SELECT count(*) FROM f('w{rowid}')")), u8::from(stays));
    }
}

#[test]
fn a_row_without_a_key_is_followed_through_a_vacuum_within_a_narrowed_range() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(k, v); INSERT INTO t VALUES(1, 0), (2, 0), (3, 0), (4, 0); DELETE FROM t WHERE k = 1");
    let first = mistake(&node, "UPDATE t SET v = 1 WHERE k = 2 -- job");
    for sql in ["UPDATE t SET v = 5 WHERE k = 2", "UPDATE t SET v = 1 WHERE k = 2", "VACUUM"] {
        node.execute(sql);
    }
    let last = mistake(&node, "UPDATE t SET v = 1 WHERE k = 4 -- job");
    restore(&node, &format!("write={first}..{last}&text=job&partial")).unwrap();
    assert_eq!(value(&node, "SELECT group_concat(v) FROM t"), "1,0,0");
}

#[test]
fn a_range_is_refused_if_others_have_set_a_value_again_between_its_selected_writes() {
    let node = Node::started(&[]);
    for (between, last, is_refused) in [
        ([0, 1], "UPDATE t SET v = 7", true),
        ([0, 1], "UPDATE t SET v = 0", true),
        ([0, 1], "DELETE FROM t WHERE id = 1", true),
        ([1, 1], "UPDATE t SET v = 7", false),
    ] {
        node.execute("DROP TABLE IF EXISTS t; CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 0)");
        let first = mistake(&node, "UPDATE t SET v = 1 -- job");
        between.iter().for_each(|value| node.execute(&format!("UPDATE t SET v = {value}")));
        let last = mistake(&node, &format!("{last} -- job"));
        match restore(&node, &format!("write={first}..{last}&text=job")) {
            Ok(_) => assert_eq!((is_refused, value(&node, "SELECT v FROM t")), (false, json!(0))),
            Err(refusal) => {
                assert!(is_refused && refusal.contains(&format!("Undo the writes from {last} on first")), "{refusal}");
                restore(&node, &format!("write={last}")).unwrap();
                restore(&node, &format!("write={first}")).unwrap_err();
                assert_eq!(value(&node, "SELECT v FROM t"), 1);
            }
        }
    }
}

#[test]
fn a_value_that_a_queued_request_in_the_same_entry_has_given_again_is_a_conflict() {
    let node = Node::started(&["-write-queue-batch-size", "3", "-write-queue-timeout", "1m"]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 0), (2, 0)");
    for (set, wait) in [("v = 1", ""), ("v = 0 WHERE id = 1", ""), ("v = 1 WHERE id = 1", "&wait")] {
        node.post(&format!("/db/execute?queue{wait}"), json!([format!("UPDATE t SET {set}")]).to_string());
    }
    restore(&node, &format!("write={}.1&partial", last_write(&node)["index"])).unwrap();
    assert_eq!(value(&node, "SELECT group_concat(v) FROM t"), "1,0");
}

#[test]
fn a_later_write_that_was_undone_is_no_conflict() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v); INSERT INTO t VALUES(0)");
    let writes = [1, 0, 1].map(|value| mistake(&node, &format!("UPDATE t SET v = {value}")));
    restore(&node, &format!("write={}", writes[0])).unwrap_err();
    for write in writes.iter().rev() {
        restore(&node, &format!("write={write}")).unwrap();
    }
    assert_eq!(value(&node, "SELECT v FROM t"), 0);
}

#[test]
fn a_value_that_others_have_given_again_within_a_narrowed_range_is_a_conflict() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 0), (2, 0)");
    let first = mistake(&node, "UPDATE t SET v = 1 -- job");
    node.execute("UPDATE t SET v = 0 WHERE id = 1");
    let last = mistake(&node, "UPDATE t SET v = 1 WHERE id = 1");
    let answer = restore(&node, &format!("write={first}..{last}&text=job&partial")).unwrap();
    assert_eq!((&answer["complete"], value(&node, "SELECT group_concat(v) FROM t")), (&json!(false), json!("1,0")));
}

#[test]
fn a_recovery_point_is_not_the_number_of_a_write() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    node.execute("INSERT INTO t VALUES(2)");
    let refusal = restore(&node, &format!("write={}", last_write(&node)["before"].as_str().unwrap())).unwrap_err();
    assert!(refusal.contains("is a recovery point, not the number of a write"), "{refusal}");
}

#[test]
fn a_table_is_restored_beside_one_that_cannot_go_back() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE people(name, phone NOT NULL); INSERT INTO people VALUES('Ada', '0123')");
    let dropped = mistake(&node, "ALTER TABLE people DROP COLUMN phone");
    node.execute("INSERT INTO people VALUES('Bo')");
    let refusal = restore(&node, &format!("write={dropped}")).unwrap_err();
    assert!(refusal.contains("later rows of people don't fit") && refusal.contains("beside="), "{refusal}");
    let shown = get(&node, &format!("/db/compare?write={dropped}")).json();
    assert!(shown["complete"] == false && refusal.contains(shown["refusal"].as_str().unwrap()), "{shown}");

    let beside = format!("write={dropped}&table=people&beside=old");
    let done = restore(&node, &beside).unwrap();
    assert_eq!(
        node.query("SELECT * FROM people LEFT JOIN old USING(name)"),
        [json!(["Ada", "0123"]), json!(["Bo", null])]
    );
    assert!(restore(&node, &beside).unwrap_err().starts_with("there is a table old already"));
    restore(&node, &format!("write={}", done["index"])).unwrap();
    assert_eq!(value(&node, "SELECT group_concat(name) FROM sqlite_schema"), "people");
}

#[test]
fn a_request_that_comes_again_leaves_newer_rows_alone() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)");
    let request = format!("write={}", mistake(&node, "INSERT INTO t(a) VALUES('x')"));
    let undo = restore(&node, &request).unwrap()["index"].take();
    assert_eq!(last_write(&node)["rows_deleted"], 1);
    assert_eq!(restore(&node, &request).unwrap(), json!({"complete": true, "tables": []}));
    // The same request works again once the first undo has itself been undone.
    restore(&node, &format!("write={undo}")).unwrap();
    let undo = restore(&node, &request).unwrap()["index"].take();
    node.execute("INSERT INTO t(a) VALUES('x')");
    node.stop();
    node.start();
    for name in
        [request.clone(), request.replace('=', "=recent:"), format!("{request}.1"), format!("{request}&table=t")]
    {
        assert!(
            restore(&node, &name).unwrap_err().contains(&format!("write {undo} has undone this write already")),
            "{name}"
        );
    }
}

#[test]
fn the_way_back_from_a_rollback_outlasts_further_ones() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES('later')");
    let rollback = format!("at={}", last_write(&node)["before"].as_str().unwrap());
    let answers = [(); 5].map(|()| restore(&node, &rollback).unwrap());
    assert!(node.post(answers[0]["undo"].as_str().unwrap(), "").is_success());
    assert_eq!(value(&node, "SELECT a FROM t"), "later");
}

/// By comparing states alone, an undo can't distinguish a changed parent row from a new row that reuses the old rowid.
#[test]
fn rows_only_come_back_to_a_changed_parent_if_nothing_was_deleted() {
    for (later, is_complete) in [
        ("UPDATE p SET name = 'Eve'; DELETE FROM c", true),
        ("DELETE FROM p; INSERT INTO p(name) VALUES('Eve')", false),
    ] {
        let node = Node::started(&[]);
        node.execute("CREATE TABLE p(id INTEGER PRIMARY KEY, name); CREATE TABLE c(p REFERENCES p)");
        node.execute("INSERT INTO p VALUES(1, 'Ada'); INSERT INTO c VALUES(1)");
        let deleted = mistake(&node, "DELETE FROM c");
        node.execute(later);
        assert_eq!(restore(&node, &format!("write={deleted}&partial")).unwrap()["complete"], is_complete, "{later}");
    }
}

#[test]
fn queued_requests_are_undone_one_by_one() {
    let node = Node::started(&["-write-queue-batch-size", "3", "-write-queue-timeout", "1m"]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a); INSERT INTO t(a) VALUES('old')");
    for (sql, wait) in
        [("INSERT INTO t(a) VALUES('first')", ""), ("DELETE FROM t", ""), ("INSERT INTO t(a) VALUES('last')", "&wait")]
    {
        assert!(node.post(&format!("/db/execute?queue{wait}"), json!([sql]).to_string()).is_success());
    }
    let write = last_write(&node);
    assert_eq!((&write["requests"], &write["statements"][1]["request"]), (&json!(3), &json!(2)));
    let undo = |request: &str| restore(&node, &format!("write={}{request}", write["index"]));
    for unclear in ["", ".0", ".4"] {
        assert!(undo(unclear).unwrap_err().starts_with("write: 3 queued requests share"));
    }
    let rows = || value(&node, "SELECT group_concat(a) FROM t");
    undo(".2").unwrap();
    assert_eq!(rows(), "old,first,last");
    undo(".all").unwrap();
    assert_eq!(rows(), "old,first");
}

#[test]
fn an_undo_and_a_load_are_listed_as_what_they_are() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE other(a)");
    assert!(node.post("/db/load", "CREATE TABLE loaded(a);\nINSERT INTO loaded VALUES(1);\n").is_success());
    let load = last_write(&node);
    assert_eq!(load["tables"], json!(["loaded"]));
    restore(&node, &format!("write={}", load["index"])).unwrap();
    let undo = last_write(&node);
    let undone = format!("write={}", load["index"]);
    assert_eq!([&undo["kind"], &undo["undone"], &undo["tables"]], [&json!("undo"), &json!(undone), &json!(["loaded"])]);
    let count = |filter: &str| get(&node, &format!("/db/log?{filter}")).json()["writes"].as_array().unwrap().len();
    assert_eq!(["table=loaded", "table=other", "text=undo", "text=delete"].map(count), [2, 1, 1, 0]);
}

#[test]
fn the_answer_says_how_a_time_was_read() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    let listed = get(&node, "/db/log?from=2026-12-21+14:03&until=2026-12-21T15:00Z&zone=%2B01:00").json();
    assert_eq!([&listed["from"], &listed["until"]], ["2026-12-21T13:03:00Z", "2026-12-21T15:00:00Z"]);
    let refusal = get(&node, "/db/query?at=2001-02-03T04:05+01:00&q=SELECT+1").text();
    assert!(refusal.contains("The time was read as 2001-02-03T03:05:00Z"), "{refusal}");
    let answer = node.request("GET", "/db/query?at=1ns&q=SELECT+1", &[], Vec::new());
    let time = answer.headers()["x-rqlite-at-time"].to_str().unwrap();
    assert!(time[..19] >= node.status("store.recent_past.from").as_str().unwrap()[..19], "{time}");
}

/// Both ways through the log are tested: a small plan is one entry, and a plan of more than 2 MiB is sent as a load.
#[test]
fn all_nodes_and_the_consumers_of_changes_see_an_undo() {
    let endpoint = Endpoint::start();
    let cluster = Cluster::form_with(3, &["-cdc-config", &endpoint.url]);
    let leader = &cluster.nodes[cluster.leader(0)];
    leader.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)");
    for (id, bytes) in [(1, 10), (2, 5 << 20)] {
        leader.execute(&format!("INSERT INTO t VALUES({id}, randomblob({bytes}))"));
        let deleted = mistake(leader, &format!("DELETE FROM t WHERE id = {id}"));
        let index = restore(cluster.follower(), &format!("write={deleted}&complete")).unwrap()["index"].take();
        let has_row = |node: &Node| {
            let path = format!("/db/query?level=none&q=SELECT+length(a)+FROM+t+WHERE+id={id}");
            node.status("store.raft.applied_index").as_u64() >= index.as_u64()
                && get(node, &path).json()["results"][0]["values"] == json!([[bytes]])
        };
        cluster.nodes.iter().for_each(|node| node.wait_until(has_row));
        let events = || endpoint.transactions().into_iter().find(|transaction| transaction["index"] == index);
        leader.wait_until(|_| events().is_some());
        let event = events().unwrap()["events"][0].take();
        assert_eq!([&event["op"], &event["table"], &event["new_row_id"]], [&json!("INSERT"), &json!("t"), &json!(id)]);
    }
}

#[test]
fn a_range_of_writes_is_undone_in_the_named_tables() {
    let node = Node::started(&[]);
    node.execute(
        "CREATE TABLE t(id INTEGER PRIMARY KEY); CREATE TABLE visits(a); INSERT INTO t VALUES(1), (2), (3), (4), (5)",
    );
    let deletes = [1, 2, 3, 4, 5].map(|id| {
        node.execute("INSERT INTO visits VALUES(1)");
        mistake(&node, &format!("DELETE FROM t WHERE id = {id}"))
    });
    let range = format!("write={}..{}&table=t", deletes[1], deletes[3]);
    assert_eq!(restore(&node, &range).unwrap()["complete"], true);
    assert_eq!(last_write(&node)["undone"], range);
    assert_eq!(node.query("SELECT group_concat(id), (SELECT count(*) FROM visits) FROM t"), [json!(["2,3,4", 5])]);
    for wrong in [format!("{}..{}", deletes[3], deletes[1]), format!("{}..999", deletes[1]), "5-7".into()] {
        assert!(restore(&node, &format!("write={wrong}")).unwrap_err().starts_with("write"), "{wrong}");
    }
}

/// The plan is large enough to be sent through the log as a load, and each concurrent write changes one of the plan's
/// rows.
#[test]
fn a_large_undo_finishes_while_others_write_the_same_values() {
    let cluster = Cluster::form(3);
    let leader = &cluster.nodes[cluster.leader(0)];
    leader.execute(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, body, views);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10000) INSERT INTO t SELECT i, randomblob(500), 0 FROM n",
    );
    let drafted = mistake(leader, "UPDATE t SET body = 'draft'");
    let is_over = AtomicBool::new(false);
    let (answer, writes) = thread::scope(|scope| {
        let others = scope.spawn(|| {
            let ids = (1..5000).take_while(|_| !is_over.load(Ordering::Relaxed));
            ids.map(|id| {
                leader.execute(&format!(
                    "UPDATE t SET body = 'new' WHERE id = {id}; UPDATE t SET views = 1 WHERE id = 10001 - {id}"
                ))
            })
            .count()
        });
        let answer = restore(leader, &format!("write={drafted}&partial"));
        is_over.store(true, Ordering::Relaxed);
        (answer.unwrap(), others.join().unwrap())
    });
    let earlier =
        get(leader, &format!("/db/query?at=recent/{}&q=SELECT+sum(body='new')+FROM+t", answer["index"])).json();
    let kept = earlier["results"][0]["values"][0][0].as_u64().unwrap();
    assert_eq!((&answer["tables"][0]["kept"], &answer["tables"][0]["changed"]), (&json!(kept), &json!(10_000 - kept)));
    let path = "/db/query?level=none&q=SELECT+sum(body='new'),sum(views),sum(length(body)=500)+FROM+t";
    let has_all =
        |node: &Node| get(node, path).json()["results"][0]["values"] == json!([[writes, writes, 10_000 - writes]]);
    cluster.nodes.iter().for_each(|node| node.wait_until(has_all));
}

#[test]
fn a_search_for_lost_rows_finds_what_was_dropped() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a, b); CREATE INDEX i ON t(a); INSERT INTO t VALUES(1, 1), (2, 2)");
    let writes =
        ["DROP INDEX i", "ALTER TABLE t DROP b", "ALTER TABLE t ADD c", "DROP TABLE t"].map(|sql| mistake(&node, sql));
    for filter in ["deleted", "changed"] {
        let found = get(&node, &format!("/db/log?{filter}=2")).json();
        let found = Vec::from_iter(found["writes"].as_array().unwrap().iter().map(|write| &write["index"]));
        assert_eq!(found, [&writes[3], &writes[1]], "{filter}");
    }
}

#[test]
fn a_leader_without_the_past_names_a_node_that_has_it() {
    let mut cluster = Cluster::form(1);
    let old = &cluster.nodes[0];
    old.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    let deleted = mistake(old, "DELETE FROM t");
    let id = old.status("store.node_id");
    // A node that joins after this gets a snapshot.
    (0..3).for_each(|number| old.execute(&format!("CREATE TABLE other{number}(a)")));
    assert_eq!(old.post("/snapshot?trailing_logs=1", "").status, 200);
    cluster.join(&[]);
    cluster.wait_until_ready();
    let lead = |node: &Node| {
        node.wait_until(|node| {
            node.post("/leader?wait", json!({"id": node.status("store.node_id")}).to_string());
            node.status("store.raft.state") == "Leader"
        });
    };
    lead(&cluster.nodes[1]);
    let refusal = restore(&cluster.nodes[1], &format!("write={deleted}")).unwrap_err();
    assert!(refusal.contains(&format!("node {} has it", id.as_str().unwrap())), "{refusal}");
    lead(&cluster.nodes[0]);
    assert_eq!(restore(&cluster.nodes[1], &format!("write={deleted}")).unwrap()["complete"], true);
}
