//! GET and POST /db/sql: shows how statements are rewritten before they go into the log.
//!
//! Unlike rqlite, this server never rewrites SQL. So `rewritten` is the original text, and errors are those that SQLite
//! reports for the current schema.

use super::api::{Body, Call, Failure, Params, Response};
use super::params::{Layout, parameters};
use super::query::from_url;
use super::{receive, response};
use hyper::Method;
use rqlite_base::go::json_writer::Json;
use rqlite_storage::command::Statements;

parameters! {
    pub(crate) struct Sql {
        /// The SQL of a GET request.
        q: Option<String>,
        layout: Layout,
        /// Adds `time`, in seconds, to the response.
        timings: bool,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Sql>, body: Body) -> Result<Response, Failure> {
    let received = match (&call.method, &params.q) {
        (&Method::GET, None) => return Err(Failure::QueryNotSpecified),
        (&Method::GET, Some(_)) => from_url(&call, params.q.clone()),
        _ => receive::json(&call, body).await?,
    };
    let (statements, errors) = call.store()?.analyze(received.statements).await?;
    Ok(response::ok(response::JSON, print(&call, &params, &statements, &errors)))
}

/// Source: `docs/reference/http.md`.
fn print(call: &Call, params: &Sql, statements: &Statements, errors: &[Option<String>]) -> bytes::Bytes {
    let mut json = Json::new(params.layout.pretty);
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
    if params.timings {
        json.key("time");
        json.real(call.began.elapsed().as_secs_f64());
    }
    json.close(b'}');
    json.take()
}
