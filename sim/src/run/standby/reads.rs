//! The client of a standby. Its reads must never go back, be as fresh as the standby says, and keep to its delay.
//!
//! Source: `docs/reference/recovery.md#reads-on-a-standby`.

use std::time::Duration;

use rqlite::world::Event;
use serde_json::json;
use tokio::time::sleep;

use super::{Standby, pause};
use crate::checks::faults::Trouble;
use crate::checks::invariants;
use crate::checks::invariants::standby::{CLOCK_MARGIN, check_delay};
use crate::checks::operations::{Claim, Index};
use crate::clients::http::Client;
use crate::clients::reads::rows;
use crate::cluster::object_store::is_own;
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::Form;
use crate::database::execute::statement;
use crate::database::ops::{MARK, OpId, mark_in};
use crate::random::Random;
use crate::run::exercises::CALL_TIMEOUT;
use crate::world::clock;

/// How far production had got at some time.
pub(super) struct Moment {
    time: Duration,
    acknowledged: Index,
    /// No client had sent this operation, or a later one.
    unsent: OpId,
}

impl Standby {
    pub(super) async fn keep_reading(&self, production: &Shared) {
        let (mut random, mut client) = (self.random("reads"), self.client());
        while production.phase() == Phase::Chaos {
            sleep(Duration::from_millis(random.below(300))).await;
            let acknowledged = production.history().baseline();
            let unsent = production.history().next_id();
            self.moments.borrow_mut().push(Moment { time: clock::elapsed(), acknowledged, unsent });
            if random.chance(1, 20) {
                self.back_up(&mut client, Form::draw(&mut random)).await;
            } else if random.chance(1, 2) && self.followed.borrow().len() == 1 {
                self.read_fresh(&mut client, &mut random).await;
            } else {
                self.read(&mut client, "level=none", None).await;
            }
        }
    }

    /// Gets the first answer of a new process, before that has had the time to catch up.
    pub(super) async fn read_at_once(&self, production: &Shared) {
        let mut client = self.client();
        for _ in 0..50 {
            if production.phase() != Phase::Chaos || self.read(&mut client, "level=none", None).await {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Sends requests that a standby has to refuse.
    pub(super) async fn keep_asking_too_much(&self, production: &Shared) {
        let (mut random, mut client) = (self.random("refusals"), self.client());
        let timeout = Duration::from_secs(2);
        loop {
            pause(random.between(1_000, 4_000), production).await;
            if production.phase() != Phase::Chaos {
                return;
            }
            let level = random.one_of(["level=strong", "level=linearizable"]);
            if let Some(result) = rows(&mut client, level, &statement(MARK, vec![])).await {
                production.history().record_violation(format!("standby: it answers a read with {level}: {result}"));
            }
            let written = client.post("/db/execute", json!(["DELETE FROM trail"]).to_string(), timeout).await;
            let written = written.ok().and_then(|answer| answer.json()).unwrap_or_default();
            if written["results"][0].is_object() && written["results"][0]["error"].is_null() {
                production.history().record_violation(format!("standby: it takes a write: {written}"));
            }
            // After a shutdown of production's leader, a real promotion could rightly succeed.
            if self.followed.borrow().len() == 1 {
                self.promote_without_force("&dry_run", timeout, production).await;
            }
        }
    }

    /// Reads with `freshness`. Half of the time that is barely more than the lag which the standby reports, and the
    /// read has to confirm this lag too.
    async fn read_fresh(&self, client: &mut Client, random: &mut Random) {
        let asked = clock::elapsed();
        let status = if random.chance(1, 2) { self.status(client).await } else { None };
        let lag = status.and_then(|status| status["lag_seconds"].as_f64()).map(Duration::from_secs_f64);
        let freshness =
            lag.map_or(Duration::from_millis(random.between(500, 8_000)), |lag| lag + Duration::from_millis(300));
        let by_status = lag.map_or(Duration::ZERO, |lag| asked.saturating_sub(lag));
        let current_at = clock::elapsed().saturating_sub(freshness).max(by_status);
        if self.read(client, &format!("freshness={}ms", freshness.as_millis()), Some(current_at)).await {
            self.shared.history().reached.note(Event::StandbyReadFresh);
        }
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

    /// Reads a state, which must be no older than the last one, and must have what was acknowledged before the time
    /// `current_at`. Returns whether there was one.
    async fn read(&self, client: &mut Client, parameters: &str, current_at: Option<Duration>) -> bool {
        let query = statement(MARK, vec![]);
        let (before, shown) = self.shown.get();
        let read = self.call(client, async |client| rows(client, parameters, &query).await).await;
        let Some((result, position, cluster)) = read else { return false };
        let Some(mark) = mark_in(&result["values"][0]) else { return false };
        let now = clock::elapsed();
        let first_read = self.first_read.get().unwrap_or(now);
        self.first_read.set(Some(first_read));
        let has_wrong_times = self.has_led_with_wrong_clock(&cluster);
        let moments = self.moments.borrow();
        let mut history = cluster.history();

        let what = format!("a standby with {parameters}");
        let baseline = if position == before { shown } else { 0 };
        let found = invariants::reads::check(&what, baseline, mark, history.operations());
        let Some(index) = history.record_check(found) else { return false };
        if let Some(due) = current_at.and_then(|time| moments.iter().rfind(|it| it.time + CLOCK_MARGIN < time)) {
            let what = format!("{what}, which at {now:?} claims to have all writes until {:?},", due.time);
            let found = invariants::reads::check(&what, due.acknowledged, mark, history.operations());
            history.judge("standby: it is as fresh as it says", has_wrong_times, found.map(drop));
        }
        // A new standby may begin with a state that is younger than its delay.
        let delay = self.options.follow_delay();
        if let Some((_, op)) = mark.last.filter(|_| !delay.is_zero())
            && let Some(unsent) = moments.iter().rfind(|it| it.unsent <= op).filter(|it| it.time > first_read)
        {
            history.judge("standby: it keeps its delay", has_wrong_times, check_delay(op, unsent.time, delay, now));
        }
        history.claim(Claim::of_query(format!("reads: {what}"), index..=Index::MAX, query, result));
        history.reached.note(Event::StandbyRead);
        self.shown.set(self.shown.get().max((position, index)));
        true
    }

    /// Whether a node of the `cluster` that has been its leader has had a wrong clock. A standby goes by the times in
    /// log entries and heartbeats, and may read these at any later time.
    fn has_led_with_wrong_clock(&self, cluster: &Shared) -> bool {
        let history = cluster.history();
        self.nodes.iter().any(|node| {
            history.has_led_since(node, Duration::ZERO)
                && history.faults.had(Trouble::WrongClock, node, Duration::ZERO..clock::elapsed())
        })
    }

    pub(super) async fn back_up(&self, client: &mut Client, form: Form) -> Option<Index> {
        let download = async |client: &mut Client| client.get(&form.path(), 2 * CALL_TIMEOUT).await.ok();
        let (answer, _, cluster) = self.call(client, download).await.filter(|(answer, ..)| answer.status == 200)?;
        cluster.check_backup(None, form, answer.index, &answer.body);
        answer.index
    }
}
