//! Keeps streams in this node's memory between two of their requests. Only streams with an open transaction or with
//! stored SQL texts are kept. For all other streams, the [baton](super::baton) holds the whole state.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, join_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::responses::{RequestKey, ResponseBody, ResponseCache, SharedResponse, Waiter, Waiters};
use super::state::Stream;
use crate::responses::error::{Failure, cause};
use rqlite_base::world::panics::contained;
use rqlite_base::world::runtime::run_to_its_end;
use rqlite_base::world::spawn;
use rqlite_store::stream::RequestWrites;

/// How long a request keeps running after its client has disconnected, if the request or its transaction has written.
/// This is enough to finish most requests, such as a COMMIT, so that a retry gets the response and no work is lost.
const FINISH_TIME: Duration = Duration::from_secs(1);

/// A stream that is idle for longer than this expires: it loses its transaction and its stored SQL texts.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// How long the node remembers that the transaction of an expired stream wasn't committed. Without this record the node
/// would have to search the log, which may not reach back that far.
const EXPIRED_MAX: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of streams that are kept.
const STREAMS_MAX: usize = 10_000;

/// The streams between two of their requests. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Streams(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    /// The kept streams, by the random parts of their batons.
    streams: BTreeMap<u128, Kept>,
    responses: ResponseCache,
    /// Whether the task that closes idle streams is running.
    is_reaping: bool,
}

struct Kept {
    stream: Stream,
    since: Instant,
    is_expired: bool,
}

/// The state of a request's stream when the request began.
struct Start {
    /// Whether this request has taken the stream of its baton out of the registry, or is a retry of a cancelled request
    /// that had.
    has_stream: bool,
    /// Whether that stream's transaction had written.
    has_written: bool,
}

/// The response to a request.
pub(crate) struct Completed {
    pub body: ResponseBody,
    /// Whether a retry should get this response too. If not, a retry looks up the outcome of the transaction again.
    pub is_final: bool,
}

impl Streams {
    /// Removes and returns the stream whose baton has the random part `baton`, if this node has that stream. Only the
    /// user who has opened a stream may continue it.
    pub(crate) async fn take(&self, baton: u128, user: Option<&str>) -> Option<Stream> {
        let (kept, earlier) = self.0.lock().take(baton, user);
        join_all(earlier).await;
        kept
    }

    /// Runs a request that may write, and passes it the stream as [`Streams::take`] does. A retry of the request
    /// doesn't run again, but gets the same response.
    ///
    /// The client counts among the request's [`Waiters`] for as long as the caller keeps the [`Waiter`]. When all
    /// waiters are gone, the request is cancelled, and its transaction ends. But a request is never cancelled while one
    /// of its log entries is in flight, because a retry relies on the log to tell what the request has done.
    pub(crate) fn run_once<F: Future<Output = Result<Completed, Failure>> + Send, W>(
        &self,
        request: RequestKey,
        user: Option<&str>,
        work: W,
    ) -> (impl Future<Output = Result<ResponseBody, Failure>> + use<F, W>, Waiter)
    where
        W: FnOnce(Option<Stream>, Waiters, Arc<RequestWrites>) -> F + Send + 'static,
    {
        let mut registry = self.0.lock();
        if let Some((response, waiters)) = registry.responses.get(request) {
            return (Either::Left(response), waiters.add());
        }
        let (kept, earlier) = registry.take(request.baton, user);
        // A retry of a cancelled request takes its place.
        let has_stream = kept.is_some() || registry.responses.was_cancelled(request);
        let has_written = kept.as_ref().is_some_and(Stream::has_written);
        let streams = self.clone();
        let waiters = Waiters::default();
        let waiter = waiters.add();
        let watched = waiters.clone();
        let (for_retries, response) = oneshot::channel();
        let running = run_to_its_end(async move {
            let writes = Arc::<RequestWrites>::default();
            let working = async {
                join_all(earlier).await;
                // The request may outlive its handler, and a panic must not keep its retries waiting.
                contained(pin!(work(kept, watched.clone(), writes.clone()))).await?
            };
            let done = tokio::select! {
                biased;
                done = working => done,
                () = streams.forget_when_abandoned(request, &watched, &writes, Start { has_stream, has_written }) => {
                    let _ = for_retries.send(Err(Failure::TooBusy));
                    return Err(Failure::TooBusy);
                }
            };
            let length = done.as_ref().ok().filter(|done| done.is_final).and_then(|done| done.body.length());
            streams.0.lock().responses.completed(request, length);
            let body = done.map(|done| done.body);
            // The send fails, harmlessly, if the response isn't cached and no retry is waiting for it.
            let _ = for_retries.send(body.clone());
            body
        });
        let response = async { response.await.unwrap_or_else(|error| Err(Failure::Internal(cause(error)))) };
        registry.responses.insert(request, response.boxed().shared(), waiters);
        (Either::Right(running), waiter)
    }

    /// Waits until all clients of a request are gone and the request can safely be cancelled, and then removes the
    /// request from the response cache. A later retry runs as a new request.
    async fn forget_when_abandoned(
        &self,
        request: RequestKey,
        waiters: &Waiters,
        writes: &RequestWrites,
        start: Start,
    ) {
        let Start { has_stream, has_written } = start;
        loop {
            waiters.wait_until_gone().await;
            let mut has_proposed = writes.hold().await;
            if has_written || *has_proposed {
                drop(has_proposed);
                sleep(FINISH_TIME).await;
                has_proposed = writes.hold().await;
            }
            // A retry joins the waiters while it holds this lock, so no retry can join between the check and the
            // removal.
            let mut registry = self.0.lock();
            if waiters.are_gone() {
                if has_stream {
                    registry.responses.cancel(request);
                } else {
                    registry.responses.completed(request, None);
                }
                return drop(has_proposed);
            }
        }
    }

    /// Whether `request` has taken the stream of its baton, and was then cancelled. In that case no other request can
    /// have run in that stream.
    pub(crate) fn was_cancelled(&self, request: RequestKey) -> bool {
        self.0.lock().responses.was_cancelled(request)
    }

    /// Keeps a stream until its next request. If there are too many streams, the stream that has been idle longest is
    /// dropped. Its client has probably left, and abandoned streams must not prevent other clients from running
    /// transactions.
    pub(crate) fn keep(&self, stream: Stream) {
        let mut registry = self.0.lock();
        if registry.streams.len() >= STREAMS_MAX {
            registry.streams.retain(|_, kept| !kept.is_expired);
        }
        if registry.streams.len() >= STREAMS_MAX {
            let oldest = registry.streams.iter().min_by_key(|(_, kept)| kept.since).map(|(baton, _)| *baton);
            registry.streams.remove(&oldest.expect("there are streams"));
        }
        registry.streams.insert(stream.baton.random, Kept { stream, since: Instant::now(), is_expired: false });
        if !std::mem::replace(&mut registry.is_reaping, true) {
            spawn(self.clone().reap_idle());
        }
    }

    /// Closes idle streams until none is left.
    async fn reap_idle(self) {
        loop {
            sleep(IDLE_MAX / 10).await;
            let mut registry = self.0.lock();
            registry.streams.retain(|_, kept| {
                if !kept.is_expired && kept.since.elapsed() >= IDLE_MAX {
                    kept.is_expired = true;
                    return kept.stream.expire();
                }
                kept.since.elapsed() < EXPIRED_MAX
            });
            if registry.streams.is_empty() {
                registry.is_reaping = false;
                return;
            }
        }
    }
}

impl Registry {
    /// Removes and returns the stream of `baton`. If the registry doesn't have that stream, returns the responses to
    /// other requests with the same baton instead. The caller has to wait for these responses, because until they are
    /// complete, the log can't show what those requests have done.
    fn take(&mut self, baton: u128, user: Option<&str>) -> (Option<Stream>, Vec<SharedResponse>) {
        if self.streams.get(&baton).is_some_and(|kept| kept.stream.user.as_deref() == user) {
            return (self.streams.remove(&baton).map(|kept| kept.stream), Vec::new());
        }
        (None, self.responses.of_baton(baton))
    }
}
