//! What the leader does for a transaction before it is committed (`docs/design/transactions.md`).

use rqlite::db::command::{Command, Kind, Limits, StreamState, Transaction};
use rqlite::db::read_memory;
use rqlite::db::readers::{PoolLimits, Readers};
use rqlite::db::session::{AbortReason, Session, SessionOptions, Start, Stepped};
use rqlite::db::value::{StatementResult, Value};
use rqlite::world::runtime;

use crate::client::{ending, step};
use crate::node::{Node, TIME_MS};

/// A read that takes a few hundred milliseconds.
const LONG: &str =
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 300000) SELECT sum(n) FROM n, t";

/// Runs `work` with a pool of readers.
fn run(work: impl AsyncFnOnce(&mut Node, Readers)) {
    let mut node = Node::new();
    ["CREATE TABLE t(v)", "INSERT INTO t VALUES (1)", "CREATE TABLE u(v)"].iter().for_each(|sql| drop(node.run(sql)));
    let world = node.world().clone();
    let paths = node.paths();
    let current = node.machine().current().clone();
    let memory = read_memory::Limits::NONE;
    let readers = Readers::new(&world, &paths, current, PoolLimits { readers: 8, kept_bytes: 1 << 20, memory });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime::scope(1, work(&mut node, readers)));
}

fn begin(readers: &Readers) -> Session {
    let start = Start { foreign_keys: false, stream: Some(StreamState::default()) };
    let memory = readers.memory();
    readers.begin(SessionOptions {
        time_ms: TIME_MS,
        seed: [3; 16],
        limits: Limits::default(),
        start,
        reserves_rowids: false,
        memory,
    })
}

fn last_change(node: &mut Node) -> u64 {
    node.machine().applied().last_change.map_or(0, |id| id.index)
}

/// Runs a statement, and returns its first value. Returns `None` if the statement needs the write lock.
async fn value(node: &mut Node, session: &Session, sql: &str) -> Result<Option<Value>, AbortReason> {
    Ok(match session.run(step(sql), false, last_change(node)).await? {
        Stepped::WantsToWrite(_) => None,
        Stepped::Ran(response) => match response.ran.result {
            StatementResult::Rows { rows, .. } if !rows.is_empty() => Some(rows[0][0].clone()),
            _ => Some(Value::Null),
        },
    })
}

/// Runs `steps` in a new session, then applies the concurrent write `meanwhile`, and returns the entry that would
/// commit the session.
async fn finish(
    node: &mut Node,
    readers: &Readers,
    steps: [&str; 2],
    meanwhile: &str,
) -> Result<Transaction, AbortReason> {
    let session = begin(readers);
    for sql in steps {
        session.run(step(sql), true, last_change(node)).await.unwrap();
    }
    node.run(meanwhile);
    Ok(session.finish(last_change(node)).await?.unwrap().expect("it has written"))
}

/// If long reads were repeated while the entry is applied, all other writes would wait for them.
#[test]
fn long_reads_run_again_before_the_commit() {
    run(async |node, readers| {
        // A long read is repeated before the entry is proposed, which advances `unchanged_since`. A quick read is left
        // for the entry to repeat.
        for (read, runs_again) in [(LONG, false), ("SELECT count(*) FROM t", true)] {
            let first = last_change(node);
            let steps = [read, "UPDATE t SET v = v + 1"];
            let transaction = finish(node, &readers, steps, "INSERT INTO u VALUES (1)").await.unwrap();
            assert_eq!(transaction.unchanged_since == first, runs_again, "{read}");
            let stream = Some(StreamState::default());
            let kind = Some(Kind::Transaction(transaction));
            assert_eq!(ending(node.respond(Command { stream, kind, ..Command::default() })), "committed");
        }
        // A conflict in a long read is found before there is an entry, so no write has to wait for a transaction that
        // can't commit.
        let finished = finish(node, &readers, [LONG, "UPDATE u SET v = 3"], "INSERT INTO t VALUES (2)").await;
        assert_eq!(finished, Err(AbortReason::Conflict));
    });
}

#[test]
fn sqlite_says_which_statements_need_the_write_lock() {
    run(async |node, readers| {
        for (sql, needs_it) in [
            ("UPDATE t SET v = 2 WHERE 0", true),
            ("PRAGMA user_version=1", true),
            ("CREATE TABLE IF NOT EXISTS other(v)", true),
            ("CREATE TABLE IF NOT EXISTS t(v)", false),
            ("INSERT INTO nowhere VALUES (1)", false),
            ("EXPLAIN DELETE FROM t", false),
            ("SAVEPOINT s", false),
        ] {
            assert_eq!(value(node, &begin(&readers), sql).await.unwrap().is_none(), needs_it, "{sql}");
        }
    });
}

#[test]
fn it_catches_up_unless_its_client_would_notice() {
    run(async |node, readers| {
        let session = begin(&readers);
        let count = |count| Ok(Some(Value::Integer(count)));
        // Nothing is read yet.
        value(node, &session, "SAVEPOINT s").await.unwrap();
        node.run("INSERT INTO t VALUES (2)");
        assert_eq!(value(node, &session, "SELECT count(*) FROM t").await, count(2));
        node.run("INSERT INTO u VALUES (1)");
        assert_eq!(session.catch_up(last_change(node)).await, Ok(true));
        assert_eq!(value(node, &session, "SELECT count(*) FROM u").await, count(1));
        node.run("DELETE FROM t");
        assert_eq!(session.catch_up(last_change(node)).await, Ok(false));
        assert_eq!(value(node, &session, "SELECT count(*) FROM t").await, count(2));
    });
}

#[test]
fn the_longest_idle_loses_its_overlay() {
    run(async |node, readers| {
        let sessions: Vec<_> = (0..9).map(|_| begin(&readers)).collect();
        for session in &sessions {
            value(node, session, "SELECT count(*) FROM t").await.unwrap();
        }
        node.run("DELETE FROM t");
        assert_eq!(value(node, &sessions[1], "SELECT count(*) FROM t").await, Ok(Some(Value::Integer(1))));
        assert_eq!(value(node, &sessions[0], "SELECT count(*) FROM t").await, Err(AbortReason::Conflict));
    });
}
