//! What the leader does for a transaction before it is committed (`docs/design/transactions.md`).

use std::cell::Cell;
use std::time::Duration;

use rqlite::command::{Kind, Limits, Transaction};
use rqlite::db::read_memory;
use rqlite::db::readers::{PoolLimits, Readers};
use rqlite::db::session::{AbortReason, Session, SessionOptions};
use rqlite::db::value::StatementResult;
use rqlite::world::runtime;

use crate::client::ending;
use crate::node::{Node, TIME_MS};

/// Takes some hundred milliseconds.
const LONG: &str =
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 300000) SELECT sum(n) FROM n, t";

/// Runs `work` with a pool of readers.
fn run(work: impl AsyncFnOnce(&mut Node, Readers)) {
    let mut node = Node::new();
    ["CREATE TABLE t(v)", "INSERT INTO t VALUES (1)", "CREATE TABLE u(v)"].iter().for_each(|sql| drop(node.run(sql)));
    let (world, paths, current) = (node.world().clone(), node.paths(), node.machine().current().clone());
    let memory = read_memory::Limits::NONE;
    let readers = Readers::new(
        &world,
        &paths,
        current,
        PoolLimits { readers: 8, spool_bytes: 1 << 20, age: Duration::MAX, memory },
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime::scope(1, work(&mut node, readers)));
}

fn start() -> SessionOptions {
    SessionOptions { time_ms: TIME_MS, seed: [3; 16], limits: Limits::default() }
}

fn last_change(node: &mut Node) -> u64 {
    node.machine().applied().last_change.map_or(0, |id| id.index)
}

async fn step(session: &Session, sql: &str, last_change: u64) -> StatementResult {
    session.run(sql.into(), Vec::new(), || last_change).await.unwrap().ran.result
}

async fn finish(session: &Session, last_change: u64) -> Result<Transaction, AbortReason> {
    Ok(session.finish(|| last_change).await?.unwrap().expect("it has written"))
}

/// Otherwise all writes would wait for them.
#[test]
fn long_reads_run_again_before_the_commit() {
    run(async |node, readers| {
        for (read, meanwhile, runs_again) in [
            (LONG, "INSERT INTO u VALUES (1)", false),
            // What takes no time may run with the entry.
            ("SELECT count(*) FROM t", "INSERT INTO u VALUES (1)", true),
        ] {
            let first = last_change(node);
            let session = readers.begin(start(), || first).await.unwrap();
            step(&session, read, first).await;
            step(&session, "UPDATE t SET v = v + 1", first).await;
            node.run(meanwhile);
            let now = last_change(node);
            let transaction = finish(&session, now).await.unwrap();
            assert_eq!(transaction.unchanged_since == first, runs_again, "{read}");
            let command = rqlite::command::Command { kind: Some(Kind::Transaction(transaction)), ..Default::default() };
            assert_eq!(ending(node.respond(command)), "committed");
        }
        // Without an entry, nobody has to wait for a transaction that has no chance.
        let first = last_change(node);
        let session = readers.begin(start(), || first).await.unwrap();
        step(&session, LONG, first).await;
        step(&session, "UPDATE u SET v = 3", first).await;
        node.run("INSERT INTO t VALUES (2)");
        assert_eq!(finish(&session, last_change(node)).await, Err(AbortReason::Conflict));
    });
}

#[test]
fn an_insert_waits_for_that_of_another_transaction() {
    run(async |node, readers| {
        let first = last_change(node);
        let insert = "INSERT INTO u VALUES (1) RETURNING rowid";
        let id = |result: StatementResult| match result {
            StatementResult::Rows { rows, .. } => format!("{:?}", rows[0][0]),
            other => panic!("{other:?}"),
        };
        let one = readers.begin(start(), || first).await.unwrap();
        let other = readers.begin(start(), || first).await.unwrap();
        assert_eq!(id(step(&one, insert, first).await), "Integer(1)");
        let transaction = finish(&one, first).await.unwrap();
        let now = Cell::new(first);
        let commit = async {
            let command = rqlite::command::Command { kind: Some(Kind::Transaction(transaction)), ..Default::default() };
            assert_eq!(ending(node.respond(command)), "committed");
            now.set(last_change(node));
            drop(one);
        };
        let waiting = async { other.run(insert.into(), Vec::new(), || now.get()).await.unwrap().ran.result };
        let (result, ()) = tokio::join!(waiting, commit);
        assert_eq!(id(result), "Integer(2)");
    });
}
