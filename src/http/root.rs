//! GET /: redirects to the console.

use hyper::StatusCode;
use hyper::header::{HeaderValue, LOCATION};

use super::api::{Call, Endpoint, Failure, Method, Response, Route};
use super::response;

pub(crate) const ROUTE: Route = Route {
    path: "/",
    matches: |path, _| path == "/",
    endpoint: Endpoint::Status,
    methods: &[],
    permissions: &[],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: None,
};

/// Source: Go `net/http` `Redirect`.
pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    let mut response = match call.method {
        Method::GET => response::ok("text/html; charset=utf-8", "<a href=\"/console/\">Found</a>.\n\n"),
        Method::HEAD => response::ok("text/html; charset=utf-8", ""),
        _ => response::empty(StatusCode::FOUND),
    };
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("/console/"));
    Ok(response)
}
