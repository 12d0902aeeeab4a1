//! Builds responses with the same headers and bodies as rqlite's.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::StatusCode;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER};

use super::error::{Cause, Endpoint, Failure, Reply, answer};
use super::render::{Broken, Render, Trailer};
use crate::api::{Body, Response};
use crate::requests::params::{Layout, Options};
use rqlite_base::go::json_writer::Json;
use rqlite_db::SqlError;
use rqlite_db::value::StatementResult;
use rqlite_store as store;

/// Content-Type of JSON.
pub(crate) const JSON: &str = "application/json; charset=utf-8";
/// Content-Type of errors, and of /db/load.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// Initial capacity of a response's header map. It is enough for a typical response, including the common headers.
const HEADERS: usize = 6;

const NOSNIFF: HeaderName = HeaderName::from_static("x-content-type-options");

/// Builds a 200 with a body.
pub(crate) fn ok(content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(HEADERS);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds a 200 with a small body, which is compressed with gzip.
pub(crate) fn gzipped(content_type: &'static str, body: &[u8]) -> Response {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let compressed = encoder.write_all(body).and_then(|()| encoder.finish());
    let mut response = ok(content_type, compressed.expect("writing to memory can't fail"));
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

/// Builds a 200 with a JSON body, which is indented if the client asks for `pretty`.
pub(crate) fn json(layout: Layout, value: &serde_json::Value) -> Response {
    let mut json = Json::new(layout.pretty);
    json.value(value);
    ok(JSON, json.take())
}

/// Builds a response without a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::default());
    *response.status_mut() = status;
    response
}

/// Builds a response whose body is a line of text.
pub(crate) fn plain(status: StatusCode, text: &str) -> Response {
    let mut response = ok(TEXT, format!("{text}\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    response
}

/// Builds a response whose body is `{"error":text}`.
fn json_error(status: StatusCode, text: &str) -> Response {
    let mut response = json(Layout { pretty: false }, &serde_json::json!({ "error": text }));
    *response.status_mut() = status;
    response
}

/// Builds the response to a request that failed at `endpoint`.
pub(crate) fn failed(endpoint: Endpoint, failure: &Failure, options: Options) -> Response {
    let status = |code: u16| StatusCode::from_u16(code).expect("error::answer returns valid status codes");
    match answer(endpoint, failure) {
        Reply::Plain { status: code, text, retry_after_secs } => {
            let is_json = endpoint.concerns_members() && code != 400;
            let mut response = if is_json { json_error(status(code), &text) } else { plain(status(code), &text) };
            if let Some(seconds) = retry_after_secs {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
            }
            response
        }
        Reply::Redirect { location } => {
            let mut response = empty(StatusCode::MOVED_PERMANENTLY);
            if let Ok(location) = HeaderValue::try_from(location) {
                response.headers_mut().insert(LOCATION, location);
            }
            // Quirk: rqlite sends a Content-Type here, although a redirect has no body.
            let content_type = match endpoint {
                Endpoint::Execute | Endpoint::Query | Endpoint::Request => Some(JSON),
                Endpoint::Backup => Some("application/octet-stream"),
                _ => None,
            };
            if let Some(content_type) = content_type {
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            }
            response
        }
        Reply::Envelope(text) => envelope(endpoint, Render::new(options), &text),
        Reply::EnvelopeWithResult(text) => {
            let mut render = Render::new(options);
            render.result(&StatementResult::Error(SqlError::generic(&text)));
            envelope(endpoint, render, &text)
        }
    }
}

/// Builds a 200 with the results in `render`, and an error of the whole request.
fn envelope(endpoint: Endpoint, render: Render, error: &str) -> Response {
    let trailer = Trailer { error: Some(error), keeps_results: true, ..Trailer::default() };
    let mut response = finished(render.finish(trailer)).unwrap_or_else(|_| empty(StatusCode::INTERNAL_SERVER_ERROR));
    if endpoint == Endpoint::Load {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT));
    }
    response
}

/// Builds the response from a complete body, of which nothing was sent yet.
pub(crate) fn finished(body: Result<Bytes, Broken>) -> Result<Response, Failure> {
    match body {
        Ok(body) => Ok(ok(JSON, body)),
        Err(Broken) => unreachable!("a part of this response was already sent"),
    }
}

impl Failure {
    /// Converts an error of the store into a failure. `cause` is that same error, or a transparent wrapper of it.
    pub(crate) fn from_store(error: &store::Error, cause: Cause) -> Self {
        use store::Error as E;
        match error {
            E::NotReady => Failure::NotReady,
            E::LeaderNotFound | E::QuorumLost => Failure::LeaderNotFound,
            E::LeadershipLost => Failure::LeadershipLost,
            E::EnqueueTimeout => Failure::EnqueueTimeout,
            E::Panicked(_) => Failure::Panicked,
            E::TooBusy => Failure::TooBusy,
            E::Standby | E::StandbyLevel => Failure::Standby(cause),
            E::DisallowedPragma => Failure::DisallowedPragma,
            E::Refused(why) => Failure::Refused(why.clone()),
            E::NoSuchTable(_) => Failure::Invalid(cause),
            E::DiskLow => Failure::DiskLow,
            E::LoadInProgress => Failure::BackupBlockedByLoad,
            E::LoadAlreadyInProgress => Failure::LoadInProgress,
            E::InvalidData(why) => Failure::InvalidSqlite(why.clone()),
            E::DiskSpace { need, free } => Failure::DiskTooSmall { need: *need, free: *free },
            E::TooShort => Failure::BootTooShort,
            E::NotSqlite => Failure::BootNotSqlite,
            E::NotLeader => Failure::NotLeader,
            E::NotSingleNode => Failure::NotSingleNode,
            E::LoadUnknown(why) => Failure::LoadOutcomeUnknown(why.clone()),
            // Clients don't need the reason; it is in the node's log.
            E::Stopped(_) => Failure::Stopping,
            E::Sql(error) => Failure::Sql(Arc::new(error.clone())),
            E::Conflict | E::TransactionLost(_) | E::TransactionTooLarge(_) => Failure::Transaction(cause),
            E::ClientGone
            | E::Changed
            | E::Io { .. }
            | E::Database { .. }
            | E::LoadRefused(_)
            | E::Replay(_)
            | E::EntryPurged(_)
            | E::OtherExtensions { .. }
            | E::Raft(_)
            | E::Log(_)
            | E::Start(_)
            | E::Recovery(_)
            | E::WrongRole(_)
            | E::InUse { .. }
            | E::Incomplete { .. } => Failure::Internal(cause),
        }
    }
}

impl From<store::Error> for Failure {
    fn from(error: store::Error) -> Self {
        let error = Arc::new(error);
        Failure::from_store(&error, error.clone())
    }
}
