//! Runs rounds of uploads while this node leads, and monitors what it has uploaded. A *round* is one attempt to upload
//! everything that is new. One publisher makes the full backups, and a second one writes the log archive.
//!
//! ```text
//! publish  wait ─► still the leader? ─► round: upload what is new ─► …
//! monitor  wait ─► are the newest objects still there? ─► …
//!                                          └─ no ► the next round begins at once, and reads the store anew
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::pace::Pace;
use super::publisher_status::{PublisherStatus, Upkeep, UploadError};
use super::requests::Requests;
use super::round_error::RoundError;
use crate::access::pending_object::Capabilities;
use crate::lineage::recorder::Recorder;
use crate::manifest::keeper::Keeper;
use rqlite_base::go;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_base::world::panics::{Panicked, contained};
use rqlite_objects::dialect::{ConditionForm, WriteKind};
use rqlite_objects::retry::RetryPolicy;
use rqlite_objects::{Bucket, Error, Http, Location};
use rqlite_store::Store;

/// Pause before a failed round is tried again. It doubles after each failure, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// Pause before a duty that has panicked begins again.
const PANIC_PAUSE: Duration = Duration::from_secs(10);

/// A new leader that found nothing to upload tries again this soon: the first writes of a cluster often follow its
/// election.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(1);

/// Maximum pause between rounds while the object store has no backup yet, because losing the nodes would then lose
/// everything.
const FIRST_ROUND_WAIT_MAX: Duration = Duration::from_secs(10);

/// What a [`Publisher`] uploads: full backups, or the log archive.
pub trait Job {
    /// What is remembered between rounds.
    type Memory: Send;

    /// The beginning of the message about a failure. The location is appended to it.
    const FAILURE_PREFIX: &'static str;

    /// Whether the last leader goes on without a quorum while it stops.
    const FINISHES_ALONE: bool = false;

    /// Uploads what is new.
    fn round(&self, memory: &mut Self::Memory) -> impl Future<Output = Result<(), RoundError>> + Send;

    /// Does work that must not overlap with a round.
    fn interlude(&self, _memory: &mut Self::Memory) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Completes when the next round should start early.
    fn wanted(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns how long a large transfer waits for an unavailable object store. The log archive stalls meanwhile, even
    /// if the object store would accept its small objects.
    fn retry_limit(&self) -> Duration {
        Duration::from_secs(600)
    }

    /// Forgets what is known about the object store, because another leader, or somebody who removes objects, may have
    /// changed it.
    fn forget(memory: &mut Self::Memory);

    /// Records a failure, for the metrics.
    fn record_failure(&self, _failure: &RoundError) {}

    /// Returns the error message for the case that somebody has removed the object `name`.
    fn removed_message(name: &str) -> String;
}

/// Runs the job `T` against one location in an object store.
pub struct Publisher<T> {
    pub(crate) world: World,
    pub(crate) store: Store,
    pub(crate) http: Http,
    pub(crate) location: Location,
    pub(crate) metrics: Arc<Metrics>,
    pub job: T,
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) recorder: Arc<Recorder>,
    health: Arc<Mutex<PublisherStatus>>,
    /// Signals that somebody else has changed the objects, so the next round must begin at once and read them again.
    pub(crate) store_changed: Notify,
    /// Requests for an immediate round. Only a round that succeeds serves them.
    pub(crate) rounds: Requests,
    /// Requests for a [`Job::interlude`].
    pub(crate) interludes: Requests,
}

/// What the two publishers of a node have in common.
pub(crate) struct Context<'a> {
    pub world: &'a World,
    pub store: &'a Store,
    pub http: &'a Http,
    pub location: &'a Location,
    pub metrics: &'a Arc<Metrics>,
    pub keeper: Arc<Keeper>,
    pub recorder: Arc<Recorder>,
}

impl<T> Publisher<T> {
    pub(crate) fn with(job: T, context: &Context<'_>, health: Arc<Mutex<PublisherStatus>>) -> Self {
        Self {
            world: context.world.clone(),
            store: context.store.clone(),
            http: context.http.clone(),
            location: context.location.clone(),
            metrics: context.metrics.clone(),
            job,
            keeper: context.keeper.clone(),
            recorder: context.recorder.clone(),
            health,
            store_changed: Notify::new(),
            rounds: Requests::default(),
            interludes: Requests::default(),
        }
    }

    /// Records the result of a duty, and logs a failure that is new.
    pub(crate) fn record(&self, duty: Upkeep, error: Option<String>) {
        let before = std::mem::replace(&mut self.health().upkeep_errors[duty as usize], error.clone());
        if before.is_none()
            && let Some(error) = error
        {
            tracing::warn!("{error}");
        }
    }

    /// Returns why a duty has failed when it was last done, if this node still publishes.
    pub fn upkeep_error(&self, duty: Upkeep) -> Option<String> {
        let health = self.health();
        health.begun.and(health.upkeep_errors[duty as usize].clone())
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, PublisherStatus> {
        self.health.lock()
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        // Some accounts may write only the backup itself, so the test of their capabilities fails.
        let mut capabilities = self.health().capabilities.unwrap_or(Capabilities::USUAL);
        capabilities.is_conditional &=
            self.http.dialect().form(WriteKind { replaces: false, is_multipart: false }) != ConditionForm::Omitted;
        capabilities
    }

    /// Returns the logged message about the last round, if that has failed or hangs, and this node still publishes.
    pub fn failure(&self) -> Option<String>
    where
        Self: Job,
    {
        let health = self.health();
        let error = health.error.as_ref().map(|error| error.text.clone());
        let error = health.begun.and(error.or_else(|| Some(self.http.silence()?.to_string())))?;
        Some(format!("{} {}: {error}", Self::FAILURE_PREFIX, self.location))
    }

    /// Says that the location has lost all backups of this cluster, unless a person has accepted that.
    pub(crate) fn vanished(&self) -> Option<String> {
        let view = self.recorder.view()?;
        view.record.began_anew.contains(&view.leader.cluster).then(|| {
            format!(
                "all earlier backups have vanished from {}, and a new store has begun there. Check that its volume is mounted; \
                 to go on with the new store, promote this cluster (.promote, or POST /auto-backup?promote)",
                self.location
            )
        })
    }

    /// Returns an upper bound for the age of the oldest write that the object store lacks, or `None` if this node isn't
    /// publishing.
    pub fn age(&self) -> Option<Duration> {
        let PublisherStatus { begun, complete_at, .. } = *self.health();
        Some(self.world.clock.now().since(begun?.max(complete_at.unwrap_or_default())))
    }
}

impl<T: Send + Sync> Publisher<T>
where
    Self: Job,
{
    /// Opens the object store for log segments, small records, and requests that a client waits for. If the bandwidth
    /// is limited, these transfers have priority.
    pub(crate) fn bucket(&self) -> Result<Box<dyn Bucket>, Error> {
        self.open_with(&self.http)
    }

    /// Opens the object store for backups and their checks. If the bandwidth is limited, these transfers get what the
    /// others leave.
    pub(crate) fn background_bucket(&self) -> Result<Box<dyn Bucket>, Error> {
        self.open_with(&self.http.in_background())
    }

    fn open_with(&self, http: &Http) -> Result<Box<dyn Bucket>, Error> {
        let policy = WhileLeading { store: self.store.clone(), limit: self.retry_limit(), errors: self.errors() };
        self.location.open(&http.with_policy(Arc::new(policy)))
    }

    /// Runs a round in each `interval`, and checks the newest objects in each `monitor_interval`. The rounds begin with
    /// what `memory` returns. Never returns.
    pub(crate) async fn run(
        &self,
        interval: Duration,
        monitor_interval: Duration,
        memory: fn() -> <Self as Job>::Memory,
    ) {
        tokio::join!(
            self.keep_running(|| self.publish(interval, memory()).boxed()),
            self.keep_running(|| self.monitor(monitor_interval).boxed())
        );
    }

    /// Runs a `duty` that never ends. After a panic it begins again, while the other duties go on undisturbed.
    pub(crate) async fn keep_running<'a>(&self, duty: impl Fn() -> BoxFuture<'a, ()>) {
        while let Err(Panicked) = contained(duty()).await {
            self.pause_after_panic().await;
        }
    }

    pub(crate) async fn pause_after_panic(&self) {
        self.metrics.uploader.num_panics.increment();
        tracing::error!("a bug has ended a duty of the automatic backups; it begins again in {PANIC_PAUSE:?}");
        sleep(PANIC_PAUSE).await;
    }

    fn is_on_duty(&self) -> bool {
        if Self::FINISHES_ALONE { self.store.archive().may_upload() } else { self.store.is_leader() }
    }

    async fn publish(&self, interval: Duration, mut memory: <Self as Job>::Memory) {
        let mut next = Instant::now();
        let mut backoff = BACKOFF_MIN;
        let mut due = next;
        let mut wait_if_empty = FIRST_ROUND_WAIT_MAX;
        loop {
            let is_wanted = tokio::select! {
                biased;
                () = self.store_changed.notified() => {
                    Self::forget(&mut memory);
                    true
                }
                () = self.rounds.wanted() => true,
                () = self.wanted() => true,
                () = sleep_until(due) => false,
                () = self.interludes.wanted() => {
                    // Served first, so that a panic doesn't leave the request open.
                    self.interludes.serve(self.interludes.count());
                    self.interlude(&mut memory).await;
                    continue;
                }
            };
            if is_wanted || Instant::now() >= next {
                next = Instant::now() + interval;
                backoff = BACKOFF_MIN;
            }
            let mut outcome = Ok(());
            if self.is_on_duty() {
                let now = self.world.clock.now();
                _ = self.health().begun.get_or_insert(now);
                let asked = self.rounds.count();
                outcome = self.round(&mut memory).await;
                let is_full = |error: &Error| matches!(error, Error::Full(_));
                self.health().is_full =
                    outcome.as_ref().is_err_and(|failure| failure.store_error().is_some_and(is_full));
                if outcome.is_ok() {
                    self.rounds.serve(asked);
                    self.health().has_lost_objects = false;
                }
            }
            let now = Instant::now();
            let mut is_refused = false;
            due = next;
            let is_leader = self.is_on_duty();
            match outcome {
                _ if !is_leader => {
                    Self::forget(&mut memory);
                    let mut health = self.health();
                    health.begun = None;
                    health.has_lost_objects = false;
                    health.newest.clear();
                    health.upkeep_errors = Default::default();
                    health.error.take_if(|error| error.is_outage);
                }
                Ok(()) if self.upkeep_error(Upkeep::Check).or(self.upkeep_error(Upkeep::Removal)).is_none() => {}
                Ok(()) => {
                    due = next.min(now + backoff);
                    backoff = BACKOFF_MAX.min(backoff * 2);
                }
                Err(RoundError::Early) => due = now + interval.min(FIRST_ROUND_WAIT_MAX),
                // The node is handing its leadership over.
                Err(RoundError::Node(_)) if self.store.archive().is_stopping() => due = now + BACKOFF_MIN,
                Err(failure) => {
                    self.record_failure(&failure);
                    self.report(&failure.to_string());
                    is_refused = matches!(failure, RoundError::Refused(_));
                    if !is_refused && now + backoff < next {
                        due = now + backoff;
                        backoff = BACKOFF_MAX.min(backoff * 2);
                    }
                }
            }
            self.health().check();
            if !is_leader {
                // A new leader runs its first round at once. If it was started from an old disk, it must notice that
                // before it has written so many entries that its state seems newer than the stored backup.
                tokio::select! {
                    biased;
                    () = self.store.wait_for_leadership() => {}
                    () = self.store.archive().wait_until_alone(), if Self::FINISHES_ALONE => {}
                }
                due = Instant::now();
                wait_if_empty = NEW_LEADER_WAIT;
                continue;
            }
            if !is_refused && self.health().newest.is_empty() {
                due = due.min(now + wait_if_empty);
            }
            wait_if_empty = FIRST_ROUND_WAIT_MAX;
        }
    }

    /// Periodically checks that the newest objects still exist.
    async fn monitor(&self, interval: Duration) {
        let mut pace = Pace::new(&self.store, interval);
        loop {
            sleep(interval).await;
            if pace.is_due() && self.store.is_leader() {
                self.check_newest().await;
            }
        }
    }

    /// Has the newest objects uploaded again if one of them is gone.
    pub(crate) async fn check_newest(&self) {
        let newest = self.health().newest.clone();
        if newest.is_empty() {
            return;
        }
        match async { first_gone(&*self.bucket()?, &newest).await }.await {
            // If a round has uploaded newer objects during the check, the missing object doesn't matter any more.
            Ok(Some(gone)) if self.health().newest == newest => {
                self.health().newest.clear();
                self.health().has_lost_objects = true;
                self.report(&Self::removed_message(gone));
                self.store_changed.notify_one();
            }
            Ok(_) => {}
            Err(error) => tracing::debug!("cannot check whether {newest:?} are still there: {error}"),
        }
    }

    /// Records an error for /status and the log.
    pub(crate) fn report(&self, text: &str) {
        self.errors().report(UploadError { text: text.into(), is_outage: false });
    }

    fn errors(&self) -> ErrorReporter {
        ErrorReporter { health: self.health.clone(), subject: format!("{} {}", Self::FAILURE_PREFIX, self.location) }
    }
}

/// Reports the errors of a publisher.
struct ErrorReporter {
    health: Arc<Mutex<PublisherStatus>>,
    /// The beginning of each logged message.
    subject: String,
}

impl ErrorReporter {
    /// Records an error for /status. Also logs it, unless the previous error was of the same kind.
    fn report(&self, error: UploadError) {
        let text = &error.text;
        let before = self.health.lock().error.replace(error.clone());
        if before.is_none_or(|before| !differ_only_in_numbers(&before.text, text)) {
            tracing::error!("{}: {text}", self.subject);
        }
    }
}

/// Whether two messages are equal apart from their decimal and hexadecimal digits. The names of objects and the ids of
/// requests contain numbers that differ each time.
fn differ_only_in_numbers(one: &str, other: &str) -> bool {
    let is_kept = |character: &char| !character.is_ascii_hexdigit();
    one.chars().filter(is_kept).eq(other.chars().filter(is_kept))
}

/// A retry policy that lets a transfer wait for the end of an outage as long as this node leads, and reports the outage
/// meanwhile.
struct WhileLeading {
    store: Store,
    limit: Duration,
    errors: ErrorReporter,
}

impl RetryPolicy for WhileLeading {
    fn limit(&self) -> Duration {
        self.limit
    }

    fn is_wanted(&self) -> bool {
        self.store.archive().may_upload()
    }

    fn waiting(&self, error: &Error, _is_first: bool) {
        if self.is_wanted() {
            let limit = go::Duration::from_std(self.limit);
            let text = format!("{error}; the transfer waits for up to {limit}");
            self.errors.report(UploadError { text, is_outage: true });
        }
    }

    fn recovered(&self) {
        if self.errors.health.lock().error.take_if(|error| error.is_outage).is_some() {
            tracing::info!("the object store is available again, and the transfer continues");
        }
    }
}

/// Returns which of the `newest` objects is gone, if any.
async fn first_gone<'a>(bucket: &dyn Bucket, newest: &'a [String]) -> Result<Option<&'a String>, Error> {
    for name in newest {
        let found = bucket.head(name).await;
        // An account that may not read can't know whether the object exists.
        if !matches!(found, Err(Error::Forbidden(_))) && found?.is_none() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
