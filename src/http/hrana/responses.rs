//! Caches the responses to requests that may have written. A client that has lost such a response can't know whether
//! the write has happened. If the client sends the same request with the same baton again, it gets the cached response,
//! and nothing is written twice.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::responses::error::{Failure, cause};
use rqlite_cluster::body::Body;

/// Size of the cache. The oldest responses are evicted first.
const BYTES_MAX: usize = 8 << 20;

/// Memory that a cached response takes besides its body.
const OVERHEAD_BYTES: usize = 512;

/// Number of cancelled requests that are remembered.
const CANCELLED_MAX: usize = 1024;

/// Larger responses aren't cached.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The body of a response.
#[derive(Clone)]
pub(crate) enum ResponseBody {
    Whole(Bytes),
    /// A body that is produced while it is sent, so only one client can receive it.
    Streamed(Arc<Mutex<Option<Body>>>),
}

impl ResponseBody {
    pub(crate) fn streamed(body: Body) -> Self {
        Self::Streamed(Arc::new(Mutex::new(Some(body))))
    }

    pub(crate) fn take(self) -> Result<Body, Failure> {
        match self {
            Self::Whole(bytes) => Ok(bytes.into()),
            Self::Streamed(body) => body.lock().take().ok_or_else(|| {
                Failure::Internal(cause(io::Error::other("another attempt of this request has received its results")))
            }),
        }
    }

    /// Returns the length of the body, or `None` if the body is streamed, and so can't be sent more than once.
    pub(crate) fn length(&self) -> Option<usize> {
        match self {
            Self::Whole(bytes) => Some(bytes.len()),
            Self::Streamed(_) => None,
        }
    }
}

/// A response that may still be pending: a client may retry before its first request is done.
pub(crate) type SharedResponse = Shared<BoxFuture<'static, Result<ResponseBody, Failure>>>;

/// Counts the clients that wait for a response: the client that sent the request, and any retries of the request.
/// Cloning is cheap.
#[derive(Clone, Default)]
pub(crate) struct Waiters(watch::Sender<()>);

impl Waiters {
    /// Counts one more client, until the result is dropped.
    pub(crate) fn add(&self) -> Waiter {
        self.0.subscribe()
    }

    pub(crate) fn are_gone(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) async fn wait_until_gone(&self) {
        self.0.closed().await;
    }
}

/// One of the [`Waiters`]. It is dropped with the client's request when the client hangs up.
pub(crate) type Waiter = watch::Receiver<()>;

/// Identifies a request, and its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestKey {
    /// The random part of the request's baton.
    pub baton: u128,
    /// A checksum of the request's user and body.
    pub mark: u64,
}

impl RequestKey {
    pub(crate) fn new(baton: u128, user: Option<&str>, body: &[u8]) -> Self {
        let checksum = Sha256::new_with_prefix(body).chain_update(user.unwrap_or_default()).finalize();
        Self { baton, mark: u64::from_be_bytes(*checksum.first_chunk().expect("a checksum has 32 bytes")) }
    }
}

#[derive(Default)]
pub(crate) struct ResponseCache {
    responses: BTreeMap<RequestKey, (SharedResponse, Waiters)>,
    /// The requests and sizes of complete responses, oldest first. `bytes` is their total size.
    complete: VecDeque<(RequestKey, usize)>,
    bytes: usize,
    /// The last requests that were cancelled, oldest first.
    cancelled: VecDeque<RequestKey>,
}

impl ResponseCache {
    pub(crate) fn get(&self, request: RequestKey) -> Option<(SharedResponse, Waiters)> {
        self.responses.get(&request).cloned()
    }

    /// Returns the responses to all requests with this baton.
    pub(crate) fn of_baton(&self, baton: u128) -> Vec<SharedResponse> {
        let requests = RequestKey { baton, mark: 0 }..=RequestKey { baton, mark: u64::MAX };
        self.responses.range(requests).map(|(_, (response, _))| response.clone()).collect()
    }

    pub(crate) fn insert(&mut self, request: RequestKey, response: SharedResponse, waiters: Waiters) {
        self.responses.insert(request, (response, waiters));
    }

    /// Drops the response to a request that is cancelled.
    pub(crate) fn cancel(&mut self, request: RequestKey) {
        self.responses.remove(&request);
        if self.cancelled.len() == CANCELLED_MAX {
            self.cancelled.pop_front();
        }
        self.cancelled.push_back(request);
    }

    pub(crate) fn was_cancelled(&self, request: RequestKey) -> bool {
        self.cancelled.contains(&request)
    }

    /// Records that the response to `request` is complete, and has `length` bytes. If `length` is `None` or too large,
    /// the response is removed from the cache.
    pub(crate) fn completed(&mut self, request: RequestKey, length: Option<usize>) {
        let Some(bytes) = length.filter(|length| *length <= RESPONSE_BYTES_MAX).map(|length| length + OVERHEAD_BYTES)
        else {
            self.responses.remove(&request);
            return;
        };
        self.bytes += bytes;
        self.complete.push_back((request, bytes));
        while self.bytes > BYTES_MAX
            && let Some((request, bytes)) = self.complete.pop_front()
        {
            self.responses.remove(&request);
            self.bytes -= bytes;
        }
    }
}
