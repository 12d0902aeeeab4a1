//! A node keeps the statement of a read prepared, in case the same text comes again. The answer must still follow
//! the current schema.

use harness::node::Node;

#[test]
fn a_read_that_comes_again_sees_the_schema_as_it_is() {
    let node = Node::started(&[]);
    let steps = [
        ("CREATE TABLE t(a INTEGER)", r#"{"results":[{"columns":["a"],"types":["integer"]}]}"#),
        ("INSERT INTO t VALUES(1)", r#"{"results":[{"columns":["a"],"types":["integer"],"values":[[1]]}]}"#),
        (
            "ALTER TABLE t ADD COLUMN b TEXT DEFAULT 'x'",
            r#"{"results":[{"columns":["a","b"],"types":["integer","text"],"values":[[1,"x"]]}]}"#,
        ),
        (
            "ALTER TABLE t RENAME COLUMN a TO c",
            r#"{"results":[{"columns":["c","b"],"types":["integer","text"],"values":[[1,"x"]]}]}"#,
        ),
        (
            "DROP TABLE t",
            r#"{"results":[{"error":"no such table: t","error_v2":{"message":"no such table: t","sqlite":{"code":1,"extended_code":1}}}]}"#,
        ),
        ("CREATE VIEW t AS SELECT 7 AS n", r#"{"results":[{"columns":["n"],"types":["integer"],"values":[[7]]}]}"#),
    ];
    let read = "[\"SELECT * FROM t\"]";
    for (write, expected) in steps {
        let written = node.post("/db/execute", serde_json::json!([write]).to_string());
        assert!(!written.text().contains("error"), "{write}: {}", written.text());
        for level in ["none", "weak"] {
            assert_eq!(node.post(&format!("/db/query?level={level}"), read).text(), expected, "after {write}");
        }
    }
}

#[test]
fn a_read_that_comes_again_has_its_own_parameters() {
    let node = Node::started(&[]);
    let cases = [
        (r#"[["SELECT ? AS a", 1]]"#, r#"{"results":[{"columns":["a"],"types":["integer"],"values":[[1]]}]}"#),
        (r#"[["SELECT ? AS a", "x"]]"#, r#"{"results":[{"columns":["a"],"types":["text"],"values":[["x"]]}]}"#),
        (
            r#"["SELECT ? AS a"]"#,
            r#"{"results":[{"error":"not enough args to execute query: want 1 got 0","error_v2":{"message":"not enough args to execute query: want 1 got 0"}}]}"#,
        ),
        (r#"[["SELECT ? AS a", null]]"#, r#"{"results":[{"columns":["a"],"types":[""],"values":[[null]]}]}"#),
    ];
    for (body, expected) in cases {
        assert_eq!(node.post("/db/query?level=none", body).text(), expected, "{body}");
    }
}

/// SQLite answers pragmas and EXPLAIN from the schema that the connection has in memory, which may be stale. Migration
/// tools rely on these answers when they copy constraints.
#[test]
fn pragmas_and_explain_see_the_schema_as_it_is() {
    let node = Node::started(&[]);
    let table = |columns: &str| format!("CREATE TABLE t({columns})");
    for (columns, keys, plan) in [
        ("a, b", "[]", "SCAN t"),
        ("a UNIQUE, b REFERENCES p(id)", r#"["p"]"#, "SEARCH t USING COVERING INDEX sqlite_autoindex_t_1 (a=?)"),
        ("b REFERENCES q(id), a", r#"["q"]"#, "SCAN t"),
    ] {
        // This query makes a reader load the schema before it changes.
        node.query("SELECT count(*) FROM sqlite_schema");
        node.execute("DROP TABLE IF EXISTS t");
        node.execute(&table(columns));
        let found = node.query("PRAGMA foreign_key_list(t)");
        let found: Vec<_> = found.iter().map(|row| row[2].clone()).collect();
        assert_eq!(serde_json::json!(found).to_string(), keys, "{columns}");
        assert_eq!(node.query("EXPLAIN QUERY PLAN SELECT a FROM t WHERE a = 1")[0][3], plan, "{columns}");
    }
}
