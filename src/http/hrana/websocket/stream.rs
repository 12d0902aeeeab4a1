//! The task of one stream. It runs the stream's requests in order, and closes the stream when its WebSocket ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::messages::{self, Kind};
use super::pipeline::{Held, Pipeline, Token};
use super::socket::Writer;
use crate::connections::{Busy, Idle};
use crate::hrana::messages::Error;

/// How long an idle transaction protects its connection from eviction. After that, the leader drops it anyway.
const TRANSACTION_IDLE_MAX: Duration = Duration::from_secs(300);

/// How long a request may go on after its WebSocket has ended. Only its response has the baton that closes the stream.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// A cursor returns no further entry once a response has this size.
const FETCH_BYTES: usize = 256 << 10;

/// A request that has not been answered yet.
pub(super) struct Job {
    pub request_id: i32,
    pub action: Action,
    pub token: Token,
    pub _permit: OwnedSemaphorePermit,
    pub _busy: Busy,
}

/// The JSON of a request or of a batch, or why it can't run.
pub(super) type Prepared = Result<Held<String>, Error>;

pub(super) enum Action {
    Run(Prepared),
    OpenCursor(Prepared),
    FetchCursor { max_count: u32 },
    CloseCursor,
    Close,
}

pub(super) struct Stream {
    pipeline: Pipeline,
    writer: Arc<Writer>,
    idle: Idle,
    /// The lines that the client hasn't fetched yet, or why the cursor could not be opened.
    cursor: Option<Result<Held<Bytes>, Error>>,
    /// Keeps the connection from being evicted while a transaction is open.
    in_transaction: Option<Busy>,
}

impl Stream {
    pub(super) fn new(pipeline: Pipeline, writer: Arc<Writer>, idle: Idle) -> Self {
        Self { pipeline, writer, idle, cursor: None, in_transaction: None }
    }

    /// Runs `jobs` until there can be no more, or until `ended` changes. Jobs that haven't begun by then never run.
    pub(super) async fn serve(mut self, mut jobs: mpsc::UnboundedReceiver<Job>, mut ended: watch::Receiver<()>) {
        let mut overdue = ended.clone();
        let working = async {
            loop {
                let job = tokio::select! {
                    biased;
                    _ = ended.changed() => break,
                    job = timeout(TRANSACTION_IDLE_MAX, jobs.recv()) => job,
                };
                match job {
                    Ok(Some(job)) => self.answer(job).await,
                    Ok(None) => break,
                    Err(_) => self.in_transaction = None,
                }
            }
        };
        tokio::select! {
            biased;
            () = working => {}
            () = async { let _ = overdue.changed().await; sleep(FINISH_TIMEOUT).await } => {}
        }
        drop(jobs);
        let _busy = self.idle.busy();
        let _ = timeout(FINISH_TIMEOUT, self.pipeline.close()).await;
    }

    /// Runs a job and sends its response. So a client that doesn't read has at most one response waiting for each stream.
    async fn answer(&mut self, job: Job) {
        let Job { request_id, action, token, _permit, _busy } = job;
        let mut _memory = None;
        let message = match action {
            Action::Run(Ok(Held { value, memory: _request })) => {
                self.pipeline.run(request_id, value, token).await.map(|message| {
                    _memory = Some(message.memory);
                    message.value
                })
            }
            Action::Run(Err(error)) => Err(self.pipeline.refusal(error)),
            Action::OpenCursor(batch) => {
                let opened = match batch {
                    Ok(Held { value, memory: _batch }) => self.pipeline.cursor(value, token).await,
                    Err(error) => Err(self.pipeline.refusal(error)),
                };
                let opened = self.cursor.insert(opened).as_ref();
                opened.map(|_| messages::done(request_id, Kind::OpenCursor)).map_err(Error::clone)
            }
            Action::FetchCursor { max_count } => match &mut self.cursor {
                Some(Ok(lines)) => Ok(messages::ok(request_id, fetch(&mut lines.value, max_count))),
                Some(Err(error)) => Err(error.clone()),
                None => unreachable!("the session knows which cursors are open"),
            },
            Action::CloseCursor => {
                self.cursor = None;
                Ok(messages::done(request_id, Kind::CloseCursor))
            }
            Action::Close => {
                self.pipeline.close().await;
                Ok(messages::done(request_id, Kind::CloseStream))
            }
        };
        self.in_transaction = self.pipeline.has_transaction().then(|| self.idle.busy()).flatten();
        self.writer.send(message.unwrap_or_else(|error| messages::error(request_id, &error))).await;
    }
}

/// Removes up to `max_count` entries from `lines`, and returns the response with them.
fn fetch(lines: &mut Bytes, max_count: u32) -> String {
    let mut length = 0;
    for end in memchr::memchr_iter(b'\n', lines).take(max_count as usize) {
        length = end + 1;
        if length >= FETCH_BYTES {
            break;
        }
    }
    let entries = String::from_utf8_lossy(lines.split_to(length).trim_ascii_end()).replace('\n', ",");
    format!(r#"{{"type":"fetch_cursor","entries":[{entries}],"done":{}}}"#, lines.is_empty())
}
