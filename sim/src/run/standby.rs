//! The standby of a random run. It has faults of its own, and a client whose reads are checked against the history of
//! the cluster that it follows. After a disaster, it is promoted, or follows the recovered cluster.
//!
//! Source: `docs/guide/standby.md`.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use rqlite::backup::recovery::Target;
use rqlite::world::Event;
use serde_json::Value;
use tokio::time::sleep;

use super::exercises::{CALL_TIMEOUT, Checked, WAIT_MAX, wait_until};
use crate::checks::invariants::{self, model};
use crate::checks::operations::{Claim, Index};
use crate::clients::http::{Client, HTTP_PORT};
use crate::clients::{reads, writes};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::is_own;
use crate::cluster::recovery::recover;
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::Form;
use crate::database::execute::statement;
use crate::database::ops::{MARK, append, mark_in};
use crate::driver::Driver;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::clock;
use crate::world::disk::{Counted, Error, Failure, PowerFailure};

const NAME: &str = "s1";

/// Allows for the length of a tick, and for the drift of the clocks.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);

pub struct Standby {
    /// The history of the cluster that it becomes by a promotion.
    pub shared: Shared,
    machine: Machine,
    options: Options,
    driver: Driver,
    /// The clusters that it may follow, the oldest first.
    followed: RefCell<Vec<Shared>>,
    /// The newest state that a read has shown: the position of its cluster, and its index.
    shown: Cell<(usize, Index)>,
}

impl Standby {
    pub fn start(driver: &Driver, options: Options, shared: Shared, is_seeded: bool) -> Self {
        let machine = Machine::new(NAME, &options, &shared, is_seeded);
        machine.host(driver);
        Self { shared, machine, options, driver: driver.clone(), followed: RefCell::default(), shown: Cell::default() }
    }

    pub fn is_to_be_promoted(&self) -> bool {
        self.random("promotion").chance(1, 2) && self.followed.borrow()[0].history().promised.archived.is_some()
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
        futures::join!(self.keep_reading(production), self.disturb(production));
    }

    async fn disturb(&self, production: &Shared) {
        let (mut random, machine) = (self.random("faults"), &self.machine);
        let pause =
            async |ms| _ = tokio::time::timeout(Duration::from_millis(ms), production.wait_for(Phase::Draining)).await;
        while production.phase() == Phase::Chaos {
            pause(random.between(500, 6_000)).await;
            let fault = random.one_of(["kill", "power", "stop", "disk", "bit"]);
            self.shared.trace.line(format_args!("{NAME} fault {fault}"));
            match fault {
                "bit" if machine.flip_bit(".sqlite", random.below(1_000_000)) => continue,
                "stop" => machine.ask_to_stop(),
                "disk" => self.fail_soon(&mut random),
                _ => {}
            }
            if matches!(fault, "stop" | "disk") {
                pause(1_500).await;
            }
            self.end_process(fault == "power" || fault == "disk").await;
            // The longest pause outlasts a short retention.
            pause(random.one_of([0, 0, 0, 500, 10_000])).await;
            self.begin_process().await;
        }
    }

    fn fail_soon(&self, random: &mut Random) {
        let error = random.one_of([Error::PowerCut, Error::Io, Error::NoSpace]);
        self.machine.disturb();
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

    async fn keep_reading(&self, production: &Shared) {
        let (mut random, mut client) = (self.random("reads"), self.client());
        // What production had acknowledged, and when.
        let mut acknowledged = Vec::new();
        while production.phase() == Phase::Chaos {
            sleep(Duration::from_millis(random.below(300))).await;
            let now = clock::elapsed();
            acknowledged.push((now, production.history().baseline()));
            if random.chance(1, 20) {
                self.back_up(&mut client, Form::draw(&mut random)).await;
            } else if random.chance(1, 2) && self.followed.borrow().len() == 1 {
                let freshness = Duration::from_millis(random.between(500, 8_000));
                let due = acknowledged.iter().rfind(|(time, _)| *time + freshness + CLOCK_MARGIN < now);
                let has_jumped = || {
                    let reached = &production.history().reached;
                    reached.faults().any(|fault| fault == "ClockJump") || reached.count(Event::ClockSetWrong) > 0
                };
                let parameters = format!("freshness={}ms", freshness.as_millis());
                if self.read(&mut client, &parameters, || due.filter(|_| !has_jumped()).map_or(0, |due| due.1)).await {
                    self.shared.history().reached.note(Event::StandbyReadFresh);
                }
            } else {
                self.read(&mut client, "level=none", || 0).await;
            }
        }
    }

    async fn status(&self, client: &mut Client) -> Option<Value> {
        client.get("/status?key=standby", Duration::from_secs(1)).await.ok()?.json()
    }

    /// Returns the cluster whose state the standby has, with its position. `None` while that may be changing.
    async fn cluster(&self, client: &mut Client) -> Option<(usize, Shared)> {
        let followed = self.followed.borrow().clone();
        if let [only] = &followed[..] {
            return Some((0, only.clone()));
        }
        let status = self.status(client).await.filter(|status| status["download"] == "")?;
        followed.into_iter().enumerate().find(|(_, cluster)| is_own(&status["cluster"].to_string(), cluster))
    }

    /// Makes a `call`. Returns its result, and the cluster that the standby has followed all the while.
    async fn call<T>(
        &self,
        client: &mut Client,
        call: impl AsyncFnOnce(&mut Client) -> Option<T>,
    ) -> Option<(T, usize, Shared)> {
        let (position, cluster) = self.cluster(client).await?;
        let result = call(client).await?;
        (self.cluster(client).await?.0 == position).then_some((result, position, cluster))
    }

    /// Reads a state, which must be no older than the last one, nor than the index `due`. Returns whether there was one.
    async fn read(&self, client: &mut Client, parameters: &str, due: impl Fn() -> Index) -> bool {
        let query = statement(MARK, vec![]);
        let (before, shown) = self.shown.get();
        let read = self.call(client, async |client| reads::rows(client, parameters, &query).await).await;
        let Some((result, position, cluster)) = read else { return false };
        let Some(mark) = mark_in(&result["values"][0]) else { return false };
        let baseline = if position == before { shown.max(due()) } else { 0 };
        let what = format!("a standby with {parameters}");
        let mut history = cluster.history();
        let found = invariants::reads::check(&what, baseline, mark, history.operations());
        let Some(index) = history.record_check(found) else { return false };
        history.claim(Claim::of_query(format!("reads: {what}"), index..=Index::MAX, query, result));
        history.reached.note(Event::StandbyRead);
        self.shown.set((position, index));
        true
    }

    async fn back_up(&self, client: &mut Client, form: Form) -> Option<Index> {
        let download = async |client: &mut Client| client.get(&form.path(), 2 * CALL_TIMEOUT).await.ok();
        let (answer, _, cluster) = self.call(client, download).await.filter(|(answer, ..)| answer.status == 200)?;
        cluster.check_backup(None, form, answer.index, &answer.body);
        answer.index
    }

    /// Checks that the standby gets the last write of a healed `production` by itself, and then switches it off.
    pub async fn check_catches_up(&self, options: &Options, production: &Shared) -> Checked {
        if !options.is_fork() {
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

    /// Promotes the standby, perhaps with a fault in the middle. It must then have everything that the `lost` cluster
    /// has archived, keep its own writes across a power failure, and be what a recovery takes.
    pub async fn take_over(&self, lost: &Shared) -> Checked {
        let (mut random, mut client) = (self.random("takeover"), self.client());
        let shared = &self.shared;
        // Once the standby is promoted, nobody repairs its file.
        let is_sound = async || {
            self.restart_if_ended().await;
            let is_ready = client.get("/readyz", CALL_TIMEOUT).await.is_ok_and(|answer| answer.status == 200);
            is_ready && !self.machine.has_damaged_page()
        };
        wait_until("standby: it isn't ready after its faults have ended", is_sound).await?;
        self.machine.disk.end_rot();
        let mut post = async |path| client.post(path, "", WAIT_MAX).await.is_ok_and(|answer| answer.status == 200);
        if random.chance(1, 2) {
            // If the disk fails before the promotion is durable, it must leave a standby.
            self.machine.disturb();
            let path = "db.state".into();
            self.machine.disk.arm(Failure {
                counted: Counted::Changes,
                path,
                after: random.below(12),
                error: Error::PowerCut,
            });
            let _ = self.client().post("/auto-backup?promote&force", "", CALL_TIMEOUT).await;
            self.end_process(true).await;
            self.begin_process().await;
        }
        wait_until("standby: it can't be promoted", async || post("/auto-backup?promote&force").await).await?;
        let archived = lost.history().promised.archived.as_ref().map_or(0, |(_, index)| *index);
        let claim = model::inherited(&shared.history(), archived.max(self.shown.get().1), &shared.scratch)?;
        lost.history().claim(claim);

        for restarts in [true, false] {
            let write = async || {
                let statements = vec![append(shared.history().next_id())];
                writes::execute(&mut self.client(), statements, true, CALL_TIMEOUT, shared).await.is_some()
            };
            wait_until("standby: it takes no write after its promotion", write).await?;
            if restarts {
                self.end_process(true).await;
                self.begin_process().await;
            }
        }
        wait_until("standby: it doesn't take the backups over", async || post("/auto-backup").await).await?;
        let recovered = recover(&self.machine, Target::Latest, &mut random, shared).await;
        let file = recovered.map_err(|why| format!("standby: a recovery is refused after the promotion: {why}"))?;
        let written = shared.history().baseline();
        shared.claim_file("standby: a recovery after the promotion", written..=Index::MAX, &file);
        Ok(())
    }
}
