//! Gives each request an id, which is forwarded with it. With `-log-level debug`, every node logs the requests that it
//! has answered.

use std::sync::atomic::Ordering;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::Instant;

use crate::state::Api;
use rqlite_base::go;

/// The header with the id. A client may choose it.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Longest id that a client may choose, in bytes.
const LENGTH_MAX: usize = 128;

/// Assigns an id to a request, unless the request already has an id, or no log line would show the id.
pub(crate) fn begin(api: &Api, headers: &mut HeaderMap) {
    let is_seen = api.config.log.slow.is_some() || tracing::enabled!(tracing::Level::DEBUG);
    if !is_seen || id(headers).is_some() {
        return;
    }
    let number = api.requests.fetch_add(1, Ordering::Relaxed);
    let id = format!("{}-{:x}-{number}", api.config.node_id, api.started.as_secs());
    match HeaderValue::from_str(&id) {
        Ok(id) => drop(headers.insert(REQUEST_ID, id)),
        Err(_) => drop(headers.remove(REQUEST_ID)),
    }
}

/// Returns the id of a request.
pub(crate) fn id(headers: &HeaderMap) -> Option<&str> {
    headers.get(REQUEST_ID)?.to_str().ok().filter(|id| !id.is_empty() && id.len() <= LENGTH_MAX)
}

/// Logs that a request was answered.
pub(crate) fn end(headers: &HeaderMap, method: &Method, path: &str, status: StatusCode, began: Instant) {
    if tracing::enabled!(tracing::Level::DEBUG)
        && let Some(id) = id(headers)
    {
        let took = go::Duration::from_std(began.elapsed());
        tracing::debug!("request {id}: {method} {path} answered with {} in {took}", status.as_u16());
    }
}
