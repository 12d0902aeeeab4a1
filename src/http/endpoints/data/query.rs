//! GET and POST /db/query: executes reads.

use std::time::Duration;

use bytes::Bytes;

use super::execute;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::memory::Reservation;
use crate::middleware::proxy;
use crate::requests::params::{Consistency, Execution, parameters};
use crate::requests::receive;
use crate::requests::receive::Received;
use crate::responses::results;
use crate::responses::slow::SlowLog;
use hyper::Method;
use rqlite_base::go;
use rqlite_db::command::{Statement, Statements};
use rqlite_store::freshness::Freshness;
use rqlite_store::query::{ConsistencyLevel, Query, Reads};

/// Timeout of a linearizable read in a Hrana stream, and elsewhere if the client's timeout is zero.
pub(crate) const LINEARIZABLE_TIMEOUT: Duration = Duration::from_secs(1);

parameters! {
    pub(crate) struct Present {
        /// The SQL of a GET request.
        q: Option<String>,
        execution: Execution,
        consistency: Consistency,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Present>, body: Body) -> Result<Response, Failure> {
    let Present { q, execution, consistency } = params;
    let level = level(&call, consistency.level);
    if let Some(limit) = consistency.linearizable_timeout.filter(|_| level == ConsistencyLevel::Linearizable) {
        call.resend.limit_wait(limit.to_std());
    }
    let Received { statements, bytes, held } = receive(&call, q, body).await?;
    if is_local(&call, level) {
        if is_stale(&call, &consistency) {
            return Err(Failure::StaleRead);
        }
    } else if let Some(response) = proxy::forward_read(&call, execution.forwarding, bytes.clone(), &|| true).await? {
        return Ok(response);
    }
    call.api.metrics.http.query_stmts_rx.add(statements.len());
    let slow = SlowLog::new(&call, &statements);
    let query = query(&execution, statements, level, quorum_timeout(&consistency));
    let reads = call.store()?.query(query).await?;
    read(&call, &execution, reads, held, bytes, slow).await
}

/// Returns the consistency level at which a read runs. In two cases this is `weak` instead of the level that the client
/// has asked for:
///
/// - The read was forwarded with `none` or `auto`. The forwarding node wants the leader's data, but a node that was
///   just elected or deposed may be behind what the client has already seen.
/// - The level is `auto`, and this node was removed from the cluster. Such a node gets no more writes, so it serves its
///   own data only to a client that explicitly asks for `none`.
pub(crate) fn level(call: &Call, asked: ConsistencyLevel) -> ConsistencyLevel {
    match asked {
        ConsistencyLevel::None | ConsistencyLevel::Auto if call.is_forwarded => ConsistencyLevel::Weak,
        ConsistencyLevel::Auto if call.store().is_ok_and(|store| !store.leadership().is_member()) => {
            ConsistencyLevel::Weak
        }
        _ => asked,
    }
}

/// Returns how long a linearizable read waits for a quorum.
pub(crate) fn quorum_timeout(params: &Consistency) -> Duration {
    params.linearizable_timeout.unwrap_or(go::Duration::from_secs(10)).positive().unwrap_or(LINEARIZABLE_TIMEOUT)
}

/// Sends the results of `reads`. If this node is no longer the leader, forwards the request with its body `bytes` to
/// the new leader instead.
pub(crate) async fn read(
    call: &Call,
    params: &Execution,
    reads: Reads,
    held: Reservation,
    bytes: Bytes,
    slow: Option<SlowLog>,
) -> Result<Response, Failure> {
    match results::read(call, params, reads, held, slow).await {
        Ok(response) => Ok(response),
        Err(failure @ Failure::TooBusy) => Err(failure),
        Err(failure) => proxy::forward_read(call, params.forwarding, bytes, &|| true).await?.ok_or(failure),
    }
}

/// Whether this node may answer from its own database, even if it doesn't lead.
pub(crate) fn is_local(call: &Call, level: ConsistencyLevel) -> bool {
    if call.store().is_ok_and(|store| !store.reads_own_database()) {
        return false;
    }
    match level {
        ConsistencyLevel::None => true,
        _ if call.api.standby().is_some() => true,
        ConsistencyLevel::Auto => call.store().is_ok_and(|store| store.leadership().is_read_replica()),
        ConsistencyLevel::Weak | ConsistencyLevel::Linearizable | ConsistencyLevel::Strong => false,
    }
}

/// Whether this node's database may be older than the client allows (`freshness`).
pub(crate) fn is_stale(call: &Call, params: &Consistency) -> bool {
    let freshness =
        Freshness { max_age: params.freshness.unwrap_or_default().to_std(), is_strict: params.freshness_strict };
    call.store().is_ok_and(|store| store.consistency().is_stale(freshness))
}

/// Receives the statements of a read: from the URL with GET, else from the body.
pub(crate) async fn receive(call: &Call, q: Option<String>, body: Body) -> Result<Received, Failure> {
    if call.method == Method::GET { Ok(from_url(call, q)) } else { receive::text_or_json(call, body).await }
}

/// Returns the statement in the URL. A missing `q` is an empty statement.
pub(crate) fn from_url(call: &Call, q: Option<String>) -> Received {
    let sql = q.unwrap_or_default();
    let statements = vec![Statement { sql, parameters: Vec::new() }].into();
    Received { statements, bytes: Bytes::new(), held: call.api.memory.reservation() }
}

/// Builds the query for the store from the request's parameters.
pub(crate) fn query(params: &Execution, statements: Statements, level: ConsistencyLevel, timeout: Duration) -> Query {
    let transaction = execute::is_transaction(params, &statements);
    Query { statements, level, transaction, db_timeout: params.time_limit(), linearizable_timeout: timeout }
}
