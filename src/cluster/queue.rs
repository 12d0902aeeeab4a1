//! Queued writes (`/db/execute?queue`). Clients needn't wait for these writes, and several requests are batched into
//! one log entry.
//!
//! ```text
//!   push ─► channel (bounded) ─► batch ─┬─► store.execute, if this node leads ─┬─► clients that wait
//!                                       └─► client.write, to the leader ───────┘
//! ```
//!
//! A batch is written when it has enough requests, or when its first request has waited long enough. All requests in a
//! batch come from the same user, because the leader checks that user's permission to write. After an error, the batch
//! is retried only if it was certainly not written. If the outcome is unknown, the batch is dropped, because a retry
//! could write it twice. Clients that wait later hear of that too ([`losses`]).
//!
//! Source: rqlite `queue/queue.go`, `http/service.go` `runQueue`; `docs/reference/http.md`.

pub(crate) mod failures;
mod losses;

use std::mem;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use self::losses::Losses;
use crate as cluster;
use crate::proto::SqlFailure;
use rqlite_auth::Credentials;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::spawn;
use rqlite_db::command::{Author, Execute, Statements};
use rqlite_store::{self as store, Store};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A batch that has reached this size in bytes takes no more requests.
const BATCH_BYTES: usize = 4 << 20;

/// Maximum size of the encoded statements of one request, in bytes. A larger request could make its batch exceed the
/// size that a leader accepts.
pub const REQUEST_BYTES_MAX: usize = cluster::forward::BATCH_MAX - BATCH_BYTES;

/// How long a remote leader may take to receive a batch. There is no limit on the time that the leader then takes to
/// write the batch.
///
/// Source: `docs/reference/server.md`.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a batch is retried while the leader refuses its user. This node has accepted the user, so an operator is
/// probably updating the `-auth` files node by node.
const UNAUTHORIZED_GRACE: Duration = Duration::from_secs(30);

/// How long a stopping node keeps trying to write the queued requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The `-write-queue` flags.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Maximum number of requests that wait in the queue.
    pub capacity: usize,
    /// Maximum number of requests in a batch.
    pub batch_size: usize,
    /// How long the first request of a batch waits for others.
    pub timeout: Duration,
    /// Whether each batch is one transaction.
    pub transaction: bool,
    /// How often a refused batch is sent again. `None`: until it is written.
    pub retries: Option<u64>,
}

/// The queue of writes. `H` is a value that is kept until the request is written, such as its reserved memory.
pub struct Queue<H> {
    pub options: Options,
    producer: Mutex<Producer<H>>,
    written: Arc<AtomicI64>,
    metrics: Arc<Metrics>,
    runner: Mutex<Option<JoinHandle<()>>>,
}

/// The sending side of the queue. One lock covers both fields, so that requests are queued in the order of their
/// sequence numbers.
struct Producer<H> {
    /// `None` once the queue is closed.
    sender: Option<mpsc::Sender<Queued<H>>>,
    next: i64,
}

/// A request that is queued.
pub struct Request<H> {
    pub statements: Statements,
    /// Whether the statements are a transaction of their own. The request then shares its batch with no other.
    pub is_transaction: bool,
    pub credentials: Option<Credentials>,
    pub author: Author,
    /// Receives the outcome. Dropped if the queue ends before the request is written.
    pub waiter: Option<oneshot::Sender<Outcome>>,
    pub held: H,
}

struct Queued<H> {
    request: Request<H>,
    waiter: Option<Waiter>,
    sequence_number: i64,
}

/// A client that waits for its request, and for all earlier ones.
struct Waiter {
    client: losses::Client,
    began: Instant,
    /// The positions of its statements in the batch.
    statements: Range<usize>,
    outcome: oneshot::Sender<Outcome>,
}

/// Why a request was not written, or may not have been written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node could not write the batch, or there is no leader.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// Another node leads, and could not write the batch or could not be reached.
    #[error(transparent)]
    Remote(#[from] cluster::client::Error),
    /// The batch was written, but a statement of this request has failed.
    #[error("{0}")]
    Sql(String),
    /// The batch was written, but an earlier one was given up.
    #[error(
        "this request is done, but earlier queued writes may be lost: check those with the sequence numbers {} to {}",
        .0.start(),
        .0.end()
    )]
    EarlierLost(RangeInclusive<i64>),
}

impl Error {
    /// Whether the batch was certainly not written.
    fn is_refusal(&self) -> bool {
        use cluster::client::Error as Remote;
        match self {
            Self::Sql(_) | Self::EarlierLost(_) => false,
            Self::Store(error) => error.is_refusal(),
            Self::Remote(error) => {
                matches!(error, Remote::NotSent(_) | Remote::Moved(_) | Remote::Refused(_) | Remote::Unauthorized)
            }
        }
    }
}

/// Whether a request was written.
pub type Outcome = Result<(), Arc<Error>>;

impl<H: Send + 'static> Queue<H> {
    /// Starts a task that writes the queued requests: to `store` if this node leads, else through `client` to the
    /// leader. The first request gets the sequence number `first`.
    pub fn start(store: Store, client: cluster::Client, options: Options, first: i64, metrics: Arc<Metrics>) -> Self {
        let (sender, receiver) = mpsc::channel(options.capacity);
        let written = Arc::new(AtomicI64::new(0));
        let runner =
            Runner { store, client, options: options.clone(), written: written.clone(), metrics: metrics.clone() };
        let runner = spawn(runner.run(receiver));
        let producer = Mutex::new(Producer { sender: Some(sender), next: first });
        Self { options, producer, written, metrics, runner: Mutex::new(Some(runner)) }
    }

    /// Adds a request to the queue, and returns its sequence number. Returns `None` if the queue is closed, or is still
    /// full after `wait_max`.
    pub async fn push(&self, mut request: Request<H>, wait_max: Duration) -> Option<i64> {
        let waiter = request.waiter.take().map(|outcome| {
            let user = request.credentials.as_ref().map(|it| it.username.clone()).unwrap_or_default();
            let client =
                losses::Client { user, address: request.author.ip(), only_waits: request.statements.is_empty() };
            Waiter { client, began: Instant::now(), statements: 0..request.statements.len(), outcome }
        });
        let sender = self.producer.lock().sender.clone()?;
        let slot = match sender.try_reserve() {
            Ok(slot) => slot,
            Err(_) => timeout(wait_max, sender.reserve()).await.ok()?.ok()?,
        };
        let mut producer = self.producer.lock();
        let sequence_number = producer.next;
        producer.next += 1;
        self.metrics.queue.objects_rx.increment();
        slot.send(Queued { request, waiter, sequence_number });
        Some(sequence_number)
    }

    /// Returns the sequence number of the last request that was written, or 0.
    pub fn written(&self) -> i64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Closes the queue for new requests, and waits up to [`DRAIN_TIMEOUT`] for the queued requests to be written.
    pub async fn close(&self) {
        self.producer.lock().sender = None;
        let runner = self.runner.lock().take();
        if let Some(runner) = runner
            && timeout(DRAIN_TIMEOUT, runner).await.is_err()
        {
            tracing::warn!(
                "the node is stopping, and not all queued writes were written within {DRAIN_TIMEOUT:?}: the rest may be lost"
            );
        }
    }
}

/// Requests that are written together.
struct Batch<H> {
    statements: Statements,
    /// Whether its only request is a transaction of its own.
    is_transaction: bool,
    credentials: Option<Credentials>,
    /// The author's address is empty if the requests come from several addresses.
    author: Author,
    waiters: Vec<Waiter>,
    requests: usize,
    last: i64,
    _held: Vec<H>,
}

impl<H> Batch<H> {
    fn new(first: Queued<H>) -> Self {
        let Queued { request, waiter, sequence_number: last } = first;
        let Request { statements, is_transaction, credentials, author, held, .. } = request;
        let waiters = waiter.into_iter().collect();
        Self { statements, is_transaction, credentials, author, waiters, requests: 1, last, _held: vec![held] }
    }

    fn add(&mut self, Queued { request, waiter, sequence_number }: Queued<H>) {
        assert_eq!(sequence_number, self.last + 1, "a queued write was lost or overtaken");
        let start = self.statements.len();
        self.statements.append(request.statements);
        if request.author.address != self.author.address {
            self.author.address.clear();
        }
        self.waiters.extend(waiter.map(|waiter| Waiter { statements: start..self.statements.len(), ..waiter }));
        self.requests += 1;
        self.last = sequence_number;
        self._held.push(request.held);
    }

    /// Tells the clients that wait how the batch has ended.
    fn answer(mut self, outcome: &Result<Vec<SqlFailure>, Arc<Error>>, losses: &mut Losses) {
        self.waiters.retain(|waiter| !waiter.outcome.is_closed());
        // A write whose own request gets the error needn't fail any later wait.
        if outcome.is_err() && self.waiters.len() < self.requests {
            losses.add(self.last + 1 - self.requests as i64..=self.last);
        }
        for waiter in self.waiters {
            let outcome = outcome.as_ref().map_err(Arc::clone).and_then(|failures| {
                failures::of_request(failures, &waiter.statements).map_or(Ok(()), |text| Err(Error::Sql(text).into()))
            });
            let lost = losses.unknown_to(&waiter.client, waiter.began).filter(|_| outcome.is_ok());
            // The error of a write says nothing about earlier writes.
            let is_told = lost.is_some() || outcome.is_err() && waiter.client.only_waits;
            let answer = lost.map_or(outcome, |numbers| Err(Arc::new(Error::EarlierLost(numbers))));
            if waiter.outcome.send(answer).is_ok() && is_told {
                losses.note_told(waiter.client);
            }
        }
    }

    /// Whether the batch takes no more requests. A node that `is_stopping` has only seconds left, and a slow cluster
    /// may not manage many small batches in that time. The limit on the number of requests is therefore ignored then,
    /// except if each batch is a transaction: there, the limit decides which requests commit together.
    fn is_full(&self, options: &Options, is_stopping: bool) -> bool {
        let may_be_larger = is_stopping && !options.transaction;
        self.is_transaction
            || (self.requests >= options.batch_size && !may_be_larger)
            || self.statements.size() >= BATCH_BYTES
    }
}

/// When the leader first refused the user of a batch.
#[derive(Default)]
struct UnauthorizedSince(Option<Instant>);

impl UnauthorizedSince {
    /// Whether `error` is a refusal of the user, and more than [`UNAUTHORIZED_GRACE`] has passed since the first
    /// refusal.
    fn has_expired(&mut self, error: &Error) -> bool {
        matches!(error, Error::Remote(cluster::client::Error::Unauthorized))
            && self.0.get_or_insert_with(Instant::now).elapsed() > UNAUTHORIZED_GRACE
    }
}

/// Writes one batch after the other, until the queue is closed and empty.
struct Runner {
    store: Store,
    client: cluster::Client,
    options: Options,
    written: Arc<AtomicI64>,
    metrics: Arc<Metrics>,
}

impl Runner {
    async fn run<H>(self, mut queue: mpsc::Receiver<Queued<H>>) {
        // A request that was taken from the queue, but can't share the current batch. It begins the next one.
        let mut carried_over = None;
        let mut last = None;
        let mut losses = Losses::default();
        loop {
            let first = if carried_over.is_some() { carried_over.take() } else { queue.recv().await };
            let Some(first) = first else { return };
            let follows = last.is_none_or(|last| first.sequence_number == last + 1);
            assert!(follows, "a batch of queued writes was lost or overtaken");
            let deadline = Instant::now() + self.options.timeout;
            let mut batch = Batch::new(first);
            while !batch.is_full(&self.options, queue.is_closed()) {
                // If the next request is there already, take it without starting a timer.
                let next = match queue.recv().now_or_never() {
                    Some(next) => Ok(next),
                    None => timeout_at(deadline, queue.recv()).await,
                };
                match next {
                    Ok(Some(next)) if next.request.is_transaction || next.request.credentials != batch.credentials => {
                        carried_over = Some(next);
                        break;
                    }
                    Ok(Some(next)) => batch.add(next),
                    Ok(None) => break,
                    Err(_) => {
                        self.metrics.queue.num_timeout.increment();
                        break;
                    }
                }
            }
            last = Some(batch.last);
            assert!(batch.waiters.len() <= batch.requests, "a batch has more waiting clients than requests");
            self.metrics.queue.num_flush.increment();
            self.metrics.queue.objects_tx.add(batch.requests);
            let transaction = batch.is_transaction || self.options.transaction;
            let request = Execute { statements: mem::take(&mut batch.statements), transaction };
            let outcome = self.write(request, batch.credentials.take(), &batch.author).await.map_err(Arc::new);
            if outcome.is_ok() {
                self.written.store(batch.last, Ordering::Relaxed);
            }
            batch.answer(&outcome, &mut losses);
        }
    }

    /// Writes a batch, and retries as long as each error guarantees that nothing was written, and
    /// [`Options::retries`] allows it.
    async fn write(
        &self,
        request: Execute,
        credentials: Option<Credentials>,
        author: &Author,
    ) -> Result<Vec<SqlFailure>, Error> {
        // A client can send a request without statements, to wait for the writes before it.
        if request.statements.is_empty() {
            return Ok(Vec::new());
        }
        let counters = &self.metrics.http;
        counters.queued_executions_num_stmts_tx.add(request.statements.len());
        // The last error that was logged, so that the same error isn't logged at each attempt.
        let mut last_logged = String::new();
        let mut unauthorized = UnauthorizedSince::default();
        let mut retries = 0;
        loop {
            let error = match self.send(&request, &credentials, author).await {
                Ok(failures) => {
                    counters.queued_executions_ok.increment();
                    return Ok(failures);
                }
                Err(error) => error,
            };
            counters.queued_executions_failed.increment();
            match error {
                Error::Store(store::Error::LeaderNotFound) => counters.queued_executions_no_leader.increment(),
                Error::Store(store::Error::LeadershipLost) => counters.queued_executions_leadership_lost.increment(),
                Error::Remote(cluster::client::Error::Moved(_)) => counters.queued_executions_not_leader.increment(),
                _ => counters.queued_executions_unknown_error.increment(),
            }
            if unauthorized.has_expired(&error) {
                let user = credentials.as_ref().map_or("", |credentials| &credentials.username);
                tracing::error!(
                    "queued writes are lost, because the leader doesn't let user {user:?} write: use the same -auth \
                     file on all nodes"
                );
                return Err(error);
            }
            if !error.is_refusal() {
                tracing::error!("queued writes may be lost, because it is unknown whether they were written: {error}");
                return Err(error);
            }
            if self.options.retries == Some(retries) {
                counters.queued_executions_retry_limited.increment();
                tracing::error!(
                    "queued writes are lost, because -write-queue-retry allows no further attempt: {error}"
                );
                return Err(error);
            }
            retries += 1;
            let text = error.to_string();
            if text != last_logged {
                let until = if self.options.retries.is_none() { " until it works" } else { "" };
                tracing::warn!("cannot write queued writes: {text}; trying again{until}");
                last_logged = text;
            }
            // A change of leader ends the pause, so that the new leader is tried at once.
            let _ = timeout(RETRY_INTERVAL, self.store.wait_for_role_change()).await;
        }
    }

    /// Executes a batch on this node if it leads, else sends it to the leader.
    async fn send(
        &self,
        request: &Execute,
        credentials: &Option<Credentials>,
        author: &Author,
    ) -> Result<Vec<SqlFailure>, Error> {
        let leader = match self.store.leader() {
            _ if self.store.is_leader() => None,
            Some(leader) if leader.id == self.store.id() => None,
            Some(leader) => Some(leader.node.raft_addr),
            None => return Err(store::Error::LeaderNotFound.into()),
        };
        Ok(match leader {
            None => failures::execute(&self.store.on_behalf_of(author.clone()), request.clone()).await?,
            Some(address) => {
                let moved = || self.store.members().wait_for_other_leader(&address);
                let request = request.encode_to_vec().into();
                self.client.write(&address, credentials.clone(), author.ip(), request, LEADER_TIMEOUT, moved).await?
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leader_has_some_time_to_read_the_new_users() {
        let mut unauthorized = UnauthorizedSince::default();
        let refused = cluster::client::Error::Unauthorized.into();
        // The time before the first refusal doesn't count.
        assert!(!unauthorized.has_expired(&store::Error::LeaderNotFound.into()));
        sleep(2 * UNAUTHORIZED_GRACE).await;
        assert!(!unauthorized.has_expired(&refused));
        sleep(UNAUTHORIZED_GRACE).await;
        assert!(!unauthorized.has_expired(&refused));
        sleep(RETRY_INTERVAL).await;
        assert!(unauthorized.has_expired(&refused));
        assert!(!unauthorized.has_expired(&store::Error::LeaderNotFound.into()));
    }
}
