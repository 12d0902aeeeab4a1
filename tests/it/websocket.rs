//! Hrana over WebSocket, against real nodes.

use std::io::{Read, Write};
use std::net::TcpStream;

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::cluster::Cluster;
use harness::node::Node;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Error, HandshakeError, Message, WebSocket};

struct Client {
    socket: WebSocket<TcpStream>,
    request_id: i32,
}

impl Client {
    /// Returns a client and its subprotocol, or the status with which the handshake was refused.
    fn connect(node: &Node, headers: &[(&'static str, &str)]) -> Result<(Self, String), u16> {
        let mut request = format!("ws://{}/", node.http()).into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        match tungstenite::client(request, node.connect()) {
            Ok((socket, response)) => {
                let protocol = response.headers().get("sec-websocket-protocol").map(|name| name.to_str().unwrap());
                Ok((Self { socket, request_id: 0 }, protocol.unwrap_or_default().into()))
            }
            Err(HandshakeError::Failure(Error::Http(response))) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }

    fn new(node: &Node) -> Self {
        Self::connect(node, &[("sec-websocket-protocol", "hrana3")]).unwrap().0
    }

    /// Returns a client that has the streams 1 and 2.
    fn ready(node: &Node) -> Self {
        let mut client = Self::new(node);
        assert_eq!(client.hello(None), "hello_ok");
        client.ok(json!({"type": "open_stream", "stream_id": 1}));
        client.ok(json!({"type": "open_stream", "stream_id": 2}));
        client
    }

    fn hello(&mut self, credentials: Option<&str>) -> Value {
        let jwt = credentials.map(|credentials| BASE64_STANDARD.encode(credentials));
        self.socket.send(Message::text(json!({"type": "hello", "jwt": jwt}).to_string())).unwrap();
        self.receive()["type"].take()
    }

    fn send(&mut self, request: Value) -> i32 {
        self.request_id += 1;
        let message = json!({"type": "request", "request_id": self.request_id, "request": request});
        self.socket.send(Message::text(message.to_string())).unwrap();
        self.request_id
    }

    fn receive(&mut self) -> Value {
        serde_json::from_str(self.socket.read().unwrap().to_text().unwrap()).unwrap()
    }

    fn ask(&mut self, request: Value) -> Value {
        let id = self.send(request);
        let message = self.receive();
        assert_eq!(message["request_id"], id, "{message}");
        message
    }

    #[track_caller]
    fn ok(&mut self, request: Value) -> Value {
        let kind = request["type"].clone();
        let mut message = self.ask(request);
        assert_eq!(message["response"]["type"], kind, "{message}");
        message["response"].take()
    }

    fn code(&mut self, request: Value) -> Value {
        self.ask(request)["error"]["code"].take()
    }

    /// Runs a statement, and returns its first value.
    #[track_caller]
    fn run(&mut self, stream: i32, sql: &str) -> Value {
        self.ok(execute(stream, sql))["result"]["rows"][0][0]["value"].clone()
    }

    fn close_code(&mut self) -> u16 {
        match self.socket.read().unwrap() {
            Message::Close(Some(frame)) => frame.code.into(),
            other => panic!("{other:?}"),
        }
    }
}

fn execute(stream: i32, sql: &str) -> Value {
    json!({"type": "execute", "stream_id": stream, "stmt": {"sql": sql}})
}

#[test]
fn the_handshake_picks_a_protocol_and_refuses_other_sites() {
    let node = Node::started(&[]);
    let connect = |name, value: &str| Client::connect(&node, &[(name, value)]).map(|(_, protocol)| protocol);
    let offer = |protocols| connect("sec-websocket-protocol", protocols);
    assert_eq!(offer("hrana3-protobuf, hrana2, hrana3"), Ok("hrana3".into()));
    assert_eq!(offer("hrana1"), Ok("hrana1".into()));
    assert_eq!(offer("hrana3-protobuf"), Err(400));
    assert_eq!(connect("origin", &node.url("")), Ok(String::new()));
    assert_eq!(connect("origin", "http://other.example"), Err(403));

    let exchange = |request: &str| {
        let mut stream = node.connect();
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        String::from_utf8_lossy(&response).into_owned()
    };
    assert!(exchange("GET / HTTP/1.1\r\nConnection: close\r\nUpgrade: h2c\r\n\r\n").starts_with("HTTP/1.1 302"));
    assert_eq!(exchange("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), "", "HTTP/2 needs TLS");
}

#[test]
fn streams_share_texts_and_cursors_return_their_entries_in_parts() {
    let node = Node::started(&[]);
    let mut client = Client::ready(&node);
    client.ok(json!({"type": "sequence", "stream_id": 1, "sql": "CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)"}));
    client.ok(json!({"type": "store_sql", "sql_id": 7, "sql": "SELECT v, ? FROM t"}));
    let large = "ü".repeat(300_000);
    let stmt = json!({"sql_id": 7, "args": [{"type": "text", "value": large}]});
    for stream in [1, 2] {
        let response = client.ok(json!({"type": "execute", "stream_id": stream, "stmt": stmt}));
        assert_eq!(response["result"]["rows"][1][1]["value"], large);
    }
    assert_eq!(client.ok(json!({"type": "describe", "stream_id": 2, "sql_id": 7}))["result"]["is_readonly"], true);

    let batch = json!({"steps": [{"stmt": {"sql_id": 7, "args": [{"type": "null"}]}}]});
    client.ok(json!({"type": "open_cursor", "stream_id": 1, "cursor_id": 5, "batch": batch}));
    let fetch = json!({"type": "fetch_cursor", "cursor_id": 5, "max_count": 3});
    for (count, done) in [(3, false), (1, true), (0, true)] {
        let response = client.ok(fetch.clone());
        assert_eq!(response["entries"].as_array().unwrap().len(), count);
        assert_eq!(response["done"], done);
    }
    client.ok(json!({"type": "close_cursor", "cursor_id": 5}));
    assert_eq!(client.code(fetch), "CURSOR_CLOSED");

    client.ok(json!({"type": "close_sql", "sql_id": 7}));
    assert_eq!(client.code(json!({"type": "batch", "stream_id": 1, "batch": batch})), "SQL_NOT_FOUND");
    assert_eq!(client.code(execute(1, "SELECT * FROM missing")), "SQLITE_ERROR");
    assert_eq!(client.code(execute(3, "SELECT 1")), "STREAM_CLOSED");
    let refused = (3..=257).map(|id| client.code(json!({"type": "open_stream", "stream_id": id})));
    assert_eq!(refused.filter(|code| code == "TOO_MANY_STREAMS").count(), 1);
}

#[test]
fn a_cursor_reads_only_as_far_as_its_client_fetches() {
    let node = Node::started(&[]);
    let mut client = Client::ready(&node);
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
    client.ok(
        json!({"type": "open_cursor", "stream_id": 1, "cursor_id": 1, "batch": {"steps": [{"stmt": {"sql": sql}}]}}),
    );
    for fetched in 1..=50 {
        let response = client.ok(json!({"type": "fetch_cursor", "cursor_id": 1, "max_count": 1000}));
        // The first entry begins the step.
        assert_eq!(response["entries"][999]["row"][0]["value"], (1000 * fetched - 1).to_string());
        assert_eq!(response["done"], false);
    }
    let readers_in_use = || node.status("store.sqlite3.conn_pool_stats.ro.in_use");
    assert_eq!(readers_in_use(), 1);
    client.ok(json!({"type": "close_cursor", "cursor_id": 1}));
    harness::wait::eventually("the query has ended", || readers_in_use() == 0);
}

#[test]
fn a_stream_that_waits_for_the_lock_blocks_no_other() {
    let cluster = Cluster::form(2);
    let mut client = Client::ready(cluster.follower());
    client.run(1, "CREATE TABLE t(v)");
    client.run(2, "PRAGMA busy_timeout = 600000");
    client.run(1, "BEGIN IMMEDIATE");
    for (stream, sql) in [(2, "INSERT INTO t VALUES (2)"), (1, "INSERT INTO t VALUES (1)"), (1, "COMMIT")] {
        client.send(execute(stream, sql));
    }
    for _ in 0..3 {
        assert_eq!(client.receive()["type"], "response_ok");
    }
    assert_eq!(client.run(2, "SELECT count(*) FROM t"), "2");
}

#[test]
fn a_socket_that_ends_rolls_back_its_transactions() {
    let node = Node::started(&[]);
    let mut other = Client::ready(&node);
    other.run(1, "CREATE TABLE t(v)");
    let mut client = Client::ready(&node);
    client.run(1, "BEGIN IMMEDIATE");
    client.run(1, "INSERT INTO t VALUES (1)");
    assert_eq!(client.ok(json!({"type": "get_autocommit", "stream_id": 1}))["is_autocommit"], false);
    drop(client);
    other.run(1, "BEGIN IMMEDIATE");
    assert_eq!(other.run(1, "SELECT count(*) FROM t"), "0");
}

#[test]
fn a_request_that_reaches_no_leader_may_be_sent_again() {
    let mut cluster = Cluster::form(2);
    let leader = cluster.leader(0);
    let mut client = Client::ready(&cluster.nodes[1 - leader]);
    client.run(1, "CREATE TABLE t(v)");
    cluster.nodes[leader].kill();
    // The first request may still be sent on a connection to the dead leader.
    let codes = [(); 2].map(|()| client.code(execute(1, "INSERT INTO t VALUES (1)")));
    assert!(codes[0] == "SQLITE_BUSY" || codes[0] == "OUTCOME_UNKNOWN", "{codes:?}");
    assert_eq!(codes[1], "SQLITE_BUSY");
}

#[test]
fn the_hello_names_the_user() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("users.json");
    let users = json!([
        {"username": "ann", "password": "a", "perms": ["query", "execute"]},
        {"username": "bob", "password": "b", "perms": ["query"]},
        {"username": "*", "perms": ["ready"]},
    ]);
    std::fs::write(&path, users.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-auth", path.to_str().unwrap()]);
    node.start();
    let mut client = Client::new(&node);
    assert_eq!(client.hello(Some("bob:b")), "hello_ok");
    client.ok(json!({"type": "open_stream", "stream_id": 1}));
    assert_eq!(client.code(execute(1, "CREATE TABLE t(v)")), "SQLITE_AUTH");
    assert_eq!(client.hello(Some("ann:a")), "hello_ok");
    client.run(1, "CREATE TABLE t(v)");
    for (mut client, credentials) in [(client, Some("ann:b")), (Client::new(&node), None)] {
        assert_eq!(client.hello(credentials), "hello_error");
        assert_eq!(client.close_code(), 1008);
    }
}

#[test]
fn violations_and_a_shutdown_close_the_socket_with_a_code() {
    let mut node = Node::started(&[]);
    let request =
        |request: Value| Message::text(json!({"type": "request", "request_id": 1, "request": request}).to_string());
    for (message, code) in [
        (Message::text("{"), 1002),
        (Message::binary(b"{}".to_vec()), 1003),
        (request(json!({"type": "fly"})), 1002),
        (request(json!({"type": "execute"})), 1002),
        (request(json!({"type": "open_stream", "stream_id": 1})), 1002),
    ] {
        let mut client = Client::ready(&node);
        client.socket.send(message).unwrap();
        assert_eq!(client.close_code(), code);
    }
    let mut client = Client::new(&node);
    client.send(json!({"type": "open_stream", "stream_id": 1}));
    assert_eq!(client.close_code(), 1002, "a request before the hello");

    let mut client = Client::ready(&node);
    client.run(1, "BEGIN IMMEDIATE");
    node.stop();
    assert_eq!(client.close_code(), 1001);
}
