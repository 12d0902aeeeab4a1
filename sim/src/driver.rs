//! The driver of all simulated clusters. It steps the simulated network, and plays one async *script* in it. A random run is such a
//! script ([`crate::run`]), and so is each directed test in `sim/tests/it`.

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

/// A script that hasn't ended after this many ticks hangs. With the shortest tick, that is an hour.
const TICKS_MAX: u64 = 3_600_000;

/// How the network behaves without faults.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    /// Each machine runs for this long before the next one does. Long ticks make it cheap to wait for minutes.
    pub tick_ms: u64,
    /// Shortest and longest time that a segment takes.
    pub latency_ms: (u64, u64),
    /// Number of segments that a connection has under way at most.
    pub window: usize,
    /// Whether the machines take their turns in a random order.
    pub is_shuffled: bool,
}

/// What a hook says after a step: that it is to be called again, or that it is done. An error ends the simulation.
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
    /// Calls `hook` after each step of the simulation, until it breaks.
    pub fn each_step(&self, hook: impl FnMut(&mut Sim<'static>) -> Next + 'static) {
        self.new_hooks.borrow_mut().push(Box::new(hook));
    }

    /// Lets `act` change the machines between two steps, and waits for that.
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

    /// Starts `program` on the machine `name` before the next step. What ran there ends. A restart runs it again.
    pub fn host<F: Future<Output = turmoil::Result> + 'static>(&self, name: &str, program: impl Fn() -> F + 'static) {
        let (name, programs) = (name.to_string(), self.programs.clone());
        let program: Program = Rc::new(move || program().boxed_local());
        self.each_step(move |sim| {
            let (key, programs) = (name.clone(), programs.clone());
            if programs.borrow_mut().insert(name.clone(), program.clone()).is_some() {
                sim.bounce(key);
            } else {
                sim.host(name.as_str(), move || programs.borrow()[&key]());
            }
            Next::Break(Ok(()))
        });
    }
}

/// Prepares this process for a simulation. It can have only one, because SQLite's list of VFSs and tokio's task numbers belong to the
/// process. Without a `seed`, libraries take their randomness from the system.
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
    // The process ends soon after the simulation, so its destructors are skipped. They would only get in the way.
    let sim = Box::leak(Box::new(builder.build()));
    let (driver, mut hooks) = (Driver::default(), Vec::<Hook>::new());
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
