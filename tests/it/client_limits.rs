//! One client must not be able to harm the others: limits on memory, readers and the size of requests.

use std::io::{Read, Write};

use harness::node::Node;

/// Number of rows in a result that is too large for any buffer, so that it has to be streamed.
const ROWS: u64 = 2_000_000;

fn many() -> String {
    let sql = format!(
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {ROWS}) SELECT n, 'row ' || n AS t FROM n"
    );
    serde_json::json!([sql]).to_string()
}

/// Asks for many rows, and reads nothing but the first bytes of the answer.
fn stalled(node: &Node) -> std::net::TcpStream {
    let mut client = node.connect();
    let body = many();
    write!(client, "POST /db/query HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut start = [0; 15];
    client.read_exact(&mut start).unwrap();
    assert_eq!(&start, b"HTTP/1.1 200 OK");
    client
}

#[test]
fn a_client_that_stops_reading_hurts_nobody() {
    let node = Node::started(&["-db-max-ro-conns", "2"]);
    node.execute("CREATE TABLE t(a)");
    let first = stalled(&node);
    node.execute("INSERT INTO t VALUES(1)");
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1])]);

    let second = stalled(&node);
    let refused = node.post("/db/query", r#"["SELECT 1"]"#);
    assert_eq!((refused.status, refused.text().as_str()), (503, "too busy\n"));
    node.execute("INSERT INTO t VALUES(2)");
    assert_eq!(node.request("GET", "/status", &[], Vec::new()).status(), 200);

    drop((first, second));
    node.wait_until(|node| node.post("/db/query", r#"["SELECT 1"]"#).status == 200);
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1]), serde_json::json!([2])]);
}

#[test]
fn a_stop_does_not_wait_for_a_client_that_reads_nothing() {
    let mut node = Node::started(&[]);
    let _stalled = stalled(&node);
    node.stop();
}

#[test]
fn bodies_that_are_too_large_are_refused() {
    let node = Node::started(&[]);
    for path in ["/db/execute", "/db/query", "/db/request", "/db/sql", "/db/execute?queue"] {
        let mut client = node.connect();
        let length = (256 << 20) + 1;
        write!(client, "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n").unwrap();
        let mut start = [0; 12];
        client.read_exact(&mut start).unwrap();
        assert_eq!(&start, b"HTTP/1.1 413", "{path}");
    }
    // A request whose headers never end.
    let mut client = node.connect();
    let line = format!("X: {}\r\n", "x".repeat(8 << 10));
    let sent = write!(client, "GET / HTTP/1.1\r\n").and_then(|()| (0..1000).try_for_each(|_| write!(client, "{line}")));
    let mut answer = String::new();
    let read = client.read_to_string(&mut answer);
    assert!(sent.is_err() || read.is_err() || answer.starts_with("HTTP/1.1 431"), "{answer}");
    node.execute("CREATE TABLE t(a)");
}
