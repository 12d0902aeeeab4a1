//! Lets a request of a stream wait for the end of an election. Programs for SQLite have no retry loop.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::api::{Call, Failure, Response};
use crate::params::Forwarding;
use crate::proxy;
use rqlite_cluster::client::Error;

/// Longest wait for a leader. An election takes a few seconds; after that, the cluster has probably lost its quorum.
const WAIT_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request that has not reached a leader, or whose node has stopped leading before the first statement.
pub(super) struct Undelivered {
    pub failure: Failure,
    /// When the request arrived.
    pub began: Instant,
    pub may_write: bool,
    pub busy_timeout: Option<Duration>,
}

impl Undelivered {
    /// Forwards the request again, as long as it can't have written. Returns the same as [`proxy::forward`].
    pub(super) async fn forward(
        mut self,
        call: &Call,
        params: Forwarding,
        bytes: &Bytes,
    ) -> Result<Option<Response>, Failure> {
        let limit = [self.busy_timeout, params.timeout.0].into_iter().flatten().fold(WAIT_MAX, Duration::min);
        loop {
            let refusal = match self.failure {
                // The node that has forwarded it waits.
                Failure::LeaderNotFound if !call.is_forwarded => Failure::LeaderNotFound,
                Failure::Transport(cause)
                    if !self.may_write
                        || matches!(cause.downcast_ref(), Some(Error::Peer(error)) if error.is_unsent()) =>
                {
                    Failure::RetryLater(cause)
                }
                other => return Err(other),
            };
            if self.began.elapsed() >= limit {
                return Err(refusal);
            }
            sleep(POLL_INTERVAL).await;
            self.failure = match proxy::forward(call, params, bytes.clone()).await {
                Err(failure) => failure,
                forwarded => return forwarded,
            };
        }
    }
}
