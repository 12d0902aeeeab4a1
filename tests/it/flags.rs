//! Tests the effect of those flags of rqlited that no other test covers.

use harness::cluster::Cluster;
use harness::node::{Node, get, try_post};
use harness::wait::eventually;
use serde_json::{Value, json};

fn status(node: &Node, key: &str) -> Value {
    get(node, &format!("/status?key={key}")).json()
}

#[test]
fn an_address_without_a_host_is_every_address() {
    let mut node = Node::temporary(&[]);
    let port = |address: &str| format!(":{}", address.rsplit(':').next().unwrap());
    node.set_flags(&["-http-addr", &port(&node.url("")), "-raft-addr", &port(&node.raft())]);
    node.start();
    node.execute("CREATE TABLE t(a)");
}

#[test]
fn fk_holds_from_the_first_write_on() {
    let mut node = Node::temporary(&["-fk"]);
    node.spawn();
    let agent = node.agent();
    let url = node.url("/db/execute");
    let orphan =
        ["CREATE TABLE p(id INTEGER PRIMARY KEY)", "CREATE TABLE c(p REFERENCES p)", "INSERT INTO c VALUES(1)"];
    // The node answers as soon as it leads its new cluster.
    let answer = std::cell::RefCell::new(String::new());
    node.wait_until(|_| {
        let Ok(given) = try_post(&agent, &url, json!(orphan).to_string().as_bytes()) else { return false };
        *answer.borrow_mut() = given.text();
        given.status == 200
    });
    assert_eq!(
        answer.take(),
        r#"{"results":[{},{},{"error":"FOREIGN KEY constraint failed","error_v2":{"message":"FOREIGN KEY constraint failed","sqlite":{"code":19,"extended_code":787}}}]}"#
    );
}

#[test]
fn maintenance_and_checkpoints_run_at_their_intervals() {
    let flags = ["-auto-vacuum-int=100ms", "-auto-optimize-int=100ms", "-raft-snap-wal-size=1", "-raft-snap-int=100ms"];
    let node = Node::started(&flags);
    node.execute("CREATE TABLE t(a)");
    for counter in ["num_auto_vacuums", "num_auto_optimizes", "num_snapshots"] {
        let count = || get(&node, "/debug/vars?key=store").json()["store"][counter].as_i64().unwrap();
        eventually(counter, || count() > 0);
    }
}

/// The server lacks a collation of the loaded database, so SQLite can't rebuild its index.
#[test]
fn a_periodic_vacuum_that_sqlite_refuses_counts_as_failed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("odd.db");
    let schema = "CREATE TABLE t(a); CREATE INDEX i ON t(a COLLATE nocase); INSERT INTO t VALUES('a');
        PRAGMA writable_schema=ON; UPDATE sqlite_schema SET sql = replace(sql, 'nocase', 'odd')";
    rusqlite::Connection::open(&file).unwrap().execute_batch(schema).unwrap();
    let node = Node::started(&["-auto-vacuum-int=100ms"]);
    assert!(node.post("/db/load", std::fs::read(file).unwrap()).is_success());
    let warning = "the periodic VACUUM failed; it runs again after its usual interval: no such collation sequence: odd";
    eventually("the failure is logged", || node.log().contains(warning));
    assert_ne!(get(&node, "/debug/vars?key=store").json()["store"]["num_auto_vacuums_failed"], 0);
}

#[test]
fn a_voter_that_is_to_have_no_vote_says_that_it_keeps_it() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.kill();
    assert!(!node.log().contains("-raft-non-voter"), "{}", node.log());
    node.add_flags(&["-raft-non-voter"]);
    node.start();
    node.expect_log("-raft-non-voter has no effect");
}

#[test]
fn timeouts_are_those_of_the_command_line() {
    let node = Node::started(&[
        "-raft-heartbeat-timeout=1100ms",
        "-raft-election-timeout=1200ms",
        "-raft-leader-lease-timeout=300ms",
        "-raft-commit-timeout=60ms",
        "-raft-apply-timeout=11s",
        "-cluster-connect-timeout=9s",
    ]);
    for (key, value) in [
        ("store.heartbeat_timeout", json!("1.1s")),
        ("store.election_timeout", json!("1.2s")),
        ("store.raft.config.LeaderLeaseTimeout", json!(300_000_000)),
        ("store.commit_timeout", json!("60ms")),
        ("store.apply_timeout", json!("11s")),
        ("http.cluster.timeout", json!("9s")),
    ] {
        assert_eq!(status(&node, key), value, "{key}");
    }
}

/// The second node can't get the first entries of the log any more, so it is sent the whole database.
#[test]
fn snapshots_can_be_compressed_on_their_way() {
    let mut cluster = Cluster::form_with(1, &["-compress-snap-transport"]);
    cluster.nodes[0].execute("CREATE TABLE t(a)");
    cluster.nodes[0].execute("INSERT INTO t VALUES (hex(zeroblob(1000000)))");
    assert_eq!(cluster.nodes[0].request("POST", "/snapshot?trailing_logs=1", &[], Vec::new()).status(), 200);
    assert_eq!(status(&cluster.nodes[0], "store.raft.transport.compress_snap"), true);
    let node = cluster.join(&["-raft-non-voter"]);
    eventually("the node has the database", || node.log().contains("replaced this node's database"));
    let found = get(node, "/db/query?level=none&q=SELECT+length(a)+FROM+t").json();
    assert_eq!(found["results"][0]["values"], json!([[2_000_000]]));
}

#[test]
fn a_removed_leader_stops_raft_if_it_is_told_to() {
    let cluster = Cluster::form_with(3, &["-raft-remove-shutdown"]);
    let leader = cluster.leader(0);
    let id = json!({"id": (leader + 1).to_string()}).to_string();
    assert_eq!(cluster.nodes[leader].request("DELETE", "/remove", &[], id.into_bytes()).status(), 200);
    eventually("Raft has stopped", || status(&cluster.nodes[leader], "store.raft.state") == "Shutdown");
    let other = &cluster.nodes[(leader + 1) % 3];
    eventually("the others go on", || {
        try_post(&other.agent(), &other.url("/db/execute"), br#"["CREATE TABLE IF NOT EXISTS t(a)"]"#)
            .is_ok_and(|answer| answer.status == 200)
    });
}

#[test]
fn a_leader_that_stops_hands_over_unless_it_is_told_not_to() {
    for (flag, hands_over) in [("-raft-shutdown-stepdown=true", true), ("-raft-shutdown-stepdown=false", false)] {
        let mut cluster = Cluster::form_with(2, &[flag]);
        let leader = cluster.leader(0);
        cluster.nodes[leader].signal(libc::SIGTERM);
        cluster.nodes[leader].wait();
        let log = cluster.nodes[leader].log();
        assert_eq!(log.contains("stepping down as Leader before shutdown"), hands_over, "{log}");
    }
}

#[test]
fn the_query_log_shows_statements_with_their_arguments() {
    let node = Node::started(&["-query-log", "stderr"]);
    node.post("/db/execute", json!(["CREATE TABLE t(a)", ["INSERT INTO t VALUES(?)", "x"]]).to_string());
    node.post("/db/execute?queue&wait", json!([["INSERT INTO t VALUES(:a)", {"a": 2}]]).to_string());
    node.post("/v1/execute", json!({"stmt": {"sql": "DELETE FROM t"}}).to_string());
    node.query("SELECT a FROM t");
    for text in ["[db-query] ", "VALUES('x') (", "VALUES(2) (", "DELETE FROM t (", "SELECT a FROM t ("] {
        node.expect_log(text);
    }
}

#[test]
fn a_forwarded_request_is_limited_in_its_size() {
    let mut cluster = Cluster::form_with(1, &["-node-max-request-size=1000"]);
    cluster.join(&["-raft-non-voter"]).execute("CREATE TABLE t(a)");
    let large = json!([["INSERT INTO t VALUES(?)", "x".repeat(1000)]]).to_string();
    assert_eq!(cluster.nodes[1].post("/db/execute", &large).status, 413);
    assert_eq!(cluster.nodes[0].post("/db/execute", &large).status, 200);
}

#[test]
fn a_refused_batch_of_queued_writes_is_dropped_after_its_retries() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter", "-write-queue-retry=0"]);
    cluster.nodes[0].kill();
    let replica = &cluster.nodes[1];
    replica.wait_until(|node| {
        node.post("/db/execute?queue&noleader", r#"["CREATE TABLE t(a)"]"#);
        get(node, "/debug/vars").json()["http"]["queued_executions_retry_limited"] != 0
    });
}
