//! Sends the requests of one stream to the endpoints of Hrana over HTTP, and passes the baton of each response to the
//! next request.
//!
//! If a request fails as a whole, the previous baton is kept. With that baton in the next request, the leader can find
//! out what has become of the transaction.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode, Uri};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::cursor::Cursor;
use super::{Endpoints, messages};
use crate::api::{Body, Failure, Request};
use crate::hrana::baton::Baton;
use crate::hrana::errors::{OUTCOME_UNKNOWN, RETRYABLE};
use crate::hrana::messages::Error;
use crate::hrana::responses::RESPONSE_BYTES_MAX;
use crate::middleware::memory::Reservation;
use crate::responses::response;
use crate::state::Api;

/// The token of a client's `hello`, as a value for the header `Authorization`. `None` if the `hello` had no token.
pub(super) type Token = Option<HeaderValue>;

pub(super) struct Pipeline {
    api: Arc<Api>,
    endpoints: Endpoints,
    baton: Option<String>,
    /// The token of the request that returned the baton. It is kept because only the same user can close the stream.
    token: Token,
    /// Whether the outcome of the transaction is unknown, because a request in the transaction got no response, and
    /// neither did any later request.
    is_in_doubt: bool,
}

/// A value, and the memory that it takes.
pub(super) struct Held<T> {
    pub value: T,
    pub memory: Reservation,
}

/// The response of a pipeline, or the first line of a cursor's.
#[derive(Deserialize)]
struct Head<'a> {
    baton: Option<String>,
    #[serde(borrow, default)]
    results: Vec<StreamResult<'a>>,
}

#[derive(Deserialize)]
struct StreamResult<'a> {
    #[serde(borrow)]
    response: Option<&'a RawValue>,
    #[serde(borrow)]
    error: Option<&'a RawValue>,
}

impl Pipeline {
    pub(super) fn new(api: Arc<Api>, endpoints: Endpoints) -> Self {
        Self { api, endpoints, baton: None, token: None, is_in_doubt: false }
    }

    pub(super) fn has_transaction(&self) -> bool {
        self.baton.as_deref().and_then(Baton::parse).is_some_and(|baton| baton.transaction.is_some())
    }

    /// Runs a request, which is given as JSON. Returns the WebSocket message that answers the request.
    pub(super) async fn run(&mut self, request_id: i32, request: String, token: Token) -> Result<Held<String>, Error> {
        let body = format!(r#"{{"baton":{},"requests":[{request}]}}"#, json!(self.baton));
        drop(request);
        let body = self.post("/v3/pipeline", body, &token).await?;
        let Held { value, memory } = collect(&self.api, body).await.map_err(|why| self.unknown(&why))?;
        let value = match self.advance(&value, token)?[..] {
            [StreamResult { response: Some(response), .. }] => messages::ok(request_id, response),
            [StreamResult { error: Some(error), .. }] => messages::error(request_id, &error),
            _ => return Err(self.unknown("the response has no result")),
        };
        Ok(Held { value, memory })
    }

    /// Opens a cursor for a batch, which is given as JSON.
    pub(super) async fn cursor(&mut self, batch: String, token: Token) -> Result<Cursor, Error> {
        let body = format!(r#"{{"baton":{},"batch":{batch}}}"#, json!(self.baton));
        drop(batch);
        let body = self.post("/v3/cursor", body, &token).await?;
        let mut cursor = Cursor::new(self.api.clone(), body);
        let head = cursor.next_line().await.map_err(|why| self.unknown(&why))?;
        self.advance(&head.unwrap_or_default(), token)?;
        Ok(cursor)
    }

    /// Rolls back the transaction, if there is one. If the leader can't be reached, it drops the transaction later.
    pub(super) async fn close(&mut self) {
        if self.has_transaction() {
            let _ = self.run(0, json!({"type": "close"}).to_string(), self.token.clone()).await;
        }
        self.baton = None;
    }

    /// Returns the error for a request that certainly hasn't run. This is normally `error`. But if the transaction is
    /// in doubt, for example after a COMMIT without a response, the error says that the outcome is unknown. It must not
    /// tell the client to run the transaction again, which could commit it twice.
    pub(super) fn refusal(&mut self, error: Error) -> Error {
        if self.is_in_doubt { self.unknown(&error.message) } else { error }
    }

    /// Posts `body` to an endpoint of this node, and returns the body of the response. Any status but 200 is converted
    /// to an error.
    async fn post(&mut self, path: &'static str, body: String, token: &Token) -> Result<Body, Error> {
        let mut request = Request::new(Body::from(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(response::JSON));
        request.headers_mut().extend(token.clone().map(|token| (AUTHORIZATION, token)));
        let (head, body) = (self.endpoints)(request).await.into_parts();
        if head.status == StatusCode::OK {
            return Ok(body);
        }
        let body = collect(&self.api, body).await.map_err(|why| self.unknown(&why))?;
        let text = String::from_utf8_lossy(body.value.trim_ascii());
        let error = match head.status {
            StatusCode::BAD_REQUEST => Error::text(text),
            StatusCode::UNAUTHORIZED => unauthorized(),
            StatusCode::PAYLOAD_TOO_LARGE => no_memory(&Failure::TooLarge),
            StatusCode::SERVICE_UNAVAILABLE => busy(&text),
            _ => return Err(self.unknown(&text)),
        };
        Err(self.refusal(error))
    }

    /// Takes the baton from the head of a response, and returns its results.
    fn advance<'a>(&mut self, head: &'a [u8], token: Token) -> Result<Vec<StreamResult<'a>>, Error> {
        let Head { baton, results } = serde_json::from_slice(head).map_err(|error| self.unknown(&error.to_string()))?;
        self.baton = baton;
        self.token = token;
        self.is_in_doubt = false;
        Ok(results)
    }

    fn unknown(&mut self, why: &str) -> Error {
        self.is_in_doubt = self.has_transaction();
        Error::new(OUTCOME_UNKNOWN, format!("{why}: the outcome is unknown"))
    }
}

/// Receives a response, and reserves memory for the response and for the message that is built from it. A small
/// response never fails for lack of memory, since it may report a commit.
async fn collect(api: &Api, mut body: Body) -> Result<Held<Bytes>, String> {
    let mut memory = api.memory.reservation();
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(piece) = frame.map_err(|error| error.to_string())?.into_data() else { continue };
        let length = bytes.len() + piece.len();
        if length > RESPONSE_BYTES_MAX {
            api.memory.grow(&mut memory, 2 * length).map_err(|_| "the node has no memory for the results")?;
        }
        bytes.extend_from_slice(&piece);
    }
    if bytes.len() <= RESPONSE_BYTES_MAX {
        memory = api.memory.reserve_allocated(2 * bytes.len());
    }
    Ok(Held { value: bytes.into(), memory })
}

pub(super) fn unauthorized() -> Error {
    Error::new("SQLITE_AUTH", crate::hrana::refusals::BAD_TOKEN)
}

pub(super) fn busy(why: &str) -> Error {
    Error::new(RETRYABLE, format!("{why}; the request has not run"))
}

/// Converts a failed memory reservation into an error for the client.
pub(super) fn no_memory(failure: &Failure) -> Error {
    match failure {
        Failure::TooLarge => Error::new("SQLITE_TOOBIG", failure.to_string()),
        _ => busy(&failure.to_string()),
    }
}
