//! POST /db/request: reads and writes in one request.

use super::execute::{enclosure, is_transaction};
use super::query::{is_local, is_stale, level, query, quorum_timeout, read};
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Consistency, Execution, parameters};
use crate::requests::receive;
use crate::requests::receive::Received;
use crate::responses::results;
use crate::responses::slow::SlowLog;
use rqlite_base::sql::{self, Class, classify};
use rqlite_store::query::ConsistencyLevel;
use rqlite_store::request::{Classified, Requested};

parameters! {
    pub(crate) struct Present {
        execution: Execution,
        consistency: Consistency,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Present>, body: Body) -> Result<Response, Failure> {
    let Present { execution, consistency } = params;
    let level = level(&call, consistency.level);
    let Received { statements, bytes, held } = receive::json(&call, body).await?;
    let may_read_here = is_local(&call, level);
    let is_read = || statements.texts().flat_map(sql::statements).all(|text| classify(text) == Class::Select);
    if let Some(limit) = consistency.linearizable_timeout
        && level == ConsistencyLevel::Linearizable
        && is_read()
    {
        call.resend.limit_wait(limit.to_std());
    }
    if !may_read_here
        && let Some(response) = proxy::forward_read(&call, execution.forwarding, bytes.clone(), &is_read).await?
    {
        return Ok(response);
    }
    let Classified { statements, reads_only } = call.store()?.classify(statements).await?;
    if may_read_here
        && !reads_only
        && let Some(response) = proxy::forward(&call, execution.forwarding, bytes.clone()).await?
    {
        return Ok(response);
    }
    if reads_only && may_read_here && is_stale(&call, &consistency) {
        return Err(Failure::StaleRead);
    }
    if !reads_only {
        call.store()?.precheck(&statements, enclosure(is_transaction(&execution, &statements)))?;
    }
    call.api.metrics.http.request_stmts_rx.add(statements.len());
    let slow = SlowLog::new(&call, &statements);
    let query = query(&execution, statements, level, quorum_timeout(&consistency));
    match call.writer()?.request(query, reads_only).await? {
        Requested::Reads(reads) => read(&call, &execution, reads, held, bytes, slow).await,
        Requested::Logged(executed, index) => results::executed(&call, &execution, executed, index, held, slow).await,
    }
}
