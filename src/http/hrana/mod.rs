//! Hrana over HTTP: the protocol of libSQL's client libraries. It provides interactive transactions
//! (`docs/design/transactions.md`).
//!
//! ```text
//! POST /v3/pipeline, /v3/cursor ─► streams (baton) ─► stream ─┬─ BEGIN … COMMIT ─► store/transaction
//!                                                             └─ anything else ──► store/request
//! ```

mod commits;
mod errors;
mod messages;
mod params;
mod rows;
mod state;
mod stream;
pub(crate) mod streams;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::api::{Body, Call, Failure, Params, Response};
use super::error::cause;
use super::memory::Reservation;
use super::params::{Forwarding, NoParameters};
use super::{proxy, receive, response, results};
use messages::{Cursor, CursorHead, Pipeline, PipelineResponse, Request, Work};
use params::StreamParams;
use rqlite_base::panics::contain;
use state::Stream;
use stream::user;
use streams::{Completed, Lookup};

/// GET /v2 and /v3: tells a client that this server supports the protocol.
pub(crate) async fn version(_: Call, _: Params<NoParameters>) -> Response {
    response::empty(StatusCode::OK)
}

/// POST /v2/pipeline and /v3/pipeline: runs requests of one stream, one after the other.
pub(crate) async fn pipeline(
    call: Call,
    Params(params): Params<StreamParams>,
    body: Body,
) -> Result<Response, Failure> {
    match receive(&call, params.forwarding, body).await? {
        Received::Local(Pipeline { baton, requests }, raw) => answer(call, baton, Work::Requests(requests), raw).await,
        Received::Forwarded(response) => Ok(response),
    }
}

/// POST /v3/cursor: runs a batch of statements. The response has a line for each row.
pub(crate) async fn cursor(call: Call, Params(params): Params<StreamParams>, body: Body) -> Result<Response, Failure> {
    match receive(&call, params.forwarding, body).await? {
        Received::Local(Cursor { baton, batch }, raw) => answer(call, baton, Work::Cursor(batch), raw).await,
        Received::Forwarded(response) => Ok(response),
    }
}

/// A request for this node, or the response of the leader.
enum Received<T> {
    Local(T, RawRequest),
    Forwarded(Response),
}

/// A request as the client sent it, and the memory that it takes.
struct RawRequest {
    bytes: Bytes,
    _held: Reservation,
}

async fn receive<T: DeserializeOwned>(call: &Call, forwarding: Forwarding, body: Body) -> Result<Received<T>, Failure> {
    let (bytes, mut held) = receive::collect(call, body).await?;
    if let Some(response) = proxy::forward(call, forwarding, bytes.clone()).await? {
        return Ok(Received::Forwarded(response));
    }
    // The parsed statements take memory too.
    call.api.memory.grow(&mut held, 3 * bytes.len())?;
    let parsed = contain(|| serde_json::from_slice(&bytes))?;
    let parsed = parsed.map_err(|error| Failure::InvalidJson(cause(error)))?;
    Ok(Received::Local(parsed, RawRequest { bytes, _held: held }))
}

async fn answer(call: Call, baton: Option<String>, work: Work, raw: RawRequest) -> Result<Response, Failure> {
    let done = match (call.api.streams.take(user(&call), baton.as_deref(), &raw.bytes), baton) {
        (Lookup::Retry(answer), _) => answer.await?,
        (Lookup::Blocked(answer, stream), _) => {
            drop(answer.await);
            run(&call, stream, work).await?.body
        }
        (Lookup::Stream(stream), Some(baton)) if stream.may_commit(&work) => {
            let (caller, bytes) = (call.clone(), raw.bytes.clone());
            let run = async move {
                let _sent = raw;
                run(&caller, stream, work).await
            };
            call.api.streams.commit(user(&call), baton, &bytes, run).await?
        }
        (Lookup::Stream(stream), _) => run(&call, stream, work).await?.body,
    };
    let mut response = response::ok(response::JSON, done);
    results::served_by(&call, &mut response);
    Ok(response)
}

/// Runs `work` on the stream, and keeps the stream for its next request.
async fn run(call: &Call, mut stream: Stream, work: Work) -> Result<Completed, Failure> {
    let streams = &call.api.streams;
    stream.resolve_transaction(call, &work).await?;
    stream.is_outcome_known = true;
    let (body, is_outcome_known) = match work {
        Work::Requests(requests) => {
            let mut results = Vec::with_capacity(requests.len());
            let mut is_closed = false;
            for request in requests {
                is_closed |= matches!(request, Request::Close);
                results.push(stream.answer(call, request).await);
            }
            let _memory = std::mem::take(&mut stream.results);
            let is_outcome_known = stream.is_outcome_known;
            let baton = if is_closed { None } else { Some(streams.keep(&call.api.world, stream)) };
            let answers = PipelineResponse { baton, base_url: None, results };
            (contain(|| write(&answers))??, is_outcome_known)
        }
        Work::Cursor(batch) => {
            let result = stream.batch(call, batch).await;
            let _memory = std::mem::take(&mut stream.results);
            let is_outcome_known = stream.is_outcome_known;
            let head = CursorHead { baton: Some(streams.keep(&call.api.world, stream)), base_url: None };
            let lines = || {
                let mut lines = write(&head)?;
                for entry in result.entries() {
                    lines.push(b'\n');
                    lines.extend(write(&entry)?);
                }
                lines.push(b'\n');
                Ok::<_, Failure>(lines)
            };
            (contain(lines)??, is_outcome_known)
        }
    };
    Ok(Completed { body: body.into(), is_outcome_known })
}

fn write(message: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(message).map_err(|error| Failure::Internal(cause(error)))
}
