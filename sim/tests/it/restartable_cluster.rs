//! Runs nodes in the simulated world that a test starts and kills one by one, as an operator would. No client calls in
//! the background, so a test knows exactly which writes each node has.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use rqlite::config;
use rqlite::format_version::LATEST;
use rqlite::world::runtime::scope;
use rqlite::world::{Chaos, Disk, World};
use serde_json::{Value, json};
use sim::clients::http::{Client, HTTP_PORT};
use sim::cluster::machine::Machine;
use sim::plan::cluster::Cluster;
use sim::plan::options::Options;
use sim::random::Random;
use sim::world::disk::SimDisk;
use sim::world::trace::Trace;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::harness::{client_of, drive, enter, in_child_process};
use crate::small_cluster::LATENCY;

const DATA: &str = "/data";

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The program that a node runs.
#[derive(Clone, Copy)]
pub struct Version {
    /// The highest format version that the program knows.
    pub format: u32,
    /// Checksum of the SQLite extensions that it loads.
    pub extensions: Option<u32>,
}

impl Version {
    pub const CURRENT: Self = Self { format: LATEST, extensions: None };
}

impl Chaos for Version {
    fn should_inject(&self, _: &'static str) -> bool {
        false
    }

    fn engine(&self, real: String) -> String {
        real + &self.extensions.map_or(String::new(), |sum| format!(" extensions {sum:08x}"))
    }

    fn level(&self, _: u32) -> u32 {
        self.format
    }
}

/// What a machine is to run.
#[derive(Default)]
struct Plan {
    /// `None`: the machine runs no node, and refuses connections.
    process: Option<(Version, Vec<String>)>,
    /// Whether the machine doesn't follow this plan yet.
    is_new: bool,
    starts: u64,
    /// Asks the process to stop. `None`: it has ended.
    stop: Option<watch::Sender<bool>>,
}

/// A machine for a node. Nodes whose names begin with `r` join without a vote.
pub struct Node {
    pub disk: SimDisk,
    pub client: Client,
    /// What the next start runs.
    pub version: Version,
    /// More flags for the next start.
    pub flags: &'static [&'static str],
    machine: Machine,
    plan: Rc<RefCell<Plan>>,
}

impl Node {
    pub fn name(&self) -> &str {
        self.machine.name()
    }

    pub fn raft_addr(&self) -> String {
        self.machine.raft_addr()
    }

    /// Whether the node's process has been started, and hasn't ended.
    pub fn is_running(&self) -> bool {
        let plan = self.plan.borrow();
        plan.process.is_some() && plan.stop.is_some()
    }

    /// Starts the node. Without any data, it forms a cluster of its own.
    pub async fn start(&self) {
        self.follow(Some(Vec::new())).await;
    }

    /// Starts the node, and tells it to join the cluster of `member`.
    pub async fn join(&self, member: &Self) {
        let flags = vec![
            format!("-join={}", member.machine.raft_addr()),
            format!("-raft-non-voter={}", self.name().starts_with('r')),
            "-join-attempts=1000".into(),
            "-join-interval=500ms".into(),
        ];
        self.follow(Some(flags)).await;
    }

    /// Ends the node's process at once. What it has written stays on the disk.
    pub async fn kill(&self) {
        self.follow(None).await;
    }

    /// Stops the node gracefully, and waits until its process has ended.
    pub async fn stop(&self) {
        self.plan.borrow().stop.as_ref().expect("the node runs").send_replace(true);
        while self.plan.borrow().stop.is_some() {
            sleep(LATENCY).await;
        }
        self.kill().await;
    }

    async fn follow(&self, mut flags: Option<Vec<String>>) {
        flags.iter_mut().for_each(|flags| flags.extend(self.flags.iter().map(ToString::to_string)));
        {
            let mut plan = self.plan.borrow_mut();
            (plan.process, plan.is_new) = (flags.map(|flags| (self.version, flags)), true);
        }
        while self.plan.borrow().is_new {
            sleep(LATENCY).await;
        }
    }

    /// Kills the node, and empties its data directory.
    pub async fn wipe(&self) {
        self.kill().await;
        self.disk.wipe();
        self.disk.create_dir(Path::new(DATA)).unwrap();
        self.disk.sync_dir(Path::new("/")).unwrap();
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
    pub async fn write(&mut self, value: u64) {
        let insert = format!("INSERT OR IGNORE INTO t VALUES ({value})");
        let body = json!(["CREATE TABLE IF NOT EXISTS t(v INTEGER PRIMARY KEY)", insert]);
        self.retry(Method::POST, "/db/execute", &body.to_string()).await;
    }

    /// Waits until the node is ready, and its own table `t` holds exactly `want`.
    pub async fn wait_for_values(&mut self, want: &[u64]) {
        self.retry(Method::GET, "/readyz", "").await;
        let (began, want) = (Instant::now(), want.iter().map(|value| json!([value])).collect::<Value>());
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

/// Lets the first node form a cluster, which it leads, and the others join. All of them then have the value 1.
pub async fn form(nodes: &mut [Node]) {
    let (first, others) = nodes.split_first_mut().unwrap();
    first.start().await;
    first.write(1).await;
    for node in others {
        node.join(first).await;
        node.wait_for_values(&[1]).await;
    }
    // The last node gets its vote.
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

/// Runs `test` with a machine for each of `names`. No node runs yet.
pub fn run<const N: usize, F: Future<Output = ()> + 'static>(
    names: [&'static str; N],
    test: impl FnOnce([Node; N]) -> F + 'static,
) {
    in_child_process(1, || run_here(1, names, test));
}

/// Does the same in this process, with the faults of disks drawn from `seed`.
pub fn run_here<const N: usize, F: Future<Output = ()> + 'static>(
    seed: u64,
    names: [&'static str; N],
    test: impl FnOnce([Node; N]) -> F + 'static,
) {
    let options = Options {
        cluster: Cluster::default(),
        lane_longest_ms: 0,
        disk_bytes: None,
        storage: None,
        ..Options::draw(seed)
    };
    let trace = std::env::var_os("TRACE").map_or(Trace::silent(), |path| Trace::start(Path::new(&path)).unwrap());
    let shared = enter(options.seed, trace);
    // Long ticks make it cheap to wait for minutes.
    let mut sim = turmoil::Builder::new()
        .simulation_duration(Duration::from_secs(1_000))
        .tick_duration(LATENCY)
        .min_message_latency(LATENCY)
        .max_message_latency(LATENCY)
        .rng_seed(options.seed)
        .build();
    let machines = names.map(|name| (Machine::new(name, &options, &shared, true), Rc::<RefCell<Plan>>::default()));
    for (machine, plan) in machines.clone() {
        let name = machine.name().to_string();
        sim.host(name, move || process(machine.clone(), plan.clone()));
    }
    let nodes = machines.clone().map(|(machine, plan)| {
        let client = client_of(machine.name(), &shared);
        Node { disk: machine.disk.clone(), client, version: Version::CURRENT, flags: &[], machine, plan }
    });
    drive(&mut sim, test(nodes), |sim| {
        for (machine, plan) in &machines {
            if std::mem::take(&mut plan.borrow_mut().is_new) {
                machine.disk.cut();
                sim.crash(machine.name());
                machine.disk.kill();
                sim.bounce(machine.name());
            }
        }
    });
}

/// Runs what `plan` says until the machine gets another plan.
async fn process(machine: Machine, plan: Rc<RefCell<Plan>>) -> turmoil::Result {
    let planned = plan.borrow().process.clone();
    let Some((version, flags)) = planned else { return std::future::pending().await };
    plan.borrow_mut().starts += 1;
    let (name, raft_addr) = (machine.name(), machine.raft_addr());
    let seed = Random::new(plan.borrow().starts).fork(name);
    let mut arguments = vec![
        format!("-node-id={name}"),
        format!("-http-addr=0.0.0.0:{HTTP_PORT}"),
        format!("-http-adv-addr={name}:{HTTP_PORT}"),
        format!("-raft-addr={}", raft_addr.replace(name, "0.0.0.0")),
        format!("-raft-adv-addr={raft_addr}"),
    ];
    arguments.extend(flags);
    arguments.push(DATA.into());
    let config::Outcome::Run(config) = config::parse(&arguments, Path::new("/")) else { panic!("{arguments:?}") };
    let world = World { chaos: Arc::new(version), ..machine.restorer(&seed, false) };
    let (stop, stopped) = watch::channel(false);
    plan.borrow_mut().stop = Some(stop);
    let node = rqlite::node::run(world, *config, stopped, Box::new(|_: &str| {}));
    let result = scope(seed.fork("tasks").next(), node).await;
    // A process that has ended must not write any more.
    machine.disk.cut();
    plan.borrow_mut().stop = None;
    println!("{name} has ended: {:?}", result.map_err(|error| error.to_string()));
    std::future::pending().await
}
