//! Every route stays within the memory limit, at its largest allowed input and just above it.
//!
//! Each route has a row in [`inputs`], which says how its requests can become large. The test
//! `each_route_has_its_largest_inputs` fails for a new route until it has such a row.

use std::io::{self, BufRead, BufReader, Write};
use std::thread;

use harness::node::Node;
use rqlite::http::routes::ROUTES;
use serde_json::json;

use crate::workbook::workbook;

/// The memory of a small container.
const LIMIT: usize = 128 << 20;

/// More than the node may hold.
const TOO_MUCH: usize = LIMIT + (32 << 20);

/// A query whose result is larger than the memory, in rows of 1,000 bytes.
const ALL_ROWS: &str = "SELECT hex(b) FROM filler";

/// A write that returns 60 MB.
const RETURNING: &str = "UPDATE filler SET b = b WHERE rowid <= 30000 RETURNING hex(b)";

/// How the requests of a route become large.
#[derive(Clone, Copy)]
enum Input {
    /// A GET, with these parameters and with the longest URL. The database is larger than the memory.
    Get(&'static str),
    /// A body that the node holds in memory, given as its beginning, an item that is repeated, and its end. The test
    /// searches for the size at which the node begins to refuse it.
    Held(&'static str, &'static str, &'static str),
    /// A POST with these parameters and this body. Either the body itself, or the data that it makes the node process,
    /// is larger than the memory.
    Post(&'static str, fn(&Node) -> Vec<u8>),
}

fn inputs(path: &str) -> Option<Vec<Input>> {
    use Input::{Get, Held, Post};
    let statements = |sql| {
        [
            Held("[", sql, r#""SELECT 1"]"#),
            Held(r#"[["SELECT ?",""#, "x", r#""]]"#),
            Held(r#"["SELECT 1 FROM t WHERE a IN ("#, "1,", r#"1)"]"#),
        ]
    };
    let all_rows: fn(&Node) -> Vec<u8> = |_| json!([ALL_ROWS]).to_string().into();
    let batch_of_all_rows: fn(&Node) -> Vec<u8> = |_| {
        let steps = [ALL_ROWS, "DELETE FROM t", ALL_ROWS, "BEGIN", ALL_ROWS].map(|sql| json!({"stmt": {"sql": sql}}));
        json!({"batch": {"steps": steps}}).to_string().into()
    };
    let batches = [
        Held(
            r#"{"batch":{"steps":[{"stmt":{"sql":"BEGIN"}},"#,
            r#"{"stmt":{"sql":"INSERT INTO t VALUES(?)","args":[{"type":"integer","value":"1"}]}},"#,
            r#"{"stmt":{"sql":"COMMIT"}}]}}"#,
        ),
        Held(r#"{"batch":{"steps":[{"stmt":{"sql":"SELECT ?","args":[{"type":"text","value":""#, "x", r#""}]}}]}}"#),
        Held(r#"{"batch":{"steps":["#, r#"{"stmt":{}},"#, r#"{"stmt":{}}]}}"#),
        Post("", batch_of_all_rows),
        Post("", |_| json!({"batch": {"steps": [{"stmt": {"sql": RETURNING}}]}}).to_string().into()),
    ];
    let database = Post("", |node| node.request("GET", "/db/backup", &[], Vec::new()).into_body());
    let text = Post("", |_| {
        let insert = format!("INSERT INTO u VALUES('{}');\n", "x".repeat(1000));
        repeated("CREATE TABLE u(a);", &insert, "", TOO_MUCH)
    });
    let list_of_numbers = Held(r#"{"id":["#, "0,", "0]}");
    Some(match path {
        "/db/execute" | "/db/execute/queued" => statements(r#""INSERT INTO t VALUES(1)","#).into(),
        "/db/query" | "/db/query/past" => {
            let wide_row =
                Post("", |_| json!([format!("SELECT {}1", "zeroblob(1000000), ".repeat(300))]).to_string().into());
            [&statements(r#""SELECT 1","#)[..], &[Post("", all_rows), wide_row]].concat()
        }
        "/db/request" | "/db/request/past" => {
            let with_write = Post("", |_| json!(["DELETE FROM t", ALL_ROWS]).to_string().into());
            [&statements(r#""SELECT 1","#)[..], &[Post("", all_rows), with_write]].concat()
        }
        "/db/sql" => [&statements(r#""x","#)[..], &[Held(r#"["SELECT '"#, "<", r#"'"]"#)]].concat(),
        "/v1/execute" => vec![
            Held(r#"{"stmt":{"sql":"SELECT 1","args":["#, r#"{"type":"null"},"#, r#"{"type":"null"}]}}"#),
            Held(r#"{"stmt":{"sql":"INSERT INTO t VALUES(?)","args":[{"type":"text","value":""#, "x", r#""}]}}"#),
            Held(r#"{"stmt":{"sql":"INSERT INTO t VALUES "#, "('a'),", r#"(1)"}}"#),
            Held(r#"{"stmt":{"sql":"INSERT INTO t VALUES "#, "(abs(1)),", r#"(1)"}}"#),
            Post("", |_| json!({"stmt": {"sql": ALL_ROWS}}).to_string().into()),
        ],
        "/v0" => vec![
            Held(r#"{"statements":["#, r#""INSERT INTO t VALUES(1)","#, r#""SELECT 1"]}"#),
            Held(r#"{"statements":[{"q":"SELECT 1","params":["#, "0,", "0]}]}"),
            Held(r#"{"statements":[{"q":"SELECT 1","params":{"#, r#""a":0,"#, r#""a":0}}]}"#),
            Post("", |_| json!({"statements": [ALL_ROWS]}).to_string().into()),
        ],
        "/v1/batch" | "/v3/cursor" => batches.into(),
        "/v3/pipeline" => vec![
            Held(r#"{"requests":["#, r#"{"type":"close"},"#, r#"{"type":"close"}]}"#),
            Held(r#"{"requests":["#, r#"{"type":"execute","stmt":{}},"#, r#"{"type":"close"}]}"#),
            Held(r#"{"requests":[{"type":"sequence","sql":"BEGIN;"#, "INSERT INTO t VALUES(1);", r#"COMMIT"}]}"#),
            Held(
                r#"{"requests":[{"type":"batch","batch":{"steps":[{"stmt":{},"condition":{"type":"or","conds":["#,
                r#"{"type":"ok","step":0},"#,
                r#"{"type":"is_autocommit"}]}}]}}]}"#,
            ),
        ],
        "/db/load" | "/db/open" => vec![database, text],
        "/boot" => vec![database],
        "/console/table" => vec![
            Post("?table=u", |_| repeated("a,b\n", &format!("1,{}\n", "x".repeat(1000)), "", TOO_MUCH)),
            Post("", |_| repeated("a,b\n1,", "x", "", TOO_MUCH)),
            Post("", |_| repeated(r#"[{"a":["#, "0,", "0]}]", 1 << 20)),
            Post("", |_| with_long_cell(20 << 20)),
            Post("", |_| with_long_cell(1 << 20)),
        ],
        "/db/backup" => vec![Get(""), Get("fmt=sql&"), Get("compress&"), Get("vacuum&")],
        "/db/backup/past" | "/db/compare" | "/db/log" => vec![Get("")],
        "/db/restore" => vec![list_of_numbers, Post("", |_| Vec::new())],
        "/auto-backup" | "/recovery-points" | "/snapshot" | "/reap" | "/attest" | "/remove" | "/leader" => {
            vec![list_of_numbers]
        }
        "/db/optimize" | "/promote" | "/demote" | "/wal_log.ReplicationLog/Hello" => vec![list_of_numbers],
        "/" | "/backups" | "/console" | "/console/" | "/debug/pprof" | "/debug/vars" | "/info" | "/licenses"
        | "/metrics" | "/metrics/hour" | "/metrics/metadata" | "/metrics/samples" | "/nodes" | "/openapi.json"
        | "/readyz" | "/status" | "/v3" | "/version" => {
            vec![Get("")]
        }
        _ => return None,
    })
}

fn paths() -> impl Iterator<Item = &'static str> {
    ROUTES.iter().flat_map(|route| route.with_variant()).map(|route| route.path)
}

fn repeated(first: &str, item: &str, last: &str, bytes: usize) -> Vec<u8> {
    [first, &item.repeat(bytes / item.len()), last].concat().into()
}

fn with_long_cell(bytes: usize) -> Vec<u8> {
    let row = |text: &str| format!(r#"<row><c t="inlineStr"><is><t>{text}</t></is></c></row>"#);
    workbook(&(row("a") + &row(&"x".repeat(bytes))))
}

/// Sends a request, reads the whole response, and returns its status. The node may answer before it has the whole body.
fn send(node: &Node, method: &str, target: &str, body: &[u8]) -> u16 {
    let connection = node.connect();
    connection.set_read_timeout(None).unwrap();
    let head = format!(
        "{method} {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    thread::scope(|scope| {
        scope.spawn(|| (&connection).write_all(head.as_bytes()).and_then(|()| (&connection).write_all(body)));
        let mut response = BufReader::new(&connection);
        let mut line = String::new();
        response.read_line(&mut line).unwrap();
        // A node that has refused the body may reset the connection.
        let _ = io::copy(&mut response, &mut io::sink());
        line.split(' ').nth(1).unwrap_or_else(|| panic!("no response to {target}: {}", node.log())).parse().unwrap()
    })
}

/// Sends the largest requests of this kind to a new node. Returns what it has answered, and its peak memory.
fn measure(path: &str, input: Input) -> (String, usize) {
    let node = Node::started(&["-mem-limit", &LIMIT.to_string()]);
    node.execute("CREATE TABLE t(a)");
    let is_large_body = matches!(input, Input::Held(..)) || path == "/console/table";
    let has_data = !is_large_body
        && (path.starts_with("/db/")
            || path.starts_with("/v") && !["/v3", "/version"].contains(&path)
            || path == "/boot");
    let rows = if has_data { TOO_MUCH / 1000 } else { 1 };
    node.execute(&format!(
        "CREATE TABLE filler AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows}) \
         SELECT randomblob(1000) AS b FROM n"
    ));
    let at = format!("at=recent/{}&", node.status("store.fsm_index"));
    node.execute("INSERT INTO t VALUES(0)");
    let target = match path {
        "/db/execute/queued" => "/db/execute?queue&wait&".into(),
        "/v0" => "/?".into(),
        "/db/compare" | "/db/restore" => format!("{path}?{at}"),
        _ => path.strip_suffix("/past").map_or(format!("{path}?"), |path| format!("{path}?{at}")),
    };
    let method = if path == "/remove" { "DELETE" } else { "POST" };
    let answers = match input {
        Input::Get(parameters) => {
            let padding = "x=1&".repeat(16_000);
            let status = |padding| send(&node, "GET", &format!("{target}{parameters}{padding}"), b"");
            format!("{}, {} with a long URL", status(""), status(&padding))
        }
        Input::Post(parameters, body) => {
            send(&node, method, &format!("{target}{}", parameters.trim_start_matches('?')), &body(&node)).to_string()
        }
        Input::Held(first, item, last) => {
            let mut allowed = 1 << 10;
            let mut refused = TOO_MUCH;
            let mut status = None;
            while refused - allowed > allowed / 8 {
                let size = (allowed * refused).isqrt();
                match send(&node, method, &target, &repeated(first, item, last, size)) {
                    413 => refused = size,
                    other => {
                        allowed = size;
                        status = Some(other);
                    }
                }
            }
            format!("{status:?} at {} KiB, 413 at {} KiB", allowed >> 10, refused >> 10)
        }
    };
    node.execute("INSERT INTO t VALUES(0)");
    (answers, node.peak_memory() as usize)
}

#[test]
fn each_route_has_its_largest_inputs() {
    assert_eq!(Vec::from_iter(paths().filter(|path| inputs(path).is_none())), [""; 0]);
}

#[test]
#[ignore = "takes minutes: `cargo xtask ci limits` runs it"]
fn each_route_stays_within_the_memory_limit() {
    let only = std::env::var("ROUTE").ok();
    let mut exceeded = Vec::new();
    for path in paths().filter(|path| only.as_ref().is_none_or(|only| only.split(',').any(|only| only == *path))) {
        for (number, input) in inputs(path).unwrap().into_iter().enumerate() {
            let (answers, peak) = measure(path, input);
            let line = format!("{path}, input {number}: {} MiB; {answers}", peak >> 20);
            println!("{line}");
            exceeded.extend((peak > LIMIT).then_some(line));
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}
