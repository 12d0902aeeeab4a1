//! SQLite's query planner must have the same information on a node that has restarted as on the other nodes
//! (`docs/design/hazards.md#h10`).

use std::sync::{Arc, Mutex};

use generator::random_sql::Random;
use generator::{Generator, identifier};
use rqlite::db::command::LoadContent;
use rqlite::world::{Chaos, Look, World, os};

use crate::node::{Node, assert_equal, command, request, with_reads};

/// `a` has 2,000 rows and `b` has 20. A join without ORDER BY returns its rows in an order that shows the plan.
const TABLES: &[&str] = &[
    "CREATE TABLE a(x, y)",
    "CREATE TABLE b(x, y)",
    "CREATE TABLE got(x, y)",
    "CREATE INDEX ax ON a(x)",
    "CREATE INDEX bx ON b(x)",
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 2000) INSERT INTO a SELECT n % 7, n FROM n",
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20) INSERT INTO b SELECT n % 7, n FROM n",
];

const JOIN: &str = "INSERT INTO got SELECT a.y, b.y FROM a JOIN b ON a.x = b.x WHERE a.y < 100";

fn join(change: &str, restart: bool) -> Node {
    let mut node = Node::new();
    for sql in TABLES.iter().chain(&["ANALYZE", JOIN, "DELETE FROM got", change]) {
        node.run(sql);
    }
    if restart {
        node.checkpoint();
        node.restart();
    }
    node.run(JOIN);
    node
}

#[test]
fn statistics_that_a_client_changes_hold_at_once_and_after_a_restart() {
    let mut plain = join("SELECT 1", false);
    let mut swapped =
        join("UPDATE sqlite_stat1 SET stat = CASE idx WHEN 'ax' THEN '20 3' ELSE '2000000 300000' END", false);
    assert_ne!(plain.value(ORDER), swapped.value(ORDER), "the changed statistics have no effect");
    for change in [
        "UPDATE sqlite_stat1 SET stat = CASE idx WHEN 'ax' THEN '20 3' ELSE '2000000 300000' END",
        "DELETE FROM sqlite_stat1",
        "DELETE FROM sqlite_stat1 WHERE tbl = 'a'",
        "DROP INDEX ax",
        "DROP INDEX bx",
        "REINDEX",
        "PRAGMA optimize",
    ] {
        let mut warm = join(change, false);
        let mut cold = join(change, true);
        assert_eq!(warm.value(ORDER), cold.value(ORDER), "{change}");
        assert_equal(&mut warm, &mut cold);
    }
}

const ORDER: &str = "SELECT group_concat(x || ':' || y) FROM (SELECT * FROM got ORDER BY rowid)";

/// SQLite's own `PRAGMA optimize` analyses the tables for which this connection has planned queries.
#[test]
fn optimize_does_not_depend_on_what_was_planned_before() {
    let mut nodes = [false, true].map(|restart| {
        let mut node = Node::new();
        for sql in TABLES {
            node.run(sql);
        }
        node.run("SELECT count(*) FROM a JOIN b ON a.x = b.x WHERE a.y > 7");
        if restart {
            node.checkpoint();
            node.restart();
        }
        node.run("pragma main.Optimize(0xfffe)");
        node
    });
    let [warm, cold] = &mut nodes;
    assert_equal(warm, cold);
    assert_eq!(warm.value("SELECT count(*) FROM sqlite_stat1"), "2");
}

/// SQLite's own `PRAGMA optimize` is a read or a write, depending on what this connection has planned before. Its
/// answer would therefore differ between nodes too.
#[test]
fn the_answer_of_optimize_does_not_depend_on_earlier_plans() {
    let answers = [false, true].map(|restart| {
        let mut node = Node::new();
        for sql in TABLES.iter().chain(&["ANALYZE", "INSERT INTO b SELECT * FROM a", JOIN]) {
            node.run(sql);
        }
        if restart {
            node.checkpoint();
            node.restart();
        }
        // Compares the kind of the answer only: the counters belong to the connection.
        std::mem::discriminant(&node.apply(with_reads(request(&["PRAGMA optimize"]))).results[0])
    });
    assert_eq!(answers[0], answers[1]);
}

/// The description of the schema that the writer had in memory after the last entry.
#[derive(Default)]
struct Kept(Mutex<String>);

impl Kept {
    fn node() -> (Node, Arc<Self>) {
        let kept = Arc::new(Self::default());
        (Node::in_world(World { chaos: kept.clone(), ..os::world() }), kept)
    }

    fn get(&self) -> String {
        self.0.lock().unwrap().clone()
    }
}

impl Chaos for Kept {
    fn should_inject(&self, _: &'static str) -> bool {
        false
    }

    fn applied(&self, look: &Look<'_>) {
        *self.0.lock().unwrap() = rusqlite::describe_schema(look.connection);
    }
}

/// Describes the schema as a new connection reads it.
fn read_schema(node: &mut Node) -> String {
    node.inspect(|connection| {
        connection.execute_batch("SELECT 1 FROM sqlite_schema").unwrap();
        rusqlite::describe_schema(connection)
    })
}

/// Patterns of schema changes, many of which fail. `?` stands for an existing table or view, `!` for an existing index,
/// and `#` for one of a few names.
const CHANGES: &[&str] = &[
    "CREATE TABLE #(a, b); INSERT INTO # VALUES (1, 1), (1, 2)",
    "CREATE TABLE #(a UNIQUE, b); INSERT INTO # VALUES (1, 1), (2, 1)",
    "CREATE TABLE #(a INTEGER PRIMARY KEY AUTOINCREMENT, b REFERENCES ? ON DELETE CASCADE)",
    "CREATE TABLE #(a, b, PRIMARY KEY(a, a, b)) WITHOUT ROWID; INSERT INTO # VALUES (1, 1)",
    "CREATE TABLE # AS SELECT * FROM ?",
    "CREATE TABLE #_data(a)",
    "CREATE VIEW # AS SELECT * FROM ?",
    "CREATE VIRTUAL TABLE # USING fts5(a, b)",
    "CREATE VIRTUAL TABLE # USING fts4(content=?)",
    "CREATE VIRTUAL TABLE # USING rtree(id, a, b)",
    "CREATE INDEX i# ON ?(a)",
    "CREATE INDEX i# ON ?(b) WHERE a > 1",
    "CREATE UNIQUE INDEX i# ON ?(1 + 1)",
    "EXPLAIN CREATE INDEX i# ON ?(1 + 1)",
    "CREATE TRIGGER g# AFTER DELETE ON ? BEGIN DELETE FROM sqlite_stat1; END",
    "CREATE TRIGGER g# AFTER INSERT ON ? BEGIN SELECT 1; END",
    "DROP TABLE ?",
    "DROP TABLE #",
    "DROP VIEW #",
    "DROP INDEX !",
    "DROP TRIGGER g#",
    "ALTER TABLE ? RENAME TO #",
    "ALTER TABLE # RENAME TO old#; CREATE TABLE #(a, b)",
    "ALTER TABLE ? ADD COLUMN #",
    "ALTER TABLE ? ADD COLUMN # DEFAULT 0 CHECK (#)",
    "ALTER TABLE ? DROP COLUMN b",
    "ALTER TABLE ? RENAME COLUMN a TO #",
    "ALTER TABLE ? ALTER COLUMN b SET NOT NULL",
    "SELECT * FROM ?",
    "REINDEX ?",
    "PRAGMA table_list",
    "PRAGMA foreign_keys=1",
    "PRAGMA legacy_alter_table=1",
];

const STATISTICS: &[&str] = &[
    "ANALYZE",
    "ANALYZE",
    "ANALYZE ?",
    "PRAGMA optimize",
    "INSERT INTO sqlite_stat1 VALUES ('#', NULL, '7')",
    "INSERT INTO sqlite_stat1 VALUES ('first', 'i#', '7 1')",
    "UPDATE sqlite_stat1 SET tbl = upper(tbl)",
    "DROP TABLE sqlite_stat1",
    "DROP TABLE sqlite_stat4",
    "VACUUM",
];

/// The statements before and after a change.
const TRANSACTIONS: &[(&str, &str)] = &[
    ("BEGIN", "COMMIT"),
    ("BEGIN", "ROLLBACK"),
    ("SAVEPOINT s", "RELEASE s"),
    ("SAVEPOINT s", "ROLLBACK TO s; RELEASE s"),
    ("BEGIN; SAVEPOINT s", "ROLLBACK TO s; CREATE TABLE #(a, b); COMMIT"),
];

/// Does nothing, but counts as a change of the schema.
const FIRST: &str = "CREATE TABLE IF NOT EXISTS first(a, b)";

/// Returns a random one of the `patterns`, with its placeholders replaced by names.
fn change(node: &mut Node, random: &mut Random, patterns: &[&str]) -> String {
    let mut existing = |types: &str| {
        // The shadow tables `*_data` are left out: with an index on an expression of that table, FTS5 can recurse
        // without end.
        let usable = "name NOT GLOB 'sqlite_*' AND name NOT GLOB '*_data'";
        let names = format!("FROM sqlite_schema WHERE type IN ({types}) AND {usable}");
        let offset = format!("{} % max(1, (SELECT count(*) {names}))", random.below(1_000));
        identifier(&node.value(&format!("SELECT coalesce((SELECT name {names} LIMIT 1 OFFSET {offset}), 'none')")))
    };
    let table = existing("'table', 'view'");
    let index = existing("'index'");
    let name = format!("n{}", random.below(30));
    let fill = |character| match character {
        '?' => table.clone(),
        '!' => index.clone(),
        '#' => name.clone(),
        other => other.to_string(),
    };
    random.one(patterns).chars().map(fill).collect()
}

#[test]
fn after_random_changes_the_writer_has_the_schema_that_a_start_reads() {
    for seed in 0..12 {
        let mut generator = Generator::new(seed, 3_040_001);
        let mut random = Random::new(seed);
        let (mut node, kept) = Kept::node();
        let schema = generator.schema();
        let mut unused = schema.statements.iter().filter(|_| seed % 3 > 0);
        node.run(FIRST);
        for _ in 0..250 {
            let mut sqls: Vec<_> = (0..=random.below(3))
                .map(|_| match random.below(20) {
                    0 if seed % 2 == 0 => change(&mut node, &mut random, STATISTICS),
                    1..5 => unused.next().cloned().unwrap_or_else(|| generator.write(&schema)),
                    _ => change(&mut node, &mut random, CHANGES),
                })
                .collect();
            if random.percent(25) {
                let (before, after) = TRANSACTIONS[random.below(TRANSACTIONS.len() as u32) as usize];
                sqls.insert(0, before.into());
                sqls.push(change(&mut node, &mut random, &[after]));
            }
            sqls.insert(0, FIRST.into());
            if random.percent(5) {
                node.try_load(sqls.join("\n;").into_bytes(), LoadContent::Sql, None).unwrap();
            } else {
                node.apply(command(&sqls.iter().map(String::as_str).collect::<Vec<_>>(), random.percent(15)));
            }
            let kept = kept.get();
            let read = read_schema(&mut node);
            let difference = kept.lines().zip(read.lines()).find(|(kept, read)| kept != read);
            assert_eq!(difference, None, "seed {seed}: {sqls:?}");
            if random.percent(2) {
                node.checkpoint();
                node.restart();
            }
        }
    }
}

/// SQLite raises its estimate of a small table's row count while it prepares a CREATE INDEX.
#[test]
fn an_index_that_was_not_created_changes_no_estimate() {
    for change in ["CREATE UNIQUE INDEX u ON b(x)", "EXPLAIN CREATE INDEX u ON b(y)"] {
        let (mut node, kept) = Kept::node();
        node.apply(request(TABLES));
        node.run("ANALYZE");
        let before = kept.get();
        node.run(change);
        assert_eq!(kept.get(), before, "{change}");
    }
}

#[test]
fn statistics_that_a_trigger_deletes_during_a_drop_are_forgotten() {
    let (mut node, kept) = Kept::node();
    node.apply(request(TABLES));
    node.run(
        "PRAGMA foreign_keys=1; CREATE TABLE parent(id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1);
         CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
         CREATE TRIGGER g AFTER DELETE ON child BEGIN DELETE FROM sqlite_stat1; END; ANALYZE",
    );
    node.run("DROP TABLE parent");
    assert_eq!(node.value("SELECT count(*) FROM sqlite_stat1"), "0");
    assert_eq!(kept.get(), read_schema(&mut node));
}
