//! A database with a table for each customer of an application.

use std::time::Duration;

use harness::node::Node;

/// Number of tables.
const TABLES: usize = 15_000;

/// Maximum CPU time for a schema change and a write. A build without optimisation takes 115 ms. If the node reloaded
/// the whole schema each time, even an optimised build would take 450 ms.
const MOST: Duration = Duration::from_millis(300);

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_schema_change_costs_little_with_many_tables() {
    let node = Node::started(&[]);
    let table = |n| format!("CREATE TABLE customer_{n}(id INTEGER PRIMARY KEY, name TEXT, created TEXT);\n");
    // SQLite scans the schema for each new table, so on a busy machine one load would outlast the client's timeout.
    for tables in Vec::from_iter((0..TABLES).map(table)).chunks(1_000) {
        let loaded = node.post("/db/load", tables.concat());
        assert!(loaded.is_success() && !loaded.text().contains("error"), "{}", loaded.text());
    }
    node.execute("INSERT INTO customer_7(name) VALUES(1)");
    let before = node.processor_time();
    let changes = 20;
    for n in 0..changes {
        node.execute(&format!("CREATE TABLE another_{n}(a)"));
        node.execute("INSERT INTO customer_7(name) VALUES(1)");
    }
    let took = (node.processor_time() - before) / changes;
    assert!(took < MOST, "a change and a write take {took:?}");
}
