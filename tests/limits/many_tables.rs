//! A database with a table for each customer of an application.

use std::time::Duration;

use harness::node::Node;

/// Number of tables.
const TABLES: usize = 4_000;

/// A virtual table makes the node read the whole schema again. An ordinary change takes 0.4 of that time.
#[test]
#[ignore = "it measures time: `cargo xtask ci limits` runs it"]
fn a_schema_change_costs_little_with_many_tables() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    let table = |n| format!("CREATE TABLE customer_{n}(id INTEGER PRIMARY KEY, name TEXT, created TEXT);\n");
    let loaded = node.post("/db/load", (0..TABLES).map(table).collect::<String>());
    assert!(loaded.is_success() && !loaded.text().contains("error"), "{}", loaded.text());
    node.execute("INSERT INTO customer_7(name) VALUES(1)");
    let cost = |change: &str| {
        let before = node.processor_time();
        node.execute(change);
        node.execute("INSERT INTO customer_7(name) VALUES(1)");
        node.processor_time() - before
    };
    // They take turns, so that a busy machine slows both alike.
    let [mut ordinary, mut whole] = [Duration::ZERO; 2];
    for n in 0..30 {
        ordinary += cost(&format!("CREATE TABLE one_{n}(a)")) + cost(&format!("CREATE TABLE another_{n}(a)"));
        whole += cost("CREATE VIRTUAL TABLE words USING fts5vocab(texts, row)") + cost("DROP TABLE words");
    }
    assert!(ordinary < whole * 3 / 4, "ordinary changes take {ordinary:?}, and reading the schema {whole:?}");
}
