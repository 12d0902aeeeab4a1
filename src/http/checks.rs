//! The checks that run before every endpoint, for requests from clients and for forwarded ones.
//!
//! ```text
//!  client ────► headers ─┐                          ┌► 200, 204 …
//!                        ├─► check ─► endpoint ─────┤
//!  other node ───────────┘                          └► failure ─► status and text (`error`)
//! ```
//!
//! The order of the checks is rqlite's: OPTIONS is answered at once, then come the query string, the path, the
//! permissions and the method.
//!
//! Source: `docs/reference/http.md`.

use std::borrow::Cow;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body as _;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, DATE, HeaderName, HeaderValue,
};
use hyper::{Method, StatusCode, Uri, Version};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::api::{Body, Call, Response, Route};
use super::connections::Idle;
use super::error::{Endpoint, Failure};
use super::origin::Guard;
use super::params::{self, Options, Params};
use super::state::Api;
use super::{pace, proxy, response, trace};
use rqlite_base::panics;
use rqlite_base::version::RQLITE_VERSION;
use rqlite_cluster::body::Request;
use rqlite_cluster::forward::{self, ClientAddress, NotLeader};
use rqlite_net::auth::{Credentials, Denied};

/// Maximum number of header fields in a request. hyper has the same limit for HTTP/1.1, but none for HTTP/2. There, a
/// repeated field is sent as a single byte, but takes a hundred bytes of memory.
const HEADERS_MAX: usize = 100;

/// How much [`drain`] reads, in bytes, and for how long.
const DRAIN_BYTES_MAX: usize = 256 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a statement waits while the node starts. Failing at once would hurt, because few clients retry.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The table of endpoints.
type Routes = &'static [&'static Route];

/// The entry point for requests from clients.
pub struct Clients {
    api: Arc<Api>,
    routes: Routes,
    guard: Guard,
    /// The cached `Date` header, with its Unix time in seconds.
    date: Mutex<(u64, HeaderValue)>,
}

/// The client that sent a request.
pub(crate) struct Client {
    pub address: IpAddr,
    /// Marks the client's connection as idle.
    pub(crate) idle: Idle,
}

impl Clients {
    pub fn new(api: &Arc<Api>, routes: Routes) -> Arc<Self> {
        let discovery = api.discovery.as_ref().and_then(|discovery| discovery.name());
        let guard = Guard::new(&api.config, &api.world.host.facts().hostname, discovery);
        Arc::new(Self { api: api.clone(), routes, guard, date: Mutex::new(date(0)) })
    }

    /// Answers a request.
    pub(crate) async fn answer(self: Arc<Self>, mut request: Request, client: Client) -> Response {
        let mut response = if request.headers().len() > HEADERS_MAX {
            response::empty(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
        } else if let Some(why) = self.guard.rejection(request.method(), request.uri(), request.headers()) {
            response::plain(StatusCode::FORBIDDEN, &why)
        } else {
            let answered = check(&self.api, self.routes, Some(&client), &mut request).await;
            answered.unwrap_or_else(|NotLeader(_)| response::empty(StatusCode::SERVICE_UNAVAILABLE))
        };
        if request.version() == Version::HTTP_2 && !request.body().is_end_stream() {
            client.idle.during(drain(request.into_body())).await;
        }
        add_headers(&self.api, &mut response);
        response.headers_mut().insert(DATE, self.date());
        response
    }

    fn date(&self) -> HeaderValue {
        let now = self.api.world.clock.unix_now().as_secs();
        let mut last = self.date.lock();
        if last.0 != now {
            *last = date(now);
        }
        last.1.clone()
    }
}

fn date(seconds: u64) -> (u64, HeaderValue) {
    let date = chrono::DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default();
    let text = date.format("%a, %d %b %Y %H:%M:%S GMT").to_string();
    (seconds, HeaderValue::try_from(text).expect("a date is a valid header"))
}

/// Returns the entry point for forwarded requests. The forwarding node has checked the origin, and adds the common
/// response headers.
pub fn for_nodes(api: &Arc<Api>, routes: Routes) -> forward::Api {
    let api = api.clone();
    Arc::new(move |request| {
        let api = api.clone();
        Box::pin(async move { check(&api, routes, None, &mut request.map(pace::limit)).await })
    })
}

/// Reads the rest of a request's body, if it is short. If an HTTP/2 response ends before the request's body does, the
/// request is also reset, and some versions of curl then report an error instead of the response.
async fn drain(body: Body) {
    let mut body = Limited::new(body, DRAIN_BYTES_MAX);
    let _ = timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
}

/// Answers a request of `client`, or of another node. If a check fails, the body stays in `request`, for [`drain`].
///
/// Errors: [`NotLeader`] if another node has forwarded the request, and this one doesn't lead.
async fn check(
    api: &Arc<Api>,
    routes: Routes,
    client: Option<&Client>,
    request: &mut Request,
) -> Result<Response, NotLeader> {
    let began = Instant::now();
    if request.method() == Method::OPTIONS {
        return Ok(response::empty(StatusCode::OK));
    }
    let Parsed { mut params, path, credentials } = match panics::contain(|| parse(request)) {
        Ok(Ok(Some(parsed))) => parsed,
        Ok(Ok(None)) => return Ok(response::empty(StatusCode::BAD_REQUEST)),
        Ok(Err(error)) => return Ok(response::plain(StatusCode::BAD_REQUEST, &error.to_string())),
        Err(panicked) => return Ok(fail(api, Endpoint::Status, &panicked.into(), Options::default())),
    };
    let Some(route) = routes.iter().find(|route| (route.matches)(&path, &params)) else {
        return Ok(response::empty(StatusCode::NOT_FOUND));
    };
    let endpoint = route.endpoint;
    let options = params.results;
    if client.is_none() {
        proxy::count_received(&api.metrics, endpoint);
        params.level = params.level.forwarded();
    }
    let from = client.map(|client| client.address);
    if let Err(denied) = api.auth.check_from(from, credentials.as_ref(), route.permissions).await {
        let failure = match denied {
            Denied::Busy => Failure::TooBusy,
            Denied::Unauthorized if client.is_none() => Failure::Unauthorized,
            Denied::Unauthorized => return Ok(refuse(route, StatusCode::UNAUTHORIZED)),
            Denied::Throttled(wait) => {
                // Password guessing on many connections must not lock out other clients.
                match client {
                    Some(client) => client.idle.during(sleep(wait)).await,
                    None => sleep(wait).await,
                }
                return Ok(refuse(route, StatusCode::UNAUTHORIZED));
            }
        };
        return Ok(response::failed(endpoint, &failure, options));
    }
    if !route.methods.is_empty() && !route.methods.contains(request.method()) {
        return Ok(refuse(route, StatusCode::METHOD_NOT_ALLOWED));
    }
    if let Some(counter) = route.counter {
        counter(&api.metrics).increment();
    }
    if endpoint.needs_store() && api.not_ready_reason.get().is_none() {
        let _ = timeout(START_TIMEOUT, api.open.wait()).await;
    }
    trace::begin(api, request.headers_mut());
    let id = trace::id(request.headers()).map(String::from);
    let method = request.method().clone();
    let call = Call {
        api: api.clone(),
        route,
        routes,
        method: method.clone(),
        version: request.version(),
        // Some clients send a whole URL here, and all do with HTTP/2.
        uri: request.uri().path_and_query().map_or_else(Uri::default, |path| Uri::from(path.clone())),
        headers: mem::take(request.headers_mut()),
        from: from.or_else(|| request.extensions().get().map(|ClientAddress(address)| *address)),
        credentials,
        params,
        is_forwarded: client.is_none(),
        began,
    };
    let other = call.params.node.clone().filter(|node| {
        endpoint == Endpoint::Status && client.is_some() && *node != api.config.node_id && !node.is_empty()
    });
    let answered = match other {
        Some(node) => proxy::forward_to_node(&call, &node).await,
        None => (route.run)(call, mem::take(request.body_mut())).await.map(|response| set_length(response, &method)),
    };
    api.metrics.times.end_request(route.path, began);
    let response = match answered {
        Ok(response) => Ok(response),
        Err(Failure::OtherLeader(address)) => Err(NotLeader(address)),
        Err(failure) => Ok(fail(api, endpoint, &failure, options)),
    };
    if let Some(id) = id {
        let status = response.as_ref().map_or(StatusCode::SERVICE_UNAVAILABLE, Response::status);
        trace::end(&id, &method, route.path, status, began);
    }
    response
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

/// Adds the length of a body that is known. A HEAD gets only the headers.
fn set_length(mut response: Response, method: &Method) -> Response {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    if method == Method::HEAD {
        *response.body_mut() = Body::default();
    }
    response
}

/// Counts a failure, and builds its response.
fn fail(api: &Api, endpoint: Endpoint, failure: &Failure, options: Options) -> Response {
    match failure {
        Failure::LeaderNotFound => api.metrics.http.leader_not_found.increment(),
        Failure::Panicked => api.metrics.http.num_panics.increment(),
        _ => {}
    }
    response::failed(endpoint, failure, options)
}

/// What the checks need to know of a request.
struct Parsed<'a> {
    params: Params,
    path: Cow<'a, str>,
    credentials: Option<Credentials>,
}

/// Returns `None` if the path isn't UTF-8.
fn parse(request: &Request) -> Result<Option<Parsed<'_>>, params::Error> {
    let params = Params::parse(request.uri().query().unwrap_or(""))?;
    let credentials = request.headers().get(AUTHORIZATION).and_then(credentials);
    let path = percent_encoding::percent_decode_str(request.uri().path()).decode_utf8().ok();
    Ok(path.map(|path| Parsed { params, path, credentials }))
}

fn add_headers(api: &Api, response: &mut Response) {
    let headers = response.headers_mut();
    let with_auth: &[_] = if api.auth.is_on() {
        &[
            ("access-control-allow-headers", "Content-Type, Authorization"),
            ("access-control-allow-credentials", "true"),
            ("www-authenticate", "Basic realm=\"rqlite\""),
        ]
    } else {
        &[("access-control-allow-headers", "Content-Type")]
    };
    let common = [("x-rqlite-version", RQLITE_VERSION), ("access-control-allow-methods", "OPTIONS, GET, POST")];
    for (name, value) in common.into_iter().chain(with_auth.iter().copied()) {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    let origin = api.config.http_allow_origin.as_ref();
    if let Some(origin) = origin.and_then(|origin| HeaderValue::try_from(origin).ok()) {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
}

/// Parses the header `Authorization`: `Basic` and the base64 of `username:password`. libSQL's clients can only send a
/// token, so `Bearer` with the same text is accepted too.
fn credentials(value: &HeaderValue) -> Option<Credentials> {
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    let is_known = ["basic", "bearer"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let decoded = BASE64_STANDARD.decode(encoded).ok().filter(|_| is_known)?;
    let (username, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some(Credentials { username: username.into(), password: password.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_gets_the_length_but_no_body() {
        let response = |method| set_length(response::ok(response::TEXT, "text"), &method);
        for (method, left) in [(Method::GET, 4), (Method::HEAD, 0)] {
            let response = response(method);
            assert_eq!(response.headers()[CONTENT_LENGTH], "4");
            assert_eq!(response.body().size_hint().exact(), Some(left));
        }
    }
}
