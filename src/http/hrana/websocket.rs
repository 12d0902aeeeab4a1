//! Hrana over WebSocket, in JSON. This module is an adapter on the node that the client has reached: it converts each
//! request into a request of Hrana over HTTP, which passes the usual checks. Permissions, forwarding, failover and
//! metrics therefore work as they do for HTTP.
//!
//! ```text
//! GET / ─► accept ─► socket ─► session ─┬─► stream ─► pipeline ─► POST /v3/pipeline, /v3/cursor
//!                              (texts)  └─► stream ─► …
//! ```
//!
//! Source: the specification of Hrana 3 (<https://github.com/tursodatabase/libsql>); RFC 6455.

mod cursor;
mod messages;
mod pipeline;
mod session;
mod socket;
mod stream;

use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::header::{
    CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use hyper::{StatusCode, Version};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::api::{Call, Request, Response};
use crate::middleware::headers::{is_websocket_handshake, tokens};
use crate::responses::response;
pub(crate) use session::serve;

/// The supported subprotocols, newest first. Each version is a superset of the older versions, so the same code serves
/// all of them.
const PROTOCOLS: [&str; 3] = ["hrana3", "hrana2", "hrana1"];

/// Answers a request as if the WebSocket's client had sent it over HTTP.
pub(crate) type Endpoints = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// A response extension that tells the server to upgrade the connection to a WebSocket after this response. It holds
/// the handshake request.
#[derive(Clone)]
pub(crate) struct Accepted(Call);

/// Answers a WebSocket handshake. Returns `None` if the request isn't a handshake.
pub(crate) fn accept(call: &Call) -> Option<Response> {
    let headers = &call.headers;
    if !is_websocket_handshake(&call.method, headers) || call.is_forwarded || call.version != Version::HTTP_11 {
        return None;
    }
    let is_upgrade = tokens(headers, CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    let Some(key) = headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_upgrade) else {
        let why = "a WebSocket handshake needs the headers Connection: Upgrade and Sec-WebSocket-Key";
        return Some(response::plain(StatusCode::BAD_REQUEST, why));
    };
    if !tokens(headers, SEC_WEBSOCKET_VERSION).eq(["13"]) {
        let mut response = response::plain(StatusCode::UPGRADE_REQUIRED, "only version 13 of WebSocket is supported");
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return Some(response);
    }
    let protocol = PROTOCOLS.into_iter().find(|ours| tokens(headers, SEC_WEBSOCKET_PROTOCOL).any(|name| name == *ours));
    // A handshake without any subprotocol is accepted, because the earliest Hrana clients name none.
    if protocol.is_none() && headers.contains_key(SEC_WEBSOCKET_PROTOCOL) {
        let why = format!("only these subprotocols are supported: {}", PROTOCOLS.join(", "));
        return Some(response::plain(StatusCode::BAD_REQUEST, &why));
    }
    let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
    response.extensions_mut().insert(Accepted(call.clone()));
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()).try_into().expect("base64 is ASCII"));
    headers.extend(protocol.map(|protocol| (SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol))));
    Some(response)
}
