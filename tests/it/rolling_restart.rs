//! Clients of the nodes that stay up notice nothing of a rolling restart.
//!
//! Source: `docs/guide/clusters.md#restart-a-cluster-without-errors`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use harness::cluster::Cluster;
use harness::node::{get, try_post};
use harness::wait::eventually;
use serde_json::{Value, json};
use ureq::Agent;

const ROUNDS: usize = 3;

const COUNT: &str = "UPDATE counter SET n = n + 1";
const READ: &str = "SELECT n FROM counter";

/// The path and the statements of each client. Those of a stream are sent one by one.
const CLIENTS: [(&str, &[&str]); 8] = [
    ("/db/execute", &[COUNT]),
    ("/db/query?level=none", &[READ]),
    ("/db/query?level=weak", &[READ]),
    ("/db/query?level=linearizable", &[READ]),
    ("/db/query?level=strong", &[READ]),
    ("/v3/pipeline", &["BEGIN IMMEDIATE", READ, COUNT, "COMMIT"]),
    ("/v3/pipeline", &["BEGIN", COUNT, "COMMIT"]),
    ("/v3/pipeline", &[COUNT]),
];

/// Sends the statements of one client.
fn call(agent: &Agent, url: &str, statements: &[&str]) -> Result<(), String> {
    let mut baton = Value::Null;
    for sql in statements {
        let stream = json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        let body = if url.ends_with("/pipeline") { stream } else { json!([sql]) };
        let answer = try_post(agent, url, body.to_string().as_bytes()).map_err(|error| format!("{url}: {error}"))?;
        if answer.status != 200 || answer.text().contains("\"error\"") {
            return Err(format!("{url}: {sql}: {} {}", answer.status, answer.text()));
        }
        baton = answer.json()["baton"].take();
    }
    Ok(())
}

#[test]
fn rolling_restarts_fail_no_request() {
    // With shorter timeouts, a busy machine could cause an election that nobody has planned.
    let mut cluster = Cluster::form_with(3, &["-raft-heartbeat-timeout=2s", "-raft-election-timeout=2s"]);
    cluster.nodes[0].execute("CREATE TABLE counter AS SELECT 0 AS n");
    for node in &cluster.nodes {
        eventually("the node has the table", || get(node, "/readyz?sync").status == 200);
    }
    let agent = cluster.nodes[0].agent();
    let counted = AtomicU64::new(0);
    let mut errors = Vec::new();
    let mut leaders_stopped = 0;
    for restarted in (0..3).cycle().take(3 * ROUNDS) {
        leaders_stopped += usize::from(cluster.leader(restarted) == restarted);
        let is_over = AtomicBool::new(false);
        let started = AtomicU64::new(0);
        let work = |url: String, statements: &[&str]| {
            for calls in 0.. {
                let is_last = is_over.load(SeqCst);
                let called = call(&agent, &url, statements);
                started.fetch_add(u64::from(calls == 0), SeqCst);
                called?;
                counted.fetch_add(u64::from(statements.contains(&COUNT)), SeqCst);
                if is_last {
                    break;
                }
            }
            Ok::<_, String>(())
        };
        thread::scope(|scope| {
            let clients = CLIENTS.iter().enumerate().map(|(number, (path, statements))| {
                let url = cluster.nodes[(restarted + 1 + number % 2) % 3].url(path);
                scope.spawn(|| work(url, statements))
            });
            let clients: Vec<_> = clients.collect();
            // Stop the clients even if the restart panics. Otherwise the scope would wait for them for ever.
            let end = SetOnDrop(&is_over);
            eventually("all clients work", || started.load(SeqCst) == CLIENTS.len() as u64);
            cluster.nodes[restarted].stop();
            cluster.nodes[restarted].start();
            drop(end);
            errors.extend(clients.into_iter().filter_map(|client| client.join().unwrap().err()));
        });
    }
    assert_eq!(errors, Vec::<String>::new());
    assert!(leaders_stopped >= ROUNDS, "only {leaders_stopped} leaders were stopped");
    assert_eq!(cluster.nodes[0].query(READ), [json!([counted.load(SeqCst)])]);
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}
