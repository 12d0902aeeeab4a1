//! Requests that are small on the wire and large in memory, for one node or for many clients at once.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use harness::cluster::Cluster;
use harness::node::{Node, try_post};

/// 1.2 GiB of memory, as `ulimit -d` counts it.
const LITTLE: &[&str] = &["-d 1258291"];

fn repeated(first: &str, item: &str, last: &str, bytes: usize) -> Vec<u8> {
    let mut body = first.as_bytes().to_vec();
    body.reserve(bytes + 100);
    while body.len() < bytes {
        body.extend_from_slice(item.as_bytes());
        body.push(b',');
    }
    body.pop();
    body.extend_from_slice(last.as_bytes());
    body
}

/// Posts a body to a node with little memory. The node must answer, keep running, and be able to restart with the same
/// limit.
#[track_caller]
fn check(path: &str, body: &[u8], is_answer: impl Fn(u16, &str) -> bool) {
    let mut node = Node::temporary(&[]);
    node.set_limits(LITTLE);
    node.start();
    node.execute("CREATE TABLE t(a)");
    let answer = node.post(path, body);
    let text = answer.text();
    let peak = node.peak_memory() >> 20;
    let start: String = text.chars().take(200).collect();
    println!("{path}: {} bytes: {} {start}; {peak} MiB", body.len(), answer.status);
    assert!(is_answer(answer.status, &start), "{} {start}", answer.status);
    node.execute("INSERT INTO t VALUES(2)");
    node.kill();
    node.start();
    println!("after the restart: {} MiB", node.peak_memory() >> 20);
    assert_eq!(node.query("SELECT count(*) FROM t WHERE a = 2")[0][0], 1);
}

/// An entry is committed before it runs. If this entry needed too much memory, it would crash every node, and again at
/// each start.
#[test]
fn a_statement_that_makes_large_values() {
    let body = br#"["INSERT INTO t SELECT hex(zeroblob(400000000))"]"#;
    check("/db/execute", body, |status, text| status == 200 && text.contains("needs more than 431 MiB"));
    let body = br#"["INSERT INTO t SELECT hex(zeroblob(60000000))"]"#;
    check("/db/execute", body, |status, text| status == 200 && text.contains("rows_affected"));
}

/// To prepare a statement with a long list, SQLite needs a hundred times the statement's size in memory. The leader has
/// that much, but the follower doesn't.
#[test]
fn a_long_list_stays_out_of_the_log() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-mem-limit", "268435456"]);
    let leader = &cluster.nodes[0];
    leader.execute("CREATE TABLE t(a)");
    let large = br#"["INSERT INTO t SELECT 1 WHERE length(randomblob(50000000)) = 0"]"#;
    leader.wait_until(|node| node.post("/db/execute", large).text().contains("needs more than 42 MiB"));
    let delete = |count: usize| format!("DELETE FROM t WHERE a IN ({}1);", "1,".repeat(count));
    let execute = |count| leader.post("/db/execute", serde_json::json!([delete(count)]).to_string()).status;
    assert_eq!((execute(100_000), execute(1_500_000)), (200, 413));
    let refused = leader.post("/db/load", delete(1_500_000)).text();
    assert!(refused.contains("needs more than 84 MiB"), "{refused}");
}

/// `ulimit -v` also counts address space that is reserved but not used.
#[test]
fn a_large_request_under_a_limit_on_addresses() {
    let mut node = Node::temporary(&[]);
    node.set_limits(&["-v 1048576"]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    let statement = format!(r#"["INSERT INTO t VALUES(?)","{}"]"#, "x".repeat(1000));
    assert_eq!(node.post("/db/execute?transaction", repeated("[", &statement, "]", 52 << 20)).status, 200);
}

/// We replace `randomblob()` with our own function, whose allocations must count against the limit too.
#[test]
fn a_random_value_beyond_the_limit() {
    let body = br#"["INSERT INTO t VALUES(max(randomblob(400000000), randomblob(1000000000)))"]"#;
    check("/db/execute", body, |status, text| status == 200 && text.contains("needs more than 431 MiB"));
}

/// All nodes must refuse a statement that is too large for one voter, including the nodes that have enough memory for
/// it.
#[test]
fn the_voter_with_the_least_memory_decides() {
    let directory = tempfile::tempdir().unwrap();
    let mut limits = [&[][..], &[], &["-d 600000"]].into_iter();
    let cluster = Cluster::form_in(directory, 3, |node| node.set_limits(limits.next().unwrap()));
    let nodes = &cluster.nodes;
    nodes[0].execute("CREATE TABLE t(a)");
    // Wait until the leader has learned the memory of all voters. This probe is harmless, because every node has enough
    // memory to apply it.
    let want = "needs more than 174 MiB";
    let probe = br#"["INSERT INTO t SELECT 1 WHERE length(randomblob(200000000)) = 0"]"#;
    nodes[0].wait_until(|node| node.post("/db/execute", probe).text().contains(want));
    let large = br#"["INSERT INTO t VALUES(hex(randomblob(100000000)))"]"#;
    assert!(nodes[0].post("/db/execute", large).text().contains(want));
    for node in nodes {
        node.execute("INSERT INTO t VALUES(1)");
        assert_eq!(node.query("SELECT count(*) FROM t WHERE a <> 1")[0][0], 0);
    }
}

/// Each of these reads needs 150 MB, so ten need more than the node has.
#[test]
fn reads_that_build_large_values_share_the_memory() {
    let mut node = Node::temporary(&[]);
    node.set_limits(&["-d 600000"]);
    node.start();
    let idle = node.memory("VmData:");
    let read = br#"["SELECT hex(randomblob(30000000))"]"#;
    let statuses: Vec<u16> = thread::scope(|scope| {
        let agent = node.agent();
        let url = node.url("/db/query");
        let read = move || try_post(&agent, &url, read).expect("the node answers").status;
        let readers: Vec<_> = (0..10).map(|_| scope.spawn(read.clone())).collect();
        readers.into_iter().map(|reader| reader.join().unwrap()).collect()
    });
    assert!(statuses.iter().all(|status| [200, 503].contains(status)), "{statuses:?}");

    // Wait until the memory is released. `ulimit -d` also counts what the allocators keep, and the stacks of threads
    // until the threads have ended. The C library caches up to 40 MiB of such stacks.
    node.wait_until(|node| node.memory("VmData:") < idle + (64 << 20));
    // Once the memory is free, a single read gets what it needs.
    assert!(node.post("/db/query", read).text().len() > 60_000_000);
    let larger = node.post("/db/query", r#"["SELECT hex(randomblob(200000000))"]"#);
    assert!(larger.text().contains("out of memory"), "{}", larger.status);
    node.execute("CREATE TABLE t(a)");
}

/// The node needs memory for the value itself and for its base64, which is a third longer. This blob's base64 is just
/// too long for a buffer that grows by doubling, which is the worst case for such a buffer.
#[test]
fn a_large_blob_takes_little_more_than_it_has_to() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(b BLOB)");
    node.execute("INSERT INTO t VALUES(zeroblob(101000000))");
    node.forget_peak_memory();
    let before = node.peak_memory();
    assert!(node.post("/db/query", r#"["SELECT b FROM t"]"#).text().len() > 134_000_000);
    let took = (node.peak_memory() - before) >> 20;
    assert!(took < 290, "{took} MiB");
}

#[test]
fn a_flag_replaces_what_the_machine_has() {
    let node = Node::started(&["-mem-limit", "600000000"]);
    node.execute("CREATE TABLE t(a)");
    let large = br#"["INSERT INTO t SELECT 1 WHERE length(randomblob(200000000)) = 0"]"#;
    node.wait_until(|node| node.post("/db/execute", large).text().contains("needs more than 168 MiB"));
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn many_small_statements() {
    let body = repeated("[", r#""INSERT INTO t VALUES(1)""#, "]", 90 << 20);
    check("/db/execute", &body, |status, text| status == 413 || (status == 200 && text.contains("rows_affected")));
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn many_parameters_of_many_statements() {
    let statement = format!(r#"["INSERT INTO t VALUES(?)",{}1]"#, "1,".repeat(30_000));
    let body = repeated("[", &statement, "]", 47 << 20);
    check("/db/execute", &body, |status, text| status == 413 || (status == 200 && text.contains("rows_affected")));
}

#[test]
fn more_parameters_than_a_statement_can_have() {
    let body = repeated(r#"[["INSERT INTO t VALUES(?)","#, "1", "]]", 47 << 20);
    for path in ["/db/execute", "/db/query", "/db/request", "/db/execute?queue"] {
        check(path, &body, |status, text| status == 400 && text.contains("too many"));
    }
}

/// The buffer of such a body doubles, so the size of the first chunk decides which allocation is the one too many.
#[test]
fn a_body_of_unknown_length_is_refused_before_the_memory_ends() {
    let mut node = Node::temporary(&[]);
    node.set_limits(&["-d 400000"]);
    node.start();
    for size in [1 << 20, 5000, 6000, 7000] {
        let mut client = TcpStream::connect(node.url("").trim_start_matches("http://")).unwrap();
        client
            .write_all(b"POST /db/execute HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
            .unwrap();
        let chunk = format!("{size:x}\r\n{}\r\n", " ".repeat(size));
        // The node closes the connection after its refusal.
        let _ = (0..(270 << 20) / size).try_for_each(|_| client.write_all(chunk.as_bytes()));
        let _ = client.read(&mut [0]);
        node.execute("CREATE TABLE IF NOT EXISTS t(a)");
    }
}

/// Stacks and the allocator's reserve take most of such a limit, so far less is left than the node's budgets assume.
#[test]
fn a_long_statement_is_stored_or_refused_under_a_tight_limit() {
    let mut node = Node::temporary(&[]);
    node.set_limits(&["-d 300000"]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    let mut stored = 0;
    for mebibytes in [1, 4, 7, 10, 14, 20, 40] {
        let statement = format!("INSERT INTO t VALUES('{}');", "a".repeat(mebibytes << 20));
        for (path, body) in [("/db/execute", format!(r#"["{statement}"]"#)), ("/db/load", statement)] {
            // The node may close the connection before it has read a body that it refuses.
            let answer = try_post(&node.agent(), &node.url(path), body.as_bytes());
            stored += usize::from(answer.is_ok_and(|answer| answer.status == 200 && !answer.text().contains("error")));
            assert_eq!(node.query("SELECT count(*) FROM t")[0][0], stored, "{mebibytes} MiB to {path}");
        }
    }
    assert!(stored >= 2);
}
