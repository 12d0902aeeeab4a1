//! Starts the servers that are measured, and measures them.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::node::Node;

use super::client::{self, Request};

/// Duration of one measurement.
pub const TIME: Duration = Duration::from_secs(2);

/// A node in a new directory, which isn't started yet.
pub fn prepare(directory: &Path, flags: &[&str]) -> Node {
    fs::create_dir_all(directory).unwrap();
    let mut node = Node::new(directory, flags);
    node.use_default_timeouts();
    node
}

/// Starts a node, and waits until it is ready.
pub fn start(directory: &Path, flags: &[&str]) -> Node {
    let mut node = prepare(directory, flags);
    node.start();
    node
}

/// Forms a cluster of three nodes, which has the table of [`create`].
pub fn three(directory: &Path) -> Cluster {
    fs::create_dir_all(directory).unwrap();
    let cluster = Cluster::form_in(tempfile::tempdir_in(directory).unwrap(), 3, Node::use_default_timeouts);
    create(&cluster.nodes[0]);
    cluster
}

/// Returns the leader, and then the two followers.
pub fn leader_first(cluster: &Cluster) -> [&Node; 3] {
    let leader = cluster.leader(0);
    [0, 1, 2].map(|n| &cluster.nodes[(leader + n) % 3])
}

/// Creates the table to which the benchmarks write.
pub fn create(node: &Node) {
    node.execute("CREATE TABLE foo(id INTEGER NOT NULL PRIMARY KEY, name TEXT)");
}

/// Returns the number of responses per second. Adds the server's CPU time for each response, in microseconds, to `cpu`.
pub async fn measure(server: &Node, connections: usize, request: &Request, cpu: &mut Vec<f64>) -> f64 {
    let before = server.processor_time();
    let began = Instant::now();
    let rate = client::rate(server.http(), connections, request, TIME).await;
    cpu.push((server.processor_time() - before).as_secs_f64() * 1e6 / (rate * began.elapsed().as_secs_f64()));
    rate
}

/// Returns the memory in use (`VmRSS:`) or its peak (`VmHWM:`), in MiB.
pub fn mebibytes(node: &Node, key: &str) -> f64 {
    node.memory(key) as f64 / f64::from(1 << 20)
}
