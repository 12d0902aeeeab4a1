//! POST /db/execute?queue: queued writes. The client gets a sequence number at once, or after the write with `wait`.

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::requests::params::{Options, Timeout, parameters};
use crate::requests::receive::Received;
use crate::requests::{body, receive};
use crate::responses::render::{Render, Trailer};
use crate::responses::response;
use rqlite_base::sql::{self, Class, classify};
use rqlite_cluster::client;
use rqlite_cluster::queue::{Error, REQUEST_BYTES_MAX, Request};
use rqlite_db::command::Statements;
use rqlite_db::value::StatementResult;
use rqlite_store::execute::check_pragmas;
use rqlite_store::precheck::Enclosure;

parameters! {
    pub(crate) struct Queued {
        /// Queues the write, and responds before it is committed.
        _queue: bool,
        /// With `queue`: responds only after the write, with its error if it has failed.
        wait: bool,
        /// Runs all statements in one transaction.
        transaction: bool,
        /// With `queue`: queues the write even if there is no leader.
        noleader: bool,
        /// Limits the wait for room in the queue, and for the write.
        timeout: Timeout,
        results: Options,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Queued>, body: Body) -> Result<Response, Failure> {
    let (sequence_number, error) = push(&call, &params, body).await?;
    let mut render = Render::new(params.results);
    // Some clients look for errors only in the results.
    error.iter().for_each(|text| render.result(&StatementResult::Error(text.as_str().into())));
    let (error, elapsed) = (error.as_deref(), call.began.elapsed());
    response::finished(render.finish(Trailer {
        error,
        keeps_results: true,
        sequence_number,
        elapsed,
        ..Trailer::default()
    }))
}

/// Queues the statements of a request, and returns their sequence number. If the client waits, also returns the
/// error of a statement that has failed.
///
/// Unlike rqlite, this refuses invalid JSON, and disallowed pragmas: a batch with such a pragma could never be written.
///
/// Source: `docs/reference/http.md`.
async fn push(call: &Call, params: &Queued, body: Body) -> Result<(i64, Option<String>), Failure> {
    let counters = &call.api.metrics.http;
    let store = call.store()?;
    if !params.noleader && !store.is_leader() && store.leader().is_none() {
        return Err(Failure::LeaderNotFound);
    }
    let Received { mut statements, held, .. } = match receive::json(call, body).await {
        // A request without statements is allowed here: the client waits for the writes that were queued before it.
        Err(Failure::Body(body::Error::NoStatements)) if params.wait => {
            Received { statements: Statements::default(), bytes: Bytes::new(), held: call.api.memory.reservation() }
        }
        received => received?,
    };
    if statements.size() > REQUEST_BYTES_MAX {
        return Err(Failure::TooLarge);
    }
    check_pragmas(&statements)?;
    counters.queued_executions_num_stmts_rx.add(statements.len());
    let limit = params.timeout.or_default();
    let queue = &call.open()?.queue;
    // Only a request with several statements gets a batch of its own: gorqlite and pyrqlite ask for a transaction in
    // every request, and would lose the batching that the queue is for.
    let is_transaction = params.transaction && has_several(&statements);
    if params.transaction && !is_transaction && has_write(&statements) {
        statements.make_atomic();
    }
    let enclosure = match (is_transaction, queue.options.transaction) {
        (true, _) => Enclosure::Own,
        (false, true) => Enclosure::Shared,
        (false, false) => Enclosure::None,
    };
    store.precheck(&statements, enclosure)?;
    let (waiter, written) = params.wait.then(oneshot::channel).unzip();
    let credentials = call.credentials.clone();
    let author = call.author(call.route.permissions);
    let request = Request { statements, is_transaction, credentials, author, waiter, held };
    let sequence_number = queue.push(request, limit).await.ok_or(Failure::TooBusy)?;
    if let Some(written) = written {
        counters.queued_executions_wait.increment();
        match timeout(limit, written).await {
            Err(_) => {
                counters.queued_executions_wait_timeout.increment();
                return Err(Failure::QueueWaitTimeout);
            }
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(error))) => {
                return Err(match &*error {
                    Error::Store(inner) => Failure::from_store(inner, error.clone()),
                    Error::Remote(client::Error::Unauthorized) => Failure::Unauthorized,
                    Error::Remote(_) => Failure::Transport(error),
                    Error::Sql(text) => return Ok((sequence_number, Some(text.clone()))),
                    Error::EarlierLost(_) => Failure::Internal(error),
                });
            }
            Ok(Err(_)) => return Err(Failure::Stopping),
        }
    }
    Ok((sequence_number, None))
}

fn has_several(request: &Statements) -> bool {
    request.texts().flat_map(sql::statements).nth(1).is_some()
}

fn has_write(request: &Statements) -> bool {
    request.texts().flat_map(sql::statements).any(|statement| matches!(classify(statement), Class::Write(..)))
}
