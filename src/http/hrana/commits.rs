//! The answers to requests that have ended a transaction. If the answer to a COMMIT is lost, its client can't know whether the
//! transaction was committed. So the same request, with the same baton, gets the same answer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use sha2::{Digest, Sha256};

use crate::error::Failure;
use rqlite_base::world::spawn;

/// Limit on the memory of all answers. The oldest ones go first.
const BYTES_MAX: usize = 8 << 20;

/// Memory that an answer takes beside its text.
const ANSWER_BYTES: usize = 512;

/// A larger answer isn't kept. It has rows, which are mostly fetched before.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// An answer, or the promise of one: the client may send its request again before the first one is done.
pub(crate) type Answer = Shared<BoxFuture<'static, Result<Bytes, Failure>>>;

/// What makes two requests the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    user: Option<String>,
    body: [u8; 32],
}

impl Identity {
    pub(crate) fn new(user: Option<String>, body: &[u8]) -> Self {
        Self { user, body: Sha256::digest(body).into() }
    }
}

/// The answers, by the batons of their requests.
#[derive(Default)]
pub(crate) struct Commits {
    answers: BTreeMap<String, (Identity, Answer)>,
    /// Those that are complete, with their sizes, and the sum of these.
    complete: VecDeque<(String, usize)>,
    bytes: usize,
}

impl Commits {
    /// Returns the request that came before with this baton, and its answer.
    pub(crate) fn find(&self, baton: &str) -> Option<&(Identity, Answer)> {
        self.answers.get(baton)
    }

    /// Runs `work`, which answers a request, to its end, even if the client stops waiting for it.
    pub(crate) fn run(
        &mut self,
        baton: String,
        request: Identity,
        work: impl Future<Output = Result<Bytes, Failure>> + Send + 'static,
    ) -> Answer {
        let running = spawn(work);
        let answer = async { running.await.unwrap_or_else(|error| Err(Failure::Internal(error.to_string()))) };
        let answer = answer.boxed().shared();
        self.answers.insert(baton, (request, answer.clone()));
        answer
    }

    /// Called when the answer to the request with `baton` is complete, and has this length. `None`: it isn't to be kept.
    pub(crate) fn completed(&mut self, baton: String, length: Option<usize>) {
        let Some(bytes) = length.map(|length| length + ANSWER_BYTES).filter(|bytes| *bytes <= ANSWER_BYTES_MAX) else {
            self.answers.remove(&baton);
            return;
        };
        self.bytes += bytes;
        self.complete.push_back((baton, bytes));
        while self.bytes > BYTES_MAX
            && let Some((baton, bytes)) = self.complete.pop_front()
        {
            self.answers.remove(&baton);
            self.bytes -= bytes;
        }
    }
}
