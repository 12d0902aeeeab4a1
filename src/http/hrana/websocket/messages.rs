//! The messages on a WebSocket. Arguments, conditions and results are passed through as raw JSON, because only the node
//! that runs a statement needs to parse them.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use crate::hrana::messages::Error;

/// The union of the fields of all messages of a client. This isn't a tagged enum, because serde doesn't support raw
/// values in tagged enums.
#[derive(Deserialize)]
pub(super) struct ClientMessage<'a> {
    #[serde(rename = "type")]
    pub kind: MessageKind,
    pub jwt: Option<String>,
    pub request_id: Option<i32>,
    #[serde(borrow)]
    pub request: Option<Request<'a>>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum MessageKind {
    Hello,
    Request,
}

/// The union of the fields of all requests. Serializing it gives the equivalent request of an HTTP pipeline.
#[derive(Deserialize, Serialize)]
pub(super) struct Request<'a> {
    #[serde(rename = "type")]
    pub kind: Kind,
    #[serde(skip_serializing)]
    pub stream_id: Option<i32>,
    #[serde(skip_serializing)]
    pub cursor_id: Option<i32>,
    #[serde(skip_serializing)]
    pub max_count: Option<u32>,
    #[serde(borrow)]
    pub stmt: Option<Statement<'a>>,
    #[serde(borrow)]
    pub batch: Option<Batch<'a>>,
    #[serde(borrow)]
    pub sql: Option<&'a RawValue>,
    pub sql_id: Option<i32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    OpenStream,
    CloseStream,
    Execute,
    Batch,
    OpenCursor,
    CloseCursor,
    FetchCursor,
    Sequence,
    Describe,
    StoreSql,
    CloseSql,
    GetAutocommit,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Statement<'a> {
    #[serde(borrow)]
    sql: Option<&'a RawValue>,
    sql_id: Option<i32>,
    #[serde(borrow)]
    args: Option<&'a RawValue>,
    #[serde(borrow)]
    named_args: Option<&'a RawValue>,
    want_rows: Option<bool>,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Batch<'a> {
    #[serde(borrow)]
    steps: Vec<Step<'a>>,
}

#[derive(Deserialize, Serialize)]
struct Step<'a> {
    #[serde(borrow)]
    condition: Option<&'a RawValue>,
    #[serde(borrow)]
    stmt: Statement<'a>,
}

impl<'a> Request<'a> {
    /// Replaces each `sql_id` with the text that `stored` returns for it.
    pub(super) fn resolve(&mut self, stored: impl Fn(i32) -> Option<&'a RawValue>) -> Result<(), Error> {
        let steps = self.batch.iter_mut().flat_map(|batch| &mut batch.steps).map(|step| &mut step.stmt);
        let statements = self.stmt.iter_mut().chain(steps).map(|stmt| (&mut stmt.sql, &mut stmt.sql_id));
        for (sql, sql_id) in statements.chain([(&mut self.sql, &mut self.sql_id)]) {
            // A statement that has both `sql` and `sql_id` is left unchanged, so that it fails as it does over HTTP.
            if let Some(id) = sql_id.take_if(|_| sql.is_none()) {
                let missing = || Error::new("SQL_NOT_FOUND", format!("no SQL text is stored with sql_id {id}"));
                *sql = Some(stored(id).ok_or_else(missing)?);
            }
        }
        Ok(())
    }
}

pub(super) fn hello_ok() -> String {
    json!({"type": "hello_ok"}).to_string()
}

pub(super) fn hello_error(error: &Error) -> String {
    json!({"type": "hello_error", "error": error}).to_string()
}

/// Returns the response to a request that has no result.
pub(super) fn done(request_id: i32, kind: Kind) -> String {
    ok(request_id, json!({"type": kind}))
}

/// Returns the message for a successful request. `response` must already be JSON.
pub(super) fn ok(request_id: i32, response: impl Display) -> String {
    format!(r#"{{"type":"response_ok","request_id":{request_id},"response":{response}}}"#)
}

pub(super) fn error(request_id: i32, error: &impl Serialize) -> String {
    let error = serde_json::to_string(error).expect("an error can be written as JSON");
    format!(r#"{{"type":"response_error","request_id":{request_id},"error":{error}}}"#)
}
