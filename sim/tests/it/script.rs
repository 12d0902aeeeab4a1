//! Helpers for *directed tests*, which set up one particular situation by hand. A directed test is a short script for
//! the same driver that the random runs use (`sim::driver`), with the same machines and invariants. No client sends
//! requests in the background, and the only faults are those that the script causes.

mod node;
mod requests;
mod store;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::Duration;

use sim::clients::http::Client;
use sim::cluster::shared::Shared;
use sim::driver::{self, Driver, Network, Next};
use sim::plan::cluster::Cluster;
use sim::plan::conditions::Conditions;
use sim::plan::options::Options;
use sim::world::disk::SimDisk;
use sim::world::trace::Trace;

use crate::harness::{for_each_seed, in_child_process};
pub use node::{Node, form, give_peers};
pub use requests::*;
pub use store::{BACKUP, NAME, Scene, page};

/// One-way latency of the network.
pub const LATENCY: Duration = Duration::from_millis(10);

const NETWORK: Network = Network { tick_ms: 1, latency_ms: (10, 10), window: 64, is_shuffled: false };

/// Names for a follower: `n2` is a voter, and `r1` is a read replica.
pub const VOTER: &str = "n2";
pub const NON_VOTER: &str = "r1";
pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The default seeds of a script with an object store. Together they cover each kind of account, clock error and backup
/// name.
pub const SEEDS: &str = "0..4";

/// The simulation in which a script creates its clusters.
pub struct Stage {
    pub seed: u64,
    driver: Driver,
    /// The network and the trace.
    outside: Shared,
}

impl Stage {
    /// Returns the shared state, with the history, for a new cluster. The test fails as soon as that history violates
    /// an invariant.
    fn history(&self) -> Shared {
        let shared = self.outside.of_another_cluster();
        let watched = shared.clone();
        self.driver.each_step(move |_| match watched.history().violation() {
            _ if watched.is_finished() => Next::Break(Ok(())),
            Some(violation) => Next::Break(Err(violation.into())),
            None => Next::Continue(()),
        });
        shared
    }

    fn options(&self, cluster: Cluster) -> Options {
        Options { cluster, lane_longest_ms: 0, disk_bytes: None, storage: None, ..Options::plain(self.seed) }
    }
}

/// Plays a script in this process. With `TRACE=FILE`, all events are written there.
fn play<F: Future<Output = ()> + 'static>(seed: u64, network: Network, script: impl FnOnce(Stage) -> F) {
    let trace = std::env::var_os("TRACE").map_or(Trace::silent(), |path| Trace::start(Path::new(&path)).unwrap());
    driver::enter(Some(seed));
    let outside = Shared::new(trace.clone(), 1);
    let drive = || driver::drive(seed, network, |driver| script(Stage { seed, driver, outside }));
    let played = catch_unwind(AssertUnwindSafe(drive));
    // Computing the digest also flushes the trace file, which is needed most after a failed assertion.
    trace.digest();
    played.unwrap_or_else(|panic| resume_unwind(panic)).unwrap();
}

/// Starts a cluster of `nodes`, each with `flags`. The script gets a client and the disk of each.
pub fn cluster<const N: usize, F: Future<Output = ()> + 'static>(
    seed: u64,
    nodes: &[&'static str; N],
    flags: &'static [&'static str],
    script: impl FnOnce([Client; N], [SimDisk; N]) -> F + 'static,
) {
    let names = *nodes;
    let non_voters = nodes.iter().filter(|name| **name == NON_VOTER).count() as u64;
    let cluster = Cluster { voters: N as u64 - non_voters, non_voters, late_ms: 100, ..Cluster::default() };
    let start = async move |stage: Stage| {
        let shared = stage.history();
        let nodes = names.map(|name| Node::new(name, stage.options(cluster.clone()), flags, &stage, &shared));
        futures::future::join_all(nodes.iter().map(Node::start)).await;
        let disks = nodes.each_ref().map(|node| node.disk.clone());
        script(nodes.map(|node| node.client), disks).await;
    };
    in_child_process(seed, || play(seed, NETWORK, start));
}

/// Clients of two nodes, and a disk.
pub struct Pair {
    pub leader: Client,
    pub follower: Client,
    /// Disk of the follower.
    pub disk: SimDisk,
}

/// Starts `n1` and `follower`. If `follower` is a voter, either node may be elected, although [`Pair`] always calls
/// `n1` the leader.
pub fn pair<F: Future<Output = ()> + 'static>(follower: &'static str, script: impl FnOnce(Pair) -> F + 'static) {
    cluster(1, &["n1", follower], &[], |[leader, follower], [_, disk]| script(Pair { leader, follower, disk }));
}

/// Gives the script a machine for each of `names`, on which no node runs yet.
pub fn machines<const N: usize, F: Future<Output = ()> + 'static>(
    names: [&'static str; N],
    script: impl FnOnce([Node; N]) -> F + 'static,
) {
    let prepare = async move |stage: Stage| {
        let shared = stage.history();
        let options = stage.options(Cluster::default());
        let options = Options { node: sim::plan::cluster::Node::DEFAULT, ..options };
        let nodes = names.map(|name| Node::new(name, options.clone(), &[], &stage, &shared));
        futures::future::join_all(nodes.iter().map(Node::kill)).await;
        script(nodes).await;
    };
    in_child_process(1, || play(1, Network { tick_ms: 10, ..NETWORK }, prepare));
}

/// Starts three nodes with the default timeouts and TLS, under `conditions`, once for each of the `seeds`. The script
/// begins when the table `t` has the value 1 on all nodes. It gets the nodes with the leader first.
pub fn three_nodes<F: Future<Output = ()> + 'static>(
    seeds: &str,
    conditions: Conditions,
    script: impl FnOnce([Node; 3]) -> F + 'static,
) {
    let start = async move |stage: Stage| {
        let shared = stage.history();
        let options = stage.options(Cluster { voters: 3, is_encrypted: true, ..Cluster::default() });
        let options =
            Options { node: sim::plan::cluster::Node::DEFAULT, conditions, tick_ms: 5, latency_ms: (0, 0), ..options };
        let mut nodes = NODES.map(|name| Node::new(name, options.clone(), &[], &stage, &shared));
        futures::future::join_all(nodes.iter().map(Node::start)).await;
        nodes[0].insert(1).await;
        for node in &mut nodes {
            node.wait_for_values(&[1]).await;
        }
        let leader = nodes.iter().position(Node::leads).expect("there is a leader");
        nodes.rotate_left(leader);
        script(nodes).await;
    };
    let network = Network { tick_ms: 5, latency_ms: (0, 0), window: 65_536, ..NETWORK };
    for_each_seed(seeds, |seed| play(seed, network, start));
}

/// Plays a script with an empty object store, once for each of the `seeds`, unless `$SEEDS` names others.
pub fn with_store<F: Future<Output = ()> + 'static>(seeds: &str, script: impl FnOnce(Scene) -> F + 'static) {
    let network = Network { tick_ms: 10, latency_ms: (0, 10), window: 65_536, ..NETWORK };
    for_each_seed(seeds, |seed| play(seed, network, |stage| script(Scene::new(stage))));
}
