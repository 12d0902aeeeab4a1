//! The members of clusters of real processes: nodes join, move, leave, are removed, and find each other by DNS.

use std::io::Write;
use std::net::TcpListener;
use std::thread;

use harness::cluster::{Cluster, node, wait_until_formed};
use harness::node::{Node, free_address, get, try_get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{CREATE, sum, write};

fn counter(node: &Node, pointer: &str) -> Value {
    get(node, "/debug/vars").json().pointer(pointer).unwrap_or_else(|| panic!("no counter {pointer}")).clone()
}

/// The ids of the voters, as /nodes lists them.
fn voters(node: &Node) -> Vec<String> {
    get(node, "/nodes").json().as_object().unwrap().keys().cloned().collect()
}

#[test]
fn who_joins_again_is_ignored_or_moved() {
    let mut cluster = Cluster::form(1);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    // The first node tried to join itself before it formed the cluster. This request doesn't count.
    let asked = |cluster: &Cluster, leader: usize| {
        counter(&cluster.nodes[leader], "/cluster/num_join_req").as_i64().unwrap() - i64::from(leader == 0)
    };
    cluster.join(&[]);
    cluster.join(&[]);
    // One of the new nodes asked a follower, which forwarded the request to the leader.
    let leader = cluster.leader(0);
    assert_eq!(asked(&cluster, leader), 2);
    assert_eq!(counter(&cluster.nodes[leader], "/store/num_joins"), 2);

    cluster.nodes[2].kill();
    cluster.nodes[2].spawn();
    wait_until_formed(&mut cluster.nodes[2]);
    assert_eq!(counter(&cluster.nodes[leader], "/store/num_ignored_joins"), 1);
    assert_eq!(counter(&cluster.nodes[leader], "/store/num_removed_before_joins"), 0);

    cluster.nodes[2].kill();
    cluster.nodes[2].relocate();
    cluster.nodes[2].spawn();
    wait_until_formed(&mut cluster.nodes[2]);
    assert_eq!(counter(&cluster.nodes[leader], "/store/num_removed_before_joins"), 1);
    assert_eq!(asked(&cluster, leader), 4);
    let listed = get(&cluster.nodes[leader], "/status?key=store.nodes").json();
    assert_eq!(listed[2], json!({"id": "3", "addr": cluster.nodes[2].raft(), "suffrage": "voter"}));
    assert_eq!(write(&cluster.nodes[2], 1)["results"][0]["rows_affected"], 1);
    eventually("the node has the last write", || sum(&cluster.nodes[2], "none") == json!(8));
}

/// For example after a typo in `-raft-adv-addr`. The leader keeps trying, so only the new node can tell its operator.
#[test]
fn a_new_node_says_that_no_leader_reaches_it() {
    let cluster = Cluster::form(1);
    let mut new = node(cluster.directory.path(), 2);
    let nobody = free_address();
    new.add_flags(&["-join", &cluster.nodes[0].raft(), "-raft-adv-addr", &nobody]);
    new.spawn();
    let want = format!(
        "no leader has called this node for 10s; if the nodes of -join are running, check that they can reach this one at \
         {nobody} (-raft-adv-addr)"
    );
    eventually("the node says so", || new.log().contains(&want));
}

/// While the cluster has no leader, it can't add a node that comes without data. That node must wait for a leader,
/// instead of bootstrapping a cluster of its own.
#[test]
fn a_node_that_lost_its_data_forms_no_cluster_of_its_own() {
    let mut cluster = Cluster::form(2);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    cluster.nodes[1].kill();
    eventually("nobody leads", || cluster.nodes[0].status("store.leader.node_id") == "");
    let mut third = node(cluster.directory.path(), 3);
    let all = [&cluster.nodes[0], &cluster.nodes[1], &third].map(Node::raft).join(",");
    third.add_flags(&["-bootstrap-expect", "1", "-join", &all]);
    third.spawn();
    third.expect_log("already belongs to a cluster: this node forms no new one");
    cluster.nodes[1].spawn();
    wait_until_formed(&mut third);
    eventually("the node has what the others have", || sum(&third, "none") == json!(7));
}

#[test]
fn an_address_that_another_node_has_is_refused() {
    let mut cluster = Cluster::form(1);
    let taken = cluster.join(&[]).raft();
    let join = cluster.nodes[0].raft();
    let mut third = node(cluster.directory.path(), 3);
    third.add_flags(&["-join-attempts", "1", "-join", &join, "-raft-adv-addr", &taken]);
    third.spawn();
    assert_eq!(third.wait().code(), Some(1));
    let want = format!("found duplicate address in configuration: {taken}");
    third.expect_log(&want);
}

/// rqlite's parser accepts the address `http://nonsense`, and so does ours. The mistake shows only when the node tries
/// to join.
#[test]
fn a_node_that_tries_to_join_answers_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.add_flags(&["-join", "http://nonsense", "-join-attempts", "5", "-join-interval", "1s"]);
    node.spawn();
    let status = |node: &Node, path: &str| try_get(&node.agent(), &node.url(path)).map_or(0, |answer| answer.status);
    node.wait_until(|node| status(node, "/readyz?noleader") == 200);
    assert_eq!(status(&node, "/readyz"), 503);
    assert_eq!(status(&node, "/status"), 200);
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("clustering failure: failed to join cluster: failed to join cluster");
}

#[test]
fn a_node_that_is_stopped_while_it_joins_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.add_flags(&["-join", "localhost:9", "-join-attempts", "1000"]);
    node.spawn();
    node.expect_log("failed to join via node at localhost:9");
    node.signal(libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("clustering failure: failed to join cluster: join operation canceled");
}

#[test]
fn nobody_else_came_in_time() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    let own = node.raft();
    node.add_flags(&["-bootstrap-expect", "3", "-bootstrap-expect-timeout", "1500ms", "-join", &own]);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("clustering failure: boot timeout");
}

#[test]
fn a_node_that_expects_others_but_can_not_find_them_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.add_flags(&["-bootstrap-expect", "3"]);
    node.start();
    node.expect_log("`-bootstrap-expect` has no effect without `-join`");
}

#[test]
fn a_member_does_not_need_the_node_that_it_joined_through() {
    let mut cluster = Cluster::form(1);
    cluster.join(&[]);
    cluster.join(&["-join-attempts", "1"]);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    eventually("the node has given up to join", || cluster.nodes[2].log().contains("in 1 attempts"));
    cluster.nodes[2].execute("CREATE TABLE t(a)");
}

#[test]
fn a_new_node_without_a_vote_needs_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.add_flags(&["-raft-non-voter=true"]);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    let want = "clustering failure: cannot create a new non-voting node without joining it to an existing cluster";
    node.expect_log(want);
}

/// All nodes start with the same flags, as an orchestrator starts them.
#[test]
fn a_cluster_comes_back_and_takes_one_more() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    let join = cluster.nodes.iter().map(Node::raft).collect::<Vec<_>>().join(",");
    let mut fourth = node(cluster.directory.path(), 4);
    fourth.add_flags(&["-bootstrap-expect", "3", "-join", &join, "-raft-cluster-remove-shutdown=true"]);
    fourth.spawn();
    wait_until_formed(&mut fourth);
    eventually("the node has everything", || sum(&fourth, "none") == json!(7));
    assert_eq!(voters(&cluster.nodes[0]).len(), 4);

    // The node removes itself when it stops, and joins again when it starts.
    fourth.stop();
    assert_eq!(voters(&cluster.nodes[0]), ["1", "2", "3"]);
    fourth.spawn();
    wait_until_formed(&mut fourth);
    eventually("the node is a member again", || voters(&cluster.nodes[0]).len() == 4);
    cluster.nodes.push(fourth);

    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::spawn);
    cluster.wait_until_ready();
    assert_eq!(write(&cluster.nodes[3], 1)["results"][0]["rows_affected"], 1);
    for node in &cluster.nodes {
        eventually("everything is there", || sum(node, "none") == json!(8));
    }
}

/// All nodes are killed, and started without any flag that names the others.
#[test]
fn a_cluster_knows_its_members() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    write(&cluster.nodes[0], 7);
    cluster.nodes.iter_mut().for_each(Node::kill);
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.set_flags(&["-node-id", &(number + 1).to_string()]);
        node.spawn();
    }
    cluster.wait_until_ready();
    let leader = cluster.leader(0);
    let want = json!({"node_id": (leader + 1).to_string(), "addr": cluster.nodes[leader].raft()});
    for node in &cluster.nodes {
        eventually("all name the same leader", || get(node, "/status?key=store.leader").json() == want);
        assert_eq!(get(node, "/readyz").status, 200);
        eventually("everything is there", || sum(node, "none") == json!(7));
    }
}

#[test]
fn dead_nodes_are_reaped() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = node(directory.path(), 1);
    let reap = ["-raft-reap-node-timeout", "2s", "-raft-reap-read-only-node-timeout", "1s"];
    first.add_flags(&reap);
    first.start();
    let mut cluster = Cluster { nodes: vec![first], directory };
    cluster.join(&reap);
    cluster.join(&reap);
    cluster.join(&["-raft-non-voter"]);
    let all = |node: &Node| get(node, "/nodes?nonvoters").json().as_object().unwrap().len();
    assert_eq!(all(&cluster.nodes[0]), 4);
    let leader = cluster.leader(0);
    cluster.nodes[3].kill();
    eventually("the node without a vote is removed", || all(&cluster.nodes[leader]) == 3);
    let follower = (leader + 1) % 3;
    cluster.nodes[follower].kill();
    eventually("the voter is removed", || all(&cluster.nodes[leader]) == 2);
    // The nodes are removed a moment before the counter says so.
    eventually("both are counted", || counter(&cluster.nodes[leader], "/store/nodes_reaped_ok") == 2);
    let log = cluster.nodes[leader].log();
    assert!(log.contains("successfully reaped voting node") && log.contains("successfully reaped non-voting node"));
}

#[test]
fn a_node_is_removed_through_any_other() {
    let mut cluster = Cluster::form(3);
    cluster.join(&[]);
    let leader = cluster.leader(0);
    let victims: Vec<usize> = (0..4).filter(|number| *number != leader).collect();
    for (asked, victim) in [(victims[0], victims[1]), (leader, victims[2])] {
        cluster.nodes[victim].kill();
        let nodes = get(&cluster.nodes[asked], "/nodes").json();
        let dead = &nodes[(victim + 1).to_string()];
        assert_eq!(dead["reachable"], false, "{dead}");
        assert!(dead["error"].is_string() && dead.get("api_addr").is_none() && dead.get("time").is_none(), "{dead}");
        let before = nodes.as_object().unwrap().len();
        let body = json!({"id": (victim + 1).to_string()}).to_string();
        let answer = cluster.nodes[asked].request("DELETE", "/remove", &[], body.into_bytes());
        assert_eq!(answer.status(), 200);
        assert_eq!(voters(&cluster.nodes[asked]).len(), before - 1);
    }
}

/// When one of two nodes leaves, it is removed from the voters, so that the other node has a quorum alone. It doesn't
/// matter which of them is the leader.
#[test]
fn a_node_that_leaves_takes_its_vote_along() {
    for leaves in ["the leader", "the other"] {
        let directory = tempfile::tempdir().unwrap();
        let mut first = node(directory.path(), 1);
        first.add_flags(&["-raft-cluster-remove-shutdown=true"]);
        first.start();
        first.post("/db/execute", CREATE);
        let mut cluster = Cluster { nodes: vec![first], directory };
        cluster.join(&["-raft-cluster-remove-shutdown=true"]);
        let leader = cluster.leader(0);
        let goes = if leaves == "the leader" { leader } else { 1 - leader };
        cluster.nodes[goes].signal(libc::SIGTERM);
        assert!(cluster.nodes[goes].wait().success(), "{leaves}: {}", cluster.nodes[goes].log());
        let stays = &mut cluster.nodes[1 - goes];
        assert_eq!(voters(stays).len(), 1, "{leaves}");
        stays.wait_until_ready();
        assert_eq!(write(stays, 1)["results"][0]["rows_affected"], 1, "{leaves}");
    }
}

/// A single node has the only vote, which can't be removed.
#[test]
fn a_sole_node_can_t_leave() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    node.add_flags(&["-raft-cluster-remove-shutdown=true"]);
    node.start();
    node.signal(libc::SIGTERM);
    assert_eq!(node.wait().code(), Some(1));
    let want =
        "failed to remove this node from cluster before shutdown: need at least one voter in configuration: {[]}";
    node.expect_log(want);
}

#[test]
fn a_ready_member_stops_gracefully_although_its_join_is_unanswered() {
    let mut cluster = Cluster::form(3);
    let member = &mut cluster.nodes[2];
    member.stop();
    member.set_flags(&["-node-id", "3", "-join", &free_address(), "-join-attempts", "1000"]);
    member.start();
    member.stop();

    // The node is removed. It can't rule out that its join still takes effect, so it doesn't report success.
    member.add_flags(&["-raft-cluster-remove-shutdown"]);
    member.start();
    member.signal(libc::SIGTERM);
    assert_eq!(member.wait().code(), Some(1), "{}", member.log());
    member.expect_log("with `.remove 3` in the shell");
    cluster.nodes[0].wait_until(|node| voters(node) == ["1", "2"]);
}

/// A join also fails if another running node has the same id. A removal would then remove that node.
#[test]
fn a_member_does_not_leave_if_its_join_fails_while_it_stops() {
    let mut cluster = Cluster::form(3);
    let member = &mut cluster.nodes[2];
    member.stop();
    // The node probes its join addresses one after the other, and waits for each as long as this listener is silent.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = vec![listener.local_addr().unwrap().to_string(); 30].join(",");
    member.set_flags(&["-node-id", "3", "-join", &addresses, "-raft-cluster-remove-shutdown"]);
    member.start();
    let earlier = member.log().len();
    member.signal(libc::SIGTERM);
    member.wait_until(|node| node.log()[earlier..].contains("received SIGTERM"));

    thread::spawn(move || {
        let mut kept_open = Vec::new();
        for mut connection in listener.incoming().flatten() {
            // The write fails if the node has already given up on this connection.
            let _ = connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
            kept_open.push(connection);
        }
    });
    assert_eq!(member.wait().code(), Some(1), "{}", member.log());
    member.expect_log("appears to be serving HTTP");
    assert_eq!(voters(&cluster.nodes[0]), ["1", "2", "3"]);
}

/// Exit code 0 would tell the operator that the node is no member any more.
#[test]
fn a_node_that_is_stopped_before_its_store_is_open_says_that_it_has_not_left() {
    let stop_at = |node: &mut Node, line: &str| {
        for (removes, code) in [(false, 0), (true, 1)] {
            let earlier = node.log().len();
            node.add_flags(&[&format!("-raft-cluster-remove-shutdown={removes}")]);
            node.spawn();
            node.wait_until(|node| node.log()[earlier..].contains(line));
            node.signal(libc::SIGTERM);
            assert_eq!(node.wait().code(), Some(code), "{}", node.log());
            let reason = "before shutdown: the node was stopped before its store was open";
            assert_eq!(node.log()[earlier..].contains(reason), removes, "{}", node.log());
        }
    };
    let directory = tempfile::tempdir().unwrap();
    let mut member = Node::new(directory.path(), &[]);
    member.start();

    // A second process waits for the lock of the data directory.
    stop_at(&mut Node::new(directory.path(), &[]), "for it to end");

    // One of three voters has locked the directory of rqlite, and waits for the others to take it over.
    let [mut alone, ..] = crate::takeover::moved();
    stop_at(&mut alone, "taking over the data of rqlite");
}

#[test]
fn a_late_node_gets_a_snapshot_once_the_log_is_gone() {
    let mut cluster = Cluster::form(1);
    cluster.nodes[0].post("/db/execute", CREATE);
    for value in 0..20 {
        write(&cluster.nodes[0], value);
    }
    assert_eq!(cluster.nodes[0].request("POST", "/snapshot?trailing_logs=1", &[], Vec::new()).status(), 200);
    cluster.join(&[]);
    eventually("the node has everything", || sum(&cluster.nodes[1], "none") == json!(190));
    assert_eq!(counter(&cluster.nodes[1], "/store/num_restores"), 1);
    assert_eq!(counter(&cluster.nodes[1], "/store/num_restores_start"), 0);
    // The node's database already is the state of its last checkpoint, so a start restores nothing.
    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    assert_eq!(counter(&cluster.nodes[1], "/store/num_restores_start_skipped"), 1);
    assert_eq!(counter(&cluster.nodes[1], "/store/num_restores"), 0);
}

#[test]
fn nodes_find_each_other_by_dns() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (1..=4).map(|number| node(directory.path(), number)).collect();
    let mut hosts: Vec<String> = nodes[..3].iter().map(Node::raft).collect();
    let joined = hosts.join(",");
    hosts.sort();
    for (number, node) in nodes.iter_mut().enumerate() {
        node.add_flags(&["-disco-mode", "dns"]);
        node.add_flags(if number < 3 { &["-bootstrap-expect", "3"] } else { &["-raft-non-voter"] });
        node.set_env("RQLITE_DISCO_DNS_HOSTS", &joined);
        node.spawn();
    }
    nodes.iter_mut().for_each(wait_until_formed);
    nodes[0].post("/db/execute", CREATE);
    assert_eq!(write(&nodes[3], 7)["results"][0]["rows_affected"], 1);
    for node in &nodes {
        eventually("the nodes are one cluster", || sum(node, "none") == json!(7));
        let disco = get(node, "/status?key=disco").json();
        assert_eq!((&disco["mode"], &disco["last_addresses"]), (&json!("dns"), &json!(hosts)));
        assert_eq!(disco["name"], "rqlite");
    }
    assert_eq!(voters(&nodes[0]).len(), 3);
}

#[test]
fn errors_name_the_discovery_file_but_no_token() {
    let directory = tempfile::tempdir().unwrap();
    let refusal = |config: &str| {
        let mut node = Node::temporary(&["-disco-mode=dns", "-bootstrap-expect", "1", "-disco-config", config]);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        node.log()
    };
    let file = directory.path().join("disco.json").display().to_string();
    let log = refusal(&file);
    assert!(log.contains("failed to read discovery config: No such file"), "{log}");
    assert!(log.contains(&format!("(-disco-config {file})")), "{log}");
    std::fs::write(&file, "{").unwrap();
    let log = refusal(&file);
    assert!(log.contains(&format!("unexpected end of JSON input (-disco-config {file})")), "{log}");
    let log = refusal("token:geheim");
    let error = log.lines().last().unwrap();
    assert!(error.ends_with("(-disco-config)") && !error.contains("geheim"), "{log}");
}

/// The system looks the name up. The port is the node's own, unless the file gives another one.
#[test]
fn a_name_is_looked_up() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = node(directory.path(), 1);
    let raft = node.raft();
    let (host, port) = raft.rsplit_once(':').unwrap();
    let config = directory.path().join("disco.json");
    std::fs::write(&config, format!(r#"{{"name": "${{NAME}}", "port": {port}}}"#)).unwrap();
    node.add_flags(&["-disco-mode=dns", "-bootstrap-expect", "1", "-disco-config", config.to_str().unwrap()]);
    node.set_env("NAME", host);
    node.spawn();
    wait_until_formed(&mut node);
    let disco = get(&node, "/status?key=disco").json();
    assert_eq!(disco["last_addresses"], json!([raft]));
    assert!(disco["last_contact"].is_string(), "{disco}");

    let mut wrong = harness::cluster::node(directory.path(), 2);
    wrong.add_flags(&["-disco-mode=dns", "-bootstrap-expect", "1"]);
    wrong.set_env("RQLITE_DISCO_DNS_HOSTS", "nonsense");
    wrong.add_flags(&["-bootstrap-expect-timeout", "1500ms"]);
    wrong.spawn();
    assert_eq!(wrong.wait().code(), Some(1));
    wrong.expect_log("RQLITE_DISCO_DNS_HOSTS: invalid address nonsense");
}
