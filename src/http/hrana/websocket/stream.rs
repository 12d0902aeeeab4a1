//! The task of one stream. It runs the stream's requests in order, and closes the stream when its WebSocket ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{sleep, timeout};

use super::cursor::Cursor;
use super::messages::{self, Kind};
use super::pipeline::{Held, Pipeline, Token};
use super::socket::Writer;
use crate::hrana::messages::Error;
use crate::server::connections::{Busy, Idle};

/// How long an idle transaction protects its connection from eviction. After that, the leader drops it anyway. A cursor
/// that isn't fetched for this long is closed, because it may hold one of the node's readers.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// How long a request may keep running after its client has disconnected. It is better to let a short request finish,
/// because only its response has the baton with which the stream can be closed. A longer request is cancelled, which
/// ends its transaction too.
const ABANDONED_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a request may go on when the node stops, and how long closing a stream may take.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// The open cursor, or the error that has ended it.
    cursor: Option<Result<Cursor, Error>>,
    /// Keeps the connection from being evicted while a transaction is open.
    in_transaction: Option<Busy>,
}

impl Stream {
    pub(super) fn new(pipeline: Pipeline, writer: Arc<Writer>, idle: Idle) -> Self {
        Self { pipeline, writer, idle, cursor: None, in_transaction: None }
    }

    /// Runs `jobs` until their channel is closed, or until `ended` changes. Jobs that haven't begun by then never run.
    /// The new value of `ended` says whether the client still waits for responses.
    pub(super) async fn serve(mut self, mut jobs: mpsc::UnboundedReceiver<Job>, mut ended: watch::Receiver<bool>) {
        let mut overdue = ended.clone();
        let working = async {
            loop {
                let job = tokio::select! {
                    biased;
                    _ = ended.changed() => break,
                    job = timeout(IDLE_MAX, jobs.recv()) => job,
                };
                match job {
                    Ok(Some(job)) => self.answer(job).await,
                    Ok(None) => break,
                    Err(_) => self.expire(),
                }
            }
        };
        let time_is_up = async {
            let _ = overdue.changed().await;
            let client_waits = *overdue.borrow();
            sleep(if client_waits { FINISH_TIMEOUT } else { ABANDONED_TIMEOUT }).await;
        };
        tokio::select! {
            biased;
            () = working => {}
            () = time_is_up => {}
        }
        drop(jobs);
        self.cursor = None;
        let _busy = self.idle.busy();
        let _ = timeout(FINISH_TIMEOUT, self.pipeline.close()).await;
    }

    /// Releases what a stream holds after it has been idle for [`IDLE_MAX`]: its cursor, and its connection's
    /// protection from eviction.
    fn expire(&mut self) {
        self.in_transaction = None;
        if let Some(cursor @ Ok(_)) = &mut self.cursor {
            *cursor =
                Err(Error::new("CURSOR_CLOSED", "the cursor was closed, because it wasn't fetched for five minutes"));
        }
    }

    /// Runs a job, and waits until its response is sent. If the client doesn't read, at most one response is therefore
    /// buffered for each stream.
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
                Some(Ok(cursor)) => match cursor.fetch(max_count).await {
                    Ok(entries) => Ok(messages::ok(request_id, entries)),
                    Err(why) => {
                        let error =
                            Error::new("SQLITE_IOERR", format!("the rest of the cursor's entries is lost: {why}"));
                        self.cursor = Some(Err(error.clone()));
                        Err(error)
                    }
                },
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
