//! Responses with the results of statements. Rows are sent while further rows are still being read.

use std::io;
use std::time::Duration;

use futures::{Stream, stream};
use hyper::header::HeaderName;

use super::error::Failure;
use super::render::{Render, Trailer};
use super::response;
use super::slow::SlowLog;
use crate::api::{Body, Call, Response};
use crate::middleware::memory::Reservation;
use crate::requests::params::Execution;
use crate::requests::receive::RESULT_BYTES;
use rqlite_db::execute::Executed;
use rqlite_db::query::Progress;
use rqlite_db::read_memory::Refusal;
use rqlite_db::readers::Reading;
use rqlite_db::value::{RowSink, StatementResult, Value};
use rqlite_store::query::Reads;

/// The response header with the `host:port` of the node that answered.
pub(crate) const SERVED_BY: HeaderName = HeaderName::from_static("x-rqlite-served-by");

/// A chunk of a response is sent once it has this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Where the results come from, and the memory that is reserved until they are sent.
enum ResultSource {
    Reading(Reading, Reservation),
    Executed(Results, Reservation),
}

/// A response between two of its chunks.
struct Pending {
    source: ResultSource,
    render: Render,
    progress: Progress,
}

/// Results of a log entry, to be rendered row by row.
struct Results {
    results: std::vec::IntoIter<StatementResult>,
    /// Remaining rows of the result that is being rendered, and the time that its statement took.
    rows: Option<(std::vec::IntoIter<Vec<Value>>, Duration)>,
}

/// Starts the response to reads. If this fails, nothing has been sent, so the request can still be forwarded to a new
/// leader.
pub(crate) async fn read(
    call: &Call,
    params: &Execution,
    reads: Reads,
    held: Reservation,
    slow: Option<SlowLog>,
) -> Result<Response, Failure> {
    let index = reads.index();
    let basis = reads.basis;
    let render = Render::with_slow_log(params.results, slow).with_memory(reads.reading.memory.clone());
    let first = ResultSource::Reading(reads.reading, held).next(render).await;
    if first.render.refusal() == Some(Refusal::Busy) {
        return Err(Failure::TooBusy);
    }
    // The lease has to be confirmed only once, because rows that are read later can't show an older state of the
    // database.
    call.store()?.confirm_lease(basis).await?;
    respond(call, params, first, index)
}

/// Builds the response, beginning with its first chunk. It shows `raft_index` only if the client asked for that.
fn respond(call: &Call, params: &Execution, first: Pending, raft_index: Option<u64>) -> Result<Response, Failure> {
    let raft_index = raft_index.filter(|_| params.raft_index).unwrap_or(0);
    let began = params.results.timings.then_some(call.began);
    let trailer = move || Trailer {
        elapsed: began.map_or(Duration::ZERO, |began| began.elapsed()),
        raft_index,
        ..Trailer::default()
    };
    let mut response = if first.is_over() {
        response::finished(first.render.finish(trailer()))?
    } else {
        response::ok(response::JSON, Body::from_stream(remaining_chunks(first, trailer)))
    };
    served_by(call, &mut response);
    Ok(response)
}

/// Starts the response to a request that was executed as the log entry at `index`.
pub(crate) async fn executed(
    call: &Call,
    params: &Execution,
    executed: Executed,
    index: u64,
    held: Reservation,
    slow: Option<SlowLog>,
) -> Result<Response, Failure> {
    // Release the memory of the statements. The memory of the results is reserved below.
    drop(held);
    if let Some(error) = executed.error {
        let raft_index = if params.raft_index { index } else { 0 };
        let trailer =
            Trailer { error: Some(&error.message), elapsed: call.began.elapsed(), raft_index, ..Trailer::default() };
        return response::finished(Render::new(params.results).finish(trailer));
    }
    let allocated = call.api.memory.reserve_allocated(executed.rows_bytes + executed.results.len() * RESULT_BYTES);
    let results = Results { results: executed.results.into_iter(), rows: None };
    let first = ResultSource::Executed(results, allocated).next(Render::with_slow_log(params.results, slow)).await;
    respond(call, params, first, Some(index))
}

/// Adds the header that names the node that answered.
pub(crate) fn served_by(call: &Call, response: &mut Response) {
    if let Some(address) = &call.api.served_by {
        response.headers_mut().insert(SERVED_BY, address.clone());
    }
}

/// Sends the response chunk by chunk. After an error the connection is closed, so that the client doesn't mistake the
/// truncated response for a complete one.
fn remaining_chunks(
    first: Pending,
    trailer: impl Fn() -> Trailer<'static> + Send + 'static,
) -> impl Stream<Item = io::Result<bytes::Bytes>> {
    stream::unfold(Some(first), move |state| {
        let end = trailer();
        async move {
            let mut pending = state?;
            if pending.is_over() {
                let last = pending
                    .render
                    .finish(end)
                    .map_err(|_| io::Error::other("the response failed after a part of it was sent"));
                return Some((last, None));
            }
            let chunk = pending.render.take();
            let next = pending.source.next(pending.render).await;
            Some((Ok(chunk), Some(next)))
        }
    })
}

impl Pending {
    fn is_over(&self) -> bool {
        self.progress == Progress::Finished || self.render.is_broken()
    }
}

impl ResultSource {
    /// Renders results until there is enough for a chunk, or nothing is left.
    async fn next(self, mut render: Render) -> Pending {
        match self {
            ResultSource::Reading(reading, held) => {
                let (render, progress) = reading.next(render, CHUNK_BYTES).await;
                Pending { source: ResultSource::Reading(reading, held), render, progress }
            }
            ResultSource::Executed(mut results, held) => {
                let progress = results.advance(&mut render);
                Pending { source: ResultSource::Executed(results, held), render, progress }
            }
        }
    }
}

impl Results {
    fn advance(&mut self, render: &mut Render) -> Progress {
        while render.buffered() < CHUNK_BYTES {
            if let Some((rows, elapsed)) = &mut self.rows {
                let written = match rows.next() {
                    Some(row) => render.row(&row.iter().map(Value::borrow).collect::<Vec<_>>()),
                    None => {
                        render.end(*elapsed);
                        self.rows = None;
                        continue;
                    }
                };
                if let Err(text) = written {
                    render.error(&text);
                    self.rows = None;
                }
                continue;
            }
            match self.results.next() {
                None => return Progress::Finished,
                Some(StatementResult::Rows { columns, rows, elapsed, is_read }) => {
                    render.open(&columns, is_read);
                    self.rows = Some((rows.into_iter(), elapsed));
                }
                Some(other) => render.result(&other),
            }
        }
        Progress::Paused
    }
}
