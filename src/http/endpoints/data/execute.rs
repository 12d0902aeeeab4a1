//! POST /db/execute: executes writes.

use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::Execution;
use crate::requests::receive;
use crate::requests::receive::Received;
use crate::responses::results;
use crate::responses::slow::SlowLog;
use rqlite_base::sql::{self, Class, classify};
use rqlite_db::command::{Execute, Statements};
use rqlite_store::precheck::Enclosure;

pub(crate) async fn handle(call: Call, Params(params): Params<Execution>, body: Body) -> Result<Response, Failure> {
    let Received { statements, bytes, held } = receive::text_or_json(&call, body).await?;
    if let Some(response) = proxy::forward(&call, params.forwarding, bytes).await? {
        return Ok(response);
    }
    call.api.metrics.http.execute_stmts_rx.add(statements.len());
    let transaction = is_transaction(&params, &statements);
    call.store()?.precheck(&statements, enclosure(transaction))?;
    let slow = SlowLog::new(&call, &statements);
    let request = Execute { statements, transaction };
    let (executed, index) = call.writer()?.execute(request, params.time_limit()).await?;
    results::executed(&call, &params, executed, index, held, slow).await
}

/// Whether the statements run in a transaction. A request with only a pragma never does: SQLite ignores some pragmas in
/// a transaction, and some clients ask for a transaction in every request.
pub(crate) fn is_transaction(params: &Execution, statements: &Statements) -> bool {
    params.transaction && !is_pragma(statements)
}

/// Returns the kind of transaction that encloses the statements of a request. Not for queued writes, which may share a
/// transaction.
pub(crate) fn enclosure(is_transaction: bool) -> Enclosure {
    if is_transaction { Enclosure::Own } else { Enclosure::None }
}

/// Whether there is only one statement, and it is a pragma.
fn is_pragma(statements: &Statements) -> bool {
    let sql = statements.texts().next().filter(|_| statements.len() == 1).unwrap_or_default();
    matches!(classify(sql), Class::Pragma(_)) && sql::statements(sql).count() == 1
}
