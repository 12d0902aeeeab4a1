//! `BEGIN CONCURRENT`, whose new rows get reserved rowids (`docs/design/transactions.md#reserved-rowids`).

use std::collections::BTreeSet;
use std::{fs, thread};

use generator::random::Random;
use harness::node::{Node, get};
use serde_json::json;

use super::Stream;
use crate::system_sqlite;

const KEYS: [&str; 2] = ["INTEGER PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT"];

/// Begins a transaction that inserts a row into `t`. Returns its stream, and the id of the row.
fn begin_insert(node: &Node, value: &str) -> (Stream, i64) {
    let mut stream = Stream::new(node);
    stream.run("BEGIN CONCURRENT").unwrap();
    let id = stream.number(&format!("INSERT INTO t(v) VALUES ('{value}') RETURNING id")).unwrap();
    (stream, id)
}

#[test]
fn inserts_commit_in_any_order_with_the_ids_that_their_clients_were_told() {
    let mut node = Node::started(&[]);
    for key in KEYS {
        node.execute(&format!(
            "DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS audit; DROP TABLE IF EXISTS words;
             CREATE TABLE t(id {key}, v); CREATE TABLE audit(id {key}, of); CREATE VIRTUAL TABLE words USING fts5(text);
             CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO audit(of) VALUES (new.id); INSERT INTO words VALUES (new.v); END"
        ));
        let mut open = ["a", "b", "c", "given up"].map(|value| begin_insert(&node, value));
        assert_eq!(open.each_ref().map(|(_, id)| *id), [1, 2, 3, 4]);
        let many = "INSERT INTO t(v) SELECT 'many' FROM json_each('[1,2,3,4,5]')";
        open[0].0.run(many).unwrap();
        assert_eq!(open[0].0.number("SELECT last_insert_rowid()"), Ok(9));
        for (at, end) in [(2, "COMMIT"), (3, "ROLLBACK"), (0, "COMMIT"), (1, "COMMIT")] {
            open[at].0.run(end).unwrap();
        }
        node.execute("INSERT INTO t(v) VALUES ('single')");
        // A restart applies the entries again.
        node.kill();
        node.start();
        let rows = "SELECT group_concat(t.id || v) FROM t JOIN audit ON audit.id = t.id AND of = t.id JOIN words ON words.rowid = t.id";
        assert_eq!(node.query(rows), [json!(["1a,2b,3c,5many,6many,7many,8many,9many,10single"])], "{key}");
    }
}

#[test]
fn a_lone_transaction_gets_the_ids_of_sqlite() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v)");
    for (end, want) in [("COMMIT", 1), ("ROLLBACK", 2), ("COMMIT", 2)] {
        let (mut stream, id) = begin_insert(&node, "v");
        stream.run(end).unwrap();
        assert_eq!(id, want);
    }
}

#[test]
fn a_single_write_keeps_the_id_of_sqlite_and_the_transaction_notices() {
    for (key, also, want) in [
        (KEYS[0], "", Err(())),
        (KEYS[1], "", Err(())),
        // Only AUTOINCREMENT promises that an id isn't used again.
        (KEYS[0], "DELETE FROM t", Ok(())),
        (KEYS[1], "DELETE FROM t", Err(())),
    ] {
        let node = Node::started(&[]);
        node.execute(&format!("CREATE TABLE t(id {key}, v)"));
        let [(mut first, told), (mut second, _)] = ["first", "second"].map(|value| begin_insert(&node, value));
        assert_eq!(Stream::new(&node).number("INSERT INTO t(v) VALUES ('single') RETURNING id"), Ok(told));
        node.execute(&format!("SELECT 1; {also}"));
        second.run("COMMIT").unwrap();
        let committed = first.run("COMMIT").map(drop).map_err(|error| assert!(error.contains("conflict"), "{error}"));
        assert_eq!(committed, want, "{key} {also}");
        let singles = i32::from(also.is_empty());
        assert_eq!(node.query("SELECT count(*) FROM t WHERE v = 'single'"), [json!([singles])]);
    }
}

/// The last id and the number of rows would be as before, although the first row had moved.
#[test]
fn the_rows_of_a_statement_keep_all_their_ids_or_conflict() {
    let node = Node::started(&[]);
    for key in KEYS {
        node.execute(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t(id {key}, v)"));
        let mut bulk = Stream::new(&node);
        bulk.run("BEGIN CONCURRENT").unwrap();
        bulk.run("INSERT INTO t(v) VALUES ('a'), ('b'), ('c')").unwrap();
        let (mut other, next) = begin_insert(&node, "other");
        let first = bulk.number("SELECT last_insert_rowid() - 2").unwrap();
        assert!(next > first + 2);
        node.execute(&format!("INSERT INTO t VALUES ({first}, 'single')"));
        other.run("COMMIT").unwrap();
        assert!(bulk.run("COMMIT").unwrap_err().contains("conflict"), "{key}");
    }
}

#[test]
fn statements_that_run_side_by_side_get_consecutive_ids_although_they_ignore_rows() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, client, n CHECK(n % 1000))");
    let insert = |client: u32| {
        let mut stream = Stream::new(&node);
        stream.run("BEGIN CONCURRENT").unwrap();
        let numbers = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT 20000)";
        stream.run(&format!("{numbers} INSERT OR IGNORE INTO t(client, n) SELECT {client}, n FROM c")).unwrap();
        stream.run("COMMIT").unwrap();
    };
    thread::scope(|scope| (0..4).for_each(|client| _ = scope.spawn(move || insert(client))));
    let spans = node.query("SELECT max(id) - min(id) + 1, count(*) FROM t GROUP BY client");
    assert_eq!(spans, vec![json!([19_980, 19_980]); 4]);
}

#[test]
fn a_row_whose_id_nobody_has_seen_gets_another_one() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE TABLE audit(what)");
    node.execute("CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO audit VALUES (new.v); END");
    let (mut stream, _) = begin_insert(&node, "trigger");
    node.execute("INSERT INTO audit VALUES ('single')");
    stream.run("COMMIT").unwrap();
    assert_eq!(node.query("SELECT rowid, what FROM audit"), [json!([1, "single"]), json!([2, "trigger"])]);
}

#[test]
fn transactions_finish_while_single_writes_go_on() {
    let node = Node::started(&[]);
    node.execute(&format!("CREATE TABLE t(id {}, v)", KEYS[1]));
    let is_committed = |_: &u32| {
        let (mut stream, _) = begin_insert(&node, "v");
        node.execute(
            "INSERT INTO t(v) SELECT 'single' FROM json_each('[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,20]')",
        );
        stream.run("COMMIT").is_ok()
    };
    assert_eq!((0..40).filter(is_committed).count(), 37);
}

#[test]
fn many_clients_insert_without_losing_a_row() {
    let node = Node::started(&[]);
    node.execute(&format!("CREATE TABLE t(id {}, v)", KEYS[1]));
    let insert = |value: String| loop {
        let (mut stream, id) = begin_insert(&node, &value);
        if stream.run("COMMIT").is_ok() {
            break (id, value);
        }
    };
    let mut told: Vec<(i64, String)> = thread::scope(|scope| {
        let client = |client| scope.spawn(move || (0..20).map(|n| insert(format!("{client}.{n}"))).collect::<Vec<_>>());
        let clients: Vec<_> = (0..8).map(client).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    told.sort();
    assert_eq!(node.query("SELECT id, v FROM t"), told.iter().map(|row| json!(row)).collect::<Vec<_>>());
}

const SCHEMA: &str =
    "CREATE TABLE plain(id INTEGER PRIMARY KEY, v); CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT, v);
    CREATE INDEX by_value ON plain(v); CREATE TABLE total(n); INSERT INTO total VALUES (0);
    CREATE TRIGGER g AFTER INSERT ON counted BEGIN UPDATE total SET n = n + new.id; END;";

/// An open transaction of the random test.
struct Open {
    stream: Stream,
    /// The transaction's statements, for stock SQLite. Each insert explicitly has the id that the client was told.
    script: String,
    counted_ids: Vec<i64>,
}

/// Up to four transactions are open at a time, while single writes run too. Stock SQLite then runs what was committed,
/// in commit order. It chooses the ids of the single writes itself, and fails if an id was given out twice.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn random_transactions_leave_what_stock_sqlite_makes_of_their_commits() {
    let node = Node::started(&[]);
    let directory = tempfile::tempdir().unwrap();
    let mut committed = 0;
    let mut conflicts = 0;
    for seed in 0..8 {
        node.execute(&format!(
            "DROP TABLE IF EXISTS plain; DROP TABLE IF EXISTS counted; DROP TABLE IF EXISTS total; {SCHEMA}"
        ));
        let mut random = Random::new(seed);
        let mut script = SCHEMA.to_owned();
        let mut ever_counted = BTreeSet::new();
        let mut transactions: [Option<Open>; 4] = Default::default();
        for value in 0..250 {
            let table = random.one(&["plain", "counted"]);
            let insert = format!("INSERT INTO {table}(v) VALUES ({value})");
            let delete = format!("DELETE FROM {table} WHERE id = (SELECT max(id) FROM {table})");
            if random.percent(8) {
                let sql = if random.percent(70) { format!("{insert} RETURNING id") } else { delete };
                let rows = Stream::new(&node).run(&sql).unwrap();
                let ids =
                    rows.iter().filter(|_| table == "counted").map(|row| row[0].as_str().unwrap().parse().unwrap());
                ids.for_each(|id: i64| assert!(ever_counted.insert(id), "seed {seed}: {id} is used again"));
                script += &format!("{sql};\n");
                continue;
            }
            let slot = &mut transactions[random.below(4)];
            let open = slot.get_or_insert_with(|| {
                let mut stream = Stream::new(&node);
                stream.run("BEGIN CONCURRENT").unwrap();
                Open { stream, script: String::new(), counted_ids: Vec::new() }
            });
            match random.below(10) {
                0..5 => {
                    let id = open.stream.number(&format!("{insert} RETURNING id")).unwrap();
                    open.script += &format!("INSERT INTO {table} VALUES ({id}, {value});\n");
                    open.counted_ids.extend((table == "counted").then_some(id));
                }
                5 => open.stream.script(&format!("SAVEPOINT s; {insert}; ROLLBACK TO s; RELEASE s")),
                6 if random.percent(30) => drop(slot.take().unwrap().stream.run("ROLLBACK").unwrap()),
                _ => {
                    let mut open = slot.take().unwrap();
                    if let Err(error) = open.stream.run("COMMIT") {
                        assert!(error.contains("conflict"), "seed {seed}: {error}");
                        conflicts += 1;
                        continue;
                    }
                    committed += 1;
                    script += &open.script;
                    assert!(
                        open.counted_ids.into_iter().all(|id| ever_counted.insert(id)),
                        "seed {seed}: an id is used again"
                    );
                }
            }
        }
        let [ours, stock] = ["ours", "stock"].map(|name| directory.path().join(format!("{name}{seed}")));
        fs::write(&ours, get(&node, "/db/backup").body).unwrap();
        system_sqlite::create(&stock, script);
        let everything = "PRAGMA integrity_check; SELECT * FROM plain; SELECT * FROM counted; SELECT * FROM total; SELECT * FROM sqlite_sequence;";
        assert_eq!(system_sqlite::run(&ours, everything), system_sqlite::run(&stock, everything), "seed {seed}");
    }
    assert!(conflicts > 0 && committed > 4 * conflicts, "{committed} commits, {conflicts} conflicts");
}
