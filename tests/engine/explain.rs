//! EXPLAIN reads names from the schema in memory. SQLite doesn't notice if that schema was freed after the EXPLAIN was
//! prepared, so a reader has to prepare each EXPLAIN anew.

use std::time::Duration;

use rqlite::db::query::{Progress, QueryOptions};
use rqlite::db::read_memory::Limits;
use rqlite::db::readers::{PoolLimits, Readers};
use rqlite::db::value::{Columns, RowSink, ValueRef};
use rqlite::world::runtime;

use crate::node::{Node, statement};

const EXPLAIN: &str = "EXPLAIN INSERT INTO a_table_with_a_long_name VALUES (1, 2)";

/// Collects all rows as text.
#[derive(Default)]
struct Shown(String);

impl RowSink for Shown {
    fn begin(&mut self, _: &Columns) {}
    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        let text = |value: &ValueRef<'_>| match value {
            ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned(),
            other => format!("{other:?}"),
        };
        self.0 += &(row.iter().map(text).collect::<Vec<_>>().join(" ") + "\n");
        Ok(())
    }
    fn end(&mut self, _: Duration) {}
    fn error(&mut self, text: &str) {
        self.0 += text;
    }
    fn buffered(&self) -> usize {
        0
    }
}

async fn read(readers: &Readers, sql: &str) -> String {
    let reading =
        readers.open(vec![statement(sql, vec![])].into(), QueryOptions::default()).await.expect("a reader is free");
    let (shown, progress) = reading.next(Shown::default(), usize::MAX).await;
    assert_eq!(progress, Progress::Finished);
    shown.0
}

#[test]
fn a_reader_explains_by_the_schema_that_it_has() {
    let mut node = Node::new();
    node.run("CREATE TABLE a_table_with_a_long_name(a, b)");
    let world = node.world().clone();
    let paths = node.paths();
    let current = node.machine().current().clone();
    let bounds = PoolLimits { readers: 1, kept_bytes: 1 << 20, memory: Limits::NONE };
    let readers = Readers::new(&world, &paths, current, bounds);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(runtime::scope(1, async {
        for explain in [EXPLAIN, &EXPLAIN.replace("EXPLAIN", "EXPLAIN QUERY PLAN")] {
            let want = read(&readers, explain).await;
            for n in 0..20 {
                node.run(&format!("CREATE TABLE another_table_{n}(a, b, c, d)"));
                assert_eq!(read(&readers, "SELECT * FROM another_table_0").await, "");
                // Only the version of the schema may differ, which the opcode `Transaction` shows.
                let got = read(&readers, explain).await;
                let lines = |text: &str| text.lines().filter(|line| !line.contains("Transaction")).count();
                assert_eq!(lines(&got), lines(&want));
                assert!(explain.contains("PLAN") || got.contains(" a_table_with_a_long_name "), "{got}");
            }
            node.run("DROP TABLE another_table_0");
            for n in 1..20 {
                node.run(&format!("DROP TABLE another_table_{n}"));
            }
        }
    }));
}
