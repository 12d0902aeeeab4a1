//! The schedule of all periodic duties (`docs/design/schedule.md`).
//!
//! The replicated state has a record of each duty's last run, so neither a restart nor a failover postpones a duty, and
//! every node reports the same facts. The part of the server that can do a duty *offers* it here. On the leader, one
//! task asks the [`rule`] what is due, runs that, and replicates the result.

mod rule;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::statements::proposer::Proposer;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_db::command::{DutyRecord, Kind, Saved, Settings};
use rule::Facts;

pub use rule::{Duty, FINDINGS_MAX, Outcome, Progress};

/// Pause before the leader retries what had to be postponed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A duty that is late, for example after a shutdown, gets this long to succeed before it counts as overdue.
const CATCH_UP_TIME: Duration = Duration::from_secs(600);

/// Does a duty.
pub trait Worker: Send + Sync {
    /// Returns the time between two runs, or `None` while there is nothing to do.
    fn interval(&self, duty: Duty) -> Option<Duration>;

    /// Returns one run, which continues from the `last` one.
    fn run(self: Arc<Self>, duty: Duty, last: DutyRecord) -> BoxFuture<'static, Outcome>;
}

pub struct Schedule {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) offers: Mutex<BTreeMap<Duty, Offered>>,
    /// Records that aren't in the log yet.
    pub(crate) pending: Mutex<BTreeMap<Duty, DutyRecord>>,
    pub(crate) has_pending: Notify,
    pub(crate) may_be_due: Notify,
}

#[derive(Clone)]
pub(crate) struct Offered {
    worker: Arc<dyn Worker>,
    scope: String,
    since: Instant,
    /// Since when this leader has been trying to do it.
    due_since: Option<Instant>,
    running: Option<AbortHandle>,
}

/// Dropping it withdraws the duty, and cancels its run.
pub struct Offer(Arc<Schedule>, Duty);

impl Drop for Offer {
    fn drop(&mut self) {
        let offered = self.0.offers.lock().remove(&self.1);
        if let Some(Offered { running: Some(run), .. }) = offered {
            run.abort();
        }
    }
}

impl Schedule {
    /// Lets `worker` do a `duty` whenever this node leads. For `scope`, see [`DutyRecord::scope`].
    pub fn offer(self: &Arc<Self>, duty: Duty, scope: &str, worker: Arc<dyn Worker>) -> Offer {
        let offered = Offered { worker, scope: scope.into(), since: Instant::now(), due_since: None, running: None };
        assert!(self.offers.lock().insert(duty, offered).is_none(), "{duty:?} would have two workers");
        self.wake();
        Offer(self.clone(), duty)
    }

    /// Says that the interval of a duty has changed.
    pub fn wake(&self) {
        self.may_be_due.notify_one();
    }

    /// Returns the record of a duty. It is blank if the duty has never run in the scope of this node's offer.
    pub fn last(&self, duty: Duty) -> DutyRecord {
        let scope = self.offers.lock().get(&duty).map(|offered| offered.scope.clone()).unwrap_or_default();
        let pending = self.pending.lock().get(&duty).cloned();
        let replicated =
            || self.core.observed.get().applied.duties.iter().find(|record| record.duty == duty.name()).cloned();
        match pending.or_else(replicated) {
            Some(record) if record.scope == scope => record,
            _ => DutyRecord { duty: duty.name().into(), scope, ..DutyRecord::default() },
        }
    }

    /// Records a run of the time `at`. This doesn't wait for the log.
    pub fn record(&self, duty: Duty, outcome: Outcome, at: UnixTime, took: Duration) {
        let mut record = self.last(duty);
        rule::note(&mut record, outcome, at, took);
        self.pending.lock().insert(duty, record);
        self.has_pending.notify_one();
    }

    /// Returns the time until a duty is due, or `None` while there is nothing to do.
    pub fn due_in(&self, duty: Duty) -> Option<Duration> {
        Some(self.facts(duty)?.due_in(self.core.world.clock.now()))
    }

    /// Returns the duties that are overdue, each with the time since its last success.
    pub fn overdue(&self) -> Vec<(Duty, Duration)> {
        let stuck = self.offered(|offered| offered.due_since.is_some_and(|since| since.elapsed() >= CATCH_UP_TIME));
        let duties = self
            .offered(|_| true)
            .into_iter()
            .filter(|duty| stuck.contains(duty) || !self.last(*duty).error.is_empty());
        duties.filter_map(|duty| Some((duty, self.facts(duty)?.overdue(self.core.world.clock.now())?))).collect()
    }

    /// Returns `store.duties` in `/status`.
    pub(crate) fn status(&self) -> Value {
        let time = |ms: u64| rfc3339((ms > 0).then(|| UnixTime::from_millis(ms)));
        let describe = |record: &DutyRecord| {
            let DutyRecord { duty, ran_ms, succeeded_ms, error, position, findings, .. } = record;
            let facts = json!({
                "last_run": time(*ran_ms),
                "last_success": time(*succeeded_ms),
                "last_error": error,
                "position": position,
                "findings": findings,
            });
            (duty.clone(), facts)
        };
        json!(self.core.observed.get().applied.duties.iter().map(describe).collect::<BTreeMap<_, _>>())
    }

    fn offered(&self, is_wanted: impl Fn(&Offered) -> bool) -> Vec<Duty> {
        self.offers.lock().iter().filter(|(_, offered)| is_wanted(offered)).map(|(duty, _)| *duty).collect()
    }

    fn facts(&self, duty: Duty) -> Option<Facts> {
        let Offered { worker, since, .. } = self.offers.lock().get(&duty)?.clone();
        let interval = worker.interval(duty)?;
        let began_ms = match self.core.observed.get().applied.times.scheduled_ms {
            // The cluster hasn't raised its format version yet.
            0 => self.core.world.clock.now().as_millis().saturating_sub(since.elapsed().as_millis() as u64),
            began_ms => began_ms,
        };
        Some(Facts { duty, interval, record: self.last(duty), began: UnixTime::from_millis(began_ms) })
    }

    /// Runs the duties whenever this node leads. Never returns.
    pub async fn watch(self: Arc<Self>) {
        tokio::join!(self.run_duties(), self.replicate());
    }

    /// Duties run side by side, so that an object store that hangs doesn't postpone a VACUUM.
    async fn run_duties(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            let is_leader = self.leadership.is_leader();
            // The interval of a duty may change without a call of `wake`.
            let mut pause = self.core.until_next_second();
            for duty in self.offered(|offered| offered.running.is_none()) {
                let due_in = if is_leader { self.due_in(duty) } else { None };
                if let Some(offered) = self.offers.lock().get_mut(&duty) {
                    offered.due_since =
                        (due_in == Some(Duration::ZERO)).then(|| offered.due_since.unwrap_or_else(Instant::now));
                }
                match due_in {
                    Some(Duration::ZERO) => running.extend(self.start(duty)),
                    Some(time) => pause = pause.min(time),
                    None => {}
                }
            }
            tokio::select! {
                biased;
                Some(_) = running.next() => {}
                _ = timeout(pause, self.may_be_due.notified()), if is_leader => {}
                () = self.leadership.wait_for_leadership(), if !is_leader => {}
            }
        }
    }

    fn start(&self, duty: Duty) -> Option<impl Future> {
        let worker = self.offers.lock().get(&duty)?.worker.clone();
        let run = worker.run(duty, self.last(duty));
        let (run, handle) = abortable(async move {
            let began = Instant::now();
            match run.await {
                Outcome::Postponed => sleep(RETRY_INTERVAL).await,
                outcome => self.record(duty, outcome, self.core.world.clock.now(), began.elapsed()),
            }
            if let Some(offered) = self.offers.lock().get_mut(&duty) {
                offered.running = None;
            }
        });
        self.offers.lock().get_mut(&duty)?.running = Some(handle);
        Some(run)
    }

    /// Writes the pending records to the log. A record that is lost with the leadership only makes its duty run again.
    async fn replicate(&self) {
        loop {
            let pending = self.pending.lock().clone();
            if pending.is_empty() {
                self.has_pending.notified().await;
            }
            for (duty, record) in pending {
                let saved = (duty == Duty::FullBackup)
                    .then_some(Saved { index: record.position, time_ms: record.succeeded_ms });
                let settings = Settings { duty: Some(record.clone()), saved, ..Settings::default() };
                if self.leadership.is_leader() && self.proposer.propose(Kind::Settings(settings)).await.is_err() {
                    sleep(RETRY_INTERVAL).await;
                } else {
                    self.pending.lock().retain(|_, newest| *newest != record);
                }
            }
        }
    }
}
