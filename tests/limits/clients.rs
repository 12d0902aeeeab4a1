//! More clients connect than the node has file descriptors for. The log, checkpoints and connections to other nodes
//! must still get the descriptors that they need.

use std::io::Write;
use std::net::TcpStream;

use harness::cluster::Cluster;
use harness::node::{Node, try_get};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// A low limit on open files, which the node can't raise.
const FEW: &[&str] = &["-n 1024"];

/// Starts `count` reads, and never fetches their rows. The rows don't fit into a socket's buffer, so the reads stay
/// open.
fn stall(node: &Node, count: usize, path: &str) -> Vec<TcpStream> {
    let body = r#"["SELECT b FROM t"]"#;
    let stall = |_| {
        let mut client = node.connect();
        write!(client, "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        client
    };
    (0..count).map(stall).collect()
}

fn fill(node: &Node) {
    node.execute("CREATE TABLE t(b)");
    node.execute("WITH n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 70) INSERT INTO t SELECT zeroblob(100000) FROM n");
    node.execute("CREATE TABLE u(a)");
}

/// Raises the limit of the test itself, which holds the client's end of all connections.
fn raise_own_limit() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    assert!(most > 4000, "this test needs 4000 descriptors (`ulimit -Hn`)");
}

/// Checks that the node accepts writes, is ready and takes snapshots. That may take some time: rows that no client
/// fetches must first be written to the disk, and the machine may be busy.
#[track_caller]
fn check_serves(node: &Node) {
    for _ in 0..20 {
        node.wait_until(|node| node.post("/db/execute", r#"["INSERT INTO u VALUES(1)"]"#).is_success());
    }
    node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).unwrap().status == 200);
    node.wait_until(|node| matches!(node.post("/snapshot", "").status, 200 | 204));
    assert!(!node.log().contains("Too many open files"), "{}", node.log());
}

#[test]
fn clients_leave_descriptors_to_the_log_and_checkpoints() {
    raise_own_limit();
    let mut node = Node::temporary(&[]);
    node.set_limits(FEW);
    node.start();
    fill(&node);
    let reads = stall(&node, 520, "/db/query");
    check_serves(&node);
    let idle: Vec<TcpStream> = (0..2000).map(|_| node.connect()).collect();
    check_serves(&node);
    drop((reads, idle));
    node.wait_until(|node| node.post("/db/query", r#"["SELECT 1"]"#).status == 200);
    assert!(node.query("SELECT count(*) FROM u")[0][0].as_u64() >= Some(40));
}

/// Each of these numbers takes 4 bytes in JSON but 11 in a batch. The request is therefore small enough for HTTP, but
/// larger than any batch that a leader accepts.
#[test]
fn a_queued_request_that_fits_into_no_batch_is_refused() {
    let node = Node::started(&[]);
    let statement = format!("[\"SELECT 1\"{}]", ",1e0".repeat(30_000));
    let body = |count| format!("[{}]", vec![statement.as_str(); count].join(","));
    assert_eq!(node.post("/db/execute?queue", body(1)).status, 200);
    let answer = node.post_expensive("/db/execute?queue", body(1020));
    assert_eq!((answer.status, answer.text().as_str()), (413, "request too large\n"));
}

#[test]
fn clients_leave_descriptors_to_other_nodes() {
    raise_own_limit();
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::form_in(directory, 3, |node| node.set_limits(FEW));
    let nodes = &cluster.nodes;
    fill(&nodes[0]);

    // Two of the three nodes forward their reads to the leader.
    let reads: Vec<_> = nodes.iter().flat_map(|node| stall(node, 250, "/db/query?timeout=60s")).collect();
    let idle: Vec<_> = nodes.iter().flat_map(|node| (0..700).map(|_| node.connect())).collect();
    nodes.iter().for_each(check_serves);
    drop((reads, idle));
    for node in nodes {
        assert!(node.query("SELECT count(*) FROM u")[0][0].as_u64() >= Some(60));
    }
}
