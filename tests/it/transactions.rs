//! Transactions over Hrana (`docs/design/transactions.md`), against real nodes.

mod concurrent;
mod connection;
mod locks;
mod migrations;
mod ordinary_sql;
mod shop;

use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::node::{Node, try_post};
use harness::wait::eventually;
use serde_json::{Value, json};
use ureq::Agent;

/// A stream of statements, as a client's connection.
struct Stream {
    agent: Agent,
    url: String,
    baton: Value,
}

impl Stream {
    fn new(node: &Node) -> Self {
        Self { agent: node.agent(), url: node.url("/v3/pipeline"), baton: Value::Null }
    }

    /// Sends requests, and returns their results. Returns an error if the HTTP request as a whole fails.
    fn send(&mut self, requests: Value) -> Result<Vec<Value>, String> {
        let body = json!({"baton": self.baton, "requests": requests}).to_string();
        let answer = try_post(&self.agent, &self.url, body.as_bytes()).map_err(|error| error.to_string())?;
        if answer.status != 200 {
            return Err(answer.text());
        }
        let mut answer = answer.json();
        self.baton = answer["baton"].take();
        Ok(answer["results"].as_array().unwrap().clone())
    }

    /// Runs a statement. Returns its rows with their values, or its error.
    fn run(&mut self, sql: &str) -> Result<Vec<Vec<Value>>, String> {
        let result = self.send(json!([{"type": "execute", "stmt": {"sql": sql}}]))?.remove(0);
        if result["type"] == "error" {
            return Err(format!(
                "{}: {}",
                result["error"]["code"].as_str().unwrap(),
                result["error"]["message"].as_str().unwrap()
            ));
        }
        let rows = result["response"]["result"]["rows"].as_array().unwrap();
        let values = |row: &Value| row.as_array().unwrap().iter().map(|value| value["value"].clone()).collect();
        Ok(rows.iter().map(values).collect())
    }

    /// Runs a statement that must fail. Returns its code.
    fn code(&mut self, sql: &str) -> String {
        self.run(sql).expect_err(sql).split(':').next().unwrap().into()
    }

    fn script(&mut self, sql: &str) {
        let results = self.send(json!([{"type": "sequence", "sql": sql}])).unwrap();
        assert_eq!(results[0]["type"], "ok", "{sql}: {results:?}");
    }

    fn number(&mut self, sql: &str) -> Result<i64, String> {
        Ok(self.run(sql)?[0][0].as_str().unwrap().parse().unwrap())
    }
}

#[test]
fn what_follows_the_semicolon_hides_no_result() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let mut stream = Stream::new(&node);
    for begin in ["SELECT 1", "BEGIN"] {
        stream.run(begin).unwrap();
        for end in [";;", "; -- comment", ";\u{feff}"] {
            for sql in ["SELECT 7", "INSERT INTO t VALUES(7) RETURNING v"] {
                assert_eq!(stream.run(&format!("{sql}{end}")).unwrap(), [[json!("7")]], "{sql}{end}");
            }
        }
    }
}

#[test]
fn a_transaction_reads_decides_and_writes() {
    let node = Node::started(&["-fk"]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v UNIQUE)");
    node.execute("CREATE TABLE c(t REFERENCES t(id) DEFERRABLE INITIALLY DEFERRED)");
    let mut one = Stream::new(&node);
    let mut other = Stream::new(&node);

    one.run("BEGIN").unwrap();
    assert_eq!(one.run("INSERT INTO t(v) VALUES ('a') RETURNING id").unwrap(), [[json!("1")]]);
    assert_eq!(one.number("SELECT count(*) FROM t").unwrap(), 1);
    assert_eq!(other.number("SELECT count(*) FROM t").unwrap(), 0);
    assert!(one.run("INSERT INTO t(v) VALUES ('a')").unwrap_err().starts_with("SQLITE_CONSTRAINT: UNIQUE"));
    one.run("COMMIT").unwrap();
    assert_eq!(other.number("SELECT count(*) FROM t").unwrap(), 1);

    one.run("BEGIN IMMEDIATE").unwrap();
    one.run("DELETE FROM t").unwrap();
    one.run("ROLLBACK").unwrap();
    assert_eq!(one.number("SELECT count(*) FROM t").unwrap(), 1);

    // Both transactions read the same count and then change it, so only one of them can commit.
    for stream in [&mut one, &mut other] {
        stream.run("BEGIN").unwrap();
        let count = stream.number("SELECT count(*) FROM t").unwrap();
        stream.run(&format!("INSERT INTO t(v) VALUES ('{count} rows')")).unwrap();
    }
    one.run("COMMIT").unwrap();
    assert!(other.run("COMMIT").unwrap_err().starts_with("SQLITE_BUSY: conflict"));
    // Some clients send a ROLLBACK after a failed COMMIT, so one ROLLBACK succeeds.
    other.run("ROLLBACK").unwrap();
    assert!(other.run("ROLLBACK").is_err());
    assert_eq!(other.number("SELECT count(*) FROM t").unwrap(), 2);

    // After a COMMIT has failed on a deferred foreign key, the client can fix the violation and commit again.
    one.run("BEGIN").unwrap();
    one.run("INSERT INTO c VALUES (9)").unwrap();
    assert!(one.run("COMMIT").unwrap_err().starts_with("SQLITE_CONSTRAINT: FOREIGN KEY"));
    one.run("INSERT INTO t VALUES (9, 'i')").unwrap();
    one.run("COMMIT").unwrap();
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([3])]);
}

#[test]
fn two_transactions_that_take_the_first_row_conflict() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE queue AS SELECT 1 AS id, 1 AS place UNION SELECT 2, 2");
    let mut streams = [Stream::new(&node), Stream::new(&node)];
    for stream in &mut streams {
        stream.run("BEGIN").unwrap();
        let first = stream.number("SELECT id FROM queue ORDER BY place").unwrap();
        stream.run(&format!("UPDATE queue SET place = place + 10 WHERE id = {first}")).unwrap();
    }
    streams[0].run("COMMIT").unwrap();
    assert!(streams[1].run("COMMIT").unwrap_err().starts_with("SQLITE_BUSY: conflict"));
}

#[test]
fn a_real_argument_is_stored_exactly() {
    let node = Node::started(&[]);
    let reals: Vec<f64> = (1..100).map(|n| 1.0 / f64::from(n * 7)).collect();
    let select =
        |real| json!({"type": "execute", "stmt": {"sql": "SELECT ?", "args": [{"type": "float", "value": real}]}});
    let body = json!({"requests": reals.iter().map(select).collect::<Vec<_>>()});
    // The text is compared, so that the test doesn't depend on the parser that it checks.
    let answer = node.post("/v3/pipeline", body.to_string()).text();
    for real in reals {
        assert!(answer.contains(&format!(":{real}}}")), "{real}: {answer}");
    }
}

#[test]
fn the_whole_protocol() {
    let node = Node::started(&[]);
    assert_eq!(node.request("GET", "/v2", &[], Vec::new()).status(), 200);
    // This 404 makes clients that ask for protobuf fall back to JSON.
    assert_eq!(node.request("GET", "/v3-protobuf", &[], Vec::new()).status(), 404);
    let mut stream = Stream::new(&node);
    let mut send = |requests: Value| stream.send(requests).unwrap();
    let ok = |response: Value| json!({"type": "ok", "response": response});

    let results = send(json!([
        {"type": "sequence", "sql": "CREATE TABLE t(a INTEGER PRIMARY KEY, b REAL); CREATE TABLE u(x);"},
        {"type": "store_sql", "sql_id": 1, "sql": "INSERT INTO t(b) VALUES (:b)"},
        {"type": "execute", "stmt": {"sql_id": 1, "named_args": [{"name": "b", "value": {"type": "float", "value": 0.5}}]}},
        {"type": "execute", "stmt": {"sql": "SELECT a, b, NULL, x'ff' AS c, ?1 FROM t", "args": [{"type": "text", "value": "ü"}]}},
        {"type": "execute", "stmt": {"sql": "SELECT 1; SELECT 2"}},
        {"type": "get_autocommit"},
        {"type": "describe", "sql": "SELECT a FROM t WHERE b = :b"},
    ]));
    assert_eq!(results[0], ok(json!({"type": "sequence"})));
    assert_eq!(results[1], ok(json!({"type": "store_sql"})));
    let inserted = json!({"cols": [], "rows": [], "affected_row_count": 1, "last_insert_rowid": "1"});
    assert_eq!(results[2], ok(json!({"type": "execute", "result": inserted})));
    assert_eq!(
        results[3]["response"]["result"]["rows"],
        json!([[
            {"type": "integer", "value": "1"},
            {"type": "float", "value": 0.5},
            {"type": "null"},
            {"type": "blob", "base64": "/w"},
            {"type": "text", "value": "ü"},
        ]])
    );
    assert_eq!(results[3]["response"]["result"]["cols"][0], json!({"name": "a", "decltype": "INTEGER"}));
    assert_eq!(results[4]["error"]["code"], "SQL_MANY_STATEMENTS");
    assert_eq!(results[5], ok(json!({"type": "get_autocommit", "is_autocommit": true})));
    let described = &results[6]["response"]["result"];
    assert_eq!((&described["params"], &described["is_readonly"]), (&json!([{"name": ":b"}]), &json!(true)));

    // A batch with conditions runs a whole transaction in one request.
    let step = |sql: &str, condition: Value| json!({"stmt": {"sql": sql}, "condition": condition});
    let batch = |second: &str| {
        json!({"type": "batch", "batch": {"steps": [
            step("BEGIN", Value::Null),
            step("INSERT INTO u VALUES (1)", json!({"type": "ok", "step": 0})),
            step(second, json!({"type": "ok", "step": 1})),
            step("COMMIT", json!({"type": "ok", "step": 2})),
            step("ROLLBACK", json!({"type": "not", "cond": {"type": "ok", "step": 3}})),
        ]}})
    };
    for (second, ran, count) in [
        ("INSERT INTO u VALUES (2)", [true, true, true, true, false], 2),
        ("INSERT INTO nowhere VALUES (1)", [true, true, false, false, true], 2),
    ] {
        let results = send(json!([batch(second)]));
        let steps = results[0]["response"]["result"]["step_results"].as_array().unwrap().clone();
        assert_eq!(steps.iter().map(|step| !step.is_null()).collect::<Vec<_>>(), ran, "{results:?}");
        assert_eq!(node.query("SELECT count(*) FROM u"), [json!([count])]);
    }

    // Once a statement has rolled the transaction back, its remaining statements in the pipeline are refused, rather
    // than run on their own.
    let execute = |sql: &str| json!({"type": "execute", "stmt": {"sql": sql}});
    let results = send(json!([
        execute("BEGIN"),
        execute("INSERT OR ROLLBACK INTO t VALUES (1, 1)"),
        execute("INSERT INTO u VALUES (3)"),
        execute("COMMIT"),
        {"type": "close"},
    ]));
    let kinds: Vec<_> = results.iter().map(|result| result["type"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["ok", "error", "error", "error", "ok"]);
    assert_eq!(node.query("SELECT count(*) FROM u"), [json!([2])]);
    assert!(stream.baton.is_null());

    let cursor = r#"{"batch": {"steps": [{"stmt": {"sql": "SELECT x FROM u"}}]}}"#;
    let text = node.post("/v3/cursor", cursor).text();
    let kinds: Vec<_> =
        text.lines().skip(1).map(|line| serde_json::from_str::<Value>(line).unwrap()["type"].clone()).collect();
    assert_eq!(kinds, ["step_begin", "row", "row", "step_end"]);
}

/// An idle transaction doesn't occupy a reader connection, so it keeps nobody from reading.
#[test]
fn an_idle_transaction_takes_no_place() {
    let node = Node::started(&["-db-max-ro-conns", "1", "-write-lock-idle-timeout", "10ms"]);
    node.execute("CREATE TABLE t(v)");
    let mut streams: Vec<_> = (0..5).map(|_| Stream::new(&node)).collect();
    streams.iter_mut().for_each(|stream| drop(stream.run("BEGIN").unwrap()));
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([0])]);
    streams.iter_mut().for_each(|stream| drop(stream.run("INSERT INTO t VALUES (1)").unwrap()));
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([0])]);
    streams[0].run("COMMIT").unwrap();
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([1])]);
}

/// A client that didn't get the answer to its COMMIT can send the same request again.
#[test]
fn a_commit_that_is_sent_again_gets_the_same_answer() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let commit = json!([{"type": "execute", "stmt": {"sql": "COMMIT"}}, {"type": "close"}]);
    let count = || node.query("SELECT count(*) FROM t")[0][0].as_u64().unwrap();
    let begin = |sql: &str| {
        let mut stream = Stream::new(&node);
        stream.run("BEGIN").unwrap();
        stream.run(sql).unwrap();
        stream
    };
    let stream = begin("INSERT INTO t VALUES (1)");
    let body = json!({"baton": stream.baton, "requests": commit}).to_string();
    let first = node.post("/v3/pipeline", &body).text();
    assert!(first.contains(r#""type":"ok""#) && !first.contains("error"), "{first}");
    assert_eq!((node.post("/v3/pipeline", &body).text(), count()), (first, 1));
    // A different request with the same baton doesn't get the COMMIT's answer. It also must not be told that nothing
    // was written.
    for sql in ["SELECT 1", "INSERT INTO t VALUES (1)", "ROLLBACK"] {
        let mut other = Stream { baton: stream.baton.clone(), ..Stream::new(&node) };
        assert!(other.run(sql).unwrap_err().starts_with("ANSWER_LOST"), "{sql}");
        assert_eq!(other.number("SELECT count(*) FROM t"), Ok(1));
    }

    // This client closes its connection before the answer is there.
    let stream = begin("INSERT INTO t VALUES (2)");
    let body = json!({"baton": stream.baton, "requests": commit}).to_string();
    let head = format!("POST /v3/pipeline HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    node.connect().write_all(format!("{head}{body}").as_bytes()).unwrap();
    let answer = node.post("/v3/pipeline", &body).text();
    assert!(answer.contains(r#""type":"ok""#) && !answer.contains("error"), "{answer}");
    assert_eq!(count(), 2);

    // A repeated COMMIT that had a conflict gets the same conflict again.
    let mut one = begin("SELECT count(*) FROM t");
    let mut other = begin("SELECT count(*) FROM t");
    other.run("INSERT INTO t VALUES (3)").unwrap();
    one.run("INSERT INTO t VALUES (4)").unwrap();
    one.run("COMMIT").unwrap();
    let body = json!({"baton": other.baton, "requests": commit}).to_string();
    let answers = [0; 2].map(|_| node.post("/v3/pipeline", &body).text());
    assert!(answers[0].contains("conflict") && answers[0] == answers[1], "{answers:?}");
    assert_eq!(count(), 3);
}

/// The client can't know whether its first statement has run, so the transaction must not continue without that
/// statement.
#[test]
fn a_transaction_does_not_begin_again_after_a_lost_response() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let mut stream = Stream::new(&node);
    stream.run("BEGIN").unwrap();
    let old_baton = stream.baton.clone();
    stream.run("INSERT INTO t VALUES (1)").unwrap();
    stream.baton = old_baton;
    assert_eq!([stream.code("INSERT INTO t VALUES (2)"), stream.code("COMMIT")], ["SQLITE_BUSY"; 2]);
}

/// A client repeats its COMMIT after the node has restarted. The node no longer knows the outcome, so it must not claim
/// that nothing was written.
#[test]
fn a_commit_from_before_a_restart_is_not_denied() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    let mut stream = Stream::new(&node);
    stream.run("BEGIN").unwrap();
    stream.run("INSERT INTO t VALUES(1)").unwrap();
    let baton = stream.baton.clone();
    stream.run("COMMIT").unwrap();
    node.signal(libc::SIGTERM);
    node.wait();
    node.start();
    let error = Stream { baton, ..Stream::new(&node) }.run("COMMIT").unwrap_err();
    assert!(error.starts_with("OUTCOME_UNKNOWN"), "{error}");
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([1])]);
}

#[test]
fn permissions_within_a_transaction() {
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users.json");
    let user = |name: &str, permissions: &[&str]| json!({"username": name, "password": name, "perms": permissions});
    let all = json!({"username": "*", "perms": ["ready"]});
    let write = |permissions: &[&str]| {
        let users_now = json!([user("ann", permissions), user("bob", &["query"]), all]);
        std::fs::write(&users, users_now.to_string()).unwrap();
    };
    write(&["query", "execute"]);
    let mut node = Node::new(directory.path(), &["-auth", users.to_str().unwrap()]);
    node.start();
    let send = |name: &str, baton: &Value, sql: &str| {
        let key = format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{name}")));
        let requests = json!([{"type": "execute", "stmt": {"sql": sql}}]);
        let body = json!({"baton": baton, "requests": requests}).to_string().into_bytes();
        let headers = [("Authorization", key.as_str()), ("Content-Type", "application/json")];
        serde_json::from_slice::<Value>(node.request("POST", "/v3/pipeline", &headers, body).body()).unwrap()
    };
    let code = |answer: &Value| answer["results"][0]["error"]["code"].clone();
    assert_eq!(code(&send("ann", &Value::Null, "CREATE TABLE t(v)")), Value::Null);

    // A user can't continue another user's transaction.
    let begun = send("ann", &Value::Null, "BEGIN");
    assert_eq!(code(&send("bob", &begun["baton"], "DELETE FROM t")), "SQLITE_BUSY");
    let written = send("ann", &begun["baton"], "INSERT INTO t VALUES (1)");
    assert_eq!(code(&written), Value::Null);
    assert_eq!(code(&send("bob", &written["baton"], "SELECT 1")), "SQLITE_BUSY");

    // An EXPLAIN only reads, whatever it explains.
    let mut bob = send("bob", &Value::Null, "BEGIN");
    for explain in ["EXPLAIN DELETE FROM t", "EXPLAIN QUERY PLAN DELETE FROM t", "SELECT count(*) FROM t"] {
        bob = send("bob", &bob["baton"], explain);
        assert_eq!(bob["results"][0]["type"], "ok", "{explain}: {bob}");
    }
    assert_eq!(code(&send("bob", &bob["baton"], "DELETE FROM t")), "SQLITE_AUTH");
    assert_eq!(send("bob", &Value::Null, "EXPLAIN DELETE FROM t")["results"][0]["type"], "ok");

    // The permission is checked again when the transaction commits.
    write(&["query"]);
    eventually("the file is read again", || code(&send("ann", &Value::Null, "DELETE FROM t")) == "SQLITE_AUTH");
    assert_eq!(code(&send("ann", &written["baton"], "COMMIT")), "SQLITE_AUTH");
    let rows = &send("ann", &Value::Null, "SELECT count(*) FROM t")["results"][0]["response"]["result"]["rows"];
    assert_eq!(rows[0][0]["value"], "0");
}

#[test]
fn readers_and_transactions_plan_with_new_statistics() {
    const PLAN: &str = "EXPLAIN QUERY PLAN SELECT * FROM e WHERE customer = 7 AND state = 1";
    let node = Node::started(&[]);
    node.execute(
        "CREATE TABLE e(customer, state); CREATE INDEX by_customer ON e(customer); CREATE INDEX by_state ON e(state)",
    );
    let mut stream = Stream::new(&node);
    for (values, command, want) in [("7, i", "ANALYZE", "by_state"), ("i, 1", "ANALYZE e", "by_customer")] {
        let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)";
        node.execute(&format!("DELETE FROM e; {numbers} INSERT INTO e SELECT {values} FROM n"));
        node.execute(command);
        stream.run("BEGIN").unwrap();
        for plan in [node.query(PLAN)[0][3].clone(), stream.run(PLAN).unwrap()[0][3].clone()] {
            assert!(plan.as_str().unwrap().contains(want), "{plan}");
        }
        stream.run("COMMIT").unwrap();
    }
}
