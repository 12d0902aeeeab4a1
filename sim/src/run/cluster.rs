//! The clusters of a run, each with its machines, its clients and its nemesis.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use rqlite::world::Event;
use rqlite::world::runtime::scope;

use super::exercises::Exercises;
use super::final_checks;
use super::phases::Phases;
use super::standby::Standby;
use crate::checks::faults::Trouble;
use crate::checks::invariants::{model, warnings};
use crate::checks::ledger::Ledger;
use crate::checks::operations::Index;
use crate::clients::http::{Client, HTTP_PORT};
use crate::clients::{self, balancer, elections, named_points, past, undo};
use crate::cluster::endpoint::{self, Endpoint};
use crate::cluster::machine::{self, Machine};
use crate::cluster::object_store::{self, Store};
use crate::cluster::shared::Shared;
use crate::cluster::{operator, upgrades};
use crate::driver::Driver;
use crate::nemesis::Nemesis;
use crate::plan::options::{Options, Origin};
use crate::random::Random;
use crate::reached::Reached;
use crate::world::log::{NodeLogs, Warning};
use crate::world::trace::Trace;

/// Each cluster of a run numbers its operations from a different multiple of this, so that the numbers are unique in
/// the run.
const OPERATIONS: u64 = 1_000_000;

/// All clusters that a run has had, and what they share. Cloning is cheap.
#[derive(Clone)]
pub struct Clusters {
    all: Rc<RefCell<Vec<Cluster>>>,
    /// The history of the rqlite cluster whose files the first cluster takes over. That cluster isn't simulated.
    outsider: Shared,
    store: Option<Store>,
    standby: Rc<RefCell<Option<Rc<Standby>>>>,
    is_seeded: bool,
    log: NodeLogs,
}

/// The cluster from which another cluster inherits its initial data.
#[derive(Clone)]
pub struct InitialData {
    pub from: Shared,
    /// The data must be a state that `from` had at this index, or later.
    pub promised: Index,
}

/// A cluster. Cloning is cheap.
#[derive(Clone)]
pub struct Cluster {
    pub shared: Shared,
    pub machines: Vec<Machine>,
    pub standby: Option<Rc<Standby>>,
    options: Options,
    spare: Option<Machine>,
    nemesis: Rc<RefCell<Nemesis>>,
    store: Option<Store>,
    initial_data: Option<InitialData>,
    /// The cluster whose phases this one follows, if it is a neighbour.
    main: Option<Shared>,
    log: NodeLogs,
}

impl Clusters {
    pub fn new(options: &Options, is_seeded: bool, trace: Trace, log: NodeLogs) -> Self {
        let outsider = Shared::new(trace, 0);
        let weather = Random::new(options.seed).fork("weather");
        let store = options.storage.map(|storage| Store::new(storage, weather, &outsider));
        store.iter().filter(|_| options.has_backup_of_rqlite()).for_each(Store::put_backup_of_rqlite);
        Self { all: Rc::default(), standby: Rc::default(), outsider, store, is_seeded, log }
    }

    pub fn outsider(&self) -> Shared {
        self.outsider.clone()
    }

    /// Starts the machines of a new cluster before the next step. Their disks are new, even if their names aren't.
    pub fn start(&self, driver: &Driver, options: &Options, initial_data: Option<InitialData>) -> Cluster {
        let shared = self.outsider.of_another_cluster();
        shared.expect_clients(options.clients + u64::from(options.upgrades()) + u64::from(options.workload.undoes));
        let first =
            if initial_data.is_some() || options.cluster.is_neighbour { self.all.borrow().len() + 1 } else { 0 };
        shared.history().prepare(first as u64 * OPERATIONS, initial_data.is_some(), options.has_flag("-fk"));
        shared.history().hides_emptiness = options.origin == Origin::Rqlite && !options.cluster.has_joiners();
        shared.history().keeps_data =
            options.origin == Origin::Store && options.storage.is_some_and(|storage| !storage.adopts);
        let machine = |name: &str| {
            let machine = Machine::new(name, options, &shared, self.is_seeded);
            machine.host(driver);
            machine
        };
        let spare = options.cluster.is_cluster().then(|| machine(machine::SPARE));
        if spare.is_some() {
            // Keep the spare machine off until it is needed. Each running machine costs time at every tick, even if it
            // is idle.
            driver.each_step(|sim| {
                sim.crash(machine::SPARE);
                crate::driver::Next::Break(Ok(()))
            });
        }
        let machines: Vec<Machine> = options.cluster.names().iter().map(|name| machine(name)).collect();
        let nemesis = Rc::new(RefCell::new(Nemesis::new(options, &machines, spare.clone(), &shared)));
        let options = options.clone();
        let store = self.store.clone();
        let log = self.log.clone();
        let cluster =
            Cluster { shared, machines, options, spare, nemesis, store, initial_data, main: None, standby: None, log };
        self.all.borrow_mut().push(cluster.clone());
        cluster
    }

    /// Starts the standby of a run, if it has one.
    pub fn start_standby(&self, driver: &Driver, options: &Options) -> Option<Rc<Standby>> {
        let nodes = options.cluster.names();
        let options = options.standby()?;
        let shared = self.outsider.of_another_cluster();
        shared.history().prepare(2 * OPERATIONS, true, options.has_flag("-fk"));
        let standby = Rc::new(Standby::start(driver, options, nodes, self.store.clone()?, shared, self.is_seeded));
        Some(self.standby.borrow_mut().insert(standby).clone())
    }

    /// Starts the object store and the CDC endpoint. From now on their faults follow the phases of `main`.
    pub fn serve(&self, driver: &Driver, main: &Cluster) {
        let random = Random::new(main.options.seed);
        if let Some(store) = self.store.clone() {
            store.follow(&main.shared);
            let seed = random.fork("store").next();
            driver.host(object_store::HOST, move || scope(seed, store.clone().serve()));
        }
        if main.options.delivers_changes {
            let endpoint = Endpoint::new(random.fork("endpoint"), &main.shared);
            let seed = random.fork("endpoint tasks").next();
            driver.host(endpoint::HOST, move || scope(seed, endpoint.clone().serve()));
        }
    }

    fn judge_warnings(&self) -> Result<(), String> {
        let mut all: Vec<Shared> = self.all.borrow().iter().map(|it| it.shared.clone()).collect();
        all.extend(self.standby.borrow().iter().map(|it| it.shared.clone()));
        let (ledger, without_store) = (self.store.as_ref().map(Store::ledger), Ledger::default());
        for Warning { machine, at, text } in self.log.warnings() {
            let had_rot = |it: &Shared| it.history().faults.had(Trouble::WrongBytes, &machine, Duration::ZERO..at);
            let has_rotted = all.iter().any(had_rot);
            let is_explained = || warnings::is_explained(&text, at, ledger.as_deref().unwrap_or(&without_store));
            let result = warnings::check(&text, has_rotted, is_explained);
            all[0].history().reached.tally("warnings: none is a false alarm", false);
            result.map_err(|why| format!("{why} ({machine}, at {at:?})"))?;
        }
        Ok(())
    }

    /// Compares all observations of each cluster with that cluster's model.
    pub fn judge(&self) -> Result<(), String> {
        if self.all.borrow()[0].options.scenario.is_none() {
            self.judge_warnings()?;
        }
        if let Some(Standby { shared, .. }) = self.standby.borrow().as_deref() {
            shared.history().violation().map_or(Ok(()), Err)?;
            model::judge(&mut shared.history(), &shared.scratch)?;
        }
        for Cluster { shared, initial_data, .. } in self.all.borrow().iter().rev() {
            // A lost cluster has no hook any more that would end the run at a violation.
            shared.history().violation().map_or(Ok(()), Err)?;
            if let Some(InitialData { from, promised }) = initial_data {
                let claim = model::inherited(&shared.history(), *promised, &shared.scratch)?;
                from.history().claim(claim);
            }
            model::judge(&mut shared.history(), &shared.scratch)?;
        }
        model::judge(&mut self.outsider.history(), &self.outsider.scratch)
    }

    /// Returns the counts of events, the names of all faults, and the number of changes to the first node's disk.
    pub fn totals(&self) -> (Reached, Vec<String>, u64) {
        let mut reached = Reached::default();
        let mut faults = Vec::new();
        let all = self.all.borrow();
        self.standby.borrow().iter().for_each(|standby| reached.merge(&standby.shared.history().reached));
        for Cluster { shared, machines, options, nemesis, .. } in all.iter() {
            reached.merge(&shared.history().reached);
            faults.extend(nemesis.borrow().names().cloned());
            reached.add(Event::Cluster, u64::from(options.cluster.is_cluster()));
            reached.add(Event::EncryptedCluster, u64::from(options.cluster.is_encrypted));
            reached.add(Event::NeighbourCluster, u64::from(options.cluster.is_neighbour));
            reached.add(Event::DiskNearlyFullThroughout, u64::from(options.disk_bytes.is_some()));
            for machine in machines {
                reached.add(Event::BackupKeptForSlowClient, machine.disk.temporaries("lease"));
                reached.add(Event::PeersJsonRecovery, u64::from(machine.was_recovered()));
            }
        }
        (reached, faults, all.first().map_or(0, |first| first.machines[0].disk.changes()))
    }
}

impl Cluster {
    /// Lets this cluster's chaos phase last as long as that of `main`.
    pub fn beside(self, main: &Self) -> Self {
        Self { main: Some(main.shared.clone()), ..self }
    }

    pub fn has_backup(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.has_backup(&self.shared))
    }

    /// Follows the guide's steps after all nodes were lost, and completes the backup settings of the `successor`.
    /// Returns what the successor inherits.
    ///
    /// Source: `docs/guide/disaster-recovery.md`.
    pub fn initial_data_after_disaster(&self, successor: &mut Options) -> InitialData {
        let store = self.store.as_ref().expect("a disaster needs a store");
        self.shared.release_addresses();
        InitialData { from: self.shared.clone(), promised: store.hand_over(&self.shared, successor) }
    }

    /// Returns what a cluster inherits that starts from this cluster's backups while this cluster still runs. No
    /// minimum index is promised, because the object store may return stale objects.
    pub fn initial_data_of_a_copy(&self) -> InitialData {
        InitialData { from: self.shared.clone(), promised: 0 }
    }

    /// Leads the cluster through its phases. Ends after the final checks, or after a disaster.
    pub async fn work(&self, driver: &Driver) {
        let mut phases = Phases::new(&self.options, &self.shared, self.main.clone());
        let nemesis = self.nemesis.clone();
        driver.each_step(move |sim| phases.step(sim, &mut nemesis.borrow_mut()));
        driver.change(|_| {}).await;
        join_all(self.callers()).await;
        self.shared.finish();
        if self.shared.is_lost() {
            let spare = self.spare.clone();
            driver.change(move |sim| spare.iter().for_each(|spare| sim.crash(spare.name()))).await;
        }
    }

    /// Returns the tasks that call the nodes: the clients, the final checks, and an operator if there is more than one
    /// node.
    fn callers(&self) -> Vec<LocalBoxFuture<'_, ()>> {
        let Self { shared, machines, options, store, .. } = self;
        let servers: Vec<String> = machines.iter().map(|machine| format!("{}:{HTTP_PORT}", machine.name())).collect();
        let client = |name: &str| {
            Client::new(name, &servers, &shared.network, shared.trace.clone()).patient(options.conditions.slowdown())
        };
        let random = |name: &str| Random::new(options.seed).fork(name);
        let mut callers = Vec::new();
        let mut add = |name: &str, caller| callers.push(scope(random(name).fork("tasks").next(), caller).boxed_local());
        for number in 0..options.clients {
            let name = format!("c{number}");
            let creates = number == 0 && options.origin == Origin::Empty;
            let connections = [client(&name), client(&name)];
            let calls = clients::run(number, creates, connections, random(&name), options.workload, shared.clone());
            add(&name, calls.boxed_local());
        }
        let is_drawn = options.scenario.is_none() && options.only_failure.is_none() && self.main.is_none();
        if let Some(store) = store.as_ref().filter(|_| is_drawn) {
            add("losses", store.lose_objects(random("losses"), shared).boxed_local());
            add("quota", store.lag_and_fill_up(random("quota"), shared).boxed_local());
            add("monitoring", store.watch(client("monitoring"), shared).boxed_local());
        }
        if let Some(store) = store.as_ref().filter(|_| options.names_points()) {
            add("names", named_points::run(client("names"), random("names"), store, shared).boxed_local());
        }
        if options.workload.travels {
            add("past", past::travel(client("past"), random("past"), options, shared).boxed_local());
        }
        for kind in elections::KINDS.into_iter().filter(|_| options.workload.follows_elections) {
            add(kind, elections::follow(client(kind), kind, random(kind), shared).boxed_local());
        }
        if options.workload.undoes {
            add("undo", undo::run(client("undo"), random("undo"), options.workload, shared).boxed_local());
        }
        if is_drawn {
            let balancer = balancer::run(client("balancer"), random("balancer"), self.log.clone(), shared.clone());
            add("balancer", balancer.boxed_local());
        }
        let check =
            final_checks::check_everything(client("check"), machines, options, store.as_ref(), &self.log, shared);
        let exercises = Exercises {
            client: client("exercises"),
            machines,
            options,
            store: store.as_ref().filter(|_| options.neighbour.is_none()),
            log: &self.log,
            shared,
        };
        let choices = random("exercises");
        if let Some(standby) = &self.standby {
            add("standby", standby.accompany(shared).boxed_local());
        }
        let checks = async move {
            check.await;
            if let Some(standby) = self.standby.as_ref().filter(|_| !shared.is_lost()) {
                let result = standby.check_catches_up(options, shared).await;
                shared.history().record_check(result);
            }
            if is_drawn && !shared.is_lost() && shared.history().violation().is_none() {
                shared.trace.line(format_args!("phase of the exercises"));
                let result = exercises.run(choices).await;
                shared.history().record_check(result);
            } else if let (Some(main), Some(store)) = (&self.main, store) {
                // The checks of the main cluster assume that it keeps its backups.
                while !main.is_finished() {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
                let result = exercises.take_over_the_clients(store, choices).await;
                shared.history().record_check(result);
            }
        };
        add("check", checks.boxed_local());
        if options.upgrades() {
            add("upgrades", upgrades::work(random("upgrades"), machines.clone(), shared.clone()).boxed_local());
        }
        if options.cluster.is_cluster() {
            let machines = machines.clone();
            let shared = shared.clone();
            let gap_ms = options.cluster.operator_gap_ms;
            let work = match options.scenario {
                Some(_) => operator::run_orders(machines, shared).boxed_local(),
                None => operator::work(random("operator"), machines, gap_ms, shared).boxed_local(),
            };
            add("operator", work);
        }
        callers
    }
}
