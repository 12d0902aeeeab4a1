//! What all parts of a run share: its phase, its history, and the orders for the operator.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::checks::history::History;
use crate::checks::invariants::integrity;
use crate::checks::operations::{Claim, Index};
use crate::database::backup_form::Form;
use crate::database::content;
use crate::database::scratch::Scratch;
use crate::world::net::{NetworkState, RAFT_PORTS};
use crate::world::trace::Trace;

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The first client creates the schema.
    #[default]
    Setup,
    /// Clients call, and the nemesis injects faults.
    Chaos,
    /// Clients finish their last calls.
    Draining,
    /// All faults are healed. The running nodes must work as they are.
    Healed,
    /// The nodes have been restarted, and everything is checked.
    Checking,
    /// Replaces `Healed` and `Checking` after a disaster: all machines are gone for good.
    Lost,
}

/// An order for the operator.
#[derive(Clone, Debug)]
pub enum Order {
    Remove(String),
    /// Transfers leadership to this node, or to any.
    StepDown(Option<String>),
    /// Sends a join request with another SQLite fingerprint than the cluster's.
    JoinWithOtherEngine,
}

/// What the run, its clients, the nemesis and the simulated machines share. All of them run on one thread, so the locks
/// are never contended.
#[derive(Clone)]
pub struct Shared {
    history: Arc<Mutex<History>>,
    pub trace: Trace,
    pub network: NetworkState,
    addresses: Arc<Mutex<Addresses>>,
    orders: Arc<Mutex<VecDeque<Order>>>,
    stage: Arc<Mutex<Stage>>,
    /// Plain SQLite, for checks and for files to load.
    pub scratch: Arc<Scratch>,
}

/// The Raft addresses of the nodes. An address has the form `MACHINE:PORT`, but it can be reassigned, and then leads to
/// a different machine than the one that it names.
#[derive(Default)]
struct Addresses {
    /// For each machine that has moved, the address of its next process.
    given: BTreeMap<String, String>,
    /// For each machine that has moved, the last port that was allocated under its own name.
    ports: BTreeMap<String, u16>,
    /// For each address, the machine that holds it now. A machine keeps its address while it is down.
    held: BTreeMap<String, String>,
}

impl Addresses {
    fn of(&self, machine: &str) -> String {
        self.given.get(machine).cloned().unwrap_or_else(|| format!("{machine}:{}", RAFT_PORTS.start))
    }
}

#[derive(Default)]
struct Stage {
    phase: Phase,
    /// See [`Shared::is_quiet`].
    is_quiet: bool,
    /// See [`Shared::lacks_writes`].
    lacks_writes: bool,
    is_lost: bool,
    is_finished: bool,
    busy_clients: u64,
    /// Machines that must stay down.
    kept_down: Vec<String>,
    /// Machines that the nemesis is to restart at its next step.
    restarts: Vec<String>,
}

impl Shared {
    /// The state at the start of a run with this many clients.
    pub fn new(trace: Trace, clients: u64) -> Self {
        Self {
            history: Arc::default(),
            trace,
            network: NetworkState::default(),
            addresses: Arc::default(),
            orders: Arc::default(),
            stage: Arc::new(Mutex::new(Stage { busy_clients: clients, ..Stage::default() })),
            scratch: Arc::default(),
        }
    }

    /// Returns the state for another cluster in the same run. The two clusters share only the network and the trace.
    pub fn of_another_cluster(&self) -> Self {
        Self { network: self.network.clone(), ..Self::new(self.trace.clone(), 1) }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// The orders that the operator hasn't carried out yet.
    pub fn orders(&self) -> MutexGuard<'_, VecDeque<Order>> {
        self.orders.lock()
    }

    /// The address at which other nodes reach the machine `name` now.
    pub fn raft_addr(&self, name: &str) -> String {
        self.addresses().of(name)
    }

    /// Gives the next process on the machine `name` an address that nobody has had before.
    pub fn move_away(&self, name: &str) {
        let mut addresses = self.addresses();
        let port = addresses.ports.entry(name.into()).or_insert(RAFT_PORTS.start);
        *port += 1;
        assert!(RAFT_PORTS.contains(port), "a machine moved more often than there are ports");
        let address = format!("{name}:{port}");
        addresses.given.insert(name.into(), address);
    }

    /// Gives the next process on the machine `name` the address of the machine `from`, which gets a new address.
    pub fn take_address(&self, name: &str, from: &str) {
        let address = self.raft_addr(from);
        self.move_away(from);
        self.addresses().given.insert(name.into(), address);
    }

    /// Gives the next process on each of two machines the address of the other.
    pub fn swap_addresses(&self, a: &str, b: &str) {
        let mut addresses = self.addresses();
        let of_a = addresses.of(a);
        let of_b = addresses.of(b);
        addresses.given.insert(a.into(), of_b);
        addresses.given.insert(b.into(), of_a);
    }

    /// Releases the old address of the machine `name`, and takes its new one. Waits until no other machine holds the
    /// new address.
    pub async fn hold_address(&self, name: &str) {
        for (address, _) in self.addresses().held.extract_if(.., |_, holder| holder == name) {
            self.network.route(&address, None);
        }
        while !self.try_hold_address(name) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Releases the addresses of all machines.
    pub fn release_addresses(&self) {
        std::mem::take(&mut self.addresses().held).keys().for_each(|address| self.network.route(address, None));
    }

    fn try_hold_address(&self, name: &str) -> bool {
        let mut addresses = self.addresses();
        let address = addresses.of(name);
        let is_free = !addresses.held.contains_key(&address);
        if is_free {
            self.network.route(&address, Some(name));
            addresses.held.insert(address, name.into());
        }
        is_free
    }

    fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.addresses.lock()
    }

    pub fn phase(&self) -> Phase {
        self.stage().phase
    }

    /// Goes to the next phase.
    pub fn enter(&self, phase: Phase) {
        self.trace.line(format_args!("phase {phase:?}"));
        self.stage().phase = phase;
    }

    /// Whether neither faults nor the operator may disturb the cluster now.
    pub fn is_quiet(&self) -> bool {
        self.stage().is_quiet
    }

    /// Whether the run is near its end, and has too few acknowledged writes. Then clients do nothing but write, and no
    /// new faults begin.
    pub fn lacks_writes(&self) -> bool {
        self.stage().lacks_writes
    }

    pub fn set_lacks_writes(&self, lacks_writes: bool) {
        self.stage().lacks_writes = lacks_writes;
    }

    pub fn set_quiet(&self, is_quiet: bool) {
        self.stage().is_quiet = is_quiet;
    }

    /// Takes the machine `name` down, and keeps it down until the next restart of all nodes. Call this only after
    /// the faults have ended.
    pub fn keep_down(&self, name: &str) {
        self.stage().kept_down.push(name.into());
    }

    /// Ends [`Shared::keep_down`], so that all machines start at the next restart of all nodes.
    pub fn keep_none_down(&self) {
        self.stage().kept_down.clear();
    }

    /// Kills the nodes on the machines `names`, and starts them again, all in the same step.
    pub async fn restart(&self, names: impl IntoIterator<Item = &str>) {
        self.stage().restarts.extend(names.into_iter().map(String::from));
        while !self.stage().restarts.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the machines for which [`Shared::restart`] waits.
    pub fn take_restarts(&self) -> Vec<String> {
        std::mem::take(&mut self.stage().restarts)
    }

    /// Whether [`Shared::keep_down`] applies to the machine `name`.
    pub fn must_be_down(&self, name: &str) -> bool {
        self.stage().kept_down.iter().any(|kept_down| kept_down == name)
    }

    /// Number of clients that have not finished.
    pub fn busy_clients(&self) -> u64 {
        self.stage().busy_clients
    }

    pub fn expect_clients(&self, clients: u64) {
        self.stage().busy_clients = clients;
    }

    /// Ends the chaos phase, because all machines are gone.
    pub fn lose(&self) {
        self.stage().is_lost = true;
        self.enter(Phase::Draining);
    }

    pub fn is_lost(&self) -> bool {
        self.stage().is_lost
    }

    /// Notes that all clients and checks of the cluster have ended.
    pub fn finish(&self) {
        self.stage().is_finished = true;
    }

    pub fn is_finished(&self) -> bool {
        self.stage().is_finished
    }

    pub fn finish_client(&self) {
        self.stage().busy_clients -= 1;
    }

    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.lock()
    }

    /// Waits until the run has reached `phase`.
    pub async fn wait_for(&self, phase: Phase) {
        while self.phase() < phase {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Records that the model must have the content of the database `file` at one of the `indexes`. `what` begins the
    /// message if it doesn't.
    pub fn claim_file(&self, what: &str, indexes: RangeInclusive<Index>, file: &[u8]) {
        let opened = self.scratch.open(file);
        match opened.and_then(|found| Claim::of_database(what.into(), indexes, &found.connection, false)) {
            Ok(claim) => self.history().claim(claim),
            Err(error) => self.history().record_violation(format!("{what} can't be read: {error}")),
        }
    }

    /// Checks the backup in `bytes`, which claims to be at `index`. `baseline` is described at [`History::backup`].
    pub fn check_backup(&self, baseline: Option<Index>, form: Form, index: Option<Index>, bytes: &[u8]) {
        let mut history = self.history();
        let Some(index) = index else {
            return history.record_violation("isolation: a backup has no header X-RQLITE-RAFT-INDEX".into());
        };
        let result = (|| {
            let unreadable = |error: rusqlite::Error| format!("integrity: a backup can't be read: {error}");
            let backup = form.restore(&self.scratch, bytes)?;
            integrity::check(&backup.connection)?;
            let what = format!("isolation: a backup, {form:?},");
            let claim = Claim::of_database(what, index..=index, &backup.connection, form.keeps_rowids());
            Ok((content::of(&backup.connection).map_err(unreadable)?, claim.map_err(unreadable)?))
        })();
        let Some((content, claim)) = history.record_check(result) else { return };
        self.trace.line(format_args!("backup {form:?} at {index} is {:016x}", content.without_rowids));
        history.backup(baseline, index, form, content);
        history.claim(claim);
    }
}
