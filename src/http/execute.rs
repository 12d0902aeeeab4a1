//! POST /db/execute: executes writes.

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::receive::Received;
use super::slow::SlowLog;
use super::{proxy, receive, results};
use rqlite_base::sql::{self, Class, classify};
use rqlite_storage::command::{Execute, Statements};

pub(crate) const ROUTE: Route = Route {
    path: "/db/execute",
    matches: |path, _| path.starts_with("/db/execute"),
    endpoint: Endpoint::Execute,
    methods: &[Method::POST],
    permissions: &[Permission::Execute],
    counter: Some(|metrics| &metrics.http.executions),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Executes writes",
        parameters: "pretty timings associative blob_array stored transaction raft_index db_timeout timeout redirect \
                     queue wait",
        body: Content::Statements,
        response: Content::Results,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let Received { statements, bytes, held } = receive::text_or_json(&call, body).await?;
    if let Some(response) = proxy::forward(&call, bytes).await? {
        return Ok(response);
    }
    call.api.metrics.http.execute_stmts_rx.add(statements.len());
    let transaction = is_transaction(&call, &statements);
    call.store()?.check_foreign_keys(&statements, transaction)?;
    let slow = SlowLog::new(&call, &statements);
    let request = Execute { statements, transaction };
    let (executed, index) = call.writer()?.execute(request, call.params.db_timeout.positive()).await?;
    results::executed(&call, executed, index, held, slow).await
}

/// Whether the statements run in a transaction. SQLite ignores some pragmas in a transaction, and some clients always
/// ask for one. So a lone pragma runs without.
pub(crate) fn is_transaction(call: &Call, statements: &Statements) -> bool {
    call.params.transaction && !is_pragma(statements)
}

/// Whether there is only one statement, and it is a pragma.
fn is_pragma(statements: &Statements) -> bool {
    let sql = statements.texts().next().filter(|_| statements.len() == 1).unwrap_or_default();
    matches!(classify(sql), Class::Pragma(_)) && sql::statements(sql).count() == 1
}
