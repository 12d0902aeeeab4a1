//! Recovery with `raft/peers.json`, on real processes: a cluster whose addresses have changed, one that has lost its
//! majority, and files with errors.

use std::fs;
use std::time::{Duration, Instant};

use harness::cluster::{Cluster, node, wait_until_formed};
use harness::node::{Node, get, try_get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{CREATE, sum, write};

/// Writes a `peers.json` with the nodes `at` to each of them. They must not be running.
fn give_peers(cluster: &Cluster, at: &[usize]) {
    let peers: Vec<Value> =
        at.iter().map(|at| json!({"id": (at + 1).to_string(), "address": cluster.nodes[*at].raft()})).collect();
    for at in at {
        fs::write(file(&cluster.nodes[*at], "peers.json"), json!(peers).to_string()).unwrap();
    }
}

fn file(node: &Node, name: &str) -> std::path::PathBuf {
    node.data_dir.join("raft").join(name)
}

/// Starts the nodes `at` with no other flag than their ids. They find everything else on their disks.
fn start(cluster: &mut Cluster, at: &[usize]) {
    for at in at {
        cluster.nodes[*at].set_flags(&["-node-id", &(at + 1).to_string()]);
        cluster.nodes[*at].spawn();
    }
}

#[test]
fn s27_all_addresses_of_a_cluster_change_at_once_and_settings_stay() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    // This setting is replicated, so a recovery keeps it, whatever flags the nodes start with
    // (`docs/design/hazards.md#s27`).
    cluster.nodes[0].post("/db/execute", r#"["PRAGMA foreign_keys=ON"]"#);
    write(&cluster.nodes[1], 7);
    for node in &mut cluster.nodes {
        node.kill();
        node.relocate();
    }
    give_peers(&cluster, &[0, 1, 2]);
    start(&mut cluster, &[0, 1, 2]);
    cluster.wait_until_ready();
    assert_eq!(write(&cluster.nodes[2], 1)["results"][0]["rows_affected"], 1);
    for (number, node) in cluster.nodes.iter().enumerate() {
        eventually("everything is there", || sum(node, "none") == json!(8));
        assert!(!file(node, "peers.json").exists() && file(node, "peers.info").exists());
        assert_eq!(get(node, "/debug/vars?key=store").json()["store"]["num_recoveries"], 1);
        let foreign_keys = get(node, "/db/query?level=none&q=PRAGMA%20foreign_keys").text();
        assert!(foreign_keys.contains(r#""values":[[1]]"#), "{foreign_keys}");
        let nodes = get(node, "/status?key=store.nodes").json();
        assert_eq!(nodes[number], json!({"id": (number + 1).to_string(), "addr": node.raft(), "suffrage": "voter"}));
    }
}

/// Whether the node has applied [`CREATE`].
fn has_table(node: &Node) -> bool {
    let answer = get(node, "/db/query?level=none&q=SELECT%20count(*)%20FROM%20t");
    answer.status == 200 && answer.json()["results"][0]["values"].is_array()
}

/// Two of the three survivors are a majority. But only the third one has the last write, so they must wait for it.
#[test]
fn survivors_wait_for_the_one_that_has_most() {
    let mut cluster = Cluster::form(5);
    cluster.nodes[0].post("/db/execute", CREATE);
    for at in 0..5 {
        eventually("the table is there", || has_table(&cluster.nodes[at]));
    }
    for at in [3, 4] {
        cluster.nodes[at].kill();
    }
    eventually("a write succeeds", || write(&cluster.nodes[0], 7)["results"][0]["rows_affected"] == 1);
    for at in [0, 2] {
        eventually("the node has the write", || sum(&cluster.nodes[at], "none") == json!(7));
    }
    for at in [0, 1, 2] {
        cluster.nodes[at].kill();
    }
    give_peers(&cluster, &[2, 3, 4]);
    start(&mut cluster, &[3, 4]);
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        for node in &cluster.nodes[3..] {
            if let Ok(answer) = try_get(&node.agent(), &node.url("/readyz")) {
                assert_eq!(answer.status, 503, "the node doesn't wait for the third one: {}", node.log());
            }
        }
        std::thread::yield_now();
    }
    start(&mut cluster, &[2]);
    for node in &mut cluster.nodes[2..] {
        wait_until_formed(node);
    }
    for node in &cluster.nodes[2..] {
        eventually("what was acknowledged is there", || sum(node, "none") == json!(7));
    }

    // A node that didn't get the file still has its log from before the recovery, so it can't take part in the
    // recovered cluster.
    start(&mut cluster, &[0]);
    eventually("node 1's refusal", || cluster.nodes[0].log().contains("data from before and after a recovery or boot"));
    assert_eq!(write(&cluster.nodes[4], 1)["results"][0]["rows_affected"], 1);
    assert_eq!(sum(&cluster.nodes[0], "none"), json!(7));
}

/// The operator forgets to put `peers.json` on the node that has the last write. An empty node with the same id must
/// not complete the recovery in its place, because the write would be lost.
#[test]
fn an_empty_node_does_not_complete_a_recovery() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    eventually("the table is there", || has_table(&cluster.nodes[0]));
    cluster.nodes[0].kill();
    eventually("a write succeeds", || write(&cluster.nodes[1], 7)["results"][0]["rows_affected"] == 1);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    give_peers(&cluster, &[0, 1]);
    let forgotten = file(&cluster.nodes[1], "peers.json");
    let kept = cluster.directory.path().join("kept");
    fs::remove_file(&forgotten).unwrap();
    start(&mut cluster, &[0, 1]);
    eventually("a hint", || cluster.nodes[0].log().contains("restart only the node that has missed the recovery"));

    cluster.nodes[1].kill();
    fs::rename(&cluster.nodes[1].data_dir, &kept).unwrap();
    let join = cluster.nodes[0].raft();
    cluster.nodes[1].set_flags(&["-node-id", "2", "-join-attempts", "1000", "-join", &join]);
    cluster.nodes[1].spawn();
    eventually("a refusal", || cluster.nodes[1].log().contains("can't vote for node 1: this node has no data"));
    assert_eq!(get(&cluster.nodes[0], "/readyz").status, 503);

    cluster.nodes[1].kill();
    fs::remove_dir_all(&cluster.nodes[1].data_dir).unwrap();
    fs::rename(&kept, &cluster.nodes[1].data_dir).unwrap();
    // This is what the hint says. The first node must not get the file again, because that would be a second recovery.
    fs::copy(file(&cluster.nodes[0], "peers.info"), &forgotten).unwrap();
    start(&mut cluster, &[1]);
    for node in &mut cluster.nodes[..2] {
        wait_until_formed(node);
        eventually("what was acknowledged is there", || sum(node, "none") == json!(7));
    }
}

/// An operator may reuse a lost node's address, because clients know it. The recovery finds a node listening at that
/// address, and must recognise that this is the recovered node itself.
#[test]
fn a_recovered_node_may_have_the_address_of_a_lost_one() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    eventually("the third node has the row", || sum(&cluster.nodes[2], "none") == json!(7));
    cluster.nodes.iter_mut().for_each(Node::kill);
    let left = cluster.nodes[2].data_dir.clone();
    let node = &mut cluster.nodes[0];
    node.data_dir = left;
    let peers = json!([{"id": "3", "address": node.raft()}]);
    fs::write(file(node, "peers.json"), peers.to_string()).unwrap();
    node.set_flags(&["-node-id", "3"]);
    node.spawn();
    wait_until_formed(node);
    assert_eq!(sum(node, "strong"), json!(7));
}

/// Each node's `peers.json` lists only that node. Without a check, each node would become a separate cluster and accept
/// writes.
#[test]
fn nodes_that_are_each_recovered_alone_stay_one_cluster() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    eventually("the table is there", || (0..3).all(|at| has_table(&cluster.nodes[at])));
    cluster.nodes.iter_mut().for_each(Node::kill);
    for at in 0..3 {
        give_peers(&cluster, &[at]);
    }
    // No other node is running, so this node may be the only survivor, and its recovery succeeds.
    start(&mut cluster, &[0]);
    wait_until_formed(&mut cluster.nodes[0]);
    let leads = |node: &Node| try_get(&node.agent(), &node.url("/readyz")).is_ok_and(|answer| answer.status == 200);
    for at in [1, 2] {
        start(&mut cluster, &[at]);
        let node = &cluster.nodes[at];
        eventually("the node has decided", || {
            assert!(!leads(node), "there are two clusters: {}", node.log());
            node.log().contains("failed to recover node")
        });
        assert_eq!(cluster.nodes[at].wait().code(), Some(1));
        let want = "failed to recover node: node 1 is running at ";
        cluster.nodes[at].expect_log(want);
    }
    // If two such nodes start at the same moment, at most one of them recovers.
    cluster.nodes[0].kill();
    start(&mut cluster, &[1, 2]);
    let refused = |node: &Node| node.log().matches("failed to recover node").count() == 2;
    eventually("both have decided", || cluster.nodes[1..].iter().all(|node| leads(node) || refused(node)));
    assert!(cluster.nodes[1..].iter().any(refused));

    // The operator can override the refusal with `"force": true`.
    let at = if refused(&cluster.nodes[1]) { 1 } else { 2 };
    cluster.nodes[at].wait();
    let peers = json!([{"id": (at + 1).to_string(), "address": cluster.nodes[at].raft(), "force": true}]);
    fs::write(file(&cluster.nodes[at], "peers.json"), peers.to_string()).unwrap();
    start(&mut cluster, &[at]);
    wait_until_formed(&mut cluster.nodes[at]);
}

#[test]
fn a_file_that_is_wrong_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.start();
    node.execute("CREATE TABLE t(v)");
    node.kill();
    for (text, want) in [
        ("[", "failed to open store: failed to read peers file: EOF while parsing a list"),
        ("[]", "failed to open store: failed to read peers file: need at least one voter in configuration: {[]}"),
        (
            r#"[{"id":"1","address":"h:1"},{"id":"1","address":"h:2"}]"#,
            "failed to open store: failed to read peers file: found duplicate ID in configuration: 1",
        ),
        (
            r#"[{"id":"1","address":"127.0.0.1"}]"#,
            "failed to open store: failed to recover node: invalid address in configuration: 127.0.0.1",
        ),
        (
            r#"[{"id":"1","address":"http://h:1"}]"#,
            "failed to open store: failed to recover node: protocol specified in address: http://h:1",
        ),
        (r#"[{"id":"2","address":"h:1"}]"#, "failed to open store: failed to recover node: this node (1) is not in "),
    ] {
        fs::write(file(&node, "peers.json"), text).unwrap();
        node.spawn();
        assert_eq!(node.wait().code(), Some(1), "{text}");
        node.expect_log(want);
    }
    // The refused files have changed nothing.
    fs::remove_file(file(&node, "peers.json")).unwrap();
    node.start();
    assert!(node.query("SELECT * FROM t").is_empty());
}
