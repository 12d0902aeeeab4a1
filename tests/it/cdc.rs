//! Change data capture with a real endpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, LOCATION, RETRY_AFTER};
use axum::routing::post;
use harness::cluster::Cluster;
use harness::node::{Node, get, try_post};
use serde_json::{Value, json};

/// An endpoint that keeps what it gets.
pub struct Endpoint {
    pub url: String,
    bodies: Arc<Mutex<Vec<String>>>,
    status: Arc<AtomicU16>,
    _runtime: tokio::runtime::Runtime,
}

impl Endpoint {
    pub fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}/cdc", listener.local_addr().unwrap());
        let bodies = Arc::<Mutex<Vec<String>>>::default();
        let status = Arc::new(AtomicU16::new(200));
        let kept = bodies.clone();
        let answers = status.clone();
        let take = move |body: String| async move {
            let status = StatusCode::from_u16(answers.load(Ordering::Relaxed)).unwrap();
            if status == StatusCode::OK {
                kept.lock().unwrap().push(body);
            }
            status
        };
        let router = Router::new().route("/cdc", post(take)).layer(DefaultBodyLimit::disable());
        runtime.spawn(async { axum::serve(listener, router).await });
        Self { url, bodies, status, _runtime: runtime }
    }

    /// Returns the transactions that have arrived so far.
    pub fn transactions(&self) -> Vec<Value> {
        let bodies = self.bodies.lock().unwrap();
        let payload =
            |body: &String| serde_json::from_str::<Value>(body).unwrap()["payload"].as_array().unwrap().clone();
        bodies.iter().flat_map(payload).collect()
    }

    fn wait_for(&self, transactions: usize) -> Vec<Value> {
        let began = Instant::now();
        loop {
            let found = self.transactions();
            if found.len() >= transactions {
                return found;
            }
            assert!(began.elapsed() < Duration::from_secs(60), "only {} transactions arrived", found.len());
            thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn the_endpoint_gets_what_rqlite_would_send() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = Endpoint::start();
    let mut node = Node::new(directory.path(), &["-cdc-config", &endpoint.url, "-node-id", "c1"]);
    node.start();
    node.execute("CREATE TABLE foo(id INTEGER PRIMARY KEY, name TEXT, x REAL, b BLOB)");
    node.execute("INSERT INTO foo(id) VALUES (1)");
    node.execute("UPDATE foo SET name = '<fiona>', x = 1.5, b = x'00ff'");
    let body = json!(["DELETE FROM foo", "INSERT INTO foo VALUES (10, 'q', 2, 'text'), (11, 'q', -1e30, 9e999)"]);
    assert!(node.post("/db/execute", body.to_string()).is_success());
    endpoint.wait_for(3);
    let bodies = endpoint.bodies.lock().unwrap().join("\n");
    // rqlite lacks this field.
    let bodies = regex_lite::Regex::new(r#""history_id":"\w+","#).unwrap().replace_all(&bodies, "");
    let times = regex_lite::Regex::new(r#""commit_timestamp":\d{13}"#).unwrap();
    insta::assert_snapshot!(times.replace_all(&bodies, r#""commit_timestamp":"…""#));
    let answer = node.request("GET", "/status?key=cdc", &[], Vec::new());
    let status: Value = serde_json::from_slice(answer.body()).unwrap();
    assert_eq!((&status["sink"], &status["is_leader"]), (&json!(endpoint.url.replace("/cdc", "/***")), &json!(true)));
}

#[test]
fn the_history_changes_when_the_indexes_may_go_back() {
    let endpoint = Endpoint::start();
    let mut node = Node::temporary(&["-cdc-config", &endpoint.url, "-node-id", "1"]);
    let history_at = |node: &mut Node, step: &str| {
        node.start();
        node.execute(&format!("CREATE TABLE IF NOT EXISTS t(step); INSERT INTO t VALUES ('{step}')"));
        let body = || endpoint.bodies.lock().unwrap().iter().find(|body| body.contains(step)).cloned();
        node.wait_until(|_| body().is_some());
        node.kill();
        serde_json::from_str::<Value>(&body().unwrap()).unwrap()["history_id"].take()
    };
    let first = history_at(&mut node, "started");
    assert_eq!(history_at(&mut node, "once more"), first);
    fs::write(node.data_dir.join("raft/peers.json"), json!([{"id": "1", "address": node.raft()}]).to_string()).unwrap();
    assert_ne!(history_at(&mut node, "recovered"), first);
    fs::remove_dir_all(&node.data_dir).unwrap();
    assert_ne!(history_at(&mut node, "emptied"), first);
}

#[test]
fn a_file_says_what_is_delivered() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = Endpoint::start();
    let config = directory.path().join("cdc.json");
    let settings = json!({
        "endpoint": endpoint.url, "service_id": "shop", "row_ids_only": true, "table_filter": "^(orders|items)$",
        "max_batch_delay": "10ms", "max_batch_size": 2,
    });
    fs::write(&config, settings.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-cdc-config", config.to_str().unwrap()]);
    node.start();
    for table in ["orders", "orders_old", "items"] {
        node.execute(&format!("CREATE TABLE {table}(a)"));
        node.execute(&format!("INSERT INTO {table} VALUES (1), (2)"));
    }
    let found = endpoint.wait_for(2);
    assert_eq!(found[0]["events"][1], json!({"op": "INSERT", "table": "orders", "new_row_id": 2}));
    assert_eq!(found[1]["events"][0], json!({"op": "INSERT", "table": "items", "new_row_id": 1}));
    assert!(endpoint.bodies.lock().unwrap()[0].starts_with(r#"{"service_id":"shop","node_id":""#));
}

/// The endpoint is away while the node writes, restarts and writes again.
#[test]
fn an_endpoint_that_was_away_gets_everything_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = Endpoint::start();
    let mut node =
        Node::new(directory.path(), &["-cdc-config", &endpoint.url, "-raft-snap", "16", "-raft-snap-int", "20ms"]);
    node.start();
    endpoint.status.store(503, Ordering::Relaxed);
    node.execute("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    for number in 1..=100 {
        node.execute(&format!("INSERT INTO t VALUES ({number})"));
        if number == 60 {
            node.kill();
            node.start();
        }
    }
    node.expect_log("cannot deliver changes to http://");
    // By now most of the log has been purged, but the undelivered changes of its entries are kept.
    endpoint.status.store(200, Ordering::Relaxed);
    let rows: Vec<_> = endpoint.wait_for(100).iter().map(|one| one["events"][0]["new_row_id"].clone()).collect();
    assert_eq!(rows, (1..=100).map(|number| json!(number)).collect::<Vec<_>>());
}

/// A request that an endpoint has received.
struct Seen {
    path: String,
    authorization: String,
    body: String,
    at: Instant,
}

/// An endpoint whose answers a test decides: a status, and a value for both `Location` and `Retry-After`. The body of
/// an answer repeats the path and the query.
struct Scripted {
    address: String,
    seen: Arc<Mutex<Vec<Seen>>>,
    _runtime: tokio::runtime::Runtime,
}

impl Scripted {
    fn start(answer: impl Fn(&Seen) -> (u16, &'static str) + Clone + Send + Sync + 'static) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let seen = Arc::<Mutex<Vec<Seen>>>::default();
        let kept = seen.clone();
        let port = address.rsplit_once(':').unwrap().1.to_string();
        let handle = move |request: Request| {
            let kept = kept.clone();
            let answer = answer.clone();
            let port = port.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap();
                let authorization = head.headers.get(AUTHORIZATION).map_or("", |value| value.to_str().unwrap()).into();
                let seen = Seen { path: head.uri.path().into(), authorization, body, at: Instant::now() };
                let (status, value) = answer(&seen);
                kept.lock().unwrap().push(seen);
                let value = value.replace("PORT", &port);
                (
                    StatusCode::from_u16(status).unwrap(),
                    [(LOCATION, value.clone()), (RETRY_AFTER, value)],
                    format!("asked for {}", head.uri),
                )
            }
        };
        let router = Router::new().fallback(handle);
        runtime.spawn(async { axum::serve(listener, router).await });
        Self { address, seen, _runtime: runtime }
    }

    fn count(&self) -> usize {
        self.seen.lock().unwrap().len()
    }
}

#[test]
fn redirects_are_followed_with_the_changes() {
    let endpoint = Scripted::start(|seen| match seen.path.as_str() {
        "/a" => (308, "/b"),
        "/b" => (307, "http://localhost:PORT/c"),
        _ => (200, ""),
    });
    let directory = tempfile::tempdir().unwrap();
    let url = format!("http://user:p%40ss@{}/a", endpoint.address);
    let mut node = Node::new(directory.path(), &["-cdc-config", &url]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES (1)");
    node.wait_until(|_| endpoint.count() == 3);
    let seen = endpoint.seen.lock().unwrap();
    // This is `user:p@ss` in base64. The credentials aren't sent to another host.
    let basic = "Basic dXNlcjpwQHNz";
    let heads: Vec<_> = seen.iter().map(|one| (one.path.as_str(), one.authorization.as_str())).collect();
    assert_eq!(heads, [("/a", basic), ("/b", basic), ("/c", "")]);
    assert!(seen[2].body.contains(r#""after":{"a":1}"#), "{}", seen[2].body);
    assert!(seen.iter().all(|one| one.body == seen[0].body));
}

/// The login page would answer with 200, but following a 302 drops the request's body, so the changes wouldn't have
/// been delivered.
#[test]
fn a_redirect_to_a_login_page_is_no_delivery() {
    let is_open = Arc::new(AtomicU16::new(0));
    let door = is_open.clone();
    let endpoint =
        Scripted::start(move |_| if door.load(Ordering::Relaxed) == 1 { (200, "") } else { (302, "/login") });
    let node = Node::started(&["-cdc-config", &format!("http://{}/cdc", endpoint.address)]);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES (1)");
    node.expect_log("/*** with status 302, which drops the changes");
    is_open.store(1, Ordering::Relaxed);
    node.expect_log("changes are delivered to http://");
    let seen = endpoint.seen.lock().unwrap();
    assert!(seen.iter().all(|one| one.path == "/cdc" && one.body.contains(r#""a":1"#)));
}

#[test]
fn the_path_and_the_query_of_an_endpoint_are_shown_nowhere() {
    let endpoint = Scripted::start(|seen| match seen.path.as_str() {
        "/refusing/geheim" => (404, ""),
        "/moving/geheim" => (307, "/refusing/geheim"),
        _ => (302, "/login/geheim?next=geheim"),
    });
    for (path, error) in [
        ("refusing", "status 404: asked for /***/***?***=***"),
        ("moving", "status 404: asked for /***/***"),
        ("locked", "/*** with status 302"),
    ] {
        let url = format!("http://{}/{path}/geheim?token=geheim", endpoint.address);
        let node = Node::started(&["-cdc-config", &url, "-log-level", "debug", "-http-pprof"]);
        node.execute("CREATE TABLE t(a)");
        node.execute("INSERT INTO t VALUES (1)");
        node.expect_log(error);
        let pages = ["/status", "/debug/vars", "/debug/pprof/cmdline", "/metrics", "/nodes", "/readyz"];
        for text in pages.map(|page| get(&node, page).text()).into_iter().chain([node.log()]) {
            assert!(!text.contains("geheim"), "{text}");
        }
    }
}

#[test]
fn an_endpoint_decides_when_it_is_asked_again() {
    let endpoint = Scripted::start({
        let count = Arc::new(AtomicU64::new(0));
        move |_| if count.fetch_add(1, Ordering::Relaxed) == 0 { (429, "2") } else { (200, "") }
    });
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("cdc.json");
    let settings = json!({"endpoint": format!("http://{}", endpoint.address), "transmit_min_backoff": "1ms"});
    fs::write(&config, settings.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-cdc-config", config.to_str().unwrap()]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES (1)");
    node.wait_until(|_| endpoint.count() == 2);
    let seen = endpoint.seen.lock().unwrap();
    assert!(seen[1].at - seen[0].at >= Duration::from_secs(2));
}

#[test]
fn changes_come_in_smaller_requests_if_these_are_too_large() {
    let is_open = Arc::new(AtomicU16::new(0));
    let door = is_open.clone();
    let endpoint = Scripted::start(move |seen| match seen.body.len() {
        _ if door.load(Ordering::Relaxed) == 0 => (503, ""),
        ..600 => (200, ""),
        _ => (413, ""),
    });
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("cdc.json");
    let settings = json!({"endpoint": format!("http://{}", endpoint.address), "max_batch_size": 100});
    fs::write(&config, settings.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-cdc-config", config.to_str().unwrap()]);
    node.start();
    node.execute("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    for number in 1..=30 {
        node.execute(&format!("INSERT INTO t VALUES ({number})"));
    }
    is_open.store(1, Ordering::Relaxed);
    let rows = || {
        let seen = endpoint.seen.lock().unwrap();
        // Before the endpoint was open, it got only the first changes.
        let taken = seen.iter().filter(|one| one.body.len() < 600);
        let payload = taken
            .flat_map(|one| serde_json::from_str::<Value>(&one.body).unwrap()["payload"].as_array().unwrap().clone());
        let mut rows: Vec<_> = payload.map(|one| one["events"][0]["new_row_id"].as_u64().unwrap()).collect();
        rows.dedup();
        rows
    };
    node.wait_until(|_| rows().last() == Some(&30));
    let rows = rows();
    let last = rows.iter().rposition(|row| *row == 1).unwrap();
    assert_eq!(rows[last..], (1..=30).collect::<Vec<_>>());
}

/// The next leader must not repeat changes that were already delivered, however long the endpoint refuses the later
/// changes.
#[test]
fn the_other_nodes_know_what_was_delivered_before_an_outage() {
    let endpoint = Scripted::start(|seen| if seen.body.contains(r#""a":3"#) { (503, "") } else { (200, "") });
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("cdc.json");
    let url = format!("http://{}", endpoint.address);
    let settings = json!({"endpoint": url, "max_batch_size": 1, "high_watermark_interval": "3s"});
    fs::write(&config, settings.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-cdc-config", config.to_str().unwrap()]);
    node.start();
    let waiting = |node: &Node| {
        let status = node.request("GET", "/status?key=cdc", &[], Vec::new());
        serde_json::from_slice::<Value>(status.body()).unwrap()["fifo"]["length"].as_u64().unwrap()
    };
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES (1)");
    node.wait_until(|node| endpoint.count() > 0 && waiting(node) == 0);
    // The second change is delivered before the next report of the progress to the other nodes is due. The third change
    // is never delivered.
    node.execute("INSERT INTO t VALUES (2)");
    node.execute("INSERT INTO t VALUES (3)");
    node.wait_until(|node| node.log().contains("cannot deliver changes") && waiting(node) == 1);
}

/// The endpoint refuses a request before it has read the whole body, and reads the rest only while the next request is
/// being sent.
#[test]
fn a_request_that_is_refused_early_does_no_harm_to_the_next() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let served = thread::spawn(move || {
        let (mut first, _) = listener.accept().unwrap();
        first.read_exact(&mut [0; 4096]).unwrap();
        first.write_all(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n").unwrap();
        let (second, _) = listener.accept().unwrap();
        let rest = thread::spawn(move || io::copy(&mut first, &mut io::sink()));
        let mut second = BufReader::new(second);
        let mut line = String::new();
        let mut length = 0;
        while line != "\r\n" {
            line.clear();
            second.read_line(&mut line).unwrap();
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        second.read_exact(&mut body).unwrap();
        second.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        drop(second);
        let _ = rest.join().unwrap();
        serde_json::from_slice::<Value>(&body).unwrap()
    });
    let node = Node::started(&["-cdc-config", &url]);
    node.execute("CREATE TABLE t(a)");
    // The body is larger than the socket buffers, so sending it blocks while the endpoint doesn't read.
    let rows = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 300) SELECT zeroblob(100000) FROM n";
    node.execute(&format!("INSERT INTO t {rows}"));
    let envelope = served.join().unwrap();
    assert_eq!(envelope["payload"][0]["events"].as_array().unwrap().len(), 300);
}

/// Three clients write to a table each, 100,000 rows in all, while the leader is killed every two seconds.
#[test]
fn kills_of_the_leader_lose_no_change() {
    const ROWS: u64 = 100_000;
    let endpoint = Endpoint::start();
    let mut cluster = Cluster::form_with(3, &["-cdc-config", &endpoint.url]);
    for table in 0..3 {
        cluster.nodes[0].execute(&format!("CREATE TABLE t{table}(id INTEGER PRIMARY KEY, v)"));
    }
    let sent = AtomicU64::new(0);
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("/db/execute")).collect();
    let agent = cluster.nodes[0].agent();
    thread::scope(|scope| {
        let writers: Vec<_> = (0..3)
            .map(|table| {
                let sent = &sent;
                let urls = &urls;
                let agent = &agent;
                scope.spawn(move || {
                    let mut at = 0;
                    while sent.fetch_add(25, Ordering::Relaxed) < ROWS {
                        let rows = vec!["(1)"; 25].join(",");
                        let body = json!([format!("INSERT INTO t{table}(v) VALUES {rows}")]).to_string();
                        // A write without an answer may or may not have been applied. Send another one; the check below
                        // uses the rows that exist.
                        while !try_post(agent, &urls[at % 3], body.as_bytes()).is_ok_and(|answer| answer.is_success()) {
                            at += 1;
                            thread::sleep(Duration::from_millis(20));
                        }
                    }
                })
            })
            .collect();
        while writers.iter().any(|writer| !writer.is_finished()) {
            thread::sleep(Duration::from_secs(2));
            let leader = cluster.leader(0);
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
    });
    let expected: BTreeMap<String, Vec<u64>> = (0..3)
        .map(|table| {
            let ids = cluster.nodes[0].query(&format!("SELECT id FROM t{table} ORDER BY id"));
            (format!("t{table}"), ids.iter().map(|row| row[0].as_u64().unwrap()).collect())
        })
        .collect();
    let began = Instant::now();
    loop {
        // Skip duplicates: a new leader delivers the previous leader's last changes again.
        let mut known = BTreeSet::new();
        let mut found = BTreeMap::<String, Vec<u64>>::new();
        for one in endpoint.transactions() {
            if known.insert(one["index"].as_u64().unwrap()) {
                for event in one["events"].as_array().unwrap() {
                    let rows = found.entry(event["table"].as_str().unwrap().into()).or_default();
                    rows.push(event["new_row_id"].as_u64().unwrap());
                }
            }
        }
        if found == expected {
            break;
        }
        let counts = |rows: &BTreeMap<String, Vec<u64>>| rows.values().map(Vec::len).collect::<Vec<_>>();
        assert!(began.elapsed() < Duration::from_secs(60), "{:?} of {:?} arrived", counts(&found), counts(&expected));
        thread::sleep(Duration::from_millis(200));
    }
}
