//! Only one process may use a node id. The tests copy the flags of a node, and let nodes come back without their data.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::cluster::{Cluster, node, wait_until_formed};
use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::json;

use crate::cluster::{CREATE, sum, write};

pub fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// The node has lost its disk. It comes back at the same address, and then at another one.
#[test]
fn a_node_that_is_gone_is_replaced_by_one_with_its_id() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    for is_moved in [false, true] {
        cluster.nodes[2].kill();
        fs::rename(&cluster.nodes[2].data_dir, cluster.directory.path().join(format!("old-{is_moved}"))).unwrap();
        if is_moved {
            cluster.nodes[2].relocate();
        }
        cluster.nodes[2].spawn();
        wait_until_formed(&mut cluster.nodes[2]);
        eventually("the node has everything", || sum(&cluster.nodes[2], "none") == json!(7));
        let nodes = get(&cluster.nodes[0], "/status?key=store.nodes").json();
        assert_eq!(nodes[2], json!({"id": "3", "addr": cluster.nodes[2].raft(), "suffrage": "voter"}));
    }
    // The old directory isn't a member any more, whatever its own log says.
    cluster.nodes[2].kill();
    let new = cluster.directory.path().join("new");
    fs::rename(&cluster.nodes[2].data_dir, &new).unwrap();
    fs::rename(cluster.directory.path().join("old-true"), &cluster.nodes[2].data_dir).unwrap();
    cluster.nodes[2].set_flags(&["-node-id", "3"]);
    cluster.nodes[2].spawn();
    write(&cluster.nodes[0], 1);
    let logged = "node 3 has another data directory than the member with this id";
    eventually("the old directory is kept out", || cluster.nodes[..2].iter().any(|node| node.log().contains(logged)));
}

/// Two nodes with the same id wait to bootstrap. If that were allowed, two clusters might form, each with one of these
/// nodes.
#[test]
fn two_that_wait_with_the_same_id_form_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let a = directory.path().join("a");
    let b = directory.path().join("b");
    fs::create_dir(&a).unwrap();
    fs::create_dir(&b).unwrap();
    let mut nodes = [node(&a, 1), node(&b, 1), node(directory.path(), 2)];
    let join = nodes.iter().map(Node::raft).collect::<Vec<_>>().join(",");
    for node in &mut nodes {
        node.add_flags(&["-bootstrap-expect", "3", "-bootstrap-expect-timeout", "20s", "-join", &join]);
        node.spawn();
    }
    for node in &mut nodes {
        assert_eq!(node.wait().code(), Some(1), "{}", node.log());
    }
    for node in &nodes[..2] {
        node.expect_log("node id 1 is in use at");
    }
}
