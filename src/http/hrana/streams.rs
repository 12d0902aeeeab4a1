//! The streams that clients have open on this node. A client names its stream by a baton, which changes with each request.
//!
//! Most streams have no transaction and no stored SQL. They aren't kept: their baton encodes their state, and is valid
//! on every node. So they survive a failover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::commits::{CommitCache, RequestKey, SharedResponse};
use super::state::Stream;
use crate::error::Failure;
use rqlite_base::world::{World, spawn};

/// A stream that is idle for longer is closed, and its transaction ends.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Maximum number of streams that are kept.
const STREAMS_MAX: usize = 10_000;

/// The streams between two of their requests. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Streams(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    streams: BTreeMap<String, (Instant, Stream)>,
    commits: CommitCache,
    /// Whether a task closes idle streams.
    is_reaping: bool,
}

/// What a baton stands for.
pub(crate) enum Lookup {
    Stream(Stream),
    /// The request is a retry, and its first attempt may have ended a transaction.
    Retry(SharedResponse),
    /// A different request with this baton came first. Until it completes, the log can't show the outcome of the
    /// transaction.
    Blocked(SharedResponse, Stream),
}

/// The response to a request.
pub(crate) struct Completed {
    pub body: Bytes,
    /// Whether the response states the outcome of its COMMIT.
    pub is_outcome_known: bool,
}

impl Streams {
    /// Returns the stream that `baton` names, for a request with this body. Only the user who began a transaction may
    /// continue it.
    pub(crate) fn take(&self, user: Option<String>, baton: Option<&str>, body: &[u8]) -> Lookup {
        let Some(baton) = baton else { return Lookup::Stream(Stream::new(user, None)) };
        let mut registry = self.0.lock();
        if registry.streams.get(baton).is_some_and(|(_, stream)| stream.user == user) {
            return Lookup::Stream(registry.streams.remove(baton).expect("the stream was just found").1);
        }
        match registry.commits.find(baton) {
            Some((first, answer)) if *first == RequestKey::new(user.clone(), body) => Lookup::Retry(answer.clone()),
            Some((_, answer)) => Lookup::Blocked(answer.clone(), Stream::new(user, Some(baton))),
            None => Lookup::Stream(Stream::new(user, Some(baton))),
        }
    }

    /// Runs `work`, which may commit the transaction of `baton`. A retry of the request gets the same response.
    pub(crate) fn commit(
        &self,
        user: Option<String>,
        baton: String,
        body: &[u8],
        work: impl Future<Output = Result<Completed, Failure>> + Send + 'static,
    ) -> SharedResponse {
        let streams = self.clone();
        let request = RequestKey::new(user, body);
        let of = baton.clone();
        let work = async move {
            let done = work.await;
            // If the outcome is unknown, a retry looks it up again.
            let known = done.as_ref().ok().filter(|done| done.is_outcome_known);
            streams.0.lock().commits.completed(of, known.map(|done| done.body.len()));
            done.map(|done| done.body)
        };
        self.0.lock().commits.run(baton, request, work)
    }

    /// Keeps a stream until its next request, and returns its new baton. If there are too many streams, it is dropped
    /// and only the next request fails: this one has been executed, so its results must reach the client.
    pub(crate) fn keep(&self, world: &World, mut stream: Stream) -> String {
        if let Some(baton) = stream.stateless_baton() {
            return baton.into();
        }
        let baton = stream.baton(world);
        let mut registry = self.0.lock();
        if registry.streams.len() >= STREAMS_MAX {
            return baton;
        }
        registry.streams.insert(baton.clone(), (Instant::now(), stream));
        if !std::mem::replace(&mut registry.is_reaping, true) {
            spawn(self.clone().reap_idle());
        }
        baton
    }

    /// Closes idle streams until none is left.
    async fn reap_idle(self) {
        loop {
            sleep(IDLE_MAX / 10).await;
            let mut registry = self.0.lock();
            registry.streams.retain(|_, (since, _)| since.elapsed() < IDLE_MAX);
            if registry.streams.is_empty() {
                registry.is_reaping = false;
                return;
            }
        }
    }
}
