//! Decides whether a failed request is sent again.
//!
//! A request is retried for a few seconds; after that it is cheaper for the caller to start again. But while a large
//! transfer is in progress, starting again would be expensive, so every request to that bucket is retried for as long
//! as the [`RetryPolicy`] says.
//!
//! A [refusal that may be temporary](super::refusal) is retried for about two seconds, whether or not a transfer is in
//! progress.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Error;
use super::refusal::{self, Cause, Refusal};
use rqlite_base::go;
use rqlite_base::world::panics::Subtask;

/// Number of attempts that every request gets. The delay between them doubles from [`BACKOFF_MIN`] to [`BACKOFF_MAX`].
pub(crate) const ATTEMPTS_MIN: u32 = 5;
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Number of retries of a refused request. The pause before each retry doubles from the minimum to the maximum.
const REFUSAL_RETRIES: u32 = 8;
const REFUSAL_PAUSE_MIN: Duration = Duration::from_millis(25);
const REFUSAL_PAUSE_MAX: Duration = Duration::from_millis(500);

/// If a request is still refused after all its retries, the account evidently lacks a permission. Such accounts are
/// refused all the time, for example whenever they look for an object that doesn't exist. To keep them from being slow,
/// refused requests are retried only once for this long.
const REFUSALS_EXPECTED_FOR: Duration = Duration::from_secs(600);

/// Failures that last this long are an outage.
const OUTAGE_AFTER: Duration = Duration::from_secs(3);

/// How long a transfer is retried during an outage of the object store, and who is told about it.
pub trait RetryPolicy: Send + Sync {
    /// Returns for how long one request is retried.
    fn limit(&self) -> Duration;

    /// Whether the transfer is still wanted.
    fn is_wanted(&self) -> bool {
        true
    }

    /// Reports an outage, after each failed attempt. `is_first` is false if the outage was reported before.
    fn waiting(&self, error: &Error, is_first: bool) {
        if is_first {
            let limit = go::Duration::from_std(self.limit());
            tracing::warn!("{error}; retrying for up to {limit}");
        }
    }

    /// Reports that an outage is over.
    fn recovered(&self) {}
}

impl RetryPolicy for Duration {
    fn limit(&self) -> Duration {
        *self
    }
}

/// The failure of one attempt.
#[derive(Debug)]
pub(crate) struct AttemptError {
    pub error: Error,
    /// HTTP status of the response. `None` if no whole response came.
    pub status: Option<u16>,
}

impl AttemptError {
    pub(crate) fn no_response(why: String) -> Self {
        Self { error: Error::Failed(why), status: None }
    }

    /// Returns an error that is never retried, whatever status the object store has sent.
    pub(crate) fn permanent(error: Error) -> Self {
        Self { error, status: Some(200) }
    }

    /// Turns the last failure of a request that is given up into the state of the object store.
    fn outage(&self) -> Self {
        let is_known = matches!(self.error, Error::Unavailable(_));
        let error = if is_known { self.error.clone() } else { Error::Unavailable(self.error.to_string()) };
        Self { error, status: self.status }
    }

    pub(crate) fn cause(&self) -> Option<Cause> {
        refusal::cause(&self.error)
    }

    /// Whether the failure may be temporary, so that the request is worth retrying.
    pub(crate) fn may_pass(&self) -> bool {
        self.is_transient() || refusal::may_pass(&self.error)
    }

    /// Whether the failure is typical of an outage, such as a timeout or an error of the server.
    pub(crate) fn is_transient(&self) -> bool {
        let has_stalled = self.status == Some(400) && self.cause() == Some(Cause::StalledBody);
        has_stalled || self.status.is_none_or(is_transient) && !matches!(self.error, Error::Full(_))
    }
}

impl From<Refusal> for AttemptError {
    fn from(refusal: Refusal) -> Self {
        Self { status: refusal.status.map(u16::from), error: refusal.classify() }
    }
}

impl From<AttemptError> for Error {
    fn from(failed: AttemptError) -> Self {
        failed.error
    }
}

pub(crate) fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..)
}

/// The retry state of one bucket. Clones share the count of running transfers.
#[derive(Clone)]
pub(crate) struct Retries {
    policy: Arc<dyn RetryPolicy>,
    transfers: Arc<AtomicUsize>,
    /// Can be upgraded as long as any request waits for the end of an outage, so that one outage is reported once.
    outage: Arc<Mutex<Weak<()>>>,
    /// The last time at which a request was still refused after all its retries.
    refused_at: Arc<Mutex<Option<Instant>>>,
}

/// A guard for a large transfer, whose progress would be lost if a request failed. While it exists, requests are
/// retried through outages.
pub(crate) struct Transfer(Arc<AtomicUsize>);

impl Drop for Transfer {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Retries {
    pub(crate) fn new(policy: Arc<dyn RetryPolicy>) -> Self {
        Self { policy, transfers: Arc::default(), outage: Arc::default(), refused_at: Arc::default() }
    }

    /// Returns a retry state for the same account, with this `policy` and without running transfers.
    pub(crate) fn with_policy(&self, policy: Arc<dyn RetryPolicy>) -> Self {
        Self { refused_at: self.refused_at.clone(), ..Self::new(policy) }
    }

    /// Returns a retry state with the same policy, and without running transfers.
    pub(crate) fn separate(&self) -> Self {
        self.with_policy(self.policy.clone())
    }

    /// Like [`Retries::separate`], for the request that makes an object visible. Earlier refusals are forgotten too,
    /// because refused reads say nothing about the permission to write.
    pub(crate) fn for_commit(&self) -> Self {
        Self::new(self.policy.clone())
    }

    pub(crate) fn begin_transfer(&self) -> Transfer {
        self.transfers.fetch_add(1, Ordering::Relaxed);
        Transfer(self.transfers.clone())
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff { retries: self.clone(), tries: 0, refusals: 0, since: None, outage: None }
    }

    /// Makes an `attempt` until it succeeds, fails for good, or has failed for too long.
    pub(crate) async fn run<T, F>(&self, mut attempt: impl FnMut() -> F) -> Result<T, AttemptError>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let mut backoff = self.backoff();
        loop {
            match attempt().await {
                Err(failed) if failed.may_pass() => backoff.wait(failed).await?,
                answered => {
                    backoff.reset();
                    return answered;
                }
            }
        }
    }
}

/// The failed attempts of one request.
pub(crate) struct Backoff {
    retries: Retries,
    tries: u32,
    refusals: u32,
    /// When the first attempt failed.
    since: Option<Instant>,
    outage: Option<Arc<()>>,
}

impl Backoff {
    /// Waits until the next attempt is due. Returns the failure if no further attempt is to be made.
    pub(crate) async fn wait(&mut self, failed: AttemptError) -> Result<(), AttemptError> {
        if !failed.is_transient() {
            return self.wait_after_refusal(failed).await;
        }
        let failing = self.since.get_or_insert_with(Instant::now).elapsed();
        let policy = &self.retries.policy;
        let has_transfer = self.retries.transfers.load(Ordering::Relaxed) > 0;
        self.tries += 1;
        if self.tries >= ATTEMPTS_MIN && (!has_transfer || failing >= policy.limit()) {
            return Err(failed.outage());
        }
        let is_outage = has_transfer && (self.tries >= ATTEMPTS_MIN || failing >= OUTAGE_AFTER);
        if is_outage {
            let mut shared = self.retries.outage.lock();
            let known = shared.upgrade();
            policy.waiting(&failed.outage().error, known.is_none());
            *shared = Arc::downgrade(self.outage.insert(known.unwrap_or_default()));
        }
        sleep(BACKOFF_MAX.min(BACKOFF_MIN * (1 << self.tries.min(ATTEMPTS_MIN + 1)) / 2)).await;
        if is_outage && !policy.is_wanted() { Err(failed.outage()) } else { Ok(()) }
    }

    async fn wait_after_refusal(&mut self, failed: AttemptError) -> Result<(), AttemptError> {
        let refused_at = &self.retries.refused_at;
        let is_expected = refused_at.lock().is_some_and(|at| at.elapsed() < REFUSALS_EXPECTED_FOR);
        if is_expected && self.refusals > 0 {
            return Err(failed);
        }
        if self.refusals == REFUSAL_RETRIES {
            *refused_at.lock() = Some(Instant::now());
            return Err(failed);
        }
        sleep(REFUSAL_PAUSE_MAX.min(REFUSAL_PAUSE_MIN * (1 << self.refusals))).await;
        self.refusals += 1;
        Ok(())
    }

    /// Like [`Backoff::wait`], for a request whose first [`ATTEMPTS_MIN`] attempts were made by another retry loop.
    pub(crate) async fn wait_longer(&mut self, failed: AttemptError) -> Result<(), AttemptError> {
        self.tries = self.tries.max(ATTEMPTS_MIN);
        self.wait(failed).await
    }

    /// Notes that the object store has answered. The outage is over when it has answered all requests that waited.
    pub(crate) fn reset(&mut self) {
        if self.outage.take().and_then(Arc::into_inner).is_some() {
            self.retries.policy.recovered();
        }
        self.tries = 0;
        self.refusals = 0;
        self.since = None;
    }
}

/// A request in a background task. Dropping it aborts the task, because its retries could take a day.
pub(crate) type InFlight<T> = Subtask<Result<T, AttemptError>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_transfer_waits_for_the_end_of_an_outage() {
        let retries = Retries::new(Arc::new(Duration::from_secs(3600)));
        let seconds = async |status| {
            let began = Instant::now();
            let failing = retries.run(|| async { Err::<(), _>(AttemptError { error: Error::Changed, status }) });
            assert!(failing.await.is_err());
            began.elapsed().as_secs()
        };
        assert_eq!(seconds(Some(503)).await, 3);
        let transfer = retries.begin_transfer();
        for status in [None, Some(429), Some(503)] {
            assert!((3600..3605).contains(&seconds(status).await), "{status:?}");
        }
        for status in [400, 403, 404, 412, 501] {
            assert_eq!(seconds(Some(status)).await, 0, "{status}");
        }
        drop(transfer);
        assert_eq!(seconds(None).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_refusals_is_outlasted_unless_the_account_lacks_rights() {
        let retries = Retries::new(Arc::new(Duration::from_secs(3600)));
        let succeeds = async |refusals: u32| {
            let mut left = 0..refusals;
            let refused = |_| Err(AttemptError { error: Error::Forbidden(String::new().into()), status: Some(403) });
            retries.run(|| std::future::ready(left.next().map_or(Ok(()), refused))).await.is_ok()
        };
        assert!(succeeds(8).await);
        assert!(!succeeds(9).await);
        assert!(succeeds(1).await && !succeeds(2).await);
        sleep(REFUSALS_EXPECTED_FOR).await;
        assert!(succeeds(8).await);
    }
}
