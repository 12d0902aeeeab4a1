//! The middleware around every endpoint, both for requests from clients and for requests that other nodes forward. It
//! checks the origin and the permissions, and does the tracing and the metrics.
//!
//! ```text
//!  client ────► origin ─┐                          ┌► 200, 204 …
//!                       ├─► check ─► handler ──────┤
//!  other node ──────────┘                          └► failure ─► status and text (`error`)
//! ```
//!
//! The checks run in rqlite's order: OPTIONS is answered at once, then come the query string, the path, the permissions
//! and the method.
//!
//! Source: `docs/reference/http.md`.

use std::convert::Infallible;
use std::mem;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::response::IntoResponse;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body as _;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode, Version};
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, sleep, timeout};
use tower_service::Service;

use super::contained_body;
use super::headers::CommonHeaders;
use super::origin::Guard;
use super::{proxy, resend, trace};
use crate::api::{Body, Call, Checked, Permission, Request, Response, Route, When};
use crate::hrana::refusals;
use crate::requests::params::{self, AnyNode, Options, Parameters, QueryString};
use crate::responses::error::{Endpoint, Failure};
use crate::responses::response;
use crate::server::connections::Idle;
use crate::state::Api;
use rqlite_auth::{Credentials, Denied};
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::panics;
use rqlite_cluster::forward::{ClientAddress, NotLeader};

/// Maximum number of header fields in a request. hyper has the same limit for HTTP/1.1, but none for HTTP/2. With
/// HTTP/2's header compression, a repeated field is sent as a single byte, but takes a hundred bytes of memory.
const HEADERS_MAX: usize = 100;

/// How much [`drain`] reads, in bytes, and for how long.
const DRAIN_BYTES_MAX: usize = 256 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request with SQL waits for the store to open while the node starts. Waiting is better than failing at
/// once, because few clients retry.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A request extension that marks a request as coming directly from a client, not from another node.
#[derive(Clone)]
pub(crate) struct Client {
    pub address: IpAddr,
    /// The handle with which the request can mark the client's connection as idle.
    pub idle: Idle,
}

/// The state of the middleware, which all endpoints share.
pub(crate) struct Checks {
    api: Arc<Api>,
    routes: &'static [Route],
    guard: Guard,
    headers: CommonHeaders,
}

/// An endpoint, wrapped in the checks. The instance without a route is the router's fallback, which answers unknown
/// paths.
#[derive(Clone)]
pub(crate) struct Guarded(pub Arc<Checks>, pub Option<&'static Route>);

impl Service<Request> for Guarded {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        let Guarded(checks, route) = self.clone();
        Box::pin(async move {
            // A request without this extension was forwarded. The forwarding node has already checked the request's
            // origin, and will add the common headers to the response.
            let Some(client) = request.extensions_mut().remove::<Client>() else {
                return Ok(checks.answer(route, None, &mut request).await);
            };
            let is_http_2 = request.version() == Version::HTTP_2;
            let mut response = if request.headers().len() > HEADERS_MAX {
                response::empty(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
            } else if let Some(why) = checks.guard.rejection(request.method(), request.uri(), request.headers()) {
                response::plain(StatusCode::FORBIDDEN, &why)
            } else {
                checks.answer(route, Some(&client), &mut request).await
            };
            if is_http_2 && !request.body().is_end_stream() {
                Box::pin(client.idle.during(drain(mem::take(request.body_mut())))).await;
            }
            if route.is_some_and(|route| route.endpoint == Endpoint::Stream) {
                refusals::make_readable(&mut response);
            }
            checks.headers.add(response.headers_mut(), checks.api.world.clock.now());
            Ok(response)
        })
    }
}

impl Checks {
    pub(crate) fn new(api: &Arc<Api>, routes: &'static [Route]) -> Self {
        let discovery = api.discovery.as_ref().and_then(|discovery| discovery.name());
        let guard = Guard::new(&api.config, &api.world.host.facts().hostname, discovery);
        let headers = CommonHeaders::new(api.auth.is_on(), api.config.http_allow_origin.as_deref());
        Self { api: api.clone(), routes, guard, headers }
    }

    /// Like [`Checks::check`], but a panic fails only this request.
    async fn answer(&self, route: Option<&'static Route>, client: Option<&Client>, request: &mut Request) -> Response {
        let metrics = &self.api.metrics;
        match panics::contained(pin!(self.check(route, client, request))).await {
            Ok(response) => response.map(|body| contained_body::wrap(body, metrics)),
            Err(panicked) => {
                metrics.http.num_panics.increment();
                response::failed(Endpoint::Status, &panicked.into(), Options::default())
            }
        }
    }

    /// Checks a request, and runs its handler. `client` is `None` if another node has forwarded the request. If a check
    /// fails, the body stays in `request`, so that [`drain`] can read it.
    async fn check(&self, route: Option<&'static Route>, client: Option<&Client>, request: &mut Request) -> Response {
        let call = match self.identify(route, client, request) {
            Ok(call) => call,
            Err(response) => return *response,
        };
        let api = &self.api;
        let route = call.route;
        let from = client.map(|client| client.address);
        if let Err(denied) = api.auth.check_from(from, call.credentials.as_ref(), route.permissions).await {
            return Box::pin(deny(&call, client, denied)).await;
        }
        if !route.methods.is_empty() && !route.methods.contains(&call.method) {
            return refuse(route, StatusCode::METHOD_NOT_ALLOWED);
        }
        if let Err(why) = self.check_parameters(&call) {
            return response::plain(StatusCode::BAD_REQUEST, &why);
        }
        if let Some(max) = api.config.forwarded_bytes_max.filter(|_| call.is_forwarded) {
            if call.content_length().is_some_and(|length| length > max as u64) {
                api.metrics.cluster.num_request_too_large.increment();
                return fail(&call, Failure::TooLarge);
            }
            // A load needn't announce its length.
            let body = mem::take(request.body_mut());
            *request.body_mut() = Body::new(Limited::new(body, max));
        }
        if let Some(counter) = route.counter {
            counter(&api.metrics).increment();
        }
        if route.endpoint.needs_store() && !api.open.initialized() && api.not_ready_reason.get().is_none() {
            let _ = Box::pin(timeout(START_TIMEOUT, api.open.wait())).await;
        }
        let needs_log = matches!(route.endpoint, Endpoint::Queue | Endpoint::Boot | Endpoint::Leader)
            || route.permissions.contains(&Permission::History);
        if needs_log && let Err(failure) = call.refuse_on_standby() {
            return fail(&call, failure);
        }
        let mut response = match other_node(&call) {
            Some((node, timeout)) => Box::pin(proxy::forward_to_node(&call, &node, timeout)).await.into_response(),
            None => resend::answer(&call, mem::take(request)).await,
        };
        api.metrics.times.end_request(route.path, call.began);
        match response.extensions_mut().remove() {
            Some(failure) => response = fail(&call, failure),
            None => set_length(&mut response, &call),
        }
        trace::end(&call.headers, &call.method, route.path, response.status(), call.began);
        response
    }

    /// Parses the request's query string and credentials, selects the route or its variant, and returns the resulting
    /// [`Call`].
    ///
    /// Errors: the complete response, if the request is an OPTIONS, is malformed, or matches no endpoint.
    fn identify(
        &self,
        route: Option<&'static Route>,
        client: Option<&Client>,
        request: &mut Request,
    ) -> Result<Call, Box<Response>> {
        let began = Instant::now();
        if request.method() == Method::OPTIONS {
            return Err(response::empty(StatusCode::OK).into());
        }
        let credentials = request.headers().get(AUTHORIZATION).and_then(credentials);
        let query = QueryString::parse(request.uri().query().unwrap_or(""));
        let query = query.map_err(|error| response::plain(StatusCode::BAD_REQUEST, &error.to_string()))?;
        let path = request.uri().path();
        if path.contains('%') && percent_decode_str(path).decode_utf8().is_err() {
            return Err(response::empty(StatusCode::BAD_REQUEST).into());
        }
        let route = route.ok_or_else(|| response::empty(StatusCode::NOT_FOUND))?;
        let applies = |when: &When| match when {
            When::Parameter(name) => query.has(name),
            When::PostWithBody => request.method() == Method::POST && !request.body().is_end_stream(),
        };
        let route = route.variant.as_ref().filter(|(when, _)| applies(when)).map_or(route, |(_, variant)| variant);
        if client.is_none() {
            proxy::count_received(&self.api.metrics, route.endpoint);
        }
        trace::begin(&self.api, request.headers_mut());
        let forwarded_from = || request.extensions().get().map(|ClientAddress(address)| *address);
        Ok(Call(Arc::new(Checked {
            api: self.api.clone(),
            route,
            routes: self.routes,
            from: client.map(|client| client.address).or_else(forwarded_from),
            method: request.method().clone(),
            version: request.version(),
            uri: mem::take(request.uri_mut()),
            query,
            headers: mem::take(request.headers_mut()),
            credentials,
            is_forwarded: client.is_none(),
            began,
            resend: Default::default(),
        })))
    }

    fn check_parameters(&self, call: &Call) -> Result<(), String> {
        if call.route.is_strict {
            return params::check_strictly(&call.query, &call.route.parameters);
        }
        let is_taken = |name: &str| self.routes.iter().flat_map(Route::with_variant).any(|route| route.takes(name));
        params::check_honoured(&call.query, &call.route.parameters, || call.route.all_parameters(), is_taken)
    }
}

/// Returns the id of the node that the client has named with `node=`, and how long to wait for that node. Returns
/// `None` if this node is to answer.
fn other_node(call: &Call) -> Option<(String, Duration)> {
    let AnyNode { node, timeout } = AnyNode::read("", &call.query);
    let node = node.filter(|node| !call.is_forwarded && *node != call.api.config.node_id && !node.is_empty())?;
    Some((node, timeout.or_default()))
}

/// Reads and discards the rest of a request's body, if it is short. If an HTTP/2 response ends before the request's
/// body does, the request's stream is reset, and some versions of curl then report an error instead of the response.
async fn drain(body: Body) {
    let mut body = Limited::new(body, DRAIN_BYTES_MAX);
    let _ = timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
}

/// Builds the response to a client that lacks a permission.
async fn deny(call: &Call, client: Option<&Client>, denied: Denied) -> Response {
    match (denied, client) {
        (Denied::Busy, _) => return fail(call, Failure::TooBusy),
        (Denied::Unauthorized, None) => {
            call.api.metrics.cluster.num_unauthorized_req.increment();
            return fail(call, Failure::Unauthorized);
        }
        (Denied::Unauthorized, Some(_)) => {}
        // The connection counts as idle during the delay, so it can be evicted. Otherwise a client that guesses
        // passwords on many connections could use them all up, and lock out other clients.
        (Denied::Throttled(wait), Some(client)) => client.idle.during(sleep(wait)).await,
        (Denied::Throttled(wait), None) => sleep(wait).await,
    }
    if call.route.endpoint == Endpoint::Stream {
        return response::plain(StatusCode::UNAUTHORIZED, refusals::BAD_TOKEN);
    }
    refuse(call.route, StatusCode::UNAUTHORIZED)
}

/// Builds the response to a request that the checks refuse.
fn refuse(route: &Route, status: StatusCode) -> Response {
    use Endpoint as E;
    let mut response = response::empty(status);
    // Quirk: as in rqlite, some of these responses have a Content-Type, although they have no body.
    if matches!(route.endpoint, E::Execute | E::Queue | E::Query | E::Request | E::Stream | E::Sql) {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(response::JSON));
    }
    response
}

/// Sets the Content-Length if the body's length is known, except in the cases in which `src/http/server/serve.rs` adds
/// that header later. For a HEAD request, also removes the body.
fn set_length(response: &mut Response, call: &Call) {
    let is_head = call.method == Method::HEAD;
    if let Some(length) = response.body().size_hint().exact()
        && (is_head || call.is_forwarded || call.version != Version::HTTP_11)
    {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    if is_head {
        *response.body_mut() = Body::default();
    }
}

/// Counts a failure, and builds its response.
fn fail(call: &Call, failure: Failure) -> Response {
    let mut response = response::failed(call.route.endpoint, &failure, Options::read("", &call.query));
    match failure {
        // This marker tells the forwarding node that nothing was done. That node then waits for the next leader.
        Failure::LeaderNotFound if call.is_forwarded => {
            response.extensions_mut().insert(NotLeader(String::new()));
        }
        Failure::LeaderNotFound => call.api.metrics.http.leader_not_found.increment(),
        Failure::Panicked => call.api.metrics.http.num_panics.increment(),
        Failure::OtherLeader(address) => drop(response.extensions_mut().insert(NotLeader(address))),
        _ => {}
    }
    response
}

/// Parses the header `Authorization`: `Basic` and the base64 of `username:password`. libSQL's clients can only send a
/// token, so `Bearer` with the same base64 string is accepted too.
pub(crate) fn credentials(value: &HeaderValue) -> Option<Credentials> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    let is_known = ["basic", "bearer"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let decoded = BASE64_STANDARD.decode(encoded).ok().filter(|_| is_known)?;
    let (username, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some(Credentials { username: username.into(), password: password.into() })
}
