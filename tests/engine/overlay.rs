//! An overlay is a private, writable snapshot. It shows the database as it was when the overlay was opened, plus the
//! overlay's own writes, which nobody else sees.

use rqlite::db::read_memory::Limits as ReadLimits;
use rqlite::db::readers::{PoolLimits, Readers};
use std::time::Instant;

use generator::random_sql::Random;
use rqlite::raft::machine::Checkpoint;

use crate::client::Client;
use crate::node::Node;

fn node() -> Node {
    let mut node = Node::new();
    node.run("CREATE TABLE t(id INTEGER PRIMARY KEY, v UNIQUE)");
    node.run("INSERT INTO t(v) VALUES (1), (2)");
    node
}

#[test]
fn it_keeps_its_state_and_its_writes_to_itself() {
    let mut node = node();
    // A part of the state is in the main file, and a part in the WAL.
    node.checkpoint();
    node.run("INSERT INTO t(v) VALUES (3)");
    let mut one = Client::begin(&mut node);
    let mut other = Client::begin(&mut node);
    assert_eq!(one.run("SELECT group_concat(v) FROM t"), "[1,2,3]");
    assert_eq!(one.run("UPDATE t SET v = v * 10"), "3");
    node.run("DELETE FROM t");
    node.run("INSERT INTO t(v) VALUES ('new')");
    assert_eq!(one.run("SELECT group_concat(v) FROM t"), "[10,20,30]");
    assert_eq!(other.run("SELECT group_concat(v) FROM t"), "[1,2,3]");
    assert_eq!(node.value("SELECT group_concat(v) FROM t"), "new");
    drop(one);
    assert_eq!(other.run("INSERT INTO t(v) VALUES (4) RETURNING id"), "[4]");
}

/// An overlay supports everything that a client may do in a transaction.
#[test]
fn everything_works_in_it() {
    let mut node = node();
    node.run(
        "CREATE TRIGGER tr AFTER INSERT ON t WHEN new.v = 'log' BEGIN INSERT INTO t(v) VALUES (total_changes()); END",
    );
    node.run("CREATE VIRTUAL TABLE f USING fts5(x)");
    let mut client = Client::begin(&mut node);
    for (sql, want) in [
        ("INSERT INTO t(v) VALUES ('log')", "1"),
        ("INSERT INTO t(v) VALUES (1)", "UNIQUE constraint failed: t.v"),
        ("SELECT last_insert_rowid(), changes(), total_changes()", "[3,0,2]"),
        ("SAVEPOINT s", "0"),
        ("CREATE TABLE u(a DEFAULT CURRENT_TIMESTAMP, b AUTOINCREMENT)", "near \"AUTOINCREMENT\": syntax error"),
        ("CREATE TABLE u(a DEFAULT CURRENT_TIMESTAMP)", "0"),
        ("INSERT INTO u DEFAULT VALUES RETURNING a", "[2026-01-01 00:00:00]"),
        ("ALTER TABLE u ADD COLUMN b", "0"),
        ("SELECT * FROM u", "[2026-01-01 00:00:00,NULL]"),
        ("INSERT INTO f VALUES ('some words'), ('other words')", "2"),
        ("SELECT rowid FROM f('some')", "[1]"),
        ("ROLLBACK TO s", "0"),
        ("SELECT count(*) FROM f", "[0]"),
        ("SELECT * FROM u", "no such table: u"),
        ("ATTACH 'other' AS o", "not authorized: a cluster has one database"),
        ("VACUUM", "cannot VACUUM from within a transaction"),
        ("SELECT count(*) FROM t", "[4]"),
    ] {
        let found = client.run(sql);
        // Statements other than INSERT and SELECT return either no rows, or the row count of an earlier statement.
        let is_counted = ["INSERT", "SELECT"].iter().any(|first| sql.starts_with(first));
        let is_done = !is_counted && want == "0" && (found == "[]" || found.parse::<u32>().is_ok());
        assert!(found == want || is_done, "{sql}: {found}");
    }
    assert!(!client.overlay.is_rolled_back());
    client.run("INSERT OR ROLLBACK INTO t(v) VALUES (1)");
    assert!(client.overlay.is_rolled_back());
}

#[test]
fn its_changed_pages_go_to_a_file_that_ends_with_it() {
    let mut node = node();
    let mut client = Client::begin(&mut node);
    let fill = "INSERT INTO t(v) WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1000) \
                SELECT hex(randomblob(2000)) || n FROM n";
    let directory = node.paths().temporary();
    let files = || std::fs::read_dir(&directory).unwrap().count();
    assert_eq!((client.run("INSERT INTO t(v) VALUES ('small')").as_str(), files()), ("1", 0));
    // Each statement takes about 8 MB.
    (0..10).for_each(|_| assert_eq!(client.run(fill), "1000"));
    assert_eq!((client.run("PRAGMA integrity_check").as_str(), files()), ("[ok]", 1));
    drop(client);
    assert_eq!(files(), 0);
    assert_eq!(node.value("SELECT count(*) FROM t"), "2");
}

/// An overlay shows an old state, but blocks no checkpoint.
#[test]
fn it_keeps_its_state_across_checkpoints() {
    const SUM: &str = "SELECT count(*) || ' ' || sum(length(v)) || ' ' || sum(id * unicode(v)) FROM t";
    let mut node = node();
    let mut random = Random::new(1);
    let mut clients = Vec::new();
    for round in 0..60 {
        // The client reads for the first time after all checkpoints, so no page comes from its cache.
        clients.push((Client::begin(&mut node), format!("[{}]", node.value(SUM))));
        for _ in 0..random.below(3) {
            node.run(random.one(&[
                "INSERT INTO t(v) SELECT hex(randomblob(900)) FROM t, (VALUES (1), (2), (3)) LIMIT 200",
                "UPDATE t SET v = hex(randomblob(700)) WHERE id % 3 = 0",
                "DELETE FROM t WHERE id > 2 AND id % 4 > 0",
                "VACUUM",
            ]));
        }
        if round % 4 != 0 {
            assert!(matches!(node.machine().checkpoint().unwrap(), Checkpoint::Clean(_)));
        }
    }
    for (mut client, want) in clients {
        assert_eq!(client.run(SUM), want);
    }
}

#[test]
fn it_is_lost_when_too_much_has_changed() {
    let mut node = node();
    let world = node.world().clone();
    let paths = node.paths();
    let current = node.machine().current().clone();
    let _readers =
        Readers::new(&world, &paths, current, PoolLimits { readers: 1, kept_bytes: 1 << 20, memory: ReadLimits::NONE });
    node.run("CREATE TABLE large AS SELECT zeroblob(7000000) AS v");
    let mut client = Client::begin(&mut node);
    node.run("UPDATE large SET v = randomblob(7000000)");
    node.checkpoint();
    assert_eq!(client.run("SELECT count(*) FROM t"), "SnapshotLost");
}

/// Opening an overlay takes a few hundred microseconds, whatever the size of the database.
#[test]
fn it_opens_at_once() {
    let mut node = node();
    node.run(
        "CREATE TABLE large AS WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20000) \
              SELECT n, hex(randomblob(500)) AS v FROM n",
    );
    let mut times: Vec<_> = (0..101)
        .map(|_| {
            let began = Instant::now();
            assert_eq!(Client::begin(&mut node).run("SELECT v FROM t WHERE id = 1"), "[1]");
            began.elapsed()
        })
        .collect();
    times.sort();
    println!("a view opens and reads a row in {:?}; the slowest of 101 took {:?}", times[50], times[100]);
    assert!(times[50].as_millis() < 50);
}
