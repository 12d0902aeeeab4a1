//! The streams that clients have open on this node. A client names its stream by a baton, which changes with each request.
//!
//! Most streams have no transaction and nothing else to remember. They aren't kept: their baton says everything, and means the same on
//! every node. So nothing is lost if another node leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::commits::{Answer, Commits, Identity};
use super::state::Stream;
use crate::error::Failure;
use rqlite_base::world::{World, spawn};

/// A stream that is idle for longer is closed, and its transaction ends.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Number of streams that are kept. Each takes some memory, and more for what its client has sent.
const STREAMS_MAX: usize = 10_000;

/// The streams between two of their requests. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Streams(Arc<Mutex<Kept>>);

#[derive(Default)]
struct Kept {
    streams: BTreeMap<String, (Instant, Stream)>,
    commits: Commits,
    /// Whether a task closes idle streams.
    is_watched: bool,
}

/// What a baton stands for.
pub(crate) enum Taken {
    Stream(Stream),
    /// The same request has come before, and may have ended a transaction.
    Answered(Answer),
    /// Another request has come with this baton. Until that has its answer, the log can't tell what has become of the transaction.
    Behind(Answer, Stream),
}

/// The response to a request.
pub(crate) struct Done {
    pub body: Bytes,
    /// Whether it says if its COMMIT has happened.
    pub is_certain: bool,
}

impl Streams {
    /// Returns the stream that `baton` names, for a request with this body. Nobody but the user who has opened a transaction may go on
    /// with it.
    pub(crate) fn take(&self, user: Option<String>, baton: Option<&str>, body: &[u8]) -> Taken {
        let Some(baton) = baton else { return Taken::Stream(Stream::new(user, None)) };
        let mut kept = self.kept();
        if kept.streams.get(baton).is_some_and(|(_, stream)| stream.user == user) {
            return Taken::Stream(kept.streams.remove(baton).expect("it was just there").1);
        }
        match kept.commits.find(baton) {
            Some((first, answer)) if *first == Identity::new(user.clone(), body) => Taken::Answered(answer.clone()),
            Some((_, answer)) => Taken::Behind(answer.clone(), Stream::new(user, Some(baton))),
            None => Taken::Stream(Stream::new(user, Some(baton))),
        }
    }

    /// Runs `work`, which may commit the transaction of the stream that `baton` has named. If the same request comes again, it gets the
    /// same answer.
    pub(crate) fn commit(
        &self,
        user: Option<String>,
        baton: String,
        body: &[u8],
        work: impl Future<Output = Result<Done, Failure>> + Send + 'static,
    ) -> Answer {
        let (streams, request, of) = (self.clone(), Identity::new(user, body), baton.clone());
        let work = async move {
            let done = work.await;
            // Otherwise the same request finds out later what has happened.
            let known = done.as_ref().ok().filter(|done| done.is_certain);
            streams.kept().commits.completed(of, known.map(|done| done.body.len()));
            done.map(|done| done.body)
        };
        self.kept().commits.run(baton, request, work)
    }

    /// Keeps a stream until its next request. Returns its new baton. If there are too many streams, the next request finds that it is
    /// gone: what this request has done is done, so its answers must arrive.
    pub(crate) fn keep(&self, world: &World, mut stream: Stream) -> String {
        if let Some(baton) = stream.rest() {
            return baton.into();
        }
        let baton = stream.baton(world);
        let mut kept = self.kept();
        if kept.streams.len() >= STREAMS_MAX {
            return baton;
        }
        kept.streams.insert(baton.clone(), (Instant::now(), stream));
        if !std::mem::replace(&mut kept.is_watched, true) {
            spawn(self.clone().watch());
        }
        baton
    }

    /// Closes idle streams until none is left.
    async fn watch(self) {
        loop {
            sleep(IDLE_MAX / 10).await;
            let mut kept = self.kept();
            kept.streams.retain(|_, (since, _)| since.elapsed() < IDLE_MAX);
            if kept.streams.is_empty() {
                kept.is_watched = false;
                return;
            }
        }
    }

    fn kept(&self) -> parking_lot::MutexGuard<'_, Kept> {
        self.0.lock()
    }
}
