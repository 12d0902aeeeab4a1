//! One simulated machine and the node on it. The machine outlives the node's processes.

mod command_line;
mod damage;
mod ending;
mod observer;
mod power;
mod troubles;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use generator::rqlite::Files;
use parking_lot::{Mutex, MutexGuard};
use rqlite::node::Error;
use rqlite::raft::applied::Applied;
use rqlite::world::disk::replace_small;
use rqlite::world::host::{Facts, Host};
use rqlite::world::runtime::{run_gated, scope};
use rqlite::world::{Disk, Entropy, Event, LeaseTerm, World};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::archive;
use super::shared::Shared;
use crate::checks::invariants::{stops, takeover};
use crate::driver::Driver;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::chaos::SimChaos;
use crate::world::clock::{self, SimClock};
use crate::world::disk::SimDisk;
use crate::world::entropy::{SimEntropy, Unseeded};
use crate::world::gate::SimGate;
use crate::world::lanes::{PanicTrigger, SimLanes};
use crate::world::net::SimNet;
use crate::world::share::WithShare;
use crate::world::vfs::{self, Registered};

/// The node's data directory.
const DATA: &str = "/data";
/// The machine on which copies of nodes are started. It is not a member of the cluster, and runs nothing until then.
pub const SPARE: &str = "x1";

/// A simulated machine. Cloning is cheap.
#[derive(Clone)]
pub struct Machine {
    pub clock: Arc<SimClock>,
    pub disk: SimDisk,
    pub gate: Arc<SimGate>,
    pub panic: Arc<PanicTrigger>,
    name: String,
    options: Arc<Options>,
    shared: Shared,
    is_seeded: bool,
    state: Arc<Mutex<ProcessState>>,
    _vfs: Arc<Registered>,
}

/// The state of the node's process, and what is remembered of earlier ones.
#[derive(Default)]
struct ProcessState {
    /// Number of the process, from 1.
    process: u64,
    /// The simulated time at which the process began.
    began: Duration,
    /// Whether the process has ended by itself.
    has_ended: bool,
    /// Whether nobody starts the node again, and what its last process has ended with.
    stays_down: bool,
    exit: Option<Result<(), String>>,
    /// Whether that error says that the log archive may lack writes.
    leaves_writes_behind: bool,
    /// See [`Machine::disturb`].
    is_disturbed: bool,
    /// Whether the process has ended with an error that a fault explains.
    is_end_excused: bool,
    /// Asks the process to stop.
    stop: Option<watch::Sender<bool>>,
    /// What has been in the way since then.
    stop_faults: stops::StopFaults,
    /// The peer addresses that the process was started with.
    hosts: String,
    /// Whether the disk is to be replaced by an empty one before the next process begins.
    is_to_be_wiped: bool,
    is_to_be_wiped_if_removed: bool,
    /// Number of snapshots that the node began to receive since it last installed one.
    snapshots_begun: u64,
    /// The highest index that the node has ever applied.
    applied: u64,
    /// Whether the node stopped because the disk was full, and has applied nothing new since.
    was_full: bool,
    /// The id that the node uses, if it is a copy of another node.
    copied: Option<String>,
    /// Whether the current process has the upgraded SQLite, and whether the next process will have it.
    is_upgraded: bool,
    is_to_be_upgraded: bool,
    /// The last index of the log when this process was chosen to recompute the entries of another SQLite. Up to that
    /// index, the required SQLite may have changed several times, so the fingerprint isn't checked.
    recomputes_until: u64,
    last_appended: u64,
    /// Whether an operator told the node to recover alone, although its cluster runs.
    is_recovering_alone: bool,
    /// The addresses that the node joins, after [`Machine::replace`].
    joins: Option<String>,
    /// See [`Machine::leave_behind`].
    is_left_behind: bool,
    /// SQL that is still to be run on this node alone, to make its database differ from the others. `is_corrupted` says
    /// whether that has happened.
    corrupting_sql: Option<&'static str>,
    is_corrupted: bool,
    /// See [`Machine::inherit`].
    inherited: Files,
    /// Returns the term of the process's read lease, if it has one. The function must be called in this runtime,
    /// because the lease expires by the runtime's clock.
    lease: Option<(LeaseTerm, Handle)>,
    /// When the node last became the leader, and in which term.
    elected: (Duration, u64),
    /// The last term in which the process has begun a transfer of leadership.
    given_up: u64,
    log: power::LogProgress,
    corruptions: troubles::Corruptions,
}

impl Machine {
    /// A machine with an empty data directory. Its VFS becomes SQLite's default.
    pub fn new(name: &str, options: &Options, shared: &Shared, is_seeded: bool) -> Self {
        let clock = Arc::new(SimClock::new(options.clock_offset_ms, options.clock_drift_ms));
        let disk = SimDisk::for_node(name, options.seed, clock.clone(), shared.trace.clone());
        let entropy = entropy(Random::new(options.seed).fork(name).fork("sqlite"), is_seeded);
        disk.set_size(options.disk_bytes);
        disk.set_sync_time(options.sync_time(name));
        for other in options.cluster.names() {
            shared.network.set_link(name, &other, options.link(name, &other));
        }
        // SQLite seeds its random generator from the default VFS, so that must be the simulated one.
        let vfs = vfs::register(&disk, clock.clone(), entropy, &Path::new(DATA).join("tmp"));
        vfs.make_default();
        let machine = Self {
            clock,
            disk,
            gate: Arc::default(),
            panic: Arc::default(),
            name: name.into(),
            options: Arc::new(options.clone()),
            shared: shared.clone(),
            is_seeded,
            state: Arc::default(),
            _vfs: Arc::new(vfs),
        };
        machine.prepare_disk();
        machine.watch_syncs();
        machine
    }

    /// Returns this machine with other options for its next process.
    pub fn with_options(&self, options: Options) -> Self {
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// Lets the driver start a process on this machine, and another one after each crash.
    pub fn host(&self, driver: &Driver) {
        let machine = self.clone();
        driver.host(&self.name, move || machine.clone().run_node());
    }

    /// Puts the `files` of rqlite into the data directory. From now on, each start of the node checks that they are
    /// intact, until the disk is wiped.
    pub fn inherit(&self, files: Files) {
        for (name, bytes) in &files {
            let path = Path::new(DATA).join(name);
            let written = self.disk.create_dir(path.parent().expect("it is in the data directory"));
            written.and_then(|()| replace_small(&self.disk, &path, bytes)).expect("a new disk doesn't fail");
            path.ancestors().skip(1).for_each(|parent| self.disk.sync_dir(parent).expect("a new disk doesn't fail"));
        }
        self.state().inherited = files;
    }

    /// Returns the name of the machine, which is also its host name in the network.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs a process of the node until it ends. After that nothing happens on this machine until it is crashed and
    /// started again.
    pub async fn run_node(self) -> turmoil::Result {
        let process = {
            let mut state = self.state();
            state.process += 1;
            state.began = clock::elapsed();
            state.is_upgraded = state.is_to_be_upgraded;
            state.recomputes_until = 0;
            state.process
        };
        self.shared.history().begin(&self.name);
        self.record_program();
        self.record_troubles();
        let content = |name: &str| self.disk.content(&Path::new(DATA).join(name));
        let kept = takeover::check(&self.name, &self.state().inherited, content);
        self.shared.history().check("takeover: rqlite's files stay intact", kept);

        let seed = Random::new(self.options.seed).fork(&self.name).fork(&format!("process {process}"));
        let trace = self.shared.trace.clone();
        trace.line(format_args!("{} start process {process}", self.name));
        // A copy of another node starts at once.
        if process == 1 && self.state().copied.is_none() {
            tokio::time::sleep(self.options.cluster.begins(&self.name)).await;
        }
        self.shared.hold_address(&self.name).await;
        let world = self.world(&seed);
        let config = self.config();
        let (stop, stopped) = watch::channel(false);
        self.state().stop = Some(stop);
        self.state().hosts = self.hosts();
        let announced = trace.clone();
        let announce = move |address: &str| announced.line(format_args!("{address} ready"));
        let run = rqlite::node::run(world, config, stopped, Box::new(announce));
        let result = scope(seed.fork("tasks").next(), run_gated(self.gate.clone(), run)).await;
        // A process that has ended must not write any more.
        self.disk.cut();
        if result.is_ok() && self.name.starts_with('r') && self.options.has_flag("-raft-cluster-remove-shutdown") {
            let mut history = self.shared.history();
            let left = history.members.check_left(&self.name);
            history.check("members: a node that says so has left", left);
        }
        let exit = result.as_ref().copied().map_err(ToString::to_string);
        self.state().exit = Some(exit.clone());
        self.state().leaves_writes_behind = matches!(result, Err(Error::Unarchived(_)));
        if self.state().stays_down {
            self.shared.trace.line(format_args!("{} stop for good: {exit:?}", self.name));
            // The process's remaining tasks must not answer any more. The disk serves the checks that follow.
            self.gate.close_after(0);
            self.disk.kill();
            return std::future::pending().await;
        }
        self.end(result);
        std::future::pending().await
    }

    /// Whether the run plays a scenario.
    pub fn is_scripted(&self) -> bool {
        self.options.scenario.is_some()
    }

    /// Names of the files in the node's `tmp/`.
    pub fn temporary_files(&self) -> Vec<String> {
        self.disk.undisturbed(|| self.disk.list(&Path::new(DATA).join("tmp")).unwrap_or_default())
    }

    /// Whether the next process will find anything of the cluster on this machine. That may be no more than the name of
    /// the incarnation, for example while the node waits for the database of a takeover. The node must not be running.
    pub fn has_data(&self) -> bool {
        // The answer has to hold for the next process.
        self.state().is_to_be_wiped_if_removed = false;
        if self.state().is_to_be_wiped {
            return false;
        }
        let data = Path::new(DATA);
        self.disk.undisturbed(|| {
            let segments = self.disk.list(&data.join("raft/log")).unwrap_or_default();
            // Once all entries are applied and checkpointed, the log can be purged completely. Then only `db.state`
            // shows them.
            let stored = rqlite::db::state::read(&self.disk, &data.join("db.state")).ok().flatten();
            let applied = stored.and_then(|stored| Applied::decode(&stored.applied).ok()).unwrap_or_default();
            applied.last_applied.is_some()
                || !applied.incarnation.is_empty()
                || segments.iter().any(|name| name.ends_with(".seg"))
        })
    }

    /// Writes the `peers.json` with which the next process recovers.
    pub fn give_peers(&self, peers: &str) {
        let file = Path::new(DATA).join("raft/peers.json");
        let given = self.disk.undisturbed(|| replace_small(&self.disk, &file, peers.as_bytes()));
        given.expect("the harness's own writes don't fail");
    }

    /// Writes a `peers.json` that lists only this node, although the other nodes keep running. The node must refuse to
    /// recover with it.
    pub fn mislead(&self) {
        self.give_peers(&serde_json::json!([{"id": self.name, "address": self.raft_addr()}]).to_string());
        self.state().is_recovering_alone = true;
    }

    /// Notes that the cluster was recovered without this node. From now on the node may stop, because it is refused.
    pub fn leave_behind(&self) {
        self.state().is_left_behind = true;
    }

    /// Whether a recovery with `peers.json` was completed on this machine.
    pub fn was_recovered(&self) -> bool {
        let file = Path::new(DATA).join("raft/peers.info");
        self.disk.undisturbed(|| self.disk.exists(&file).unwrap_or(false))
    }

    /// Makes the next process on this machine a copy of `original`. The copy has the original's id, and also its data
    /// if `has_data` is set. It gets the original's version too, because once all nodes are upgraded, an older version
    /// would be refused for being too old and not for its id.
    pub fn become_copy(&self, original: &Machine, has_data: bool) {
        if has_data {
            self.disk.copy(&original.disk);
        } else {
            self.disk.kill();
            self.disk.wipe();
            self.disk.undisturbed(|| self.prepare_disk());
        }
        self.state().copied = Some(original.name.clone());
        self.state().is_to_be_upgraded = original.is_upgraded();
        self.begin();
    }

    /// Asks the process to stop, as SIGTERM does.
    pub fn ask_to_stop(&self) {
        if let Some(stop) = &self.state().stop {
            stop.send_replace(true);
        }
    }

    /// Asks the process to stop, and starts no other.
    pub fn shut_down(&self) {
        self.state().stays_down = true;
        self.ask_to_stop();
    }

    /// Returns what the last process has ended with, unless it still runs. An error stands for an exit code other than 0.
    pub fn exit(&self) -> Option<Result<(), String>> {
        self.state().exit.clone()
    }

    /// Whether the last process has ended with the error that the log archive may lack writes.
    pub fn leaves_writes_behind(&self) -> bool {
        self.state().leaves_writes_behind
    }

    /// Whether the last process was asked to stop, and no other has begun since.
    pub fn is_stopping(&self) -> bool {
        self.state().stop.as_ref().is_some_and(|stop| *stop.borrow())
    }

    /// Records what is in the way of the process's stop `now`.
    pub fn add_stop_faults(&self, now: stops::StopFaults) {
        let so_far = &mut self.state().stop_faults;
        so_far.of_successor |= now.of_successor;
        so_far.of_upload |= now.of_upload;
    }

    /// Restarts the process with the current peer addresses if its peers moved before it could join them, for the first
    /// time or after its removal. Only an operator can tell it where they are now.
    pub fn correct_addresses(&self) {
        let (applied, hosts) = {
            let state = self.state();
            (state.applied, state.hosts.clone())
        };
        let members = self.shared.history().members.committed().clone();
        let is_listed = |member: &String| hosts.split(',').any(|host| host == self.shared.raft_addr(member));
        let is_cut_off = !members.contains(&self.name) && !members.iter().any(is_listed);
        if !hosts.is_empty() && hosts != self.hosts() && (applied == 0 || is_cut_off) {
            self.ask_to_stop();
        }
    }

    /// Returns the current addresses of the nodes that form the cluster.
    fn hosts(&self) -> String {
        self.options.cluster.hosts(|name| self.shared.raft_addr(name))
    }

    /// The address at which other nodes reach this one now.
    pub fn raft_addr(&self) -> String {
        self.shared.raft_addr(&self.name)
    }

    /// Gives the next process an empty data directory. Does nothing if no process has run yet.
    pub fn wipe(&self) {
        {
            let mut state = self.state();
            if state.stop.is_none() && !state.has_ended {
                return;
            }
            state.is_to_be_wiped = true;
        }
        self.shared.trace.line(format_args!("{} is to lose its data", self.name));
        self.ask_to_stop();
    }

    /// Like [`Self::wipe`], unless the node is a member when its next process begins. A request to join that was on its
    /// way during a removal adds the node again, and wiping a voter can cost the quorum.
    pub fn wipe_if_removed(&self) {
        self.state().is_to_be_wiped_if_removed = true;
    }

    /// Gives the next process an empty data directory, and lets it join the cluster at `addresses`.
    pub fn replace(&self, addresses: String) {
        let mut state = self.state();
        state.is_to_be_wiped = true;
        state.joins = Some(addresses);
    }

    /// Restarts the node with a version that has another SQLite fingerprint. It is really the same SQLite and computes
    /// the same results, but the nodes can't know that.
    pub fn upgrade(&self) {
        self.install();
        self.ask_to_stop();
    }

    /// Installs the new version, which the node's next process runs.
    pub fn install(&self) {
        self.state().is_to_be_upgraded = true;
    }

    /// Whether the node's process has the new version.
    pub fn is_upgraded(&self) -> bool {
        self.state().is_upgraded
    }

    /// Whether the node's process has ended by itself.
    pub fn has_ended(&self) -> bool {
        self.state().has_ended
    }

    /// Lets the present process stop by itself. This is for a script, which gives the node reasons that no fault shows.
    pub fn disturb(&self) {
        self.state().is_disturbed = true;
    }

    /// Prepares the machine for a new process.
    pub fn begin(&self) {
        self.shared.history().reached.note(Event::Restart);
        self.gate.open();
        let is_removed = self.shared.history().members.check_left(&self.name).is_ok();
        let mut state = self.state();
        state.is_to_be_wiped |= std::mem::take(&mut state.is_to_be_wiped_if_removed)
            && is_removed
            && (state.stop.is_some() || state.has_ended);
        if std::mem::take(&mut state.is_to_be_wiped) {
            self.disk.wipe();
            self.disk.undisturbed(|| self.prepare_disk());
            state.inherited.clear();
            state.corruptions.replace_database(self.disk.corruptions());
            // Like any node that joins, this one has an empty database until it has caught up.
            self.shared.history().hides_emptiness = false;
        }
        state.has_ended = false;
        state.exit = None;
        state.stop_faults = stops::StopFaults::default();
        state.lease = None;
        state.given_up = 0;
        state.log = Default::default();
        state.corruptions.begin_process(self.disk.has_wrong_bytes());
        state.is_disturbed = false;
        state.leaves_writes_behind = false;
        let is_end_excused = std::mem::take(&mut state.is_end_excused);
        self.shared.history().reached.tally("stops: a process doesn't end by itself", is_end_excused);
        if self.disk.is_limited() {
            self.shared.history().reached.note(Event::RestartOnFullDisk);
        }
    }

    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.state.lock()
    }

    /// Returns the [`World`] of a new process. Its randomness comes from `seed`.
    fn world(&self, seed: &Random) -> World {
        let observer = Box::new(self.clone());
        let trace = self.shared.trace.clone();
        let rates = Random::new(self.options.seed).fork("chaos");
        World {
            clock: self.clock.clone(),
            net: Arc::new(SimNet::new(&self.name, &self.shared.network, trace.clone())),
            disk: Arc::new(WithShare(self.disk.clone())),
            entropy: entropy(seed.fork("entropy"), self.is_seeded),
            lanes: Arc::new(
                SimLanes::new(seed.fork("lanes"), self.disk.clone(), self.options.lane_longest_ms)
                    .with_trigger(self.panic.clone()),
            ),
            host: Arc::new(SimHost {
                hosts: self.hosts(),
                // Half of the processes have a low limit on open files, and so accept only a few clients at once.
                descriptors: if seed.fork("descriptors").chance(1, 2) { 256 } else { 1 << 16 },
            }),
            chaos: Arc::new(SimChaos::new(&self.name, rates, seed.fork("chaos"), trace, observer)),
        }
    }

    /// Returns a [`World`] for restoring recovery points on this machine's disk, with the old SQLite or the upgraded
    /// one. The restored states are checked against the history of the cluster `of`. Also removes the size limit of
    /// the disk.
    pub fn restorer(&self, seed: &Random, is_upgraded: bool, of: &Shared) -> World {
        self.disk.set_size(None);
        let observer = Box::new(archive::RestoreObserver { disk: self.disk.clone(), shared: of.clone(), is_upgraded });
        let rates = Random::new(self.options.seed).fork("chaos");
        let trace = self.shared.trace.clone();
        let chaos = Arc::new(SimChaos::new("archive", rates, seed.fork("chaos"), trace, observer));
        World { chaos, ..self.world(seed) }
    }
}

/// The host of a node. It reports only constant facts to /status. Its only environment variable says where DNS
/// discovery finds the other nodes.
struct SimHost {
    hosts: String,
    descriptors: usize,
}

impl Host for SimHost {
    fn descriptors(&self) -> usize {
        self.descriptors
    }

    fn env(&self, name: &str) -> Option<String> {
        (name == "RQLITE_DISCO_DNS_HOSTS").then(|| self.hosts.clone())
    }

    fn print(&self, _text: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn facts(&self) -> Facts {
        Facts::default()
    }
}

fn entropy(random: Random, is_seeded: bool) -> Arc<dyn Entropy> {
    if is_seeded { Arc::new(SimEntropy::new(random)) } else { Arc::new(Unseeded) }
}
