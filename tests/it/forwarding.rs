//! Requests to a follower, with real processes: levels of reads, redirects, queued writes, and connections that have
//! died.

use std::io::BufReader;

use harness::cluster::Cluster;
use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{CREATE, write};

#[test]
fn auto_is_none_on_a_node_without_a_vote() {
    let mut cluster = Cluster::form(1);
    cluster.nodes[0].post("/db/execute", CREATE);
    cluster.join(&["-raft-non-voter"]);
    let reader = &cluster.nodes[1];
    let by = |level: &str| {
        let answer = reader.request("GET", &format!("/db/query?level={level}&q=SELECT%201"), &[], Vec::new());
        answer.headers()["x-rqlite-served-by"].to_str().unwrap().to_string()
    };
    assert_eq!(by("auto"), reader.url("").trim_start_matches("http://"));
    assert_eq!(by("weak"), cluster.nodes[0].raft());
    let status = get(reader, "/status").json();
    assert_eq!(status["store"]["raft"]["state"], "Follower");
    assert_eq!(status["store"]["raft"]["voter"], false);
}

#[test]
fn a_node_that_was_removed_answers_only_at_none() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    cluster.join(&["-raft-non-voter"]);
    for at in [3, cluster.leader(0)] {
        let removed = &cluster.nodes[at];
        let body = json!({"id": (at + 1).to_string()}).to_string();
        assert_eq!(removed.request("DELETE", "/remove", &[], body.into()).status(), 200);
        let is_own = |path: &str| {
            let answer = removed.request("POST", path, &[], br#"["SELECT 1"]"#.into());
            answer.headers().get("x-rqlite-served-by").is_some_and(|by| by == removed.http())
        };
        // A removed leader stays the leader for a moment, and can still answer reads that it has confirmed. Wait until
        // that is over.
        removed.wait_until(|node| {
            get(node, "/readyz").text().contains("was removed") && node.status("store.raft.state") != "Leader"
        });
        let paths = ["/db/query?level=none", "/db/query?level=auto", "/db/request?level=auto"];
        assert_eq!(paths.map(is_own), [true, false, false], "node {at}");
    }
}

/// Otherwise a later statement of the request could show a write that this node has since applied as a follower, but
/// that the next leader doesn't show yet.
#[test]
fn all_statements_of_a_read_show_the_state_that_was_confirmed() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t AS SELECT 0 AS v");
    // This query's result is larger than a connection's buffers, so the next statement has to wait for the client. The
    // query reads no table.
    let long = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 30000) SELECT printf('%01000d', i) FROM s";
    for (before, level) in ["weak", "linearizable", "strong"].into_iter().enumerate() {
        let body = json!([long, "SELECT v FROM t"]).to_string();
        let mut response = node.agent().post(node.url(&format!("/db/query?level={level}"))).send(&body).unwrap();
        node.execute("UPDATE t SET v = v + 1");
        assert_eq!(node.post("/snapshot", "").status, 200);
        let answer: Value = serde_json::from_reader(BufReader::new(response.body_mut().as_reader())).unwrap();
        assert_eq!(answer["results"][1]["values"], json!([[before]]), "{level}");
    }
}

#[test]
fn a_redirect_follows_the_leader() {
    let cluster = Cluster::form(3);
    for _ in 0..2 {
        let leader = cluster.leader(0);
        let other = (leader + 1) % 3;
        let asked = &cluster.nodes[(leader + 2) % 3];
        eventually("the node knows the leader", || cluster.leader((leader + 2) % 3) == leader);
        let answer = asked.request("POST", "/db/execute?redirect", &[], b"[\"nonsense\"]".to_vec());
        assert_eq!(answer.status(), 301);
        assert_eq!(answer.headers()["location"].to_str().unwrap(), cluster.nodes[leader].url("/db/execute?redirect"));
        assert!(answer.body().is_empty());
        let remove = asked.request("DELETE", "/remove?redirect", &[], br#"{"id":"9"}"#.to_vec());
        assert_eq!((remove.status().as_u16(), remove.headers().contains_key("location")), (301, true));
        let step_down = [("content-type", "application/json")];
        let body = json!({"id": (other + 1).to_string()}).to_string().into_bytes();
        assert_eq!(asked.request("POST", "/leader?wait", &step_down, body).status(), 200);
        eventually("another leads", || cluster.leader(0) == other);
    }
}

/// When a leader is restarted, the connections that a follower had to it are dead. The follower opens a new one, once,
/// and its client doesn't notice. rqlite's tools read the counter (`docs/reference/server.md`).
#[test]
fn a_stale_connection_is_seen_by_nobody() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    let leader = cluster.leader(0);
    let follower = (leader + 1) % 3;
    assert_eq!(write(&cluster.nodes[follower], 1)["results"][0]["rows_affected"], 1);
    let forced = |cluster: &Cluster| {
        get(&cluster.nodes[follower], "/debug/vars").json()["cluster"]["num_client_force_new_conn"].clone()
    };
    assert_eq!(forced(&cluster), 0);
    cluster.nodes[leader].kill();
    let other = (leader + 2) % 3;
    eventually("somebody else leads", || [follower, other].contains(&cluster.leader(follower)));
    cluster.nodes[leader].spawn();
    eventually("the leader is back", || {
        // Don't send the request to the follower, because that would renew the stale connection that the test is about.
        let asked = cluster.leader(other);
        let body = json!({"id": (leader + 1).to_string()}).to_string().into_bytes();
        let json = [("content-type", "application/json")];
        cluster.nodes[asked].request("POST", "/leader?wait", &json, body);
        cluster.leader(follower) == leader
    });
    eventually("node leads again", || get(&cluster.nodes[leader], "/status?key=store.raft.state").json() == "Leader");
    assert_eq!(write(&cluster.nodes[follower], 1)["results"][0]["rows_affected"], 1);
    assert_eq!(forced(&cluster), 1);
    assert_eq!(write(&cluster.nodes[follower], 1)["results"][0]["rows_affected"], 1);
    assert_eq!(forced(&cluster), 1);
}

#[test]
fn queued_writes_go_through_a_follower_in_order() {
    let cluster = Cluster::form(3);
    cluster.nodes[0].post("/db/execute", CREATE);
    let follower = cluster.follower();
    for value in 1..=100 {
        let body = format!(r#"[["INSERT INTO t(v) VALUES(?)", {value}], ["INSERT INTO t(v) VALUES(?)", -{value}]]"#);
        let answer = follower.post("/db/execute?queue", body).json();
        assert_eq!(answer.as_object().unwrap().keys().collect::<Vec<_>>(), ["results", "sequence_number"]);
        assert!(answer["results"].as_array().unwrap().is_empty(), "{answer}");
    }
    let last = follower.post("/db/execute?queue&wait", r#"["INSERT INTO t(v) VALUES(1000)"]"#).json();
    assert!(last["sequence_number"].is_i64(), "{last}");
    let expected: Vec<Value> = (1..=100).flat_map(|value| [json!([value]), json!([-value])]).collect();
    let rows = cluster.nodes[cluster.leader(0)].query("SELECT v FROM t ORDER BY id");
    assert_eq!(rows[..200], expected[..]);
    assert_eq!(rows[200..], [json!([1000])]);
    let status = get(follower, "/status?key=http.queue._default.sequence_number").json();
    assert_eq!(status, last["sequence_number"]);
}
