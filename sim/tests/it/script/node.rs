//! A machine whose node a script starts and ends, as an operator would.

use std::cell::Cell;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use sim::clients::http::{Client, HTTP_PORT};
use sim::cluster::machine::Machine;
use sim::cluster::shared::Shared;
use sim::driver::Driver;
use sim::nemesis::lasting::LastingFault;
use sim::plan::options::{DIRECTED, Options, Version};
use sim::world::disk::SimDisk;
use tokio::time::{Instant, sleep};

use super::{LATENCY, Stage};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A machine with a node that the script controls. Nodes whose names begin with `r` join as read replicas.
pub struct Node {
    pub disk: SimDisk,
    pub client: Client,
    /// The program and the flags of the next start.
    pub version: Version,
    pub flags: &'static [&'static str],
    /// What [`Node::write`] has written.
    pub rows: Vec<String>,
    pub(super) machine: Machine,
    pub(super) shared: Shared,
    options: Options,
    driver: Driver,
    has_run: Cell<bool>,
}

impl Node {
    pub(super) fn new(
        name: &str,
        options: Options,
        flags: &'static [&'static str],
        stage: &Stage,
        shared: &Shared,
    ) -> Self {
        let machine = Machine::new(name, &options, shared, true);
        let client = Client::new("client", &[format!("{name}:{HTTP_PORT}")], &shared.network, shared.trace.clone());
        let disk = machine.disk.clone();
        let shared = shared.clone();
        let driver = stage.driver.clone();
        let version = Version::CURRENT;
        Self { disk, client, version, flags, rows: Vec::new(), machine, shared, options, driver, has_run: false.into() }
    }

    pub fn name(&self) -> &str {
        self.machine.name()
    }

    pub fn panic(&self) -> &sim::world::lanes::PanicTrigger {
        &self.machine.panic
    }

    pub fn raft_addr(&self) -> String {
        self.machine.raft_addr()
    }

    /// Starts the node, or restarts it. Without any data and without other voters in its options, it forms a cluster of
    /// its own.
    pub async fn start(&self) {
        self.start_with(&[]).await;
    }

    /// Restarts the node with another Raft address.
    pub async fn move_away(&self) {
        self.shared.move_away(self.name());
        self.start().await;
    }

    /// Restarts this node and the `other` one, each with the Raft address of the other.
    pub async fn swap_addresses(&self, other: &Self) {
        self.kill().await;
        other.kill().await;
        self.shared.swap_addresses(self.name(), other.name());
        self.start().await;
        other.start().await;
    }

    /// Starts the node, and tells it to join the cluster of `member`.
    pub async fn join(&self, member: &Self) {
        let join = format!("-join={}", member.raft_addr()).leak();
        let votes = format!("-raft-non-voter={}", self.name().starts_with('r')).leak();
        self.start_with(&[join, votes, "-join-attempts=1000", "-join-interval=500ms"]).await;
    }

    async fn start_with(&self, more: &[&'static str]) {
        if self.has_run.replace(true) {
            self.lose().await;
            self.disk.kill();
        }
        let mut options = Options { version: self.version, ..self.options.clone() };
        options.node.flags = [DIRECTED, self.flags, more].concat().leak();
        self.machine.begin();
        // Allow the node to stop by itself without failing the test. Only the script knows whether it has given the
        // node a reason to stop.
        self.machine.disturb();
        self.machine.with_options(options).host(&self.driver);
        self.driver.change(|_| {}).await;
    }

    /// Switches the machine off, so that nothing answers there. What the node has written stays on the disk.
    pub async fn lose(&self) {
        let machine = self.machine.clone();
        let crash = move |sim: &mut turmoil::Sim<'_>| {
            machine.disk.cut();
            sim.crash(machine.name());
        };
        self.driver.change(crash).await;
    }

    /// Ends the node's process at once. Its machine refuses connections.
    pub async fn kill(&self) {
        if self.has_run.take() {
            self.lose().await;
            self.disk.kill();
        }
        self.driver.host(self.name(), std::future::pending);
        self.driver.change(|_| {}).await;
    }

    /// Stops the node gracefully, and waits until its process has ended.
    pub async fn stop(&self) {
        self.machine.ask_to_stop();
        while !self.machine.has_ended() {
            sleep(LATENCY).await;
        }
        self.kill().await;
    }

    /// Does the same as [`Node::stop`], and returns the error with which the process has ended.
    pub async fn exit(&self) -> Result<(), String> {
        self.stop().await;
        self.machine.exit().expect("it has ended")
    }

    /// Restarts the node with a `peers.json` that names only itself. The node must stop, and the file is removed again.
    pub async fn expect_refused_recovery(&self) {
        self.kill().await;
        self.machine.mislead();
        self.start().await;
        sleep(WAIT_TIMEOUT).await;
        assert!(self.machine.has_ended(), "{} has recovered alone", self.name());
    }

    /// Kills the node, and empties its data directory.
    pub async fn wipe(&self) {
        self.kill().await;
        self.disk.wipe();
        self.machine.prepare_disk();
    }

    /// Gives this node, one of `all`, a fault that doesn't end.
    pub fn inject(&self, fault: LastingFault, all: &[Self]) {
        let machines: Vec<Machine> = all.iter().map(|node| node.machine.clone()).collect();
        fault.begin(&self.machine, &machines, &self.shared);
    }

    /// Ends [`LastingFault::Frozen`].
    pub fn thaw(&self) {
        self.machine.gate.open();
    }

    /// Lets no node open a connection to another from now on.
    pub fn refuse_connections(&self) {
        self.shared.network.set_refuses_connections(true);
    }

    /// Ends [`Self::refuse_connections`].
    pub fn allow_connections(&self) {
        self.shared.network.set_refuses_connections(false);
    }

    /// Returns a client of this node with a connection of its own.
    pub fn another_client(&self) -> Client {
        Client::new(
            "client",
            &[format!("{}:{HTTP_PORT}", self.name())],
            &self.shared.network,
            self.shared.trace.clone(),
        )
    }

    /// Ends the checks of the invariants, for a script that makes several clusters of the same machines.
    pub fn end_invariants(&self) {
        self.shared.finish();
    }

    /// Returns the body of an answer that reports no error.
    pub async fn call(&mut self, method: Method, path: &str, body: &str) -> Result<Value, String> {
        let answer = self.client.call(method, path, body.to_string(), Duration::from_secs(3)).await?;
        let text = answer.text();
        if answer.status != 200 || text.contains("\"error\"") {
            return Err(format!("{} {text}", answer.status));
        }
        Ok(answer.json().unwrap_or_default())
    }

    /// Repeats a request until it succeeds.
    async fn retry(&mut self, method: Method, path: &str, body: &str) -> Value {
        let began = Instant::now();
        loop {
            match self.call(method.clone(), path, body).await {
                Ok(answer) => return answer,
                Err(error) => assert!(began.elapsed() < WAIT_TIMEOUT, "{path} {body} on {}: {error}", self.name()),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds `value` to the table `t`, as soon as the cluster takes writes.
    pub async fn insert(&mut self, value: u64) {
        let insert = format!("INSERT OR IGNORE INTO t VALUES ({value})");
        let body = json!(["CREATE TABLE IF NOT EXISTS t(v INTEGER PRIMARY KEY)", insert]);
        self.retry(Method::POST, "/db/execute", &body.to_string()).await;
    }

    /// Waits until the node is ready, and its own table `t` holds exactly `want`.
    pub async fn wait_for_values(&mut self, want: &[u64]) {
        self.retry(Method::GET, "/readyz", "").await;
        let began = Instant::now();
        let want = want.iter().map(|value| json!([value])).collect::<Value>();
        loop {
            let answer = self.retry(Method::GET, "/db/query?level=none&q=SELECT+v+FROM+t+ORDER+BY+v", "").await;
            let found = &answer["results"][0]["values"];
            if *found == want {
                return;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{} has {found}, not {want}", self.name());
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a part of `/status`.
    pub async fn status(&mut self, key: &str) -> Value {
        self.retry(Method::GET, &format!("/status?key={key}"), "").await
    }
}

/// Lets the first node form a cluster, which it leads, and the others join. Afterwards the table `t` has the value 1 on
/// all nodes.
pub async fn form(nodes: &mut [Node]) {
    let (first, others) = nodes.split_first_mut().unwrap();
    first.start().await;
    first.insert(1).await;
    for node in others {
        node.join(first).await;
        node.wait_for_values(&[1]).await;
    }
    // Wait until the last node has been promoted to a voter.
    sleep(Duration::from_secs(1)).await;
}

/// Kills `nodes`, and gives each of them a `peers.json` that names them all.
pub async fn give_peers(nodes: &[&Node]) {
    let peer = |node: &&Node| json!({"id": node.name(), "address": node.machine.raft_addr()});
    let peers: Value = nodes.iter().map(peer).collect();
    for node in nodes {
        node.kill().await;
        node.machine.give_peers(&peers.to_string());
    }
}
