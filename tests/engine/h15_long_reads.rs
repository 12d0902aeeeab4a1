//! A read that takes long by itself must not make other reads wait, nor keep checkpoints waiting for ever
//! (`docs/design/hazards.md#h15`). Reads with slow clients are tested in `sim/tests/it/read_gate.rs`. The tests here
//! need a statement that really runs for a long time.

use std::time::Duration;

use rqlite::db::query::{Progress, QueryOptions};
use rqlite::db::read_memory::Limits;
use rqlite::db::readers::{PoolLimits, Readers, Reading};
use rqlite::db::value::{Columns, RowSink, ValueRef};
use rqlite::raft::machine::Checkpoint;
use rqlite::world::runtime;

use crate::node::{Node, statement};

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

/// Collects the errors of a read.
#[derive(Debug, Default)]
struct Errors(Vec<String>);

impl RowSink for Errors {
    fn begin(&mut self, _: &Columns) {}
    fn row(&mut self, _: &[ValueRef<'_>]) -> Result<(), String> {
        Ok(())
    }
    fn end(&mut self, _: Duration) {}
    fn error(&mut self, text: &str) {
        self.0.push(text.into());
    }
    fn buffered(&self) -> usize {
        0
    }
}

async fn open(readers: &Readers, sql: &str) -> Reading {
    let opened = readers.open(vec![statement(sql, vec![])].into(), QueryOptions::default()).await;
    opened.expect("the gate is open")
}

fn readers(node: &mut Node, age: Duration) -> Readers {
    let (world, paths, current) = (node.world().clone(), node.paths(), node.machine().current().clone());
    let bounds = PoolLimits { readers: 10, spool_bytes: 1 << 20, age, memory: Limits::NONE };
    Readers::new(&world, &paths, current, bounds)
}

fn block_on(future: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime::scope(1, future));
}

#[test]
fn a_long_read_doesnt_keep_others_waiting() {
    let mut node = Node::new();
    let readers = readers(&mut node, Duration::MAX);
    block_on(async move {
        let long = open(&readers, ENDLESS).await;
        let running = rqlite::world::spawn(async move { long.next(Errors::default(), 1).await });
        for _ in 0..5 {
            assert!(readers.close(Duration::from_millis(20)).await.is_none(), "the long read has ended");
            let short = open(&readers, "SELECT 1").await;
            assert_eq!(short.next(Errors::default(), 1).await.1, Progress::Finished);
        }
        assert!(!running.is_finished(), "the long read was ended");
        // When the client goes away, the read ends.
        running.abort();
        while readers.close(Duration::from_millis(20)).await.is_none() {}
    });
}

#[test]
fn a_read_that_is_too_old_is_ended() {
    let mut node = Node::new();
    let readers = readers(&mut node, Duration::ZERO);
    block_on(async move {
        let long = open(&readers, ENDLESS).await;
        let running = rqlite::world::spawn(async move { long.next(Errors::default(), 1).await });
        while readers.close(Duration::from_millis(20)).await.is_none() {}
        let (errors, progress) = running.await.unwrap();
        let why = "interrupted: the read took more than 0ns, and a checkpoint had to wait for it";
        assert_eq!((errors.0, progress), (vec![why.to_string()], Progress::Finished));
    });
}

/// Whoever asked for a background checkpoint may be gone before it ends. Later checkpoints must not wait for it.
#[test]
fn a_background_checkpoint_that_is_given_up_is_in_nobodys_way() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let given_up = node.machine().begin_background().unwrap().expect("there is something to copy");
    assert_eq!(node.machine().checkpoint().unwrap(), Checkpoint::Running);
    drop(given_up);
    assert_eq!(node.machine().checkpoint().unwrap(), Checkpoint::Clean(Some(1)));
}
