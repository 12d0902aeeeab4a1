//! Nodes find each other through etcd and Consul. The etcd is real, and `cargo xtask servers` unpacks it. Consul's
//! key-value store is imitated by a small server.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use harness::cluster::{node, wait_until_formed};
use harness::node::{Node, free_address, get as ask};
use harness::wait::eventually;
use serde_json::{Value, json};

const ETCD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/etcd-server/usr/bin/etcd");

/// An etcd that is killed when it goes out of scope.
struct Etcd(Child);

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs etcd: `cargo xtask ci stores` runs it"]
fn nodes_find_each_other_through_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let client = free_address();
    let peer = format!("http://{}", free_address());
    let url = format!("http://{client}");
    let arguments = [
        "--data-dir",
        "data",
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
        "--initial-cluster",
        &format!("default={peer}"),
    ];
    let started = Command::new(ETCD).args(arguments).current_dir(directory.path()).stderr(Stdio::null()).spawn();
    let _etcd = Etcd(started.unwrap_or_else(|error| panic!("{ETCD}: {error}; `cargo xtask servers` installs it")));
    find_each_other("etcd-kv", &json!({"endpoints": [client]}));
}

type Keys = Arc<Mutex<BTreeMap<String, String>>>;

/// Source: <https://developer.hashicorp.com/consul/api-docs/kv>
async fn read(State(keys): State<Keys>, Path(key): Path<String>) -> impl IntoResponse {
    let value = keys.lock().unwrap().get(&key).cloned().ok_or(StatusCode::NOT_FOUND);
    ([("X-Consul-Index", "7")], value)
}

async fn write(State(keys): State<Keys>, Path(key): Path<String>, RawQuery(query): RawQuery, value: String) -> String {
    let mut keys = keys.lock().unwrap();
    let is_refused = query.is_some_and(|query| query.contains("cas=0")) && keys.contains_key(&key);
    if !is_refused {
        keys.insert(key, value);
    }
    (!is_refused).to_string()
}

fn consul(keys: &Keys) -> Router {
    Router::new().route("/v1/kv/{*key}", get(read).put(write)).with_state(keys.clone())
}

/// Starts a web server. Returns its address, and the runtime that keeps it running.
fn serve(router: Router) -> (String, tokio::runtime::Runtime) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    runtime.spawn(async { axum::serve(listener, router).await });
    (address, runtime)
}

#[test]
fn nodes_find_each_other_through_consul() {
    let keys = Keys::default();
    let (address, _runtime) = serve(consul(&keys));
    find_each_other("consul-kv", &json!({"address": address}));
    let leader: Value = serde_json::from_str(&keys.lock().unwrap()["shop/leader"]).unwrap();
    assert!(leader["api_addr"].as_str().unwrap().starts_with("http://127.0.0.1:"), "{leader}");
}

/// All nodes of the rqlite cluster have new addresses, and Consul's key still has the old address of its leader.
#[test]
fn the_nodes_of_a_takeover_find_each_other_through_consul() {
    let stale = json!({"id": "2", "api_addr": "", "addr": free_address()}).to_string();
    let (address, _runtime) = serve(consul(&Keys::new(Mutex::new([("shop/leader".into(), stale)].into()))));
    let mut nodes = crate::takeover::moved();
    for node in &mut nodes {
        node.add_flags(&[
            "-disco-mode",
            "consul-kv",
            "-disco-key",
            "shop",
            "-disco-config",
            &json!({"address": address}).to_string(),
        ]);
        node.spawn();
    }
    for node in &mut nodes {
        node.wait_until_ready();
        assert_eq!(node.query("SELECT * FROM t"), [json!([7])]);
    }
}

/// Consul's key still names this node as the leader, with its id and its addresses. But only the other nodes have the
/// data, so the node must join them.
#[test]
fn a_leader_that_has_lost_its_disk_forms_no_second_cluster() {
    let keys = Keys::default();
    let (address, _runtime) = serve(consul(&keys));
    let directory = tempfile::tempdir().unwrap();
    let config = json!({"address": address}).to_string();
    let mut nodes: Vec<Node> = (1..=3).map(|number| node(directory.path(), number)).collect();
    for node in &mut nodes {
        node.add_flags(&["-disco-mode", "consul-kv", "-disco-key", "shop", "-disco-config", &config]);
        node.add_flags(&["-join-attempts", "1"]);
        node.spawn();
        wait_until_formed(node);
    }
    nodes[0].execute("CREATE TABLE t AS SELECT 1 AS a");
    nodes.iter_mut().for_each(Node::kill);
    let leader: Value = serde_json::from_str(&keys.lock().unwrap()["shop/leader"]).unwrap();
    let mut emptied = nodes.remove(leader["id"].as_str().unwrap().parse::<usize>().unwrap() - 1);
    std::fs::remove_dir_all(&emptied.data_dir).unwrap();

    let before = emptied.log().len();
    let has_logged = |node: &Node, text: &str| node.log()[before..].contains(text);
    emptied.spawn();
    emptied.wait_until(|node| has_logged(node, "could not join") || has_logged(node, "forming a new cluster"));
    assert!(!has_logged(&emptied, "forming a new cluster"), "{}", emptied.log());

    nodes.iter_mut().for_each(Node::spawn);
    wait_until_formed(&mut emptied);
    eventually("the node has the data again", || {
        ask(&emptied, "/db/query?level=none&q=SELECT%20a%20FROM%20t").text().contains(r#""values":[[1]]"#)
    });
}

/// The variables are those of Consul's own programs.
#[test]
fn consul_is_found_through_the_environment() {
    let keys = Keys::default();
    let heads = Arc::<Mutex<Vec<String>>>::default();
    let kept = heads.clone();
    let keep = axum::middleware::map_request(move |request: Request| {
        let token = request.headers().get("x-consul-token").map_or("", |token| token.to_str().unwrap());
        kept.lock().unwrap().push(format!("{} {token}", request.uri().query().unwrap_or_default()));
        std::future::ready(request)
    });
    let (address, _runtime) = serve(Router::new().nest("/consul", consul(&keys)).layer(keep));
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &["-disco-mode", "consul-kv", "-disco-key", "my shop"]);
    node.set_env("CONSUL_HTTP_ADDR", &format!("http://{address}/consul/"));
    node.set_env("CONSUL_HTTP_TOKEN", "secret");
    node.set_env("CONSUL_NAMESPACE", "n1");
    node.start();
    node.wait_until(|_| keys.lock().unwrap().contains_key("my shop/leader"));
    let heads = heads.lock().unwrap();
    assert!(heads.iter().all(|head| head.contains("ns=n1") && head.ends_with(" secret")), "{heads:?}");
}

/// The pauses between requests grow, and the log says once what is wrong.
#[test]
fn a_server_that_is_no_registry_is_asked_rarely() {
    // The last field is the number of requests until the node's third lookup. Consul gets more, because the node tries
    // to create the key each time it finds it missing.
    let strangers = [("consul-kv", "address", StatusCode::NOT_FOUND, 5), ("etcd-kv", "endpoints", StatusCode::OK, 3)];
    let asked = strangers.map(|(mode, field, status, requests)| {
        let times = Arc::<Mutex<Vec<Instant>>>::default();
        let kept = times.clone();
        let answer = move || {
            kept.lock().unwrap().push(Instant::now());
            std::future::ready((status, if status == StatusCode::OK { "{}" } else { "" }))
        };
        let (address, runtime) = serve(Router::new().fallback(answer));
        let config = if field == "address" { json!({field: address}) } else { json!({field: [address]}) };
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-disco-mode", mode, "-disco-config", &config.to_string()]);
        node.spawn();
        (node, times, requests, runtime, directory)
    });
    for (node, times, requests, ..) in &asked {
        node.wait_until(|_| times.lock().unwrap().len() >= *requests);
        let times = times.lock().unwrap();
        // The first pause takes 3 seconds, and the second one 6.
        assert!(times[requests - 1] - times[0] >= Duration::from_secs(9), "{times:?}");
        assert_eq!(node.log().matches("seems to listen there").count(), 1, "{}", node.log());
    }
}

/// Three nodes start at the same time, and form one cluster. They stay in it when all of them start again.
fn find_each_other(mode: &str, config: &Value) {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=3).map(|number| node(directory.path(), number)).collect();
    for node in &mut nodes {
        node.add_flags(&["-disco-mode", mode, "-disco-key", "shop", "-disco-config", &config.to_string()]);
        node.spawn();
    }
    let are_one = |nodes: &mut Vec<Node>| {
        nodes.iter_mut().for_each(wait_until_formed);
        eventually("all nodes are in one cluster", || {
            nodes
                .iter()
                .all(|node| ask(node, "/nodes?ver=2").json()["nodes"].as_array().is_some_and(|all| all.len() == 3))
        });
    };
    are_one(&mut nodes);
    nodes[0].execute("CREATE TABLE t(a)");
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::spawn);
    are_one(&mut nodes);
    assert!(nodes[1].query("SELECT * FROM t").is_empty());
    assert_eq!(ask(&nodes[2], "/status").json()["disco"]["mode"], mode);
}
