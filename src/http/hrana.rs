//! Hrana, the protocol of libSQL's client libraries (`docs/design/transactions.md`).
//!
//! A *stream* behaves like one connection to SQLite, and spans several HTTP requests. Each response has a *baton*, a
//! string that the client sends back with its next request to continue the stream. An HTTP request is converted to
//! *tasks*, in which each statement is a *step*. The *runner* decides where each step runs:
//!
//! ```text
//! POST /v3/pipeline … ─► baton, streams ─► task ─► runner
//!   ┌────────────────────────────────────────────────┘
//!   ├─ BEGIN … COMMIT in one request ─► whole ───────► a log entry
//!   ├─ BEGIN … COMMIT step by step ───► transaction ─► an overlay
//!   ├─ CREATE TEMP … DROP ────────────► temporary ───► an overlay
//!   ├─ a pragma of the stream ────────► pragmas
//!   └─ anything else ─────────────────► autocommit ──► a reader, an entry
//! ```
//!
//! The batch of `/v3/cursor` is driven by `src/http/hrana/cursor.rs`, which streams the rows of the batch's reads, and
//! leaves all other steps to the runner.

mod autocommit;
mod baton;
mod cursor;
mod describe;
mod errors;
mod first_api;
mod messages;
mod params;
mod parse;
mod pragmas;
pub(crate) mod refusals;
mod responses;
mod rows;
mod runner;
mod state;
pub(crate) mod streams;
mod task;
mod temporary;
mod transaction;
pub(crate) mod websocket;
mod whole;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::api::{Body, Call, Failure, Params, Response};
use super::middleware::memory::Reservation;
use super::middleware::proxy;
use super::requests::params::NoParameters;
use super::requests::{body, receive};
use super::responses::{response, results};
use baton::Baton;
use messages::{Cursor, CursorHead, Error, Execute, Pipeline, PipelineResponse, Request, Single, StreamResult};
use params::StreamParams;
use responses::{RESPONSE_BYTES_MAX, RequestKey, ResponseBody, Waiters};
use rqlite_base::version::RQLITE_VERSION;
use rqlite_db::ledger::Ledger;
use rqlite_store::stream::RequestWrites;
use runner::{Outcome, Runner};
use state::Stream;
use streams::Completed;
use task::Task;

/// The strings and blobs of a request, including their copies in the log entry, take up to this many times the size of
/// the request's body. [`parse`] reserves the memory for everything else.
const MEMORY_FACTOR: usize = 3;

/// GET /v1, /v2 and /v3: tells a client that this server supports the protocol.
pub(crate) async fn version(_: Call, _: Params<NoParameters>) -> Response {
    response::empty(StatusCode::OK)
}

/// POST /v2/pipeline and /v3/pipeline: runs requests of one stream, one after the other.
pub(crate) async fn pipeline(
    call: Call,
    Params(params): Params<StreamParams>,
    body: Body,
) -> Result<Response, Failure> {
    answer(call, params, body, Form::Pipeline, |Pipeline { baton, requests }| (baton, requests.0)).await
}

/// POST /v3/cursor: runs a batch of statements. The response has a line for each row.
pub(crate) async fn cursor(call: Call, Params(params): Params<StreamParams>, body: Body) -> Result<Response, Failure> {
    answer(call, params, body, Form::Cursor, |Cursor { baton, batch }| (baton, vec![Request::Batch(batch)])).await
}

/// POST /v1/execute: runs a statement in a stream of its own.
pub(crate) async fn execute(call: Call, Params(params): Params<StreamParams>, body: Body) -> Result<Response, Failure> {
    answer(call, params, body, Form::Single, |Execute { stmt }| (None, vec![Request::Execute(stmt), Request::Close]))
        .await
}

/// POST /v1/batch: runs a batch in a stream of its own.
pub(crate) async fn batch(call: Call, Params(params): Params<StreamParams>, body: Body) -> Result<Response, Failure> {
    answer(call, params, body, Form::Single, |Cursor { batch, .. }| (None, vec![Request::Batch(batch), Request::Close]))
        .await
}

/// POST /: runs statements in a stream of their own, for clients of libSQL's first HTTP API.
pub(crate) async fn statements(
    call: Call,
    Params(params): Params<StreamParams>,
    body: Body,
) -> Result<Response, Failure> {
    answer(call, params, body, Form::FirstApi, |first_api::Translated(requests)| (None, requests)).await
}

/// GET /version: a part of that API. DBeaver's driver asks for it without credentials, so it says no more than the
/// headers of every response.
pub(crate) async fn product(_: Call, _: Params<NoParameters>) -> Response {
    response::plain(StatusCode::OK, &format!("rqlited {RQLITE_VERSION} (SQLite)"))
}

/// The form of a response.
#[derive(Clone, Copy)]
enum Form {
    Pipeline,
    /// The result of the only request, a batch, in lines.
    Cursor,
    /// The result of the first request.
    Single,
    /// The results of the first request, a batch, as [`first_api`] has them.
    FirstApi,
}

/// A request that this node answers.
struct Work {
    call: Call,
    form: Form,
    baton: Baton,
    requests: Vec<Request>,
    /// See [`Runner::mark`].
    mark: u64,
    body_bytes: usize,
    held: Reservation,
}

/// What the tasks of a request have returned.
enum Results {
    Whole(Vec<Outcome<messages::Response>>),
    Cursor(Box<cursor::Cursor>),
}

/// Answers a request, or forwards it to the leader. `split` takes the parsed body apart into the baton and the Hrana
/// requests.
async fn answer<T: DeserializeOwned>(
    call: Call,
    params: StreamParams,
    body: Body,
    form: Form,
    split: fn(T) -> (Option<String>, Vec<Request>),
) -> Result<Response, Failure> {
    let (bytes, held) = receive::collect(&call, body).await?;
    let parse = |mut held| {
        call.api.memory.grow(&mut held, MEMORY_FACTOR * bytes.len() + body::copied_bytes(&bytes))?;
        let (parsed, mut held) = parse::parse(&bytes, held)?;
        let (baton, requests) = split(parsed);
        let largest = requests.iter().map(Request::largest_statement).max().unwrap_or(0);
        receive::reserve_for_running(&call, &mut held, largest, requests.iter().flat_map(Request::texts))?;
        let baton = baton.map_or(Some(Baton::default()), |text| Baton::parse(&text));
        let baton = baton.ok_or_else(|| Failure::invalid("invalid baton"))?;
        baton.settings.busy_timeout().into_iter().for_each(|limit| call.resend.limit_wait(limit));
        Ok::<_, Failure>((baton, requests, held))
    };
    // A node that forwards the request parses it only if the leader fails to answer, to find out whether the request
    // only reads and can be retried.
    let is_read =
        || parse(call.api.memory.reservation()).is_ok_and(|(_, requests, _)| !requests.iter().any(task::may_write));
    let forwarded = match proxy::forward_read(&call, params.forwarding, bytes.clone(), &is_read).await {
        Ok(Some(response)) => return Ok(response),
        forwarded => forwarded,
    };
    // The request is parsed even if forwarding has failed, because the `busy_timeout` in its baton limits how long the
    // request may wait for a new leader.
    let (baton, requests, held) = parse(held)?;
    forwarded?;
    let may_write = requests.iter().any(task::may_write);
    let streams = &call.api.streams;
    let user = user(&call);
    let random = baton.random;
    let key = (random != 0 && may_write).then(|| RequestKey::new(random, user, &bytes));
    let mark = key.map_or(0, |key| key.mark);
    let work = Work { call: call.clone(), form, baton, requests, mark, body_bytes: bytes.len(), held };
    let (body, is_error) = match key {
        Some(key) => {
            let run = async |kept, waiters, writes: Arc<_>| Ok(work.run(kept, Some(waiters), &writes).await?.0);
            let (response, _waiter) = streams.run_once(key, user, run);
            (response.await?, false)
        }
        None => {
            let kept = streams.take(random, user).await;
            let (done, is_error) = Box::pin(work.run(kept, None, &RequestWrites::default())).await?;
            (done.body, is_error)
        }
    };
    // The reads may have detected that this node's database is damaged. If another node has become the leader since,
    // that node answers the request instead.
    if !may_write
        && call.store().is_ok_and(|store| store.damage().avoids_own_file())
        && let Some(response) = Box::pin(proxy::forward_read(&call, params.forwarding, bytes, &|| true)).await?
    {
        return Ok(response);
    }
    let mut response = response::ok(response::JSON, body.take()?);
    if is_error {
        *response.status_mut() = StatusCode::BAD_REQUEST;
    }
    results::served_by(&call, &mut response);
    Ok(response)
}

/// Returns the client's user name.
fn user(call: &Call) -> Option<&str> {
    call.credentials.as_ref().map(|credentials| credentials.username.as_str())
}

impl Work {
    /// Runs the requests on the stream that this node has `kept` in memory, or else on a stream that is rebuilt from
    /// the baton. Returns the response, and whether the whole response is an error.
    ///
    /// `waiters` is set only for a request that may keep running after its client has disconnected.
    async fn run(
        self,
        kept: Option<Stream>,
        waiters: Option<Waiters>,
        writes: &RequestWrites,
    ) -> Result<(Completed, bool), Failure> {
        let Self { call, form, baton, requests, mark, body_bytes, held } = self;
        let store = call.store()?;
        let had_transaction = baton.transaction.is_some();
        let mut stream = kept.unwrap_or_else(|| Stream::new(user(&call).map(String::from), baton, store.read_memory()));
        let had_texts = stream.has_texts();
        let is_closed = requests.iter().any(|request| matches!(request, Request::Close));
        let mut tasks = task::tasks(&mut stream, requests);
        let is_portable = !had_texts && (!had_transaction || runner::may_begin_again(&stream.baton, &tasks));
        let mut runner = Runner::new(&call, &mut stream, mark, body_bytes, writes).await?;
        runner.prepare(&tasks).await?;
        let results = match (form, &mut tasks[..]) {
            (Form::Cursor, [Task::Batch(steps)]) => {
                Results::Cursor(Box::pin(cursor::Cursor::begin(&mut runner, std::mem::take(steps))).await?.into())
            }
            _ => Results::Whole(runner.tasks(tasks).await),
        };
        let Runner { results: ledger, is_outcome_known, lacks_leader, may_have_written, .. } = runner;
        // Nothing has been written, and the baton describes the whole stream. The request can therefore be retried from
        // its start on another leader.
        if is_portable && lacks_leader && !may_have_written {
            return Err(Failure::LeaderNotFound);
        }
        let baton = (!is_closed).then(|| {
            let mut random = [0; 16];
            call.api.world.entropy.fill(&mut random);
            stream.pause(call.is_forwarded);
            // The client has disconnected, so it will never get this baton unless it sends the request again. Its
            // transaction must not keep other writes waiting for that retry.
            if waiters.is_some_and(|waiters| waiters.are_gone()) {
                stream.release_write_lock();
            }
            stream.baton.random = u128::from_le_bytes(random);
            stream.baton.from = store.log().applied_end().next;
            let text = stream.baton.to_string();
            if stream.must_be_kept() {
                call.api.streams.keep(stream);
            }
            text
        });
        let (body, is_error) = match results {
            Results::Whole(responses) => render(form, baton, responses, ledger),
            Results::Cursor(cursor) => (lines(baton, *cursor, held), false),
        };
        Ok((Completed { body, is_final: is_outcome_known || !had_transaction }, is_error))
    }
}

/// Returns the response of a cursor. `held` is the memory of its request.
fn lines(baton: Option<String>, mut cursor: cursor::Cursor, held: Reservation) -> ResponseBody {
    let mut head = serde_json::to_vec(&CursorHead { baton, base_url: None }).expect("it can be written as JSON");
    head.push(b'\n');
    match cursor.take_all() {
        Some(lines) => ResponseBody::Whole([&head[..], &lines].concat().into()),
        None => {
            let chunks = stream::iter([Ok(head.into())]).chain(cursor.into_chunks(held));
            ResponseBody::streamed(Body::from_stream(chunks))
        }
    }
}

/// Renders the response of any request except a cursor. Also returns whether the whole response is an error.
fn render(
    form: Form,
    baton: Option<String>,
    responses: Vec<Outcome<messages::Response>>,
    ledger: Ledger,
) -> (ResponseBody, bool) {
    use messages::Response::{Batch, Execute};
    let mut body = Output { bytes: Vec::new(), ledger };
    let mut responses = responses.into_iter();
    let mut is_error = false;
    match form {
        Form::Pipeline => {
            let result = |outcome: Outcome<_>| {
                outcome.map_or_else(|error| StreamResult::Error { error }, |response| StreamResult::Ok { response })
            };
            body.write(&PipelineResponse { baton, base_url: None, results: responses.map(result).collect() });
        }
        Form::Cursor => unreachable!("a cursor writes its own lines"),
        Form::FirstApi => match responses.next() {
            Some(Ok(Batch { result })) => body.write(&first_api::answers(result)),
            _ => unreachable!("the first request is a batch, which never fails as a whole"),
        },
        Form::Single => match responses.next() {
            Some(Ok(Execute { result })) => body.write(&Single { result }),
            Some(Ok(Batch { result })) => body.write(&Single { result }),
            Some(Err(error)) => {
                is_error = true;
                body.write::<Error>(&error);
            }
            _ => unreachable!("the first request is a statement or a batch"),
        },
    }
    // The memory of a large response stays reserved until the response is sent. A small response releases its
    // reservation now, because it may stay in the response cache, which has its own limit.
    let bytes = if body.bytes.len() > RESPONSE_BYTES_MAX { Bytes::from_owner(body) } else { body.bytes.into() };
    (ResponseBody::Whole(bytes), is_error)
}

/// The body of a response, and the memory of its results.
struct Output {
    bytes: Vec<u8>,
    ledger: Ledger,
}

impl Output {
    fn write<T: Serialize>(&mut self, message: &T) {
        if self.ledger.used() > RESPONSE_BYTES_MAX {
            // Allocate the exact size, because a vector that grows by doubling could take twice as much memory.
            self.bytes.reserve_exact(rows::json_length(message));
        }
        serde_json::to_writer(&mut self.bytes, message).expect("messages can be written as JSON");
    }
}

impl AsRef<[u8]> for Output {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
