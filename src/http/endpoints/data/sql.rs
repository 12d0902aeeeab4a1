//! GET and POST /db/sql: checks statements for errors, without running them.
//!
//! In rqlite, this endpoint shows how statements are rewritten before they go into the log. This server never rewrites
//! SQL, so `rewritten` is the original SQL, and the errors are those that SQLite reports for the current schema.

use super::query::from_url;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::memory::HeldBody;
use crate::requests::params::{Layout, parameters};
use crate::requests::receive;
use crate::responses::response;
use bytes::Bytes;
use hyper::Method;
use rqlite_base::go::json_writer::Json;
use rqlite_db::command::Statements;

/// Length of the longest JSON escape of one byte, such as `\u003c`.
const ESCAPE_BYTES: usize = 6;

/// Memory for the result of one statement, beside its text.
const RESULT_BYTES: usize = 384;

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
    let mut received = match (&call.method, &params.q) {
        (&Method::GET, None) => return Err(Failure::QueryNotSpecified),
        (&Method::GET, Some(_)) => from_url(&call, params.q.clone()),
        _ => receive::json(&call, body).await?,
    };
    received.held.add(response_bytes(&received.statements))?;
    let (statements, errors) = call.store()?.analyze(received.statements).await?;
    let body = HeldBody { bytes: print(&call, &params, &statements, &errors), _held: received.held };
    Ok(response::ok(response::JSON, Bytes::from_owner(body)))
}

/// Returns an upper bound on the memory of the response. The factor is 4, because the response contains each statement
/// twice, and a growing buffer takes up to twice the size of its content.
fn response_bytes(statements: &Statements) -> usize {
    let escaped =
        |byte: u8| if !(b' '..=b'~').contains(&byte) || b"\"\\<>&".contains(&byte) { ESCAPE_BYTES } else { 1 };
    statements.texts().map(|sql| 4 * sql.bytes().map(escaped).sum::<usize>() + RESULT_BYTES).sum()
}

/// Source: `docs/reference/http.md`.
fn print(call: &Call, params: &Sql, statements: &Statements, errors: &[Option<String>]) -> Bytes {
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
