//! POST /db/request: reads and writes in one request.

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::execute::is_transaction;
use super::params::ConsistencyLevel;
use super::query::{LINEARIZABLE_TIMEOUT, is_stale, query, read};
use super::receive::Received;
use super::slow::SlowLog;
use super::{proxy, receive, results};
use rqlite_store::request::{Classified, Requested};

pub(crate) const ROUTE: Route = Route {
    path: "/db/request",
    matches: |path, _| path.starts_with("/db/request"),
    endpoint: Endpoint::Request,
    methods: &[Method::POST],
    permissions: &[Permission::Query, Permission::Execute],
    counter: Some(|metrics| &metrics.http.requests),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Executes reads and writes",
        parameters: "pretty timings associative blob_array stored qualify_columns transaction raft_index level \
                     freshness freshness_strict db_timeout timeout redirect",
        body: Content::Statements,
        response: Content::Results,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let Received { statements, bytes, held } = receive::json(&call, body).await?;
    // At these levels, this node answers even if it doesn't lead, provided that all statements are reads.
    let may_read_here = matches!(call.params.level, ConsistencyLevel::None | ConsistencyLevel::Auto)
        && !call.store()?.awaits_database();
    if !may_read_here && let Some(response) = proxy::forward(&call, bytes.clone()).await? {
        return Ok(response);
    }
    let Classified { statements, reads_only } = call.store()?.classify(statements).await?;
    if may_read_here
        && !reads_only
        && let Some(response) = proxy::forward(&call, bytes.clone()).await?
    {
        return Ok(response);
    }
    if reads_only && call.params.level == ConsistencyLevel::None && is_stale(&call) {
        return Err(Failure::StaleRead);
    }
    if !reads_only {
        call.store()?.check_foreign_keys(&statements, is_transaction(&call, &statements))?;
    }
    call.api.metrics.http.request_stmts_rx.add(statements.len());
    let slow = SlowLog::new(&call, &statements);
    match call.writer()?.request(query(&call, statements, LINEARIZABLE_TIMEOUT), reads_only).await? {
        Requested::Reads(reads) => read(&call, reads, held, bytes, slow).await,
        Requested::Logged(executed, index) => results::executed(&call, executed, index, held, slow).await,
    }
}
