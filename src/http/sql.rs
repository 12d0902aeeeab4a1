//! GET and POST /db/sql: shows how statements are rewritten before they go into the log.
//!
//! Unlike rqlite, this server never rewrites SQL. So `rewritten` is the original text, and errors are those that SQLite
//! reports for the current schema.

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::query::from_url;
use super::{receive, response};
use rqlite_base::go::json_writer::Json;
use rqlite_storage::command::Statements;

pub(crate) const ROUTE: Route = Route {
    path: "/db/sql",
    matches: |path, _| path.starts_with("/db/sql"),
    endpoint: Endpoint::Sql,
    methods: &[Method::GET, Method::POST],
    permissions: &[Permission::Query],
    counter: Some(|metrics| &metrics.http.sql_analyze),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Checks statements for errors, without running them",
        parameters: "q pretty timings",
        body: Content::Statements,
        response: Content::Json,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let received = match (&call.method, &call.params.q) {
        (&Method::GET, None) => return Err(Failure::QueryNotSpecified),
        (&Method::GET, Some(_)) => from_url(&call),
        _ => receive::json(&call, body).await?,
    };
    let (statements, errors) = call.store()?.analyze(received.statements).await?;
    Ok(response::ok(response::JSON, print(&call, &statements, &errors)))
}

/// Source: `docs/reference/http.md`.
fn print(call: &Call, statements: &Statements, errors: &[Option<String>]) -> bytes::Bytes {
    let mut json = Json::new(call.params.results.pretty);
    json.open(b'{');
    json.key("results");
    json.open(b'[');
    for (sql, error) in statements.texts().zip(errors) {
        json.item();
        json.open(b'{');
        json.key("original");
        json.string(sql.as_bytes());
        let (key, text) = match error {
            _ if sql.is_empty() => ("error", "EOF"),
            Some(error) => ("error", error.as_str()),
            None => ("rewritten", sql),
        };
        json.key(key);
        json.string(text.as_bytes());
        json.close(b'}');
    }
    json.close(b']');
    if call.params.results.timings {
        json.key("time");
        json.real(call.began.elapsed().as_secs_f64());
    }
    json.close(b'}');
    json.take()
}
