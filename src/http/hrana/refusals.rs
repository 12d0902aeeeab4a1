//! Refuses requests of libSQL's clients in a form that these clients show to their users.

use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};

use crate::api::{Call, Params, Response};
use crate::requests::params::NoParameters;
use crate::responses::response;

/// The message for a token that isn't accepted. It mentions JWTs, because applications that migrate from Turso still
/// send one.
pub(crate) const BAD_TOKEN: &str =
    "not authorized: the token must be the base64 of user:password, of a user who may query; JWTs aren't supported";

const NO_EMBEDDED_REPLICAS: &str = "rqlited doesn't support embedded replicas: use this address as the url of the client, without syncUrl and without a local file";

/// Removes the charset from the Content-Type of an error. `@libsql/client` shows the body only if the header is exactly
/// `text/plain` or `application/json`, and otherwise only the status.
pub(crate) fn make_readable(response: &mut Response) {
    if response.status().is_success() {
        return;
    }
    let Some(content_type) = response.headers_mut().get_mut(CONTENT_TYPE) else { return };
    if content_type == response::TEXT {
        *content_type = HeaderValue::from_static("text/plain");
    } else if content_type == response::JSON {
        *content_type = HeaderValue::from_static("application/json");
    }
}

/// GET /info: the first request of an embedded replica, which this server doesn't support.
///
/// After any status but 200, the client tries an older protocol, and then reports a timeout. After a 200 it expects a
/// JSON object, and if it gets something else, its error message quotes the body. A 200 with a JSON string is therefore
/// the only way to get an explanation to the user.
pub(crate) async fn replica_info(_: Call, _: Params<NoParameters>) -> Response {
    response::ok(response::JSON, serde_json::Value::from(NO_EMBEDDED_REPLICAS).to_string())
}

/// POST /wal_log.ReplicationLog/Hello: the first request of an embedded replica in the older protocol, which is gRPC.
pub(crate) async fn replica_hello(_: Call, _: Params<NoParameters>) -> Response {
    const UNIMPLEMENTED: &str = "12";
    let mut response = response::plain(StatusCode::NOT_IMPLEMENTED, NO_EMBEDDED_REPLICAS);
    response.headers_mut().insert("grpc-status", HeaderValue::from_static(UNIMPLEMENTED));
    response.headers_mut().insert("grpc-message", HeaderValue::from_static(NO_EMBEDDED_REPLICAS));
    response
}
