//! GET and POST /db/query: executes reads.

use std::time::Duration;

use bytes::Bytes;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::memory::Reservation;
use super::receive::Received;
use super::slow::SlowLog;
use super::{execute, params, proxy, receive, results};
use rqlite_storage::command::{Statement, Statements};
use rqlite_store::freshness::Freshness;
use rqlite_store::query::{ConsistencyLevel, Query, Reads};

/// Timeout of a linearizable read in /db/request, and in /db/query if the client's timeout is zero.
pub(crate) const LINEARIZABLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const ROUTE: Route = Route {
    path: "/db/query",
    matches: |path, _| path.starts_with("/db/query"),
    endpoint: Endpoint::Query,
    methods: &[Method::GET, Method::POST],
    permissions: &[Permission::Query],
    counter: Some(|metrics| &metrics.http.queries),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Executes reads",
        parameters: "q at pretty timings associative blob_array stored qualify_columns transaction level freshness \
                     freshness_strict linearizable_timeout db_timeout timeout redirect",
        body: Content::Statements,
        response: Content::Results,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let Received { statements, bytes, held } = receive(&call, body).await?;
    if is_local(&call) {
        if is_stale(&call) {
            return Err(Failure::StaleRead);
        }
    } else if let Some(response) = proxy::forward(&call, bytes.clone()).await? {
        return Ok(response);
    }
    call.api.metrics.http.query_stmts_rx.add(statements.len());
    let timeout = call.params.linearizable_timeout.positive().unwrap_or(LINEARIZABLE_TIMEOUT);
    let slow = SlowLog::new(&call, &statements);
    let reads = call.store()?.query(query(&call, statements, timeout)).await?;
    read(&call, reads, held, bytes, slow).await
}

/// Sends the results of `reads`. If this node is no longer the leader, it forwards `bytes`, the request's body, to the
/// new one.
pub(crate) async fn read(
    call: &Call,
    reads: Reads,
    held: Reservation,
    bytes: Bytes,
    slow: Option<SlowLog>,
) -> Result<Response, Failure> {
    match results::read(call, reads, held, slow).await {
        Ok(response) => Ok(response),
        Err(failure @ (Failure::TooBusy | Failure::Panicked)) => Err(failure),
        Err(failure) => proxy::forward(call, bytes).await?.ok_or(failure),
    }
}

/// Whether this node may answer from its own database, even if it doesn't lead.
fn is_local(call: &Call) -> bool {
    if call.store().is_ok_and(|store| store.awaits_database()) {
        return false;
    }
    match call.params.level {
        params::ConsistencyLevel::None => true,
        params::ConsistencyLevel::Auto => call.store().is_ok_and(|store| !store.leadership().is_voter()),
        params::ConsistencyLevel::Weak | params::ConsistencyLevel::Linearizable | params::ConsistencyLevel::Strong => {
            false
        }
    }
}

/// Whether this node's database may be older than the client allows (`freshness`).
pub(crate) fn is_stale(call: &Call) -> bool {
    let freshness = Freshness { max_age: call.params.freshness.to_std(), is_strict: call.params.freshness_strict };
    call.store().is_ok_and(|store| store.consistency().is_stale(freshness))
}

/// Receives the statements of a read: from the URL with GET, else from the body.
pub(crate) async fn receive(call: &Call, body: Body) -> Result<Received, Failure> {
    if call.method == Method::GET { Ok(from_url(call)) } else { receive::text_or_json(call, body).await }
}

/// Returns the statement in the URL. A missing `q` is an empty statement.
pub(crate) fn from_url(call: &Call) -> Received {
    let sql = call.params.q.clone().unwrap_or_default();
    let statements = vec![Statement { sql, parameters: Vec::new() }].into();
    Received { statements, bytes: Bytes::new(), held: call.api.memory.reservation() }
}

/// Builds the query for the store from the request's parameters.
pub(crate) fn query(call: &Call, statements: Statements, linearizable_timeout: Duration) -> Query {
    let transaction = execute::is_transaction(call, &statements);
    Query {
        statements,
        level: match call.params.level {
            params::ConsistencyLevel::None => ConsistencyLevel::None,
            params::ConsistencyLevel::Weak => ConsistencyLevel::Weak,
            params::ConsistencyLevel::Linearizable => ConsistencyLevel::Linearizable,
            params::ConsistencyLevel::Strong => ConsistencyLevel::Strong,
            params::ConsistencyLevel::Auto => ConsistencyLevel::Auto,
        },
        transaction,
        db_timeout: call.params.db_timeout.positive(),
        linearizable_timeout,
    }
}
