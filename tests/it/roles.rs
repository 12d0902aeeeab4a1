//! Voters and read replicas: a member changes its role only by `/promote` and `/demote`.

use harness::cluster::{Cluster, node, wait_until_formed};
use harness::node::Node;
use serde_json::{Value, json};

/// Returns the ids of all members, each with its role.
fn roles(node: &Node) -> String {
    let members = node.status("store.nodes");
    let role = |member: &Value| format!("{} {}", member["id"].as_str().unwrap(), member["suffrage"].as_str().unwrap());
    members.as_array().unwrap().iter().map(role).collect::<Vec<_>>().join(", ")
}

#[track_caller]
fn change(node: &Node, path: &str, id: &str) {
    let answer = node.post(path, json!({"id": id}).to_string());
    assert_eq!((answer.status, answer.text()), (200, String::new()), "{path} {id}");
}

#[test]
fn a_new_role_outlasts_a_restart_with_the_old_flags() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter"]);
    assert_eq!(cluster.nodes[1].post("/db/optimize", "").status, 503);
    change(&cluster.nodes[1], "/promote", "2");
    assert_eq!(roles(&cluster.nodes[0]), "1 voter, 2 voter");
    // The leader hands over first.
    change(&cluster.nodes[0], "/demote", "1");
    change(&cluster.nodes[0], "/demote", "1");
    assert_eq!(roles(&cluster.nodes[1]), "1 nonvoter, 2 voter");

    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::spawn);
    cluster.wait_until_ready();
    cluster.nodes[0].execute("CREATE TABLE t(a)");
    assert_eq!(roles(&cluster.nodes[1]), "1 nonvoter, 2 voter");
}

/// With its vote, the cluster would have no quorum.
#[test]
fn a_node_that_is_down_is_not_promoted() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter"]).kill();
    let answer = cluster.nodes[0].post("/promote?timeout=200ms", r#"{"id":"2"}"#);
    assert!(answer.status == 500 && answer.text().contains("node 2 doesn't answer"), "{}", answer.text());
    cluster.nodes[0].execute("CREATE TABLE t(a)");
}

#[test]
fn only_a_voter_replaces_a_voter() {
    let mut cluster = Cluster::form(1);
    cluster.join(&[]);
    let stopped = cluster.join(&[]);
    stopped.kill();
    let address = stopped.raft();
    let join = cluster.nodes[0].raft();
    for (number, flags) in [(4, ["-node-id", "3"]), (5, ["-raft-addr", address.as_str()])] {
        let mut replica = node(cluster.directory.path(), number);
        replica.add_flags(&["-raft-non-voter", "-join-attempts", "1", "-join", &join]);
        replica.add_flags(&flags);
        replica.spawn();
        assert_eq!(replica.wait().code(), Some(1));
        replica.expect_log("join would replace node of different suffrage");
        assert_eq!(roles(&cluster.nodes[0]), "1 voter, 2 voter, 3 voter");
    }
    let mut voter = node(cluster.directory.path(), 6);
    voter.add_flags(&["-raft-addr", &address, "-join", &join]);
    voter.spawn();
    wait_until_formed(&mut voter);
    assert_eq!(roles(&cluster.nodes[0]), "1 voter, 2 voter, 6 voter");
}
