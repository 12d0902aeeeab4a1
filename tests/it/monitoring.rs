//! /metrics, with a real Prometheus, and the alerts and the dashboard in `docs/monitoring`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use flate2::read::GzDecoder;
use harness::cluster::Cluster;
use harness::node::{Node, free_address, get};

use serde_json::{Value, json};

use crate::prometheus::{ALERTS, Prometheus};

const DASHBOARD: &str = include_str!("../../docs/monitoring/dashboard.json");

/// Starts a node that makes a backup every second in `DIRECTORY/backups`.
fn start(directory: &Path) -> Node {
    let backups = directory.join("backups");
    fs::create_dir(&backups).unwrap();
    let sub = json!({"dir": backups, "name": "db.sqlite"});
    let config = json!({"version": 1, "type": "file", "interval": "1s", "history": {"every": "1s"}, "sub": sub});
    fs::write(directory.join("backups.json"), config.to_string()).unwrap();
    let mut node = Node::new(directory, &["-auto-backup", directory.join("backups.json").to_str().unwrap()]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node
}

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0";

fn page(node: &Node) -> String {
    let answer = node.request("GET", "/metrics", &[("Accept", OPEN_METRICS)], Vec::new());
    assert_eq!(answer.status(), 200);
    String::from_utf8(answer.into_body()).unwrap()
}

#[test]
fn the_names_of_all_metrics() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path());
    let second = tempfile::tempdir().unwrap();
    let mut second = Node::new(second.path(), &["-node-id", "2", "-join", &node.raft(), "-raft-non-voter"]);
    second.start();
    let late = ["rqlite_backup_age_seconds", "rqlite_history_age_seconds", "node_silence"];
    node.wait_until(|node| late.iter().all(|name| page(node).contains(name)));
    let page = page(&node);
    assert!(page.contains("\nrqlite_leader 1\n") && page.ends_with("# EOF\n"), "{page}");
    assert!(page.contains(r#"rqlite_http_request_duration_seconds_count{endpoint="/db/execute"} 1"#), "{page}");
    let types: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    insta::assert_snapshot!(types.join("\n"));

    let known: BTreeSet<&str> = types.iter().filter_map(|line| line.split(' ').next()).collect();
    for used in regex_lite::Regex::new("rqlite_[a-z0-9_]+").unwrap().find_iter(&[ALERTS, DASHBOARD].concat()) {
        let used = used.as_str();
        let ends = ["", "_total", "_bucket", "_count"];
        let is_known = ends.iter().any(|end| used.strip_suffix(end).is_some_and(|name| known.contains(name)));
        assert!(is_known, "{used} doesn't exist");
    }
}

/// Returns the samples of a page, as Prometheus' official library reads it.
fn samples(page: &str, content_type: &str) -> BTreeSet<String> {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    let mut parser = Command::new(format!("{root}target/emulators/bin/python"));
    parser.args([&format!("{root}fixtures/clients/exposition.py"), content_type]);
    let parser = parser.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut parser = parser.expect("`cargo xtask servers` installs Python's packages");
    parser.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = parser.wait_with_output().unwrap();
    assert!(output.status.success(), "the page isn't valid as {content_type}:\n{page}");
    String::from_utf8(output.stdout).unwrap().lines().map(String::from).collect()
}

const OPEN_METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[test]
#[ignore = "needs Prometheus' library for Python: `cargo xtask ci stores` runs it"]
fn each_format_has_the_same_samples() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path());
    let late = ["rqlite_backup_age_seconds", "rqlite_history_age_seconds", "endpoint=\"/metrics\""];
    node.wait_until(|node| late.iter().all(|name| page(node).contains(name)));
    let open = samples(&page(&node), OPEN_METRICS_TYPE);
    let text = node.request("GET", "/metrics", &[("Accept", "text/plain")], Vec::new()).into_body();
    assert_eq!(samples(&String::from_utf8(text).unwrap(), TEXT_TYPE), open);
    assert!(open.contains("rqlite_http_executions_total [] counter"), "{open:?}");
}

#[test]
fn the_headers_of_a_request_choose_format_and_compression() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path());
    let get = |method, accept, encoding| {
        let answer = node.request(method, "/metrics", &[("Accept", accept), ("Accept-Encoding", encoding)], Vec::new());
        let header = |name| answer.headers().get(name).map_or("", |value| value.to_str().unwrap()).to_string();
        (header("content-type"), header("content-encoding"), answer.into_body())
    };
    let (kind, encoding, open) = get("GET", OPEN_METRICS, "identity");
    assert_eq!((kind.as_str(), encoding.as_str()), (OPEN_METRICS_TYPE, ""));
    assert!(open.ends_with(b"# EOF\n"));

    let (kind, encoding, compressed) = get("GET", "text/plain", "gzip");
    assert_eq!((kind.as_str(), encoding.as_str()), (TEXT_TYPE, "gzip"));
    let mut text = String::new();
    GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
    assert!(!text.contains("# EOF") && !text.contains("# UNIT"), "{text}");
    assert!(text.contains("\nrqlite_leader 1\n"), "{text}");

    let (kind, _, body) = get("HEAD", "*/*", "identity");
    assert_eq!((kind.as_str(), body.len()), (TEXT_TYPE, 0));
}

#[test]
#[ignore = "needs Prometheus: `cargo xtask ci stores` runs it"]
fn an_alert_fires_when_backups_stop() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path());
    // The rules' `for` durations are set to zero here. The slice `alerts` tests them with the real durations.
    let prometheus = Prometheus::start(&ALERTS.replace("for: ", "for: 0s # "), &[("only", vec![&node])]);
    let value = |query: &str| prometheus.query(query).first()?["value"][1].as_str().map(String::from);
    let fires = || prometheus.firing().contains(&("only".into(), "RqliteBackupsStopped".into()));
    node.wait_until(|_| value("rqlite_backup_age_seconds").is_some());
    assert_eq!(value("rqlite_leader").as_deref(), Some("1"));

    let backups = directory.path().join("backups");
    fs::rename(&backups, directory.path().join("moved")).unwrap();
    fs::write(&backups, "no directory").unwrap();
    node.execute("INSERT INTO t VALUES(1)");
    node.wait_until(|_| fires());
    fs::remove_file(&backups).unwrap();
    fs::rename(directory.path().join("moved"), &backups).unwrap();
    node.wait_until(|_| !fires());
}

/// The collector is built from OpenTelemetry's own protobuf definitions.
#[test]
#[ignore = "needs an OTLP collector: `cargo xtask ci stores` runs it"]
fn counters_are_reported_to_a_collector() {
    let address = free_address();
    let port = address.rsplit_once(':').unwrap().1;
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    let mut collector = Command::new(format!("{root}target/emulators/bin/python"));
    collector.args([&format!("{root}fixtures/clients/collector.py"), port]).stdout(Stdio::piped());
    let collector = collector.spawn().expect("`cargo xtask servers` installs Python's packages");
    let directory = tempfile::tempdir().unwrap();
    let flags = ["-otlp-endpoint", &address, "-otlp-insecure", "-otlp-interval", "500ms", "-node-id", "n7"];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    let output = collector.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let resource = &report["resourceMetrics"][0];
    let name = json!({"key": "service.instance.id", "value": {"stringValue": "n7"}});
    assert!(resource["resource"]["attributes"].as_array().unwrap().contains(&name), "{resource}");
    let metrics = resource["scopeMetrics"][0]["metrics"].as_array().unwrap();
    let metric = |name: &str| metrics.iter().find(|metric| metric["name"] == name).unwrap();
    let readyz = metric("rqlite.http.num_readyz");
    assert_eq!(readyz["sum"]["isMonotonic"], true);
    assert_ne!(readyz["sum"]["dataPoints"][0]["asInt"], "0");
    assert_eq!(metric("rqlite.db.checkpoint_duration_ms")["unit"], "ms");
    assert!(metric("rqlite.db.checkpoint_duration_ms")["gauge"].is_object());
}

/// A program that is killed when it goes out of scope.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs an OTLP collector: `cargo xtask ci stores` runs it"]
fn a_hosted_collector_gets_its_key_and_rejects_a_part() {
    let address = free_address();
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/");
    let mut collector = Command::new(format!("{root}target/emulators/bin/python"));
    collector.args([&format!("{root}fixtures/clients/hosted_collector.py"), address.rsplit_once(':').unwrap().1]);
    let collector = collector.stdout(Stdio::piped()).spawn().expect("`cargo xtask servers` installs Python's packages");
    let mut collector = Process(collector);
    let directory = tempfile::tempdir().unwrap();
    let flags = ["-otlp-endpoint", &address, "-otlp-insecure", "-otlp-interval", "500ms", "-node-id", "n7"];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    node.expect_log("gRPC status 16 UNAUTHENTICATED: the API key is missing");
    node.kill();

    node.set_env("OTEL_EXPORTER_OTLP_HEADERS", "api-key=a%2Cb%3Dc,other=1");
    node.set_env("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip");
    node.set_env("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=test");
    node.set_env("OTEL_SERVICE_NAME", "shop");
    node.start();
    let mut report = String::new();
    BufReader::new(collector.0.stdout.take().unwrap()).read_line(&mut report).unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    let attributes = report["resourceMetrics"][0]["resource"]["attributes"].as_array().unwrap();
    for (key, value) in [("service.name", "shop"), ("service.instance.id", "n7"), ("deployment.environment", "test")] {
        assert!(attributes.contains(&json!({"key": key, "value": {"stringValue": value}})), "{attributes:?}");
    }
    node.expect_log("has rejected 3 metrics of a report: too old");
    let counters = node.request("GET", "/debug/vars?key=otlp", &[], Vec::new());
    let counters: Value = serde_json::from_slice(counters.body()).unwrap();
    assert_ne!(counters["otlp"]["num_points_rejected"], 0, "{counters}");
    assert!(!node.log().contains("a,b=c"), "{}", node.log());
}

/// A request keeps its id on the way from a follower to the leader, and both log it.
#[test]
fn the_log_shows_requests_and_slow_statements() {
    let cluster = Cluster::form_with(3, &["-log-level", "debug", "-log-format", "json", "-log-slow", "1ns"]);
    let leader = &cluster.nodes[cluster.leader(0)];
    let follower = cluster.follower();
    leader.execute("CREATE TABLE t(a PRIMARY KEY, b)");
    let body = json!([["SELECT b FROM t WHERE a = ?", 7]]).to_string().into_bytes();
    let headers = [("X-Request-Id", "shop-4711"), ("Content-Type", "application/json")];
    assert_eq!(follower.request("POST", "/db/query", &headers, body).status(), 200);
    let lines = |node: &Node| -> Vec<Value> {
        let log = node.log();
        let lines = log.lines().filter(|line| line.contains("shop-4711"));
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let has = |node: &Node, part: &str| {
        lines(node).iter().any(|line| line["message"].as_str().is_some_and(|text| text.contains(part)))
    };
    leader.wait_until(|node| has(node, "SELECT b FROM t WHERE a = ?; its plan: SEARCH t USING INDEX"));
    for node in [leader, follower] {
        node.wait_until(|node| has(node, "request shop-4711: POST /db/query answered with 200 in "));
    }
    assert_eq!(lines(leader)[0]["level"], "DEBUG");
}

#[test]
fn a_forwarded_request_counts_on_both_nodes() {
    let cluster = Cluster::form(2);
    let leader = &cluster.nodes[cluster.leader(0)];
    let follower = cluster.follower();
    follower.execute("CREATE TABLE t(a)");
    for path in ["/db/query?q=SELECT+1", "/db/query?q=SELECT+2", "/db/query?level=none&q=SELECT+3", "/db/backup"] {
        assert_eq!(get(follower, path).status, 200, "{path}");
    }
    let sent = get(follower, "/debug/vars").json();
    let received = get(leader, "/debug/vars").json();
    for (there, here, count) in [
        ("remote_executions", "num_execute_req", 1),
        ("remote_queries", "num_query_req", 2),
        ("remote_backups", "num_backup_req", 1),
        ("remote_loads", "num_load_req", 0),
    ] {
        assert_eq!([&sent["proxy"][there], &received["cluster"][here]], [count, count], "{here}");
    }
}
