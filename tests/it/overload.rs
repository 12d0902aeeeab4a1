//! No client can stop the others: work is cancelled when its client leaves, long reads block neither checkpoints nor
//! backups, and cursors stream their rows.
//!
//! Source: `docs/guide/operations.md#overload`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use harness::cluster::Cluster;
use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::workbook::workbook;

const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/// Sends a request, and returns its connection. Dropping the connection makes the client hang up.
fn begin(node: &Node, path: &str, body: impl AsRef<[u8]>) -> TcpStream {
    let mut connection = node.connect();
    let body = body.as_ref();
    let head = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    connection.write_all(&[head.as_bytes(), body].concat()).unwrap();
    connection
}

fn steps(sqls: &[&str]) -> Value {
    json!({"steps": Vec::from_iter(sqls.iter().map(|sql| json!({"stmt": {"sql": sql}})))})
}

fn pipeline(baton: &Value, sqls: &[&str]) -> String {
    json!({"baton": baton, "requests": [{"type": "batch", "batch": steps(sqls)}]}).to_string()
}

fn readers_in_use(node: &Node) -> Value {
    node.status("store.sqlite3.conn_pool_stats.ro.in_use")
}

#[test]
fn work_ends_with_its_client() {
    let cluster = Cluster::form(2);
    let leader = &cluster.nodes[cluster.leader(0)];
    let follower = cluster.follower();
    leader.execute("CREATE TABLE t(v)");
    let endless = &format!("{NUMBERS} SELECT count(*) FROM n");
    let cases: String = (0..400_000).map(|number| format!("WHEN v = {number} THEN 1 ")).collect();
    let slow_to_prepare = &format!("SELECT CASE {cases} END FROM t");
    let far_apart = r#"<row r="1"><c r="A1"><v>1</v></c></row><row r="16000000"><c r="BXX16000000"><v>1</v></c></row>"#;
    for node in [leader, follower] {
        let baton = |sql| node.post("/v3/pipeline", pipeline(&Value::Null, &[sql])).json()["baton"].take();
        let requests: [(&str, Vec<u8>); 9] = [
            ("/db/query", json!([slow_to_prepare]).to_string().into()),
            ("/db/query", json!([endless]).to_string().into()),
            ("/db/request", json!(["SELECT 1", endless]).to_string().into()),
            ("/v3/cursor", json!({"batch": steps(&[endless])}).to_string().into()),
            // These may write, so they run in a task of their own.
            ("/v3/pipeline", pipeline(&baton("SELECT 1"), &[endless, "INSERT INTO t VALUES ('never')"]).into()),
            ("/v3/pipeline", pipeline(&baton("SELECT 1"), &["INSERT INTO t VALUES ('once')", endless]).into()),
            ("/v3/pipeline", pipeline(&baton("BEGIN"), &["INSERT INTO t VALUES ('undone')", endless, "COMMIT"]).into()),
            ("/db/open", format!("CREATE TABLE u AS {endless};").into()),
            ("/console/table", workbook(far_apart)),
        ];
        for (path, body) in requests {
            let worker = if path == "/console/table" { node } else { leader };
            let before = worker.processor_time();
            let connection = begin(node, path, body);
            eventually(&format!("{path} runs"), || worker.processor_time() > before + Duration::from_millis(200));
            drop(connection);
            eventually(&format!("{path} has ended"), || readers_in_use(worker) == 0 && worker.is_asleep());
        }
    }
    assert_eq!(leader.query("SELECT v FROM t"), [json!(["once"]), json!(["once"])]);
}

/// Each of these writes takes long. If they all entered the log at once, the next client would have to wait for all of
/// them.
#[test]
fn writes_whose_clients_have_left_leave_little_work_behind() {
    const CLIENTS: u64 = 100;
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let costly = format!("INSERT INTO t {NUMBERS} SELECT count(*) FROM (SELECT i FROM n LIMIT 2000000)");
    // Run cheap writes first, so that the node expects the next writes to be cheap too.
    (0..50).for_each(|_| node.execute("INSERT INTO t VALUES (0)"));
    let arrived = || get(&node, "/debug/vars").json()["http"]["execute_stmts_rx"].as_u64().unwrap();
    let before = arrived();
    let clients = Vec::from_iter((0..CLIENTS).map(|_| begin(&node, "/db/execute", json!([costly]).to_string())));
    eventually("all writes have arrived", || arrived() == before + CLIENTS);
    drop(clients);
    node.execute("INSERT INTO t VALUES (0)");
    let applied = node.query("SELECT count(*) FROM t WHERE v > 0")[0][0].as_u64().unwrap();
    assert!(applied < CLIENTS / 2, "{applied} abandoned writes were applied");
}

#[test]
fn reports_hold_back_neither_checkpoints_nor_backups() {
    let node = Node::started(&[]);
    node.execute(&format!("CREATE TABLE t AS {NUMBERS} SELECT randomblob(1000) AS v FROM n LIMIT 2000"));
    let mut reports = Vec::new();
    for count in 1..=2 {
        reports.push(begin(&node, "/db/query", r#"["SELECT count(*) FROM t a, t b, t c, t d WHERE a.v < d.v"]"#));
        eventually("the report runs", || readers_in_use(&node) == count);
        node.execute("UPDATE t SET v = randomblob(1000)");
        assert_eq!(get(&node, "/db/backup").status, 200);
        assert_eq!(node.status("store.sqlite3.wal_size"), 0);
    }
    assert_eq!(readers_in_use(&node), 2, "a report was ended");
}

#[test]
fn a_client_that_has_stopped_reading_gives_up_its_reader() {
    let node = Node::started(&["-db-max-ro-conns", "1"]);
    let stalled = begin(&node, "/db/query", json!([format!("{NUMBERS} SELECT i FROM n")]).to_string());
    // The first byte of the response proves that this read has the only reader.
    assert_eq!(stalled.peek(&mut [0]).unwrap(), 1);
    eventually("others can read", || node.post("/db/query", r#"["SELECT 1"]"#).status == 200);
    node.expect_log("ended a read whose client");
    // The response ends without its last chunk, so that the client can't mistake it for a complete response.
    let mut rest = Vec::new();
    let _ = (&stalled).read_to_end(&mut rest);
    assert!(rest.len() > 1000 && !rest.ends_with(b"\r\n0\r\n\r\n"));
}

#[test]
fn a_cursor_sends_rows_before_its_query_has_ended() {
    let cluster = Cluster::form(2);
    let batch = steps(&["CREATE TABLE t(v)", &format!("{NUMBERS} SELECT i FROM n")]);
    let connection = begin(cluster.follower(), "/v3/cursor", json!({"batch": batch}).to_string());
    assert!(BufReader::new(connection).lines().any(|line| line.unwrap().contains(r#""value":"100000""#)));
    eventually("the query has ended", || readers_in_use(&cluster.nodes[cluster.leader(0)]) == 0);
}

/// The rows before the write are buffered in a file, and the rows after it are streamed. The baton, which is sent
/// first, already reflects the write.
#[test]
fn a_long_cursor_has_all_entries_in_order() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let rows = &format!("{NUMBERS} SELECT i FROM n LIMIT 50000");
    let fails_late = &format!("{NUMBERS} SELECT iif(i <= 20000, i, abs(-9223372036854775807 - sign(i))) FROM n");
    let mut batch = steps(&[rows, "INSERT INTO t(rowid) VALUES (7)", rows, fails_late, "SELECT 1", "SELECT 1"]);
    batch["steps"][4]["condition"] = json!({"type": "ok", "step": 3});
    batch["steps"][5]["condition"] = json!({"type": "error", "step": 3});
    let text = node.post("/v3/cursor", json!({"batch": batch}).to_string()).text();
    let mut lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let baton = lines.next().unwrap()["baton"].take();
    let mut outline = Vec::new();
    let mut count = 0;
    for line in lines {
        match line["type"].as_str().unwrap() {
            "row" => {
                count += 1;
                assert_eq!(line["row"][0]["value"], count.to_string());
            }
            "step_begin" => outline.push(format!("begin {}", line["step"])),
            kind => outline.push(format!("{kind} after {}", std::mem::take(&mut count))),
        }
    }
    let want = "begin 0, step_end after 50000, begin 1, step_end after 0, begin 2, step_end after 50000, \
                begin 3, step_error after 20000, begin 5, step_end after 1";
    assert_eq!(outline.join(", "), want);
    let next = node.post("/v3/pipeline", pipeline(&baton, &["SELECT last_insert_rowid()"])).json();
    assert_eq!(next["results"][0]["response"]["result"]["step_results"][0]["rows"][0][0]["value"], "7");
}
