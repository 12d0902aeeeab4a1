//! Each entry has a limit on the disk space that it may use. Every node counts that space in the same way, whatever its
//! page cache holds.

use rqlite::db::command::{Command, Limits};

use crate::node::{Node, command, request, show};

const FULL: &str = "database or disk is full";

/// Applies the same commands to two nodes with different histories, one of which has just restarted. A binary search
/// moves the limit towards the smallest value that is enough. At each value, both nodes must refuse the same
/// statements.
#[track_caller]
fn check(make: impl Fn() -> Command) {
    let mut nodes = [Node::new(), Node::with_cache(-8192)];
    let rows = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 12000)";
    for node in &mut nodes {
        node.run("CREATE TABLE t(id INTEGER PRIMARY KEY, k, b)");
        node.run("CREATE INDEX i ON t(k)");
        node.run(&format!("INSERT INTO t(k, b) {rows} SELECT random(), zeroblob(1000) FROM n"));
    }
    nodes[1].checkpoint();
    nodes[1].restart();

    // A limit that is too low, and one that is high enough.
    let mut low = 1_u64 << 20;
    let mut high = 256_u64 << 20;
    while high - low > 2048 {
        let growth_bytes = (low + high) / 2;
        // Each command has a different seed, so that every page really changes: SQLite doesn't write a page whose
        // content stays the same.
        let seed = growth_bytes.to_le_bytes().to_vec().into();
        let bounded = Command { limits: Some(Limits { growth_bytes, ..Limits::default() }), seed, ..make() };
        // Compares which statements were refused. The counters in the answers may differ: as in rqlite, they depend on
        // what the connection did before.
        let refused = nodes.each_mut().map(|node| {
            let answer = show(&node.apply(bounded.clone()));
            answer.split("; ").map(|result| result.contains(FULL)).collect::<Vec<_>>()
        });
        assert_eq!(refused[0], refused[1], "with {growth_bytes} bytes");
        if refused[0].contains(&true) { low = growth_bytes } else { high = growth_bytes }
    }
    assert!(low > 8 << 20 && high < 200 << 20, "{low}");
    let [first, second] = &mut nodes;
    assert!(first.file() == second.file(), "the database files differ");
}

const SHUFFLE: &str = "UPDATE t SET k = random()";

#[test]
fn a_statement_ends_at_the_same_page_everywhere() {
    check(|| request(&[SHUFFLE]));
}

#[test]
fn statements_that_share_a_transaction_end_at_the_same_page_everywhere() {
    check(|| request(&[SHUFFLE, "DELETE FROM t WHERE id = -1", SHUFFLE]));
    check(|| command(&[SHUFFLE, SHUFFLE], true));
}

#[test]
fn a_vacuum_counts_its_temporary_file() {
    check(|| request(&["VACUUM"]));
}
