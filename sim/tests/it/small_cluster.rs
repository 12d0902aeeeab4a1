//! Runs a leader `n1` and one follower, or a few other nodes, in the simulated world. Every network segment takes the
//! same time, and the only faults are those that the test causes. Two simulated runs can't share a process, so a test
//! file holds one run, or starts a process for each.
#![allow(dead_code, reason = "each test file uses only a part of this module")]

use std::any::type_name_of_val;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use sim::clients::http::{Client, HTTP_PORT, Manner};
use sim::cluster::machine::Machine;
use sim::cluster::shared::Shared;
use sim::plan::cluster::{Cluster, Node};
use sim::plan::options::Options;
use sim::world::clock;
use sim::world::disk::SimDisk;
use sim::world::trace::Trace;

/// How long each network segment takes.
pub const WAY: Duration = Duration::from_millis(10);

/// Long enough for any answer that doesn't wait for a fault to end.
pub const PATIENCE: Manner = Manner::quick(Duration::from_secs(30));

/// Names for the follower: `n2` has a vote, `r1` has none.
pub const VOTER: &str = "n2";
pub const NON_VOTER: &str = "r1";

/// Clients of the two nodes, and a disk.
pub struct Pair {
    pub leader: Client,
    pub follower: Client,
    /// Disk of the follower.
    pub disk: SimDisk,
}

/// Runs the leader and `follower` until `test` is done.
pub fn play<F: Future<Output = ()> + 'static>(follower: &'static str, test: impl FnOnce(Pair) -> F + 'static) {
    alone(type_name_of_val(&test), || {
        run_here(1, &["n1", follower], &[], move |clients, disks| {
            let ([leader, follower], [_, disk]) = (clients, disks);
            test(Pair { leader, follower, disk })
        });
    });
}

/// Runs `nodes`, each with `flags`, until `test` is done. The test gets a client and the disk of each node.
pub fn run<const N: usize, F: Future<Output = ()> + 'static>(
    seed: u64,
    nodes: &[&'static str; N],
    flags: &'static [&'static str],
    test: impl FnOnce([Client; N], [SimDisk; N]) -> F + 'static,
) {
    alone(type_name_of_val(&test), || run_here(seed, nodes, flags, test));
}

/// Runs the test again that contains the closure with this name, in another process. There it calls `run`.
pub fn alone(closure: &str, run: impl FnOnce()) {
    const ALONE: &str = "SIM_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return run();
    }
    let test = closure.split_once("::").and_then(|(_, path)| path.split("::{{").next()).expect("a test is in a module");
    let this = std::env::current_exe().expect("the path of this program is known");
    let output = Command::new(this).args(["--exact", test]).env(ALONE, "1").output().expect("it starts again");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && said.contains("1 passed"),
        "{said}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Does the same as [`run`] in this process, which may have no other run.
pub fn run_here<const N: usize, F: Future<Output = ()> + 'static>(
    seed: u64,
    nodes: &[&'static str; N],
    flags: &'static [&'static str],
    test: impl FnOnce([Client; N], [SimDisk; N]) -> F + 'static,
) {
    let nodes = *nodes;
    let non_voters = nodes.iter().filter(|name| **name == NON_VOTER).count() as u64;
    let cluster = Cluster { voters: N as u64 - non_voters, non_voters, late_ms: 100, ..Cluster::default() };
    let drawn = Options::draw(seed);
    let options =
        Options { cluster, lane_longest_ms: 0, disk_bytes: None, node: Node { flags, ..drawn.node }, ..drawn };
    sim::world::libc::enter(options.seed);
    rqlite::db::engine::initialize(Path::new("/nowhere"));
    let shared = Shared::new(Trace::silent(), 1);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(200))
        .min_message_latency(WAY)
        .max_message_latency(WAY)
        .rng_seed(options.seed)
        .build();
    let disks = nodes.map(|name| {
        let machine = Machine::new(name, &options, &shared, true);
        let disk = machine.disk.clone();
        sim.host(name, move || machine.clone().run_node());
        disk
    });
    sim.client("client", async move {
        let clients = nodes.map(|server| {
            Client::new("client", &[format!("{server}:{HTTP_PORT}")], &shared.network, shared.trace.clone())
        });
        rqlite::world::runtime::scope(1, test(clients, disks)).await;
        Ok(())
    });
    loop {
        let is_over = sim.step().unwrap();
        clock::publish(sim.elapsed());
        if is_over {
            break;
        }
    }
}

/// Repeats a request until it succeeds.
pub async fn until(client: &mut Client, method: Method, path: &str, body: &'static str) {
    loop {
        let answer = client.call(method.clone(), path, body.into(), Manner::quick(Duration::from_secs(5))).await;
        if answer.is_ok_and(|answer| answer.status == 200 && !answer.body.windows(7).any(|word| word == b"\"error\"")) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the JSON of a page, once the node answers.
pub async fn get(node: &mut Client, path: &str) -> Value {
    until(node, Method::GET, path, "").await;
    node.call(Method::GET, path, "".into(), PATIENCE).await.unwrap().json().unwrap()
}

/// Returns the number of rows in the table `t`, after all writes so far.
pub async fn rows(node: &mut Client) -> Value {
    get(node, "/db/query?level=strong&q=SELECT%20count(*)%20FROM%20t").await["results"][0]["values"][0][0].take()
}

/// Makes the node `to` the leader, and waits until it has applied its log.
pub async fn hand_over(node: &mut Client, to: &str) {
    while get(node, "/status?key=store.leader.node_id").await != to {
        let _ = node.call(Method::POST, "/leader?wait", json!({"id": to}).to_string().into(), PATIENCE).await;
    }
    until(node, Method::GET, "/db/query?level=strong&q=SELECT%201", "").await;
}

/// Waits until all nodes of a new cluster have the empty table `t`. Then moves the leader's client and disk to the front,
/// and returns the names of the nodes in the new order.
pub async fn begin_with_table<const N: usize>(nodes: &mut [Client; N], disks: &mut [SimDisk; N]) -> [&'static str; N] {
    until(&mut nodes[0], Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS t(a)"]"#).await;
    for node in &mut *nodes {
        until(node, Method::GET, "/readyz?sync", "").await;
    }
    let leader = get(&mut nodes[0], "/status?key=store.leader.node_id").await;
    let first = nodes.iter().position(|node| leader == node.server()).expect("there is a leader");
    nodes.rotate_left(first);
    disks.rotate_left(first);
    nodes.each_ref().map(|node| &*node.server().to_string().leak())
}

/// Waits until the node knows another leader than `old`.
pub async fn wait_for_successor(node: &mut Client, old: &str) {
    loop {
        let leader = get(node, "/status?key=store.leader.node_id").await;
        if leader != "" && leader != old {
            return;
        }
    }
}

/// Returns the number of rows in the table `t` that a read with these parameters sees. `None`: the read is refused, or
/// isn't answered at once.
pub async fn rows_at_once(node: &mut Client, parameters: &str) -> Option<u64> {
    let path = format!("/db/query?{parameters}&q=SELECT%20count(*)%20FROM%20t");
    let answer = node.call(Method::GET, &path, "".into(), Manner::quick(Duration::from_millis(200))).await.ok()?;
    answer.json()?["results"][0]["values"][0][0].as_u64()
}

/// Adds a row of a megabyte to the table `t`. It needs more than a second to get from one node to another.
pub async fn insert_large_row(node: &mut Client) {
    let insert = format!(r#"["INSERT INTO t VALUES('{}')"]"#, "x".repeat(1 << 20));
    let answer = node.call(Method::POST, "/db/execute", insert.into(), PATIENCE).await.unwrap();
    assert_eq!(answer.json().unwrap()["results"][0]["rows_affected"], 1, "{answer:?}");
}
