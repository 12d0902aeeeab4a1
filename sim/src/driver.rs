//! The driver of all simulated clusters. It advances the simulation step by step, and runs one *script* in it: an async
//! function that starts machines and clients. A random run is such a script ([`crate::run`]), and so is each directed
//! test in `sim/tests/it`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rqlite::world::runtime::scope;
use turmoil::Sim;

use crate::world::clock;

/// A script that hasn't ended after this many ticks counts as hung. With the shortest tick, that is an hour.
const TICKS_MAX: u64 = 3_600_000;

/// How the network behaves without faults.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    /// Length of a *tick*: the simulated time for which each machine runs before the next machine does. With long
    /// ticks, it is cheap to simulate minutes of waiting.
    pub tick_ms: u64,
    /// Shortest and longest latency of a TCP segment.
    pub latency_ms: (u64, u64),
    /// Maximum number of segments in flight on a connection.
    pub window: usize,
    /// Whether the machines take their turns in a random order.
    pub is_shuffled: bool,
}

/// What a hook returns after a step: `Continue` to be called again, or `Break` when it is done. Breaking with an error
/// ends the simulation.
pub type Next = ControlFlow<Result<(), String>>;

type Hook = Box<dyn FnMut(&mut Sim<'static>) -> Next>;
type Program = Rc<dyn Fn() -> LocalBoxFuture<'static, turmoil::Result>>;

/// A script's access to the machines and the network. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Driver {
    new_hooks: Rc<RefCell<Vec<Hook>>>,
    /// What each machine runs when it starts.
    programs: Rc<RefCell<BTreeMap<String, Program>>>,
}

impl Driver {
    /// Calls `hook` after each step of the simulation, until it returns `Break`.
    pub fn each_step(&self, hook: impl FnMut(&mut Sim<'static>) -> Next + 'static) {
        self.new_hooks.borrow_mut().push(Box::new(hook));
    }

    /// Calls `act` once between two steps, where it can change the machines. Returns when that is done.
    pub async fn change(&self, act: impl FnOnce(&mut Sim<'static>) + 'static) {
        let (done, is_done) = tokio::sync::oneshot::channel();
        let mut once = Some((act, done));
        self.each_step(move |sim| {
            let (act, done) = once.take().expect("a hook that breaks isn't called again");
            act(sim);
            let _ = done.send(());
            Next::Break(Ok(()))
        });
        is_done.await.expect("the driver calls each hook");
    }

    /// Starts `program` on the machine `name` before the next step, and ends any program that was running there. Each
    /// restart of the machine runs `program` again.
    pub fn host<F: Future<Output = turmoil::Result> + 'static>(&self, name: &str, program: impl Fn() -> F + 'static) {
        let name = name.to_string();
        let programs = self.programs.clone();
        let program: Program = Rc::new(move || program().boxed_local());
        self.each_step(move |sim| {
            let key = name.clone();
            let programs = programs.clone();
            if programs.borrow_mut().insert(name.clone(), program.clone()).is_some() {
                sim.bounce(key);
            } else {
                sim.host(name.as_str(), move || programs.borrow()[&key]());
            }
            Next::Break(Ok(()))
        });
    }
}

/// Prepares this process for a simulation. A process can run only one simulation, because SQLite's list of VFSs and
/// tokio's task ids are global to the process. Without a `seed`, libraries take their randomness from the system.
pub fn enter(seed: Option<u64>) {
    seed.into_iter().for_each(crate::world::libc::enter);
    align_task_ids();
    // This must come before any other use of SQLite. The directory is for the production VFS, which isn't used here.
    rqlite::db::setup::initialize(Path::new("/nowhere"));
}

/// Plays `script` to its end, or until a hook fails.
pub fn drive<F: Future<Output = ()> + 'static>(
    seed: u64,
    network: Network,
    script: impl FnOnce(Driver) -> F,
) -> Result<(), String> {
    let mut builder = turmoil::Builder::new();
    builder
        .simulation_duration(Duration::from_millis(TICKS_MAX * network.tick_ms))
        .tick_duration(Duration::from_millis(network.tick_ms))
        .min_message_latency(Duration::from_millis(network.latency_ms.0))
        .max_message_latency(Duration::from_millis(network.latency_ms.1))
        .tcp_capacity(network.window)
        // Chance, at each segment, that a link works again after it failed because of `NetworkFault::Loss`.
        .repair_rate(0.3)
        .epoch(UNIX_EPOCH + clock::EPOCH)
        .rng_seed(seed);
    if network.is_shuffled {
        builder.enable_random_order();
    }
    // Leak the simulation. The process ends soon after it, and the destructors of its machines would only get in the
    // way.
    let sim = Box::leak(Box::new(builder.build()));
    let driver = Driver::default();
    let mut hooks = Vec::<Hook>::new();
    // All clients share this machine, because each machine costs time at every tick, even if it is idle.
    sim.client("script", scope(seed, script(driver.clone())).map(Ok));
    loop {
        let stepped = sim.step();
        clock::publish(sim.elapsed());
        hooks.append(&mut driver.new_hooks.borrow_mut());
        let mut result = Ok(());
        hooks.retain_mut(|hook| result.is_err() || hook(sim).map_break(|ended| result = ended).is_continue());
        result?;
        if stepped.map_err(|error| format!("the simulation itself failed: {error}"))? {
            return Ok(());
        }
    }
}

/// Makes each run start at the same task id, modulo 1024. tokio numbers all tasks of a process with one counter, and
/// the ids decide in which order a crashed machine drops its tasks. With different ids, the same seed could give a
/// different run.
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
