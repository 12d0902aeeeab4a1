//! A takeover compares its replay of the log with rqlite's own `db.sqlite`, and the voters' copies with each other.
//!
//! These tests imitate rqlite with a plain SQLite connection, which runs the statements of the log in WAL mode, and
//! never checkpoints by itself.

use std::fs;

use generator::rqlite::{self as theirs, Entry, Files, Request};
use harness::node::Node;
use rusqlite::Connection;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::takeover::{check_refused, put, task};

/// A table whose keys are random and whose times come from the clock, so that a replay gives different values.
const CUSTOMERS: &str = "CREATE TABLE customers(id TEXT PRIMARY KEY DEFAULT (hex(randomblob(8))), name UNIQUE, visits DEFAULT 0, \
                         at DEFAULT CURRENT_TIMESTAMP)";
const VISIT: &str = "UPDATE customers SET visits = visits + 1";

/// A node of rqlite.
struct Rqlite {
    directory: TempDir,
    connection: Connection,
    /// The entries after the first, which names the members.
    log: Vec<(u64, Entry)>,
}

impl Rqlite {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let connection = Connection::open(directory.path().join("db.sqlite")).unwrap();
        connection
            .execute_batch("PRAGMA journal_mode=wal; PRAGMA wal_autocheckpoint=0; PRAGMA foreign_keys=OFF")
            .unwrap();
        Self { directory, connection, log: Vec::new() }
    }

    /// Logs and applies each of `texts`. They may fail.
    fn run(&mut self, texts: &[&str]) -> &mut Self {
        for sql in texts {
            self.log_only(sql).apply_only(sql);
        }
        self
    }

    fn log_only(&mut self, sql: &str) -> &mut Self {
        self.log.push((2, Entry::sql(&[sql])));
        self
    }

    fn apply_only(&mut self, sql: &str) -> &mut Self {
        let _ = self.connection.execute_batch(sql);
        self
    }

    /// Moves the WAL into the main file, as the first step of a snapshot does.
    fn checkpoint(&mut self) -> &mut Self {
        self.apply_only("PRAGMA wal_checkpoint(TRUNCATE)")
    }

    fn value(&self, sql: &str) -> String {
        self.connection.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    fn file(&self, name: &str) -> (String, Vec<u8>) {
        (name.into(), fs::read(self.directory.path().join(name)).unwrap())
    }

    /// Returns the files that a kill leaves.
    fn files(&self, members: &[theirs::Member], vote: Option<&str>) -> Files {
        let log = [&[(1, Entry::Members(members.into()))], &self.log[..]].concat();
        let log = theirs::log_with_vote(1, &log, vote.map(|address| (2, address)));
        vec![log, self.file("db.sqlite"), self.file("db.sqlite-wal"), ("wsnapshots/FULL_NEEDED".into(), Vec::new())]
    }

    /// Returns a single node with these files.
    fn killed(&self) -> Node {
        let node = Node::temporary(&[]);
        put(&node, &self.files(&[("1".into(), node.raft(), true)], None));
        node
    }
}

/// Runs `-check-takeover` on `node`, and then starts it. The output of both must contain `evidence`. Returns the only
/// value of the query `sql`.
#[track_caller]
fn take_over(mut node: Node, evidence: &str, sql: &str) -> Value {
    let (is_ok, said) = task(&node, "-check-takeover");
    assert!(is_ok && said.contains(evidence), "{said}");
    node.start();
    node.expect_log(evidence);
    node.query(sql)[0][0].clone()
}

/// The last statement had a different effect in rqlite than it has in the replay. After the checkpoint, there is no WAL
/// that could prove that the file is complete.
#[test]
fn a_wrong_replay_is_refused_until_a_flag_chooses() {
    let mut rqlite = Rqlite::new();
    rqlite.run(&[
        "CREATE TABLE t(v UNIQUE)",
        "CREATE TABLE same(v)",
        "INSERT INTO t VALUES(1)",
        "INSERT INTO t VALUES(1)",
    ]);
    rqlite.log_only("UPDATE t SET v = v + 1").apply_only("UPDATE t SET v = v + 2").checkpoint();
    check_refused(
        rqlite.killed(),
        "differs from a replay of its log (t has other values in v), and nothing shows which is right",
    );
    for (source, want) in [("file", 3), ("log", 2)] {
        let mut node = rqlite.killed();
        node.add_flags(&["-takeover-from", source]);
        assert_eq!(take_over(node, "because of -takeover-from", "SELECT v FROM t"), want);
    }
    rqlite
        .log_only("CREATE TABLE replayed(v)")
        .apply_only("BEGIN; CREATE TABLE served(v); INSERT INTO same VALUES(1); COMMIT")
        .checkpoint();
    let why = "replayed is only in the replay; the rows of same are 1 in db.sqlite and 0 in the replay; served is only in db.sqlite";
    check_refused(rqlite.killed(), why);
}

/// Here the file provably lacks the last write, so obeying `-takeover-from file` would lose that write.
#[test]
fn the_flag_does_not_overrule_evidence() {
    let mut rqlite = Rqlite::new();
    rqlite.run(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(1)"]).log_only("UPDATE t SET v = v + 1");
    let mut node = rqlite.killed();
    node.add_flags(&["-takeover-from", "file"]);
    assert_eq!(take_over(node, "at the end of the log that rqlite's db.sqlite lacks: 1", "SELECT v FROM t"), 2);
}

/// Nothing in the directory shows the release. v10.2 has committed the transaction, and v10.3.3 rolls it back.
#[test]
fn only_the_file_decides_between_the_rules_of_two_releases() {
    let after_transaction = |has_committed: bool| {
        let mut rqlite = Rqlite::new();
        let texts = ["INSERT INTO t VALUES(1)", "INSERT INTO nowhere VALUES(1)"];
        let request = Request { is_transaction: true, is_unified: true, ..Request::of(&texts) };
        rqlite.run(&["CREATE TABLE t(v)"]).log.push((2, Entry::Write(request)));
        if has_committed {
            rqlite.apply_only(texts[0]);
        }
        rqlite
    };
    for (has_committed, sum) in [(true, 3), (false, 2)] {
        let node = after_transaction(has_committed).run(&["INSERT INTO t VALUES(2)"]).killed();
        assert_eq!(take_over(node, "has the same tables as db.sqlite", "SELECT sum(v) FROM t"), sum);
    }
    check_refused(
        after_transaction(false).killed(),
        "a statement that doesn't compile, whose effect depends on the release",
    );
}

#[test]
fn the_file_may_end_in_the_middle_of_a_text() {
    let mut rqlite = Rqlite::new();
    rqlite.run(&["CREATE TABLE t(v)"]).log_only("INSERT INTO t VALUES(1); INSERT INTO t VALUES(2)");
    rqlite.apply_only("INSERT INTO t VALUES(1)");
    assert_eq!(take_over(rqlite.killed(), "db.sqlite lacks: 1", "SELECT sum(v) FROM t"), 3);
}

/// The file is behind the log by `unapplied` entries.
#[test]
fn what_clients_have_seen_stays_and_the_rest_is_applied_once() {
    for unapplied in [0, 3] {
        let mut rqlite = Rqlite::new();
        let insert = "INSERT INTO customers(name) VALUES('ann'), ('bob')";
        rqlite.run(&[CUSTOMERS, insert, insert, VISIT]);
        rqlite.run(&[VISIT, "DELETE FROM customers WHERE 0", VISIT]);
        (0..unapplied).for_each(|_| _ = rqlite.log_only(VISIT));
        let rows =
            |more: u32| format!("SELECT group_concat(concat_ws(' ', id, name, at, visits + {more})) FROM customers");
        let evidence = "only in what depends on time or chance (customers has other values in at, id)";
        assert_eq!(take_over(rqlite.killed(), evidence, &rows(0)), rqlite.value(&rows(unapplied)), "{unapplied}");
    }
}

/// The last write changes only a column with random values, which the comparison has to ignore. Nothing therefore shows
/// whether the file contains that write.
#[test]
fn a_place_that_is_not_certain_is_refused() {
    let mut rqlite = Rqlite::new();
    rqlite.run(&[CUSTOMERS, "INSERT INTO customers(name) VALUES('ann'), ('bob')"]).checkpoint();
    rqlite.log_only("UPDATE customers SET id = 'chosen' WHERE name = 'ann'");
    check_refused(rqlite.killed(), "customers has other values in at, id");
}

/// Returns a node of rqlite with one customer, and a write that selects the customer by the random key. In a replay the
/// key is different, so the write finds no row.
fn with_customer() -> (Rqlite, String) {
    let mut rqlite = Rqlite::new();
    rqlite.run(&[CUSTOMERS, "INSERT INTO customers(name) VALUES('ann')"]);
    let visit = format!("{VISIT} WHERE id = '{}'", rqlite.value("SELECT id FROM customers"));
    (rqlite, visit)
}

#[test]
fn a_file_with_a_commit_for_each_write_is_complete() {
    let (mut rqlite, visit) = with_customer();
    let evidence = "has a commit for each write in the log";
    let visits = "SELECT visits FROM customers";
    assert_eq!(take_over(rqlite.run(&[&visit, &visit]).killed(), evidence, visits), 2);
    rqlite.run(&["DELETE FROM customers WHERE 0", "INSERT INTO customers(name) VALUES('ann')", &visit]);
    assert_eq!(take_over(rqlite.killed(), evidence, visits), 3);
    check_refused(rqlite.log_only(&visit).killed(), "at, id, visits) and may lack the writes in entries 9 to 9");
}

#[test]
fn a_write_that_finds_no_row_in_the_replay_is_not_lost() {
    let (mut rqlite, visit) = with_customer();
    assert_eq!(take_over(rqlite.log_only(&visit).killed(), "db.sqlite lacks: 1", "SELECT visits FROM customers"), 1);
    // After a checkpoint, no WAL shows how far the file has got.
    check_refused(rqlite.checkpoint().killed(), "nothing shows which is right");
    // The file has only the first of two visits, and the replay only the second.
    let (mut rqlite, visit) = with_customer();
    check_refused(rqlite.run(&[&visit]).log_only(VISIT).killed(), "may lack the writes in entries 5 to 5");
}

/// The tables are as they were before the insert, but the file doesn't lack that write.
#[test]
fn a_row_that_was_deleted_by_its_random_key_stays_deleted() {
    let (mut rqlite, _) = with_customer();
    rqlite.run(&[&format!("DELETE FROM customers WHERE id = '{}'", rqlite.value("SELECT id FROM customers"))]);
    assert_eq!(take_over(rqlite.killed(), "a commit for each write", "SELECT count(*) FROM customers"), 0);
    check_refused(rqlite.checkpoint().killed(), "nothing shows which is right");
}

/// All entries are from the second 1,600,000,000.
#[test]
fn a_staged_wal_counts_only_if_it_follows_the_last_write_and_a_change_of_the_members() {
    let (mut rqlite, visit) = with_customer();
    let snapshot = rqlite.checkpoint().file("db.sqlite").1;
    let wal = rqlite.run(&["INSERT INTO customers(name) VALUES('bob')", &visit]).file("db.sqlite-wal").1;
    let stopped = |rqlite: &Rqlite, second: u64| {
        let node = rqlite.killed();
        let name = format!("wal-staging/{second:015}000000000-000001.wal");
        let checksum = json!({"crc": format!("{:08x}", crc32c::crc32c(&wal)), "type": "castagnoli"});
        put(&node, &theirs::snapshot(2, 3, &[("1".into(), node.raft(), true)], snapshot.clone(), true));
        put(&node, &vec![(format!("{name}.crc32"), checksum.to_string().into()), (name, wal.clone())]);
        node
    };
    let undecided = "nothing shows which is right";
    check_refused(stopped(rqlite.checkpoint(), 1_600_000_001), undecided);
    rqlite.log.push((2, Entry::Members(vec![("1".into(), harness::node::free_address(), true)])));
    check_refused(stopped(&rqlite, 1_599_999_999), undecided);
    let rows = "SELECT group_concat(id || visits) FROM customers";
    assert_eq!(take_over(stopped(&rqlite, 1_600_000_001), "wal-staging shows", rows), rqlite.value(rows));
    check_refused(stopped(rqlite.log_only(&visit), 1_600_000_001), undecided);
}

#[test]
fn the_rest_of_the_log_has_what_the_connection_had() {
    let (mut rqlite, _) = with_customer();
    rqlite.log_only("UPDATE customers SET visits = 10 + last_insert_rowid()");
    assert_eq!(take_over(rqlite.killed(), "db.sqlite is taken", "SELECT visits FROM customers"), 11);
    let (mut rqlite, _) = with_customer();
    rqlite
        .run(&["CREATE TEMP TABLE seven AS SELECT 7", VISIT])
        .log_only("UPDATE customers SET visits = (SELECT * FROM seven)");
    check_refused(rqlite.killed(), "nothing shows which is right");
}

#[test]
fn what_has_failed_in_rqlite_fails_again_and_stops_nothing() {
    let mut rqlite = Rqlite::new();
    // rqlite has no math functions, but SQLite looks for the function of a default only when it needs the value.
    rqlite.run(&["CREATE TABLE t(v, at DEFAULT (floor(1.5)))", "INSERT INTO t VALUES(1000, 1)"]);
    rqlite.log_only("UPDATE t SET v = floor(v * 1.05)").run(&["UPDATE t SET v = CAST(v * 1.05 AS INT)"]);
    for failed in [
        "INSERT INTO t(v) VALUES(7)",
        "UPDATE t SET v = soundex(v)",
        "UPDATE t SET v = uuid()",
        "UPDATE t SET v = v REGEXP 1",
        "UPDATE t SET v = (SELECT median(1))",
        "INSERT INTO t(v) SELECT * FROM generate_series(2000, 2000)",
        "ATTACH '/no/where' AS other",
        "DELETE FROM other.t",
        "DELETE FROM t LIMIT 1",
    ] {
        rqlite.log_only(failed);
    }
    assert_eq!(take_over(rqlite.killed(), "has the same tables as db.sqlite", "SELECT group_concat(v) FROM t"), "1050");
}

#[test]
fn local_times_are_replayed_in_the_zone_of_the_machine() {
    let sql = "INSERT INTO t VALUES(datetime('2020-01-01 00:00:00', 'localtime'))";
    let mut rqlite = Rqlite::new();
    rqlite
        .run(&["CREATE TABLE t(v)"])
        .log_only(sql)
        .apply_only("INSERT INTO t VALUES('2020-01-01 08:00:00')")
        .log_only(sql);
    let mut node = rqlite.killed();
    node.set_env("TZ", "UTC0");
    check_refused(node, "the time zone that rqlite had");
    let mut node = rqlite.killed();
    node.set_env("TZ", "CST-8");
    node.start();
    assert_eq!(node.query("SELECT group_concat(time(v)) FROM t"), [json!(["08:00:00,08:00:00"])]);
}

#[test]
fn a_file_that_is_missing_or_damaged_is_named() {
    let mut rqlite = Rqlite::new();
    rqlite.run(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(1)"]).checkpoint();
    let missing = rqlite.killed();
    let damaged = rqlite.killed();
    fs::remove_file(missing.data_dir.join("db.sqlite")).unwrap();
    put(&damaged, &vec![("db.sqlite".into(), [&rqlite.file("db.sqlite").1[..4096], &[0xff; 4096]].concat())]);
    for node in [missing, damaged] {
        assert_eq!(take_over(node, "the result can't be compared with rqlite's own db.sqlite", "SELECT v FROM t"), 1);
    }
}

/// With pages of 512 bytes, a database with a table is smaller than an empty one usually is.
#[test]
fn tiny_databases_are_compared_too() {
    let file = |value: u32| {
        let mut rqlite = Rqlite::new();
        let shrink = "PRAGMA journal_mode=delete; PRAGMA page_size=512; VACUUM";
        rqlite.apply_only(&format!("{shrink}; CREATE TABLE t AS SELECT {value} AS v")).file("db.sqlite")
    };
    let node = Node::temporary(&[]);
    put(&node, &theirs::snapshot(2, 3, &[("1".into(), node.raft(), true)], file(2).1, false));
    put(&node, &vec![theirs::log(4, &[(2, Entry::Blank)]), file(3)]);
    check_refused(node, "t has other values in v");
}

/// rqlite is killed at each step of merging a snapshot with a WAL into one with a database.
#[test]
fn snapshots_that_are_half_merged_are_taken_over() {
    let mut rqlite = Rqlite::new();
    let old = rqlite.run(&["CREATE TABLE t(v)", "INSERT INTO t VALUES(1)"]).checkpoint().file("db.sqlite").1;
    let wal = rqlite.run(&["UPDATE t SET v = v * 10"]).file("db.sqlite-wal").1;
    let merged = rqlite.checkpoint().file("db.sqlite").1;
    rqlite.run(&["UPDATE t SET v = v + 1"]);
    let first = "wsnapshots/2-3-1600000000000";
    let second = "wsnapshots/2-4-1600000000000";
    let in_first = |name: &str, bytes: &[u8]| (format!("{first}/{name}"), bytes.to_vec());
    let steps = [
        vec![(format!("{second}/1.wal"), wal.clone())],
        vec![in_first("data.db-wal", &wal)],
        vec![in_first("data.db-wal", &wal), in_first("data.db", &merged)],
        vec![in_first("data.db", &merged)],
    ];
    for step in steps {
        let node = rqlite.killed();
        let members = [("1".to_string(), node.raft(), true)];
        put(&node, &theirs::snapshot(2, 3, &members, old.clone(), true));
        put(&node, &vec![theirs::snapshot(2, 4, &members, Vec::new(), true).swap_remove(0)]);
        put(
            &node,
            &vec![(
                "wsnapshots/REAP_PLAN".into(),
                json!({"ops": [{"dst": format!("/data/{second}")}]}).to_string().into(),
            )],
        );
        put(&node, &step);
        assert_eq!(take_over(node, "has the same tables as db.sqlite", "SELECT v FROM t"), 11);
    }
}

/// Returns three nodes of rqlite that have drawn different random keys, and the key of each. The third node was the
/// last leader.
fn drifted() -> ([Node; 3], Vec<String>) {
    let nodes = ["1", "2", "3"].map(|id| Node::temporary(&["-node-id", id]));
    let members: Vec<_> = nodes.iter().zip(1..).map(|(node, id)| (format!("{id}"), node.raft(), true)).collect();
    let fill = |node: &Node| {
        let mut rqlite = Rqlite::new();
        rqlite.run(&[CUSTOMERS, "INSERT INTO customers(name) VALUES('ann')", "CREATE TABLE same AS SELECT 1"]);
        put(node, &rqlite.files(&members, Some(&members[2].1)));
        rqlite.value("SELECT id FROM customers")
    };
    let keys = nodes.iter().map(fill).collect();
    (nodes, keys)
}

#[test]
fn the_copy_of_the_last_leader_wins_even_if_it_comes_late() {
    let (mut nodes, keys) = drifted();
    nodes[..2].iter_mut().for_each(Node::spawn);
    nodes[0].expect_log("for node 3, which was the last leader, since the other copies differ");
    nodes[2].spawn();
    nodes.iter_mut().for_each(Node::wait_until_ready);
    assert_eq!(nodes[0].query("SELECT id FROM customers"), [json!([keys[2]])]);
    let report = "WARN: the data of rqlite's nodes differs: node 1 has other data in customers; node 2 has other data in customers. The \
                  cluster goes on with the data of this node, which was the last leader";
    nodes[2].expect_log(report);
}

/// The leader's file differs from its log, so it needs `-takeover-from`. The followers' files agree with their logs,
/// but they must still wait for the leader.
#[test]
fn the_others_wait_for_a_leader_that_needs_a_choice() {
    let mut nodes = ["1", "2", "3"].map(|id| Node::temporary(&["-node-id", id]));
    let members: Vec<_> = nodes.iter().zip(1..).map(|(node, id)| (format!("{id}"), node.raft(), true)).collect();
    for (node, value) in nodes.iter().zip([1, 1, 2]) {
        let mut rqlite = Rqlite::new();
        rqlite
            .log_only("CREATE TABLE t AS SELECT 1 AS v")
            .apply_only(&format!("CREATE TABLE t AS SELECT {value} AS v"));
        put(node, &rqlite.checkpoint().files(&members, Some(&members[2].1)));
    }
    // Start the leader first. A follower that has never reached the leader would continue without it.
    nodes[2].spawn();
    nodes[2].expect_log("voters run this program");
    nodes[..2].iter_mut().for_each(Node::spawn);
    nodes[..2].iter().for_each(|node| node.expect_log("for node 3, which needs -takeover-from"));
    nodes[2].stop();
    nodes[0].expect_log("for node 3 to come back with -takeover-from");
    nodes[2].add_flags(&["-takeover-from", "file"]);
    nodes[2].spawn();
    nodes.iter_mut().for_each(Node::wait_until_ready);
    assert_eq!(nodes[0].query("SELECT v FROM t"), [json!([2])]);
}
