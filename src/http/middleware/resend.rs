//! Retries a request on the next leader, if the request has certainly not taken effect.
//!
//! This is the only place that retries requests, for all endpoints. A handler never retries anything itself. Instead it
//! fails with [`Failure::LeaderNotFound`] or [`Failure::Undelivered`], which promise that nothing was done. This module
//! then waits for a leader, and runs the handler again with the same body. The handler forwards the request to the new
//! leader, or answers it if this node has been elected.
//!
//! Only the node that the client has called retries. A node that has received a forwarded request just reports that it
//! isn't the leader.
//!
//! A write with an unknown outcome fails with a different error, and is never sent again
//! (`docs/design/hazards.md#h14`).

use std::time::Duration;

use hyper::body::Body as _;
use tokio::time::{Instant, sleep};

use super::recording::{KeptBody, Recording};
use crate::api::{Body, Call, Endpoint, Failure, Request, Response};
use crate::requests::params::{Forwarding, Parameters};
use rqlite_base::world::Event;
use rqlite_store::Store;

/// Requests of Hrana streams wait at least this long for a leader, because programs that were written for SQLite have
/// no retry loop.
const STREAM_WAIT_MIN: Duration = Duration::from_secs(10);

/// How often a request that waits looks for a new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Upper limit of the backoff. While the same node still seems to be the leader, the request is retried after pauses
/// that double up to this length.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Passes a request to its handler, and retries it for as long as the handler fails because no leader is available.
pub(crate) async fn answer(call: &Call, mut request: Request) -> Response {
    let has_body = !request.body().is_end_stream();
    // The handlers of these endpoints may fail before they have read the whole body. The body is therefore recorded
    // while it is read, so that a retry can read it from the start.
    if has_body && !call.is_forwarded && matches!(call.route.endpoint, Endpoint::Load | Endpoint::Queue) {
        let recording = Recording::new(std::mem::take(request.body_mut()), &call.api.memory);
        *request.body_mut() = recording.replay().expect("nothing has been read yet");
        call.resend.body.get_or_init(|| KeptBody::Streamed(recording));
    }
    let response = handle(call, request).await;
    // `/leader` isn't retried, because it refers to the current leader, not to the next one.
    if !lacks_leader(&response) || call.is_forwarded || call.route.endpoint == Endpoint::Leader {
        return response;
    }
    // Boxed, because otherwise the future of every request would be large enough to hold this future.
    Box::pin(repeat(call, has_body, response)).await
}

fn handle(call: &Call, mut request: Request) -> impl Future<Output = Response> + use<> {
    request.extensions_mut().insert(call.clone());
    (call.route.handler)(request)
}

fn lacks_leader(response: &Response) -> bool {
    let failure = response.extensions().get::<Failure>();
    matches!(failure, Some(Failure::LeaderNotFound | Failure::RedirectTargetUnknown | Failure::Undelivered(_)))
}

/// Runs a request again until it has reached a leader, or has waited too long. Returns the last response.
async fn repeat(call: &Call, has_body: bool, mut response: Response) -> Response {
    let Ok(store) = call.store() else { return response };
    let Some(mut wait) = Wait::begin(call, store) else { return response };
    while lacks_leader(&response) {
        let (body, bytes) = match call.resend.body.get() {
            Some(KeptBody::Whole(bytes)) => (Some(Body::from(bytes.clone())), bytes.len()),
            Some(KeptBody::Streamed(recording)) => (recording.replay(), 0),
            None => ((!has_body).then(Body::default), 0),
        };
        // The handler has released its memory reservation, but the body stays in memory during the wait, so it needs a
        // reservation of its own.
        let (Some(body), Ok(held)) = (body, call.api.memory.reserve(bytes)) else { break };
        if !wait.for_leader().await {
            break;
        }
        drop(held);
        response = handle(call, Request::new(body)).await;
        if !lacks_leader(&response) {
            call.api.world.chaos.note(Event::RequestWaitedForLeader);
        }
    }
    response
}

/// One request's wait for a leader.
struct Wait<'a> {
    store: &'a Store,
    /// Once this node has known no leader for this long, requests stop waiting, because the cluster has probably lost
    /// its quorum.
    leaderless_max: Duration,
    deadline: Instant,
    pause: Duration,
}

impl<'a> Wait<'a> {
    /// Returns `None` if the request is not to wait at all.
    fn begin(call: &Call, store: &'a Store) -> Option<Self> {
        let failover = store.leadership().failover_time();
        let leaderless_max = match call.route.endpoint {
            Endpoint::Stream => failover.max(STREAM_WAIT_MIN),
            // This node isn't part of a cluster yet, so there is no election to wait for.
            _ if store.members().list().is_empty() => return None,
            _ => failover,
        };
        let limits = [Forwarding::read("", &call.query).timeout.0, call.resend.limit.get().copied()];
        let deadlines = limits.into_iter().flatten().filter_map(|limit| call.began.checked_add(limit));
        let deadline = deadlines.fold(Instant::now() + leaderless_max, Instant::min);
        Some(Self { store, leaderless_max, deadline, pause: POLL_INTERVAL })
    }

    /// Waits until another attempt makes sense: there is a new leader, or the present one has had a moment to recover.
    /// Returns false if the request has waited for long enough.
    async fn for_leader(&mut self) -> bool {
        let leader = || self.store.leader().map(|leader| (leader.id, self.store.leadership().term()));
        let before = leader();
        let again = Instant::now() + self.pause;
        self.pause = PAUSE_MAX.min(2 * self.pause);
        while Instant::now() < self.deadline && self.store.leadership().leaderless_for() < self.leaderless_max {
            sleep(POLL_INTERVAL).await;
            let now = leader();
            if now.is_some() && (now != before || Instant::now() >= again) {
                return true;
            }
        }
        false
    }
}
