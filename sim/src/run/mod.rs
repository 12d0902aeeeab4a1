//! One run of one seed, from the first line of the trace to the verdict.

mod final_checks;
mod phases;

use std::backtrace::Backtrace;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::BoxFuture;
use rqlite::world::runtime::scope;

use crate::clients;
use crate::clients::http::{Client, HTTP_PORT};
use crate::cluster::endpoint::{self, Endpoint};
use crate::cluster::machine::{self, Machine};
use crate::cluster::object_store::{self, Store};
use crate::cluster::shared::Shared;
use crate::cluster::{operator, upgrades};
use crate::nemesis::Nemesis;
use crate::plan::options::Options;
use crate::random::Random;
use crate::reached::Reached;
use crate::world::clock;
use crate::world::log::HealthLog;
use crate::world::trace::{Digest, Trace};

/// How to run a seed.
#[derive(Clone, Debug)]
pub struct Manner<'a> {
    /// File for the trace. Without it, there is no trace.
    pub trace: Option<&'a Path>,
    /// If false, randomness comes from the system, and the run can't be repeated.
    pub is_seeded: bool,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Digest of the trace, if there is one.
    pub digest: Option<Digest>,
    pub simulated: Duration,
    /// Names of everything that the run could have left out ([`crate::plan::parts`]).
    pub parts: Vec<String>,
    /// Number of operations that changed the first node's disk.
    pub changes: u64,
    pub reached: Reached,
    /// Why the seed failed. `None`: it passed.
    pub failure: Option<String>,
}

/// Runs the seed of `options`. Call this only once in a process, because SQLite's list of VFSs and tokio's task numbers
/// belong to the process.
pub fn run(options: &Options, manner: &Manner<'_>) -> anyhow::Result<Report> {
    let trace = manner.trace.map_or(Ok(Trace::silent()), Trace::start)?;
    if manner.is_seeded {
        crate::world::libc::enter(options.seed);
    }
    align_task_ids();
    // This must come before any other use of SQLite. The directory is for the production VFS, which isn't used here.
    rqlite::db::setup::initialize(Path::new("/nowhere"));
    let shared = Shared::new(trace.clone(), options.clients + u64::from(options.upgrades()));
    let names = options.cluster.names();
    let spare = options.cluster.is_cluster().then(|| Machine::new(machine::SPARE, options, &shared, manner.is_seeded));
    let machines: Vec<Machine> =
        names.iter().map(|name| Machine::new(name, options, &shared, manner.is_seeded)).collect();
    let mut sim = network(options);
    for machine in spare.iter().chain(&machines) {
        let machine = machine.clone();
        sim.host(machine.name().to_string(), move || machine.clone().run_node());
    }
    if spare.is_some() {
        // Each machine that is on costs time at every tick, even if it is idle.
        sim.crash(machine::SPARE);
    }
    let store = options.storage.map(|storage| Store::new(storage, Random::new(options.seed).fork("weather"), &shared));
    if let Some(store) = store.clone() {
        let seed = Random::new(options.seed).fork("store").next();
        sim.host(object_store::HOST, move || scope(seed, store.clone().serve()));
    }
    let endpoint = options.delivers_changes.then(|| Endpoint::new(Random::new(options.seed).fork("endpoint"), &shared));
    if let Some(endpoint) = endpoint.clone() {
        let seed = Random::new(options.seed).fork("endpoint tasks").next();
        sim.host(endpoint::HOST, move || scope(seed, endpoint.clone().serve()));
    }
    // All callers share one machine, because each machine costs time at every tick, even if it is idle.
    let callers = callers(options, &names, &machines, (store, endpoint), &shared);
    sim.client("callers", async move {
        futures::future::join_all(callers).await;
        Ok(())
    });

    let mut nemesis = Nemesis::new(options, &machines, spare, &shared);
    let failure = caught(|| phases::drive(&mut sim, &mut nemesis, options, &shared));
    let mut reached = shared.history().reached.clone();
    reached.add("clusters", u64::from(options.cluster.is_cluster()));
    reached.add("clusters: encrypted", u64::from(options.cluster.is_encrypted));
    reached.add("disks: nearly full throughout", u64::from(options.disk_bytes.is_some()));
    for machine in &machines {
        reached.add("reads: kept for a slow client", machine.disk.temporaries("result"));
        reached.add("backups: kept for a slow client", machine.disk.temporaries("lease"));
        reached.add("peers.json recovery", u64::from(machine.was_recovered()));
    }
    let report = Report {
        digest: trace.digest(),
        simulated: sim.elapsed(),
        parts: options.parts().into_iter().map(String::from).chain(nemesis.names().cloned()).collect(),
        changes: machines[0].disk.changes(),
        reached,
        failure,
    };
    // The process ends soon, so all destructors are skipped. They would only get in the way.
    std::mem::forget((sim, nemesis, machines, shared));
    Ok(report)
}

/// Returns the clients, the final check, and an operator if there is a cluster.
fn callers(
    options: &Options,
    names: &[String],
    machines: &[Machine],
    outside: (Option<Store>, Option<Endpoint>),
    shared: &Shared,
) -> Vec<BoxFuture<'static, ()>> {
    let servers: Vec<String> = names.iter().map(|name| format!("{name}:{HTTP_PORT}")).collect();
    let client = |name: &str| Client::new(name, &servers, &shared.network, shared.trace.clone());
    let mut callers: Vec<BoxFuture<'static, ()>> = Vec::new();
    for number in 0..options.clients {
        let name = format!("c{number}");
        let random = Random::new(options.seed).fork(&name);
        let seed = random.fork("tasks").next();
        let calls = clients::run(number, [client(&name), client(&name)], random, options.workload, shared.clone());
        callers.push(scope(seed, calls).boxed());
    }
    if let Some(store) = outside.0.clone().filter(|_| options.scenario.is_none()) {
        let seed = Random::new(options.seed).fork("monitoring").next();
        callers.push(scope(seed, store.clone().lose_pages(Random::new(options.seed).fork("losses"))).boxed());
        callers.push(scope(seed, store.watch(client("monitoring"))).boxed());
    }
    let mut random = Random::new(options.seed).fork("past");
    if options.scenario.is_none() && random.chance(1, 2) {
        callers.push(scope(random.next(), clients::past::travel(client("past"), random, shared.clone())).boxed());
    }
    if options.scenario.is_none() && options.only_failure.is_none() {
        let (log, random) = (HealthLog::default(), Random::new(options.seed).fork("balancer"));
        tracing::subscriber::set_global_default(log.clone()).expect("a process has one run");
        let seed = random.fork("tasks").next();
        callers.push(scope(seed, clients::balancer::run(client("balancer"), random, log, shared.clone())).boxed());
    }
    let check = final_checks::check_everything(client("check"), machines.to_vec(), outside, shared.clone());
    callers.push(scope(options.seed, check).boxed());
    if options.upgrades() {
        let random = Random::new(options.seed).fork("upgrades");
        let seed = random.fork("tasks").next();
        callers.push(scope(seed, upgrades::work(random, machines.to_vec(), shared.clone())).boxed());
    }
    if options.cluster.is_cluster() {
        let random = Random::new(options.seed).fork("operator");
        let (seed, gap_ms) = (random.fork("tasks").next(), options.cluster.operator_gap_ms);
        callers.push(match options.scenario {
            Some(_) => scope(seed, operator::run_orders(machines.to_vec(), shared.clone())).boxed(),
            None => scope(seed, operator::work(random, machines.to_vec(), gap_ms, shared.clone())).boxed(),
        });
    }
    callers
}

/// Runs `run`, and returns a panic of the harness or of a node's task as the reason why the seed failed.
fn caught(run: impl FnOnce() -> Option<String>) -> Option<String> {
    let first: Arc<OnceLock<String>> = Arc::default();
    let hook = first.clone();
    panic::set_hook(Box::new(move |panicked| {
        // Only the first panic counts. Others follow from it: turmoil gives up when a task panics.
        if hook.set(panicked.to_string().replace('\n', " ")).is_ok() {
            eprintln!("{panicked}\n{}", Backtrace::capture());
        }
    }));
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    drop(panic::take_hook());
    // Some panics don't end the node (`rqlite::panics`). They are bugs too, so the run fails.
    result.unwrap_or_default().or_else(|| first.get().cloned())
}

fn network(options: &Options) -> turmoil::Sim<'static> {
    let mut builder = turmoil::Builder::new();
    builder
        .simulation_duration(Duration::from_secs(options.seconds + 300))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(options.latency_ms.0))
        .max_message_latency(Duration::from_millis(options.latency_ms.1))
        .tcp_capacity(65_536)
        // Chance, at each segment, that a link works again after it failed because of `NetworkFault::Loss`.
        .repair_rate(0.3)
        .epoch(UNIX_EPOCH + clock::EPOCH)
        .enable_random_order()
        .rng_seed(options.seed);
    builder.build()
}

/// Makes each run start at the same task number, modulo 1024. tokio numbers the tasks of a process, and the number
/// decides in which order a crashed machine drops its tasks.
#[allow(clippy::disallowed_methods)] // No node runs yet, so there is no seed to carry.
fn align_task_ids() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
    runtime.block_on(async {
        loop {
            let task = tokio::spawn(async {});
            let number: u64 = task.id().to_string().parse().expect("task ids are numbers");
            task.await.expect("an empty task doesn't panic");
            if number % 1024 == 1023 {
                break;
            }
        }
    });
}
