//! A failed write leaves nothing behind on its connection. These tests use R-trees, for which SQLite's own rollback
//! leaves a read transaction open.

use harness::node::Node;
use serde_json::{Value, json};

#[test]
fn a_checkpoint_follows_a_failed_write_to_an_rtree() {
    let mut node = Node::started(&[]);
    node.execute("CREATE VIRTUAL TABLE r USING rtree(id, low, high)");
    for (sql, error) in
        [("UPDATE r SET low = 9", "rtree constraint failed"), ("DELETE FROM r WHERE json(id || 'x')", "malformed JSON")]
    {
        node.execute("INSERT INTO r(low, high) VALUES (2, 3)");
        let answer = node.post("/db/execute", json!([sql]).to_string()).text();
        assert!(answer.contains(error), "{answer}");
        assert_eq!(node.post("/snapshot", "").status, 200, "{}", node.log());
    }
    assert_eq!(node.query("SELECT count(*) FROM r WHERE low = 2"), [json!([2])]);
    node.stop();
}

/// The second transaction reuses the connection of the first.
#[test]
fn a_transaction_reads_current_rows_after_another_has_failed_on_an_rtree() {
    let node = Node::started(&[]);
    node.execute("CREATE VIRTUAL TABLE r USING rtree(id, low, high)");
    node.execute("INSERT INTO r VALUES (1, 2, 3)");
    node.execute("CREATE TABLE t AS SELECT 'old' AS v");
    let failed = last_result(&node, &["BEGIN IMMEDIATE", "SELECT v FROM t", "UPDATE OR ROLLBACK r SET low = 9"]);
    assert_eq!(failed["error"]["code"], "SQLITE_CONSTRAINT", "{failed}");

    node.execute("UPDATE t SET v = 'new'");
    let read = last_result(&node, &["BEGIN", "SELECT v FROM t"]);
    assert_eq!(read["response"]["result"]["rows"][0][0]["value"], "new", "{read}");
}

/// Runs the statements on a new stream, each in a request of its own. Returns the result of the last one.
fn last_result(node: &Node, statements: &[&str]) -> Value {
    let mut answer = Value::Null;
    for sql in statements {
        let request = json!({"baton": answer["baton"], "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        answer = node.post("/v3/pipeline", request.to_string()).json();
    }
    answer["results"][0].take()
}
