//! Clusters of real processes: they form, accept more nodes, answer through any node, and survive the loss of their
//! leader.

use std::thread;

use harness::cluster::{Cluster, node};
use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

pub fn write(node: &Node, value: u64) -> Value {
    let answer = node.post("/db/execute", format!(r#"[["INSERT INTO t(v) VALUES (?)", {value}]]"#));
    // Without a leader the answer is a line of text, and no JSON.
    serde_json::from_slice(&answer.body).unwrap_or_default()
}

pub fn sum(node: &Node, level: &str) -> Value {
    let answer = get(node, &format!("/db/query?level={level}&q=SELECT%20sum(v)%20FROM%20t"));
    // A node that is still waiting to restore a backup answers no reads.
    if answer.text().trim_end() == "store not ready" {
        Value::Null
    } else {
        answer.json()["results"][0]["values"][0][0].clone()
    }
}

pub const CREATE: &str = r#"["CREATE TABLE t(id INTEGER PRIMARY KEY, v INTEGER)"]"#;

/// The log has one line for each event, however often Raft tries to reach the node.
#[test]
fn a_node_that_is_gone_takes_one_line_in_the_log() {
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader(0);
    let gone = (leader + 1) % 3;
    let lines = |log: &str, text: &str| log.lines().filter(|line| line.contains(text)).count();
    cluster.nodes[gone].kill();
    let unreachable = format!("node {} is unreachable: ", gone + 1);
    eventually("the leader says so", || lines(&cluster.nodes[leader].log(), &unreachable) > 0);
    let before = cluster.nodes[leader].log().lines().count();
    write(&cluster.nodes[leader], 1);
    cluster.nodes[gone].spawn();
    let back = format!("node {} is back after ", gone + 1);
    eventually("it is back", || lines(&cluster.nodes[leader].log(), &back) == 1);
    let log = cluster.nodes[leader].log();
    assert_eq!(lines(&log, &unreachable), 1, "{log}");
    assert!(log.lines().count() < before + 10, "{log}");
}

#[test]
fn any_node_can_be_asked() {
    let cluster = Cluster::form(3);
    let follower = cluster.follower();
    assert_eq!(follower.post("/db/execute", CREATE).json(), json!({"results": [{}]}));
    for (n, node) in cluster.nodes.iter().enumerate() {
        let id = n as u64 + 1;
        assert_eq!(write(node, 10), json!({"results": [{"last_insert_id": id, "rows_affected": 1}]}));
    }
    for node in &cluster.nodes {
        for level in ["weak", "linearizable", "strong", "auto"] {
            assert_eq!(sum(node, level), json!(30), "{level}");
        }
        eventually("every node has applied it", || sum(node, "none") == json!(30));
    }
    let both = follower.post("/db/request", r#"["INSERT INTO t(v) VALUES (1)", "SELECT sum(v) FROM t"]"#).json();
    assert_eq!(both["results"][1]["values"], json!([[31]]));

    // A follower returns the leader's backup.
    let backup = get(follower, "/db/backup");
    assert_eq!(backup.status, 200);
    assert!(backup.body.starts_with(b"SQLite format 3\0"));
    assert_eq!(write(follower, 100)["results"][0]["rows_affected"], 1);
    let loaded = follower.post("/db/load", &backup.body);
    assert_eq!((loaded.status, String::from_utf8_lossy(&loaded.body).into_owned()), (200, r#"{"results":[]}"#.into()));
    for node in &cluster.nodes {
        eventually("every node has loaded it", || sum(node, "none") == json!(31));
    }
    let refused = follower.post("/db/load", vec![b'x'; 10]);
    assert_eq!(refused.status, 200, "text: {}", String::from_utf8_lossy(&refused.body));
}

#[test]
fn the_others_go_on_without_their_leader() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    let leader = cluster.leader(0);
    cluster.nodes[leader].kill();
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    eventually("a write is taken again", || write(&cluster.nodes[others[0]], 1)["results"][0]["rows_affected"] == 1);
    assert_ne!(cluster.leader(others[1]), leader);

    // A node that is left alone has no leader, and refuses requests at once instead of letting them wait.
    cluster.nodes[others[1]].kill();
    let alone = &cluster.nodes[others[0]];
    eventually("nobody leads", || alone.status("store.leader.node_id") == "");
    for path in
        ["/db/query?level=strong&q=SELECT%201", "/db/query?level=linearizable&q=SELECT%201", "/db/query?q=SELECT%201"]
    {
        assert_eq!(get(alone, path).status, 503, "{path}");
    }
    assert_eq!(alone.post("/db/execute", "[\"INSERT INTO t(v) VALUES (1)\"]").status, 503);
    assert_eq!(get(alone, "/db/query?level=none&q=SELECT%201").status, 200);

    for number in [leader, others[1]] {
        cluster.nodes[number].spawn();
    }
    cluster.wait_until_ready();
    for node in &cluster.nodes {
        eventually("the write is everywhere", || sum(node, "none") == json!(1));
    }
}

/// A non-voter can't lead. If leadership were transferred to it, the cluster would accept no writes until a restart.
#[test]
fn leadership_is_not_handed_to_a_node_without_a_vote() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter"]);
    for wait in ["", "?wait"] {
        let answer = cluster.nodes[0].post(&format!("/leader{wait}"), r#"{"id":"2"}"#);
        assert_eq!((answer.status, &*answer.text()), (500, r#"{"error":"cannot step down to a non-voter"}"#));
    }
    cluster.nodes[0].execute("CREATE TABLE t(a)");
}

#[test]
fn a_join_that_is_wrong_is_refused() {
    let mut cluster = Cluster::form(1);
    let other = Cluster::form(1);
    // This node has data of another cluster.
    let mut stranger = node(cluster.directory.path(), 9);
    stranger.add_flags(&["-join-attempts", "1", "-join", &other.nodes[0].raft()]);
    stranger.start();
    // A node is ready as soon as it hears from its leader, which can be before its join has completed.
    eventually("the node has joined the other cluster", || stranger.log().contains("successfully joined cluster"));
    stranger.stop();
    stranger.add_flags(&["-join", &cluster.nodes[0].raft()]);
    stranger.spawn();
    assert_eq!(stranger.wait().code(), Some(1));
    stranger.expect_log("belongs to another cluster");
    stranger.expect_log("clustering failure: failed to join cluster: failed to join cluster");

    let mut lost = node(cluster.directory.path(), 8);
    let http = cluster.nodes[0].url("");
    lost.add_flags(&["-join", http.trim_start_matches("http://")]);
    lost.spawn();
    assert_eq!(lost.wait().code(), Some(1));
    lost.expect_log("appears to be serving HTTP when it should be Raft");

    cluster.nodes[0].stop();
    cluster.nodes[0].add_flags(&["-bootstrap-expect", "0", "-join", &other.nodes[0].raft()]);
    cluster.nodes[0].spawn();
    assert_eq!(cluster.nodes[0].wait().code(), Some(1));
    cluster.nodes[0].expect_log("joining other clusters not supported");
}

#[test]
fn attestation_names_a_node_that_is_down() {
    let mut cluster = Cluster::form(3);
    let leader = cluster.leader(0);
    eventually("the nodes can be compared", || cluster.nodes[leader].post("/attest", "").status == 200);
    let down = &mut cluster.nodes[(leader + 1) % 3];
    let id = down.status("store.node_id");
    down.kill();
    let answer = cluster.nodes[(leader + 2) % 3].post("/attest", "");
    assert_eq!(answer.status, 500, "{}", answer.text());
    assert!(answer.text().contains(&format!("no answer from node {};", id.as_str().unwrap())), "{}", answer.text());
}

/// Our VACUUM runs in parts, and other writes run between the parts. SQLite's own VACUUM would block all writes.
#[test]
fn a_vacuum_lets_other_writes_through() {
    let cluster = Cluster::form(3);
    let node = cluster.follower();
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, v INTEGER, w UNIQUE)");
    node.execute(
        "INSERT INTO t SELECT n * 7919 % 60000, 1, randomblob(200) FROM
            (WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 59999) SELECT n FROM n)",
    );
    node.execute("DELETE FROM t WHERE id % 3 > 0");
    let compared = || node.post("/attest", "");
    let pages = |node: &Node, pragma: &str| {
        get(node, &format!("/db/query?q=PRAGMA%20{pragma}")).json()["results"][0]["values"][0][0].clone()
    };
    let before = pages(node, "page_count").as_u64().unwrap();
    let rows = sum(node, "strong").as_u64().unwrap();
    let mut writes = 0;
    thread::scope(|scope| {
        let vacuum = scope.spawn(|| node.post("/db/execute", r#"["VACUUM"]"#));
        while !vacuum.is_finished() {
            writes += write(node, 1)["results"][0]["rows_affected"].as_u64().expect("the write succeeds");
        }
        let answer = vacuum.join().unwrap();
        assert!(answer.is_success(), "{}", answer.text());
    });
    assert!(writes > 8, "only {writes} writes");
    assert_eq!(sum(node, "strong"), rows + writes);
    let after = pages(node, "page_count").as_u64().unwrap();
    assert!(after < before * 2 / 3, "{before} pages, then {after}");
    assert!(pages(node, "freelist_count").as_u64().unwrap() < after / 50);
    let answer = compared().json();
    assert_eq!(answer["different"], json!([]), "{answer}");
}

/// The new node must get the booted database as a snapshot. Replaying the log from before the boot would give it the
/// old database.
#[test]
fn a_booted_database_reaches_who_joins() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let connection = rusqlite::Connection::open(file.path()).unwrap();
    connection.execute_batch("CREATE TABLE booted(a); INSERT INTO booted VALUES(7)").unwrap();
    drop(connection);
    let mut cluster = Cluster::form(1);
    cluster.nodes[0].execute("CREATE TABLE before(a)");
    let booted = cluster.nodes[0].request("POST", "/boot", &[], std::fs::read(file.path()).unwrap());
    assert_eq!(booted.status(), 200);
    cluster.nodes[0].execute("INSERT INTO booted VALUES(8)");
    cluster.join(&[]);
    let tables = "/db/query?level=none&q=SELECT%20group_concat(name),%20(SELECT%20sum(a)%20FROM%20booted)%20FROM%20sqlite_schema";
    eventually("the booted database is on both nodes", || {
        cluster.nodes.iter().all(|node| get(node, tables).json()["results"][0]["values"] == json!([["booted", 15]]))
    });
    let refused = cluster.nodes[0].request("POST", "/boot", &[], std::fs::read(file.path()).unwrap());
    let refused = (refused.status().as_u16(), String::from_utf8_lossy(refused.body()).into_owned());
    let leader = cluster.leader(0);
    let text = if leader == 0 { "not single-node\n" } else { "not leader\n" };
    assert_eq!(refused, (503, text.to_string()));
}
