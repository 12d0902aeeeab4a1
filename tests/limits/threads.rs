//! The system refuses to give the node more threads. Requests then wait, and the node keeps running.

use std::thread;

use harness::node::{Node, try_post};
use serde_json::json;

const READS: usize = 200;

/// Each of these reads would get its own thread, but the memory limit doesn't allow that many stacks.
#[test]
fn reads_without_threads_wait_for_those_that_there_are() {
    let mut node = Node::temporary(&["-db-max-ro-conns", "1000"]);
    node.set_limits(&["-d 300000"]);
    node.start();
    node.execute("CREATE TABLE t(x)");
    let long = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
    let body = json!([long]).to_string();
    let url = node.url("/db/query?db_timeout=3s&level=none");
    thread::scope(|scope| {
        for _ in 0..READS {
            let body = &body;
            let url = &url;
            let agent = node.agent();
            scope.spawn(move || try_post(&agent, url, body.as_bytes()).map(|answer| answer.text()));
        }
        node.wait_until(|node| node.log().contains("cannot start another thread") || node.log().contains("panicked"));
        // Writes and the log have threads of their own.
        node.execute("INSERT INTO t VALUES (1)");
    });
    // Retry, because the memory of the finished reads isn't released at once.
    node.wait_until(|node| {
        let answer = node.post("/db/query?level=strong", json!(["SELECT count(*) FROM t"]).to_string());
        answer.is_success() && answer.json()["results"][0]["values"] == json!([[1]])
    });
    assert!(!node.log().contains("panicked"), "{}", node.log());
}
