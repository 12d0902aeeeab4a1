//! Statements that drive SQLite's recursion to each of its limits, on the writer and on readers. Each statement must
//! get an answer without a stack overflow, also when a restart runs it again.

use harness::node::Node;
use serde_json::{Value, json};

/// Number of chained tables, and of nested levels: just below SQLite's limit of 1,000.
const CHAIN: usize = 990;

fn repeated(before: &str, middle: &str, after: &str, times: usize) -> String {
    format!("{}{middle}{}", before.repeat(times), after.repeat(times))
}

/// Executes all statements in one transaction.
#[track_caller]
fn set_up(node: &Node, statements: Vec<String>) {
    let answer = node.post("/db/execute?transaction", json!(statements).to_string());
    assert!(answer.is_success(), "{:.300}", answer.text());
}

/// Runs a statement. Returns its first value, or its error.
#[track_caller]
fn ask(node: &Node, path: &str, sql: &str) -> Value {
    let answer = node.post(path, json!([sql]).to_string()).json();
    let result = &answer["results"][0];
    result.get("error").unwrap_or(&result["values"][0][0]).clone()
}

#[test]
fn selects_at_every_limit_have_an_answer() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(x)");
    node.execute("INSERT INTO t VALUES (1)");
    node.execute("CREATE VIRTUAL TABLE f USING fts5(x)");
    node.execute("CREATE TABLE answers(x)");
    let view = |name: &str, n: usize, expression: &str| match n {
        0 => format!("CREATE VIEW {name}0 AS SELECT x FROM t"),
        n => format!("CREATE VIEW {name}{n} AS SELECT {}", expression.replace('?', &format!("{name}{}", n - 1))),
    };
    set_up(&node, (0..CHAIN).map(|n| view("plain", n, "x FROM ?")).collect());
    let deep = format!("(SELECT x FROM ?){} AS x", "+1".repeat(CHAIN));
    set_up(&node, (0..CHAIN).map(|n| view("deep", n, &deep)).collect());

    let a = "a".repeat(50_000);
    let ctes: String = (1..CHAIN / 2).map(|n| format!(", c{n} AS (SELECT x FROM c{})", n - 1)).collect();
    let too_deep = || json!("Expression tree is too large (maximum depth 1000)");
    let cases = [
        (format!("SELECT '{a}' LIKE '{}'", "%a".repeat(2_048)), json!(1)),
        (format!("SELECT '{a}' GLOB '{}'", "*a".repeat(2_048)), json!(1)),
        (format!("SELECT '{a}' LIKE '{}'", "%a".repeat(2_049)), json!("LIKE or GLOB pattern too complex")),
        (format!("SELECT 1{}", "+1".repeat(CHAIN)), json!(CHAIN + 1)),
        (format!("SELECT 1{}", "+1".repeat(1000)), too_deep()),
        (format!("SELECT {}", repeated("(", "1", ")", 2_400)), json!(1)),
        (format!("SELECT {}", repeated("(", "1", ")", 2_600)), json!("Recursion limit")),
        (format!("SELECT x FROM {}", repeated("(SELECT x FROM ", "t", ")", 400)), json!(1)),
        (format!("SELECT 2{}", " EXCEPT SELECT x FROM t".repeat(499)), json!(2)),
        (format!("SELECT 2{}", " EXCEPT SELECT x FROM t".repeat(500)), json!("too many terms in compound SELECT")),
        (format!("WITH c0 AS (SELECT x FROM t){ctes} SELECT x FROM c{}", CHAIN / 2 - 1), json!(1)),
        (format!("SELECT json_valid('{}')", repeated("[", "", "]", 1_000)), json!(1)),
        (format!("SELECT json_valid('{}')", repeated("[", "", "]", 1_000_000)), json!(0)),
        (
            format!("SELECT count(*) FROM f WHERE f MATCH '{}'", repeated("(", "a", ")", 100_000)),
            json!("fts5: parser stack overflow"),
        ),
        (format!("SELECT x FROM plain{}", CHAIN - 1), json!(1)),
        (format!("SELECT x FROM deep{}", CHAIN - 1), json!("VIEWs and/or subqueries nested too deep")),
    ];
    for (sql, want) in &cases {
        let start: String = sql.chars().take(80).collect();
        assert_eq!(ask(&node, "/db/query", sql), *want, "a reader: {start}");
        let inserted = ask(&node, "/db/execute", &format!("INSERT INTO answers {sql}"));
        let fails = want.is_string();
        assert_eq!(inserted, if fails { want.clone() } else { Value::Null }, "the writer: {start}");
    }
    let wanted = cases.iter().filter(|(_, want)| !want.is_string()).count();
    assert_eq!(node.query("SELECT count(*) FROM answers"), [json!([wanted])]);
    node.kill();
    node.start();
    assert_eq!(node.query("SELECT count(*) FROM answers"), [json!([wanted])]);
}

#[test]
fn writes_that_set_off_a_thousand_others_have_an_answer() {
    let mut node = Node::started(&[]);
    node.execute("PRAGMA foreign_keys=1");
    // Counted from the first table, the chain is ten levels deeper than SQLite's limit.
    let last = CHAIN + 20;
    set_up(&node, (0..=last).map(|n| format!("CREATE TABLE t{n}(x)")).collect());
    let trigger =
        |n| format!("CREATE TRIGGER g{n} AFTER INSERT ON t{n} BEGIN INSERT INTO t{} VALUES (new.x); END", n + 1);
    set_up(&node, (0..last).map(trigger).collect());
    let table = |n: usize| match n {
        0 => "CREATE TABLE k0(x INTEGER PRIMARY KEY)".to_string(),
        n => format!("CREATE TABLE k{n}(x INTEGER PRIMARY KEY REFERENCES k{} ON DELETE CASCADE)", n - 1),
    };
    set_up(&node, (0..=last).map(table).collect());
    set_up(&node, (0..=last).map(|n| format!("INSERT INTO k{n} VALUES (1)")).collect());

    for (sql, want) in [
        ("INSERT INTO t0 VALUES (1)", json!("triggers nested too deep")),
        ("INSERT INTO t30 VALUES (1)", Value::Null),
        ("DELETE FROM k0", json!("triggers nested too deep")),
        ("DELETE FROM k30", Value::Null),
    ] {
        assert_eq!(ask(&node, "/db/execute", sql), want, "{sql}");
        // Readers compile the statement too.
        let explained = ask(&node, "/db/query", &format!("EXPLAIN {sql}"));
        assert_eq!(explained, if want.is_null() { json!(0) } else { want }, "{sql}");
    }
    node.kill();
    node.start();
    let found = node.query(&format!("SELECT (SELECT count(*) FROM t{last}), (SELECT count(*) FROM k{last})"));
    assert_eq!(found, [json!([1, 0])]);
}
