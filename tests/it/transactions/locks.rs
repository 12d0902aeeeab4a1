//! The write lock. Programs that were written for SQLite rely on it, and have no retry loop for conflicts.

use std::thread;

use harness::cluster::Cluster;
use harness::node::Node;
use serde_json::{Value, json};

use super::Stream;

/// Long timeouts, so that no transaction loses the lock, however busy the machine is.
const PATIENT: [&str; 4] = ["-write-lock-idle-timeout", "1h", "-write-lock-timeout", "1h"];

/// Returns the request that libSQL's clients send for a whole transaction.
fn batch(begin: &str, statements: &[&str]) -> Value {
    let all = [&[begin], statements, &["COMMIT"]].concat();
    let step = |(at, sql): (usize, &&str)| json!({"stmt": {"sql": sql}, "condition": at.checked_sub(1).map(|step| json!({"type": "ok", "step": step}))});
    json!([{"type": "batch", "batch": {"steps": all.iter().enumerate().map(step).collect::<Vec<_>>()}}])
}

#[test]
fn workers_of_all_kinds_never_conflict() {
    const ROUNDS: i64 = 25;
    const INCREMENT: [&str; 2] = ["SELECT n FROM counter", "UPDATE counter SET n = n + 1"];
    let node = Node::started(&PATIENT);
    Stream::new(&node).script("CREATE TABLE counter(n); INSERT INTO counter VALUES (0); CREATE TABLE event(v)");
    let workers: [fn(&mut Stream); 6] = [
        |stream| {
            stream.run("BEGIN IMMEDIATE").unwrap();
            let n = stream.number("SELECT n FROM counter").unwrap();
            stream.run(&format!("UPDATE counter SET n = {}", n + 1)).unwrap();
            stream.run("COMMIT").unwrap();
        },
        |stream| {
            stream.run("BEGIN").unwrap();
            stream.run("INSERT INTO event VALUES (1) RETURNING rowid").unwrap();
            stream.run("UPDATE counter SET n = n + 1 RETURNING n").unwrap();
            stream.run("COMMIT").unwrap();
        },
        |stream| {
            let results = stream.send(batch("BEGIN DEFERRED", &INCREMENT)).unwrap();
            assert_eq!(results[0]["response"]["result"]["step_errors"], json!([null, null, null, null]));
        },
        // This worker continues after an error, so the node runs its transaction step by step rather than as one entry.
        |stream| {
            let all = ["BEGIN", INCREMENT[0], "INSERT INTO nowhere VALUES (1)", INCREMENT[1], "COMMIT"];
            let results = stream.send(all.map(|sql| json!({"type": "execute", "stmt": {"sql": sql}})).into()).unwrap();
            assert_eq!(
                results.iter().map(|result| &result["type"]).collect::<Vec<_>>(),
                ["ok", "ok", "error", "ok", "ok"]
            );
        },
        |stream| stream.script("SAVEPOINT s; SELECT n FROM counter; UPDATE counter SET n = n + 1; RELEASE s"),
        |stream| stream.script("INSERT INTO event VALUES (0); UPDATE counter SET n = n + 1"),
    ];
    thread::scope(|scope| {
        for work in workers {
            let mut stream = Stream::new(&node);
            scope.spawn(move || (0..ROUNDS).for_each(|_| work(&mut stream)));
        }
    });
    assert_eq!(node.query("SELECT n FROM counter"), [json!([6 * ROUNDS])]);
}

#[test]
fn the_busy_timeout_ends_a_wait() {
    let node = Node::started(&PATIENT);
    let mut holder = Stream::new(&node);
    let mut other = Stream::new(&node);
    holder.script("CREATE TABLE t(v); BEGIN IMMEDIATE");
    other.run("PRAGMA busy_timeout=10").unwrap();
    for sql in ["INSERT INTO t VALUES (1)", "BEGIN EXCLUSIVE"] {
        assert_eq!(other.run(sql), Err("SQLITE_BUSY: database is locked".into()));
    }
    other.script("BEGIN CONCURRENT; INSERT INTO t VALUES (1); ROLLBACK; BEGIN");
    other.run("SELECT * FROM t").unwrap();
    assert_eq!(other.code("INSERT INTO t VALUES (1)"), "SQLITE_BUSY");
    holder.script("INSERT INTO t VALUES (2); COMMIT");
    // The other transaction can't write any more, but keeps its snapshot.
    assert!(other.run("INSERT INTO t VALUES (1)").unwrap_err().contains("conflict"));
    assert_eq!(other.number("SELECT count(*) FROM t"), Ok(0));
    other.run("COMMIT").unwrap();
}

#[test]
fn an_idle_holder_loses_the_lock_but_not_its_transaction() {
    let cluster = Cluster::form(3);
    let node = &cluster.nodes[(cluster.leader(0) + 1) % 3];
    let mut holder = Stream::new(node);
    holder.script("CREATE TABLE t(v); CREATE TABLE other(v)");
    for (meanwhile, is_committed) in [("INSERT INTO other VALUES (1)", true), ("INSERT INTO t VALUES (1)", false)] {
        holder.run("BEGIN IMMEDIATE").unwrap();
        holder.run("INSERT INTO t VALUES (2)").unwrap();
        node.execute(meanwhile);
        assert_eq!(holder.run("COMMIT").is_ok(), is_committed, "{meanwhile}");
    }
    assert_eq!(node.query("SELECT v FROM t"), [json!([2]), json!([1])]);
}
