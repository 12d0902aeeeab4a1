//! Caches the responses to requests that ended a transaction. A client that lost the response to its COMMIT can't know
//! the outcome, so a retry of the same request with the same baton gets the same response.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use sha2::{Digest, Sha256};

use crate::error::{Failure, cause};
use rqlite_base::world::spawn;

/// Size of the cache. The oldest responses are evicted first.
const BYTES_MAX: usize = 8 << 20;

/// Memory that a cached response takes besides its body.
const OVERHEAD_BYTES: usize = 512;

/// Larger responses aren't cached. They contain rows, which clients usually fetch before the COMMIT.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A response that may still be pending: a client may retry before its first request is done.
pub(crate) type SharedResponse = Shared<BoxFuture<'static, Result<Bytes, Failure>>>;

/// Identifies a retry of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestKey {
    user: Option<String>,
    body: [u8; 32],
}

impl RequestKey {
    pub(crate) fn new(user: Option<String>, body: &[u8]) -> Self {
        Self { user, body: Sha256::digest(body).into() }
    }
}

/// The responses, by the batons of their requests.
#[derive(Default)]
pub(crate) struct CommitCache {
    responses: BTreeMap<String, (RequestKey, SharedResponse)>,
    /// The batons and sizes of complete responses, oldest first. `bytes` is their total size.
    complete: VecDeque<(String, usize)>,
    bytes: usize,
}

impl CommitCache {
    /// Returns the earlier request with this baton, and its response.
    pub(crate) fn find(&self, baton: &str) -> Option<&(RequestKey, SharedResponse)> {
        self.responses.get(baton)
    }

    /// Runs `work` to completion, even if the client stops waiting for the response.
    pub(crate) fn run(
        &mut self,
        baton: String,
        request: RequestKey,
        work: impl Future<Output = Result<Bytes, Failure>> + Send + 'static,
    ) -> SharedResponse {
        let running = spawn(work);
        let response = async { running.await.unwrap_or_else(|error| Err(Failure::Internal(cause(error)))) };
        let response = response.boxed().shared();
        self.responses.insert(baton, (request, response.clone()));
        response
    }

    /// Records the length of the completed response for `baton`; `None` drops the response.
    pub(crate) fn completed(&mut self, baton: String, length: Option<usize>) {
        let Some(bytes) = length.map(|length| length + OVERHEAD_BYTES).filter(|bytes| *bytes <= RESPONSE_BYTES_MAX)
        else {
            self.responses.remove(&baton);
            return;
        };
        self.bytes += bytes;
        self.complete.push_back((baton, bytes));
        while self.bytes > BYTES_MAX
            && let Some((baton, bytes)) = self.complete.pop_front()
        {
            self.responses.remove(&baton);
            self.bytes -= bytes;
        }
    }
}
