//! Hrana over HTTP: the protocol of libSQL's client libraries. It offers transactions in which a client decides what to do next by what
//! it has read (`docs/design/transactions.md`).
//!
//! ```text
//! POST /v3/pipeline, /v3/cursor ─► streams (baton) ─► stream ─┬─ BEGIN … COMMIT ─► store/transaction
//!                                                             └─ anything else ──► store/request
//! ```

mod commits;
mod errors;
mod messages;
mod rows;
mod state;
mod stream;
pub(crate) mod streams;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::api::{Body, Call, Endpoint, Failure, Method, Permission, Response, Route};
use super::memory::Reservation;
use super::{proxy, receive, response, results};
use messages::{Answers, Cursor, Head, Pipeline, Request, Work};
use rqlite_base::panics::contain;
use state::Stream;
use stream::user;
use streams::{Done, Taken};

pub(crate) const VERSION: Route = Route {
    path: "/v3",
    matches: |path, _| path == "/v2" || path == "/v3",
    endpoint: Endpoint::Status,
    methods: &[Method::GET],
    permissions: &[],
    counter: None,
    run: |_, _| Box::pin(version()),
    about: None,
};

/// GET /v2 and /v3: tells a client that this server knows the protocol.
pub(crate) async fn version() -> Result<Response, Failure> {
    Ok(response::bare(StatusCode::OK))
}

pub(crate) const ROUTE: Route = Route {
    path: "/v3/pipeline",
    matches: |path, _| path == "/v2/pipeline" || path == "/v3/pipeline",
    endpoint: Endpoint::Stream,
    methods: &[Method::POST],
    permissions: &[Permission::Query],
    counter: Some(|metrics| &metrics.http.requests),
    run: |call, body| Box::pin(handle(call, body)),
    about: None,
};

/// POST /v2/pipeline and /v3/pipeline: runs requests of one stream, one after the other.
pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    match receive(&call, body).await? {
        Received::Here(Pipeline { baton, requests }, sent) => answer(call, baton, Work::Requests(requests), sent).await,
        Received::Elsewhere(response) => Ok(response),
    }
}

pub(crate) const CURSOR: Route = Route {
    path: "/v3/cursor",
    matches: |path, _| path == "/v3/cursor",
    endpoint: Endpoint::Stream,
    methods: &[Method::POST],
    permissions: &[Permission::Query],
    counter: Some(|metrics| &metrics.http.requests),
    run: |call, body| Box::pin(cursor(call, body)),
    about: None,
};

/// POST /v3/cursor: runs a batch of statements. The response has a line for each row.
pub(crate) async fn cursor(call: Call, body: Body) -> Result<Response, Failure> {
    match receive(&call, body).await? {
        Received::Here(Cursor { baton, batch }, sent) => answer(call, baton, Work::Cursor(batch), sent).await,
        Received::Elsewhere(response) => Ok(response),
    }
}

/// A request for this node, or the response of the leader.
enum Received<T> {
    Here(T, Sent),
    Elsewhere(Response),
}

/// A request as the client sent it, and the memory that it takes.
struct Sent {
    bytes: Bytes,
    _held: Reservation,
}

async fn receive<T: DeserializeOwned>(call: &Call, body: Body) -> Result<Received<T>, Failure> {
    let (bytes, mut held) = receive::collect(call, body).await?;
    if let Some(response) = proxy::forward(call, bytes.clone()).await? {
        return Ok(Received::Elsewhere(response));
    }
    // Parsed, the statements take about as much again.
    call.api.memory.grow(&mut held, 3 * bytes.len())?;
    let parsed = contain(|| serde_json::from_slice(&bytes))?;
    let parsed = parsed.map_err(|error| Failure::InvalidJson(error.to_string()))?;
    Ok(Received::Here(parsed, Sent { bytes, _held: held }))
}

async fn answer(call: Call, baton: Option<String>, work: Work, sent: Sent) -> Result<Response, Failure> {
    let done = match (call.api.streams.take(user(&call), baton.as_deref(), &sent.bytes), baton) {
        (Taken::Answered(answer), _) => answer.await?,
        (Taken::Behind(answer, stream), _) => {
            drop(answer.await);
            run(&call, stream, work).await?.body
        }
        (Taken::Stream(stream), Some(baton)) if stream.may_commit(&work) => {
            let (caller, bytes) = (call.clone(), sent.bytes.clone());
            let run = async move {
                let _sent = sent;
                run(&caller, stream, work).await
            };
            call.api.streams.commit(user(&call), baton, &bytes, run).await?
        }
        (Taken::Stream(stream), _) => run(&call, stream, work).await?.body,
    };
    let mut response = response::ok(response::JSON, done);
    results::served_by(&call, &mut response);
    Ok(response)
}

/// Does the work.
async fn run(call: &Call, mut stream: Stream, work: Work) -> Result<Done, Failure> {
    let streams = &call.api.streams;
    stream.find_out(call, &work).await?;
    stream.is_certain = true;
    let (body, is_certain) = match work {
        Work::Requests(requests) => {
            let (mut results, mut is_closed) = (Vec::with_capacity(requests.len()), false);
            for request in requests {
                is_closed |= matches!(request, Request::Close);
                results.push(stream.answer(call, request).await);
            }
            let (_memory, is_certain) = (std::mem::take(&mut stream.results), stream.is_certain);
            let baton = if is_closed { None } else { Some(streams.keep(&call.api.world, stream)) };
            let answers = Answers { baton, base_url: None, results };
            (contain(|| write(&answers))??, is_certain)
        }
        Work::Cursor(batch) => {
            let result = stream.batch(call, batch).await;
            let (_memory, is_certain) = (std::mem::take(&mut stream.results), stream.is_certain);
            let head = Head { baton: Some(streams.keep(&call.api.world, stream)), base_url: None };
            let lines = || {
                let mut lines = write(&head)?;
                for entry in result.entries() {
                    lines.push(b'\n');
                    lines.extend(write(&entry)?);
                }
                lines.push(b'\n');
                Ok::<_, Failure>(lines)
            };
            (contain(lines)??, is_certain)
        }
    };
    Ok(Done { body: body.into(), is_certain })
}

fn write(message: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(message).map_err(|error| Failure::Internal(error.to_string()))
}
