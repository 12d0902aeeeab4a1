//! Serves one WebSocket: checks the client's `hello`, keeps the client's stored SQL texts, and passes each request to
//! its stream.
//!
//! The session never waits for a stream. Otherwise a stream that waits for the write lock could block the requests of
//! the stream that holds the lock.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::HeaderValue;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::messages::{self, ClientMessage, Kind, MessageKind, Request};
use super::pipeline::{self, Held, Pipeline, Token};
use super::socket::{self, End, Reader, Writer};
use super::stream::{Action, Job, Prepared, Stream};
use super::{Accepted, Endpoints};
use crate::api::{Call, Permission};
use crate::hrana::messages::Error;
use crate::hrana::rows::json_length;
use crate::middleware::checks::credentials;
use crate::middleware::memory::Reservation;
use crate::requests::body::{copied_bytes, paired_surrogates};
use crate::server::connections::{Busy, Idle, MonitoredStream};
use rqlite_auth::Denied;
use rqlite_base::world::panics::contain;
use rqlite_base::world::spawn;

/// Maximum number of requests in flight. At the limit, the session stops reading messages.
const REQUESTS_MAX: usize = 1024;

/// How often the client is pinged while the session isn't reading messages. During that time, only a failed write to
/// the socket can reveal that the client has disconnected.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of open streams.
const STREAMS_MAX: usize = 256;

/// Memory that a stream takes, with its task.
const STREAM_BYTES: usize = 8 << 10;

/// Memory that a stored text or a waiting request takes beside its bytes.
const OVERHEAD_BYTES: usize = 256;

/// A parsed message takes up to this many times its size.
const PARSED_FACTOR: usize = 8;

/// Smaller messages are parsed without a reservation, so that a client can end its transaction when memory is short.
const SMALL_BYTES: usize = 32 << 10;

struct Session {
    /// The HTTP request that has opened the WebSocket.
    call: Call,
    endpoints: Endpoints,
    idle: Idle,
    writer: Arc<Writer>,
    /// `None` before the first `hello`.
    token: Option<Token>,
    streams: BTreeMap<i32, OpenStream>,
    /// Stored SQL texts, as JSON strings.
    texts: BTreeMap<i32, Held<Box<RawValue>>>,
    /// Tells the tasks of the streams that the WebSocket has ended. The value that is sent says whether the client
    /// still waits for responses. Each task keeps a receiver until it finishes, so the session can wait for all tasks.
    ended: watch::Sender<bool>,
}

struct OpenStream {
    jobs: mpsc::UnboundedSender<Job>,
    cursor_id: Option<i32>,
    _memory: Reservation,
}

/// Whether the session or a stream answers a request.
enum Dispatch {
    /// The session has handled the request itself, with this result.
    Done(Result<(), Error>),
    Stream(mpsc::UnboundedSender<Job>, Action),
}

/// Serves a WebSocket until it ends or `stopping` changes, and then until its streams are closed.
pub(crate) async fn serve(
    Accepted(call): Accepted,
    stream: MonitoredStream,
    endpoints: Endpoints,
    idle: Idle,
    stopping: &mut watch::Receiver<()>,
) {
    let (mut reader, writer) = socket::open(stream, &call.api).await;
    let writer = Arc::new(writer);
    let ended = watch::Sender::new(false);
    let mut session = Session {
        call,
        endpoints,
        idle,
        writer: writer.clone(),
        token: None,
        streams: BTreeMap::new(),
        texts: BTreeMap::new(),
        ended: ended.clone(),
    };
    let end = tokio::select! {
        biased;
        _ = stopping.changed() => End::Close(CloseCode::Away, "the node is stopping".into()),
        () = writer.failed() => End::Gone,
        Err(end) = session.receive(&mut reader) => end,
    };
    // As over HTTP, a node that stops answers the requests that are running.
    let client_waits = matches!(end, End::Close(CloseCode::Away, _));
    ended.send_replace(client_waits);
    drop(session);
    if client_waits {
        ended.closed().await;
    }
    socket::close(reader, &writer, end).await;
    ended.closed().await;
}

impl Session {
    async fn receive(&mut self, reader: &mut Reader) -> Result<Infallible, End> {
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        loop {
            let permit = loop {
                match timeout(PING_INTERVAL, permits.clone().acquire_owned()).await {
                    Ok(permit) => break permit.expect("the semaphore is never closed"),
                    Err(_) => self.writer.ping().await,
                }
            };
            let Some(text) = reader.next().await? else { continue };
            let busy = self.idle.busy().ok_or(End::Gone)?;
            let parsed_bytes =
                if text.len() > SMALL_BYTES { parsed_bytes(&text) + copied_bytes(text.as_bytes()) } else { 0 };
            let memory = self.call.api.memory.reserve(parsed_bytes);
            let _memory = memory.map_err(|why| End::Close(CloseCode::Again, why.to_string()))?;
            let text = paired_surrogates(&text);
            let message = contain(|| serde_json::from_str::<ClientMessage>(&text))
                .map_err(|_| End::Close(CloseCode::Error, "internal error".into()))?
                .map_err(|error| End::violation(format!("invalid message: {error}")))?;
            match message.kind {
                MessageKind::Hello => {
                    self.hello(message.jwt).await?;
                    reader.allow_large_messages();
                }
                MessageKind::Request => self.request(message, permit, busy).await?,
            }
        }
    }

    /// Checks the token of a `hello`. The token is checked again with each request, since a user may lose a permission.
    async fn hello(&mut self, jwt: Option<String>) -> Result<(), End> {
        let token = jwt.and_then(|jwt| HeaderValue::try_from(format!("Bearer {jwt}")).ok());
        let given = token.as_ref().and_then(credentials);
        let checked = self.call.api.auth.check_from(self.call.from, given.as_ref(), &[Permission::Query]).await;
        let (error, code, reason) = match checked {
            Ok(()) => {
                self.token = Some(token);
                self.writer.send(messages::hello_ok()).await;
                return Ok(());
            }
            Err(Denied::Busy) => (pipeline::busy("too busy"), CloseCode::Again, "too busy"),
            Err(denied) => {
                if let Denied::Throttled(wait) = denied {
                    self.idle.during(sleep(wait)).await;
                }
                (pipeline::unauthorized(), CloseCode::Policy, "not authorized")
            }
        };
        self.writer.send(messages::hello_error(&error)).await;
        Err(End::Close(code, reason.into()))
    }

    async fn request(
        &mut self,
        message: ClientMessage<'_>,
        permit: OwnedSemaphorePermit,
        busy: Busy,
    ) -> Result<(), End> {
        let token = self.token.clone().ok_or_else(|| End::violation("the first message must be a hello"))?;
        let request_id = required(message.request_id, "request_id")?;
        let request = required(message.request, "request")?;
        let kind = request.kind;
        match self.dispatch(request)? {
            Dispatch::Done(Ok(())) => self.writer.send(messages::done(request_id, kind)).await,
            Dispatch::Done(Err(error)) => self.writer.send(messages::error(request_id, &error)).await,
            Dispatch::Stream(jobs, action) => {
                jobs.send(Job { request_id, action, token, _permit: permit, _busy: busy }).map_err(|_| End::Gone)?;
            }
        }
        Ok(())
    }

    /// Handles a request in the session, or returns the stream that has to handle it. An unknown id of a stream or
    /// cursor is an ordinary error, not a protocol violation that closes the WebSocket, because the id may belong to a
    /// stream or cursor that could not be opened.
    fn dispatch(&mut self, request: Request<'_>) -> Result<Dispatch, End> {
        let stream_id = required(request.stream_id, "stream_id");
        let cursor_id = required(request.cursor_id, "cursor_id");
        Ok(match request.kind {
            Kind::OpenStream => self.open_stream(stream_id?)?,
            Kind::CloseStream => match self.streams.remove(&stream_id?) {
                Some(stream) => Dispatch::Stream(stream.jobs, Action::Close),
                None => Dispatch::Done(Ok(())),
            },
            Kind::Execute | Kind::Batch | Kind::Sequence | Kind::Describe | Kind::GetAutocommit => {
                match self.streams.get(&stream_id?) {
                    Some(stream) => Dispatch::Stream(stream.jobs.clone(), Action::Run(self.prepare(request))),
                    None => no_stream(),
                }
            }
            Kind::OpenCursor => self.open_cursor(stream_id?, cursor_id?, request)?,
            Kind::FetchCursor => {
                let max_count = required(request.max_count, "max_count")?;
                match self.stream_of(cursor_id?) {
                    Some(stream) => Dispatch::Stream(stream.jobs.clone(), Action::FetchCursor { max_count }),
                    None => Dispatch::Done(Err(Error::new("CURSOR_CLOSED", "the cursor is not open"))),
                }
            }
            Kind::CloseCursor => match self.stream_of(cursor_id?) {
                Some(stream) => {
                    stream.cursor_id = None;
                    Dispatch::Stream(stream.jobs.clone(), Action::CloseCursor)
                }
                None => Dispatch::Done(Ok(())),
            },
            Kind::StoreSql => {
                let sql = required(request.sql.filter(|sql| sql.get().starts_with('"')), "sql")?;
                self.store_sql(required(request.sql_id, "sql_id")?, sql)?
            }
            Kind::CloseSql => {
                self.texts.remove(&required(request.sql_id, "sql_id")?);
                Dispatch::Done(Ok(()))
            }
        })
    }

    fn open_stream(&mut self, id: i32) -> Result<Dispatch, End> {
        if self.streams.contains_key(&id) {
            return Err(End::violation(format!("stream_id {id} is in use")));
        }
        if self.streams.len() >= STREAMS_MAX {
            let why = format!("a WebSocket may have {STREAMS_MAX} open streams");
            return Ok(Dispatch::Done(Err(Error::new("TOO_MANY_STREAMS", why))));
        }
        Ok(Dispatch::Done(self.reserve(STREAM_BYTES).map(|memory| {
            let (jobs, received) = mpsc::unbounded_channel();
            let pipeline = Pipeline::new(self.call.api.clone(), self.endpoints.clone());
            spawn(
                Stream::new(pipeline, self.writer.clone(), self.idle.clone()).serve(received, self.ended.subscribe()),
            );
            self.streams.insert(id, OpenStream { jobs, cursor_id: None, _memory: memory });
        })))
    }

    fn open_cursor(&mut self, stream_id: i32, cursor_id: i32, request: Request<'_>) -> Result<Dispatch, End> {
        if self.stream_of(cursor_id).is_some() {
            return Err(End::violation(format!("cursor_id {cursor_id} is in use")));
        }
        let batch = self.prepare(request);
        let Some(stream) = self.streams.get_mut(&stream_id) else { return Ok(no_stream()) };
        if stream.cursor_id.is_some() {
            return Ok(Dispatch::Done(Err(Error::new("CURSOR_OPEN", "the stream has an open cursor already"))));
        }
        stream.cursor_id = Some(cursor_id);
        Ok(Dispatch::Stream(stream.jobs.clone(), Action::OpenCursor(batch)))
    }

    fn stream_of(&mut self, cursor_id: i32) -> Option<&mut OpenStream> {
        self.streams.values_mut().find(|stream| stream.cursor_id == Some(cursor_id))
    }

    fn store_sql(&mut self, id: i32, sql: &RawValue) -> Result<Dispatch, End> {
        if self.texts.contains_key(&id) {
            return Err(End::violation(format!("sql_id {id} is in use")));
        }
        Ok(Dispatch::Done(self.reserve(sql.get().len() + OVERHEAD_BYTES).map(|memory| {
            self.texts.insert(id, Held { value: sql.to_owned(), memory });
        })))
    }

    /// Serializes a request, or the batch of a cursor, with the stored SQL texts in place of their ids. The texts are
    /// inserted now, because the client may close them before the request runs.
    fn prepare<'a>(&'a self, mut request: Request<'a>) -> Prepared {
        request.resolve(|id| self.texts.get(&id).map(|text| &*text.value))?;
        if request.kind == Kind::OpenCursor { self.write(&request.batch) } else { self.write(&request) }
    }

    fn write(&self, value: &impl Serialize) -> Prepared {
        let memory = self.reserve(json_length(value) + OVERHEAD_BYTES)?;
        Ok(Held { value: serde_json::to_string(value).expect("a request can be written as JSON"), memory })
    }

    fn reserve(&self, bytes: usize) -> Result<Reservation, Error> {
        self.call.api.memory.reserve(bytes).map_err(|failure| pipeline::no_memory(&failure))
    }
}

/// Returns an upper bound for the memory of a parsed message. Only the steps of a message allocate memory, and each
/// step has at least two JSON objects, so the number of `{` bounds the number of steps.
fn parsed_bytes(text: &str) -> usize {
    let objects = memchr::memchr_iter(b'{', text.as_bytes()).count();
    (objects * OVERHEAD_BYTES / 2).min(PARSED_FACTOR * text.len())
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, End> {
    field.ok_or_else(|| End::violation(format!("the message needs the field {name}")))
}

fn no_stream() -> Dispatch {
    Dispatch::Done(Err(Error::new("STREAM_CLOSED", "the stream is not open")))
}
