//! `/readyz`, `/status`, `/metrics` and the log agree on a node's health.

use std::fs;

use harness::cluster::Cluster;
use harness::node::{Node, get, write_config};
use rqlite::http::health::KINDS;
use serde_json::json;

use crate::ailments::{backups, behind_firewall, problem};
use crate::prometheus::ALERTS;

/// Waits until the log and all endpoints report the problem `kind`, and report the node's readiness as `is_ready`.
/// `line` is a part of the log line about the problem.
#[track_caller]
fn check(node: &Node, kind: &str, is_ready: bool, line: &str) {
    // Check the log first: the node must log the problem by itself, before any request asks about its health.
    node.expect_log(line);
    node.wait_until(|node| {
        let metrics = get(node, "/metrics").text();
        let ready = u8::from(is_ready);
        metrics.contains(&format!("\nrqlite_problem{{kind=\"{kind}\"}} 1\n"))
            && metrics.contains(&format!("\nrqlite_ready {ready}\n"))
            && node.status("health.ready") == is_ready
            && problem(node, kind).is_some()
            && (get(node, "/readyz").status == 200) == is_ready
    });
}

#[test]
fn a_follower_that_cannot_call_its_leader_says_so() {
    let (cluster, firewall) = behind_firewall();
    let follower = &cluster.nodes[1];
    firewall.close();
    check(follower, "leader_unreachable", false, "WARN: not ready: this node can't call its leader, node 1");
    firewall.open();
    follower.expect_log("this node is ready again");
}

#[test]
fn the_log_tells_of_a_first_start_a_failover_and_a_removal() {
    let mut cluster = Cluster::form(3);
    let old = cluster.leader(0);
    for (at, node) in cluster.nodes.iter().enumerate() {
        let leads = if at == old { "is now Leader".into() } else { format!("node {} is the leader", old + 1) };
        let log = node.log();
        let start = log.split_once("this node is ready, ").expect(&log).0;
        // An election on a busy machine is a reason for a warning.
        assert!(!start.lines().any(|line| line.contains("WARN") && line.starts_with("[cluster]")), "{log}");
        assert!(log.lines().next().unwrap().contains(rqlite::version::RELEASE), "{log}");
        node.expect_log(&leads);
    }
    cluster.nodes[old].kill();
    let survivor = &cluster.nodes[(old + 1) % 3];
    let told = |node: &Node| node.log().matches(" is the leader").count() + node.log().matches("is now Leader").count();
    survivor.wait_until(|node| told(node) >= 2);

    // The old leader is down, so it never receives the entry that removes it.
    let body = json!({"id": (old + 1).to_string()}).to_string().into_bytes();
    survivor.wait_until(|node| node.request("DELETE", "/remove", &[], body.clone()).status() == 200);
    let new = cluster.leader((old + 1) % 3);
    cluster.nodes[old].set_flags(&["-node-id", &(old + 1).to_string()]);
    cluster.nodes[old].spawn();
    check(&cluster.nodes[old], "removed", false, "this node was removed from its cluster");
    cluster.nodes[3 - old - new].kill();
    check(&cluster.nodes[new], "no_leader", false, "this node is no longer the leader");
}

#[test]
fn a_users_file_that_is_rejected_is_a_problem_until_it_is_repaired() {
    let directory = tempfile::tempdir().unwrap();
    let users = json!([{"username": "*", "perms": ["all"]}]);
    let path = write_config(directory.path(), "users.json", &users);
    let config = backups(directory.path(), json!({"interval": "1h"}));
    let mut node = Node::new(directory.path(), &["-auth", &path, "-auto-backup", &config]);
    node.start();
    assert!(problem(&node, "no_recovery_window").is_some() && problem(&node, "no_backups").is_none());
    fs::write(&path, "[{").unwrap();
    check(&node, "file_rejected", true, "cannot use the new content");
    write_config(directory.path(), "users.json", &users);
    node.wait_until(|node| problem(node, "file_rejected").is_none());
}

#[test]
fn a_vacuum_that_stops_early_is_reported_until_one_ends() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.execute("WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 300) INSERT INTO t SELECT zeroblob(100000) FROM c");
    node.execute("DELETE FROM t WHERE rowid % 2");
    node.wait_until(|node| {
        node.post("/db/execute?db_timeout=1ms", r#"["VACUUM"]"#);
        problem(node, "vacuum_unfinished").is_some()
    });
    check(&node, "vacuum_unfinished", true, "a VACUUM has stopped before its end");
    node.execute("VACUUM");
    assert_eq!(problem(&node, "vacuum_unfinished"), None);
}

#[test]
fn each_problem_and_each_alert_has_a_remedy() {
    let guide = include_str!("../../docs/guide/troubleshooting.md");
    let anchor = |heading: &str| heading.to_lowercase().replace(' ', "-").replace(['\'', ','], "");
    let anchors: Vec<String> = guide.lines().filter_map(|line| line.strip_prefix("### ")).map(anchor).collect();
    let of_alerts: Vec<_> = ALERTS.lines().filter_map(|line| Some(line.split_once("troubleshooting.md#")?.1)).collect();
    assert_eq!(of_alerts.len(), ALERTS.matches("- alert: ").count());
    for help in KINDS.iter().map(|kind| kind.help).chain(of_alerts) {
        assert!(anchors.iter().any(|anchor| anchor == help), "troubleshooting.md has no section {help}");
    }
    for name in ALERTS.split("kind=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(KINDS.iter().any(|kind| kind.name == name), "there is no problem {name}");
    }
}
