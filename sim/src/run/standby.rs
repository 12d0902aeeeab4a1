//! The standby of a random run. It has faults of its own, and a client whose [`reads`] are checked against the history
//! of the cluster that it follows. After a disaster, it gets its [`promotion`], or follows the recovered cluster.
//!
//! Source: `docs/guide/standby.md`.

mod promotion;
mod reads;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rqlite::world::Event;
use serde_json::Value;
use tokio::time::sleep;

use super::exercises::{Checked, wait_until};
use crate::checks::operations::Index;
use crate::clients::http::{Client, HTTP_PORT};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::{Store, is_own};
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::Form;
use crate::driver::Driver;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::clock;
use crate::world::disk::{Counted, Error, Failure, PowerFailure};

const NAME: &str = "s1";

pub struct Standby {
    /// The history of the cluster that it becomes by a promotion.
    pub shared: Shared,
    machine: Machine,
    options: Options,
    driver: Driver,
    store: Store,
    /// The names of production's nodes. A successor has the same.
    nodes: Vec<String>,
    /// The clusters that it may follow, the oldest first.
    followed: RefCell<Vec<Shared>>,
    /// How far these clusters had got at each time.
    moments: RefCell<Vec<reads::Moment>>,
    /// The newest state that a read has shown: the position of its cluster, and its index.
    shown: Cell<(usize, Index)>,
    /// When it first answered a read.
    first_read: Cell<Option<Duration>>,
}

impl Standby {
    pub fn start(
        driver: &Driver,
        options: Options,
        nodes: Vec<String>,
        store: Store,
        shared: Shared,
        is_seeded: bool,
    ) -> Self {
        let machine = Machine::new(NAME, &options, &shared, is_seeded);
        machine.host(driver);
        Self {
            shared,
            machine,
            options,
            driver: driver.clone(),
            store,
            nodes,
            followed: RefCell::default(),
            moments: RefCell::default(),
            shown: Cell::default(),
            first_read: Cell::default(),
        }
    }

    fn random(&self, purpose: &str) -> Random {
        Random::new(self.options.seed).fork(purpose).fork(&self.followed.borrow().len().to_string())
    }

    fn client(&self) -> Client {
        Client::new("reports", &[format!("{NAME}:{HTTP_PORT}")], &self.shared.network, self.shared.trace.clone())
    }

    /// Reads and injects faults for as long as `production` has its faults.
    pub async fn accompany(&self, production: &Shared) {
        self.followed.borrow_mut().push(production.clone());
        production.wait_for(Phase::Chaos).await;
        futures::join!(self.keep_reading(production), self.keep_asking_too_much(production), self.disturb(production));
    }

    async fn disturb(&self, production: &Shared) {
        let (mut random, mut crashes, machine) = (self.random("faults"), self.random("crashes"), &self.machine);
        while production.phase() == Phase::Chaos {
            let until = clock::elapsed() + Duration::from_millis(random.between(500, 6_000));
            self.crash_after_new_states(until, &mut crashes, production).await;
            let fault = random.one_of(["kill", "power", "stop", "disk", "bit"]);
            self.shared.trace.line(format_args!("{NAME} fault {fault}"));
            match fault {
                "bit" if machine.flip_bit(".sqlite", random.below(1_000_000)) => continue,
                "stop" => machine.ask_to_stop(),
                "disk" => self.fail_soon(&mut random),
                _ => {}
            }
            if matches!(fault, "stop" | "disk") {
                pause(1_500, production).await;
            }
            self.end_process(fault == "power" || fault == "disk").await;
            // The longest pause outlasts a short retention.
            pause(random.one_of([0, 0, 0, 500, 10_000]), production).await;
            self.begin_process().await;
            self.read_at_once(production).await;
        }
    }

    /// Sometimes restarts the standby right after a read has shown a new state, which may not be durable yet. A crash
    /// at a random time seldom comes before the next checkpoint.
    async fn crash_after_new_states(&self, until: Duration, random: &mut Random, production: &Shared) {
        while clock::elapsed() < until && production.phase() == Phase::Chaos {
            let shown = self.shown.get();
            sleep(Duration::from_millis(20)).await;
            if self.shown.get() != shown && random.chance(1, 3) {
                self.shared.trace.line(format_args!("{NAME} fault crash after a new state"));
                self.end_process(random.chance(1, 2)).await;
                self.begin_process().await;
                self.read_at_once(production).await;
            }
        }
    }

    fn fail_soon(&self, random: &mut Random) {
        let error = random.one_of([Error::PowerCut, Error::Io, Error::NoSpace]);
        self.machine.disk.arm(Failure {
            counted: Counted::Changes,
            path: String::new(),
            after: random.below(60),
            error,
        });
    }

    async fn end_process(&self, loses_power: bool) {
        let disk = self.machine.disk.clone();
        let crash = move |sim: &mut turmoil::Sim<'_>| {
            disk.cut();
            sim.crash(NAME);
            disk.disarm();
            if loses_power { disk.power_fail(PowerFailure::Random) } else { disk.kill() }
        };
        self.driver.change(crash).await;
    }

    async fn begin_process(&self) {
        self.machine.begin();
        self.driver.change(|sim| sim.bounce(NAME)).await;
    }

    async fn status(&self, client: &mut Client) -> Option<Value> {
        client.get("/status?key=standby", Duration::from_secs(1)).await.ok()?.json()
    }

    /// Checks that the standby gets the last write of a healed `production` by itself, and then switches it off.
    pub async fn check_catches_up(&self, options: &Options, production: &Shared) -> Checked {
        // Between a fork and its origin, a standby waits for an operator, and the run has none who decides that.
        let is_due = self.shared.history().reached.tally("standby: it catches up", options.is_fork());
        if is_due {
            let last = production.history().operations().last_index(Index::MAX - 1);
            let mut client = self.client();
            let has_all = async || {
                self.restart_if_ended().await;
                let status = self.status(&mut client).await.unwrap_or_default();
                is_own(&status["cluster"].to_string(), production)
                    && status["index"].as_u64() >= Some(last)
                    && self.back_up(&mut client, Form::PLAIN).await >= Some(last)
            };
            if let Err(why) = wait_until(&format!("standby: it never gets entry {last}"), has_all).await {
                return Err(format!("{why}: {}", self.status(&mut client).await.unwrap_or_default()));
            }
            self.shared.history().reached.note(Event::StandbyCaughtUp);
        }
        self.end_process(false).await;
        Ok(())
    }

    /// Does what a service manager does. [`Machine`] checks that the process had a reason to end.
    async fn restart_if_ended(&self) {
        if self.machine.has_ended() {
            self.end_process(false).await;
            self.begin_process().await;
        }
    }
}

/// Waits for this many milliseconds, or until the faults of `production` end.
async fn pause(ms: u64, production: &Shared) {
    let _ = tokio::time::timeout(Duration::from_millis(ms), production.wait_for(Phase::Draining)).await;
}
