//! Builds responses with the same headers and bodies as rqlite's.

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER};

use super::api::{Body, Response};
use super::error::{Endpoint, Failure, Reply, answer};
use super::params::Options;
use super::render::{Broken, Render, Trailer};
use rqlite_store as store;

/// Content-Type of JSON.
pub(crate) const JSON: &str = "application/json; charset=utf-8";
/// Content-Type of errors, and of /db/load.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

const NOSNIFF: HeaderName = HeaderName::from_static("x-content-type-options");

/// Builds a 200 with a body.
pub(crate) fn ok(content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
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

/// Builds the response to a request that failed at `endpoint`.
pub(crate) fn failed(endpoint: Endpoint, failure: &Failure, options: Options) -> Response {
    let status = |code: u16| StatusCode::from_u16(code).expect("error::answer returns valid status codes");
    match answer(endpoint, failure) {
        Reply::Plain { status: code, text, retry_after_secs } => {
            let mut response = plain(status(code), &text);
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
        Reply::Envelope(text) => {
            let trailer = Trailer { error: Some(&text), ..Trailer::default() };
            let mut response = finished(Render::new(options).finish(trailer))
                .unwrap_or_else(|_| empty(StatusCode::INTERNAL_SERVER_ERROR));
            if endpoint == Endpoint::Load {
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT));
            }
            response
        }
    }
}

/// Builds the response from a complete body, of which nothing was sent yet.
pub(crate) fn finished(body: Result<Bytes, Broken>) -> Result<Response, Failure> {
    match body {
        Ok(body) => Ok(ok(JSON, body)),
        Err(Broken::Unsent(text)) => Ok(plain(StatusCode::INTERNAL_SERVER_ERROR, &text)),
        Err(Broken::Panicked) => Err(Failure::Panicked),
        Err(Broken::Sent) => unreachable!("a part of this response was already sent"),
    }
}

/// Converts errors of the store.
impl From<&store::Error> for Failure {
    fn from(error: &store::Error) -> Self {
        use store::Error as E;
        match error {
            E::NotReady => Failure::NotReady,
            E::LeaderNotFound | E::QuorumLost => Failure::LeaderNotFound,
            E::LeadershipLost => Failure::LeadershipLost,
            E::EnqueueTimeout => Failure::EnqueueTimeout,
            E::TooBusy => Failure::TooBusy,
            E::DisallowedPragma => Failure::DisallowedPragma,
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
            // Clients don't need the reason; it is in the node's log. The operation may still have been done.
            E::Stopped(_) => Failure::Internal("node is stopping".into()),
            E::Sql(error) => Failure::Sql(error.message.clone()),
            E::Conflict | E::TransactionLost(_) | E::TransactionsNotReady => Failure::Sql(error.to_string()),
            E::ClientGone
            | E::Changed
            | E::Backup(_)
            | E::Raft(_)
            | E::Log(_)
            | E::Start(_)
            | E::Recovery(_)
            | E::InUse { .. }
            | E::Incomplete { .. } => Failure::Internal(error.to_string()),
        }
    }
}

impl From<store::Error> for Failure {
    fn from(error: store::Error) -> Self {
        Failure::from(&error)
    }
}
