//! The types from which an endpoint is built. An endpoint consists of a handler, which takes a [`Call`] and its
//! [`Params`], and of a [`Route`] in the table of endpoints (`src/http/routes.rs`).

use std::convert::Infallible;
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::handler::Handler;
use axum::response::IntoResponse;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Uri, Version};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::middleware::recording::Resend;
use super::requests::params::{Description, Parameters, QueryString};
pub(crate) use super::responses::error::{Endpoint, Failure};
use super::state::{Api, Open};
pub(crate) use rqlite_auth::Permission;
use rqlite_auth::{Credentials, Denied};
use rqlite_base::metrics::{Counter, Metrics};
use rqlite_base::world::net::BoxFuture;
pub(crate) use rqlite_cluster::body::{Body, Request, Response};
use rqlite_db::command::Author;
use rqlite_store::Store;

/// A row in the table of endpoints.
pub struct Route {
    /// The path at which the endpoint is served, and its name in metrics and in the log. For a variant (see `variant`),
    /// this is only the name.
    pub path: &'static str,
    /// Further paths at which the endpoint is served, in axum's syntax.
    pub(crate) aliases: Vec<String>,
    /// A route that handles some requests instead of this one. For example, `/db/execute?queue` has a route of its own.
    pub(crate) variant: Option<(When, Box<Route>)>,
    pub(crate) endpoint: Endpoint,
    /// Allowed methods; empty means any.
    pub(crate) methods: &'static [Method],
    /// A client needs all of these permissions.
    pub(crate) permissions: &'static [Permission],
    /// Descriptions of the parameters that the handler takes as [`Params`].
    pub(crate) parameters: Vec<Description>,
    /// Whether unknown, empty and repeated parameters are refused.
    pub(crate) is_strict: bool,
    /// Counts the requests that pass all checks.
    pub(crate) counter: Option<fn(&Metrics) -> &Counter>,
    /// The description for `/openapi.json`, if there is one.
    pub(crate) about: Option<About>,
    pub(crate) handler: Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

/// The requests that a variant handles.
pub(crate) enum When {
    Parameter(&'static str),
    PostWithBody,
}

impl Route {
    pub(crate) fn new<A: Arguments, H: Handler<A, (), Future = BoxFuture<'static, Response>>>(
        methods: &'static [Method],
        path: &'static str,
        endpoint: Endpoint,
        permissions: &'static [Permission],
        handler: H,
    ) -> Self {
        Self {
            path,
            aliases: Vec::new(),
            variant: None,
            endpoint,
            methods,
            permissions,
            parameters: A::Params::describe("", ""),
            is_strict: false,
            counter: None,
            about: None,
            handler: Box::new(move |request| handler.clone().call(request, ())),
        }
    }

    pub(crate) fn alias(mut self, path: impl Into<String>) -> Self {
        self.aliases.push(path.into());
        self
    }

    /// Quirk: as in rqlite, the endpoint also serves every path that begins with the endpoint's path.
    pub(crate) fn prefix(self) -> Self {
        let pattern = format!("{}{{*rest}}", self.path);
        self.alias(pattern)
    }

    pub(crate) fn variant(self, when: When, route: Route) -> Self {
        Self { variant: Some((when, Box::new(route))), ..self }
    }

    pub(crate) fn strict(self) -> Self {
        Self { is_strict: true, ..self }
    }

    pub(crate) fn count(self, counter: fn(&Metrics) -> &Counter) -> Self {
        Self { counter: Some(counter), ..self }
    }

    pub(crate) fn about(self, summary: &'static str, body: Content, response: Content) -> Self {
        Self { about: Some(About { summary, body, response }), ..self }
    }

    /// Returns this route, and its variant.
    pub fn with_variant(&self) -> impl Iterator<Item = &Route> {
        [self].into_iter().chain(self.variant.as_ref().map(|(_, route)| &**route))
    }

    /// Returns the parameters of this route, and the additional parameters of its variant.
    pub(crate) fn all_parameters(&self) -> Vec<Description> {
        let of_variant = self.variant.iter().flat_map(|(_, variant)| &variant.parameters);
        self.parameters.iter().chain(of_variant.filter(|parameter| !self.takes(parameter.name))).cloned().collect()
    }

    pub(crate) fn takes(&self, name: &str) -> bool {
        self.parameters.iter().any(|parameter| parameter.name == name)
    }
}

/// The tuple of a handler's argument types, as axum's `Handler` trait has it. This trait extracts the type of the
/// handler's parameters from the tuple, so that a route can describe them.
pub(crate) trait Arguments {
    type Params: Parameters;
}

impl<M, P: Parameters> Arguments for (M, Call, Params<P>) {
    type Params = P;
}

impl<M, P: Parameters> Arguments for (M, Call, Params<P>, Body) {
    type Params = P;
}

/// What `/openapi.json` says about an endpoint, beside its path, methods, permissions and parameters.
pub(crate) struct About {
    pub summary: &'static str,
    /// The request body. It doesn't apply to GET.
    pub body: Content,
    /// The response body with status 200.
    pub response: Content,
}

/// What a body contains.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Nothing,
    /// JSON that follows the schema of this name in `src/http/endpoints/pages/openapi.json`.
    Json(&'static str),
    JsonLines,
    /// An SQLite file, or SQL text.
    Database,
    /// Like `Database`, but SQL text has the type `application/sql`.
    Backup,
    Text,
    /// OpenMetrics, or Prometheus' text format.
    Metrics,
}

/// Extracts the parameters of an endpoint.
pub(crate) struct Params<P>(pub P);

impl<P: Parameters> FromRequestParts<()> for Params<P> {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self, Infallible> {
        Ok(Params(P::read("", &Call::of(parts).query)))
    }
}

/// A request that has passed all checks, without its body. Handlers take it as an axum extractor. Clones share the
/// data, and a clone copies the data when it is changed (copy on write).
#[derive(Clone)]
pub(crate) struct Call(pub Arc<Checked>);

#[derive(Clone)]
pub(crate) struct Checked {
    pub api: Arc<Api>,
    pub route: &'static Route,
    /// The table of all endpoints.
    pub routes: &'static [Route],
    pub method: Method,
    /// The client's HTTP version. In a forwarded request, it only distinguishes HTTP/1.0 from the later versions.
    pub version: Version,
    pub uri: Uri,
    pub query: QueryString,
    pub headers: HeaderMap,
    /// Address of the client; `None` if it isn't known.
    pub from: Option<IpAddr>,
    /// The user name and the password that the client has sent.
    pub credentials: Option<Credentials>,
    /// Whether another node forwarded the request for a client.
    pub is_forwarded: bool,
    pub began: Instant,
    pub resend: Resend,
}

impl FromRequestParts<()> for Call {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self, Infallible> {
        Ok(Call::of(parts).clone())
    }
}

impl Deref for Call {
    type Target = Checked;

    fn deref(&self) -> &Checked {
        &self.0
    }
}

impl DerefMut for Call {
    fn deref_mut(&mut self) -> &mut Checked {
        Arc::make_mut(&mut self.0)
    }
}

/// The status and the message for a failure depend on the endpoint, which isn't known here. The response therefore only
/// carries the failure, as an extension, to `src/http/middleware/checks.rs`, which builds the real response.
impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = Response::default();
        response.extensions_mut().insert(self);
        response
    }
}

impl Call {
    fn of(parts: &Parts) -> &Call {
        parts.extensions.get().expect("the checks run before every handler")
    }

    /// Returns the path and the query string, without scheme and host. The URI may have those too: some clients send a
    /// whole URL, and with HTTP/2 all clients do.
    pub(crate) fn target(&self) -> &str {
        self.uri.path_and_query().map_or("/", |target| target.as_str())
    }

    /// Returns the parts of the node that exist only once the store is open, or [`Failure::NotOpen`].
    pub(crate) fn open(&self) -> Result<&Open, Failure> {
        self.api.open.get().ok_or(Failure::NotOpen)
    }

    /// Returns the store, or [`Failure::NotOpen`] before it is open.
    pub(crate) fn store(&self) -> Result<&Store, Failure> {
        Ok(&self.open()?.store)
    }

    /// Fails on a standby, which has neither a leader nor a log.
    pub(crate) fn refuse_on_standby(&self) -> Result<(), Failure> {
        if self.api.standby().is_some() { Err(rqlite_store::Error::Standby.into()) } else { Ok(()) }
    }

    /// Returns a handle to the store that records the client as the author of its writes.
    pub(crate) fn writer(&self) -> Result<Store, Failure> {
        Ok(self.store()?.on_behalf_of(self.author(self.route.permissions)))
    }

    /// Returns the client as the author of a write. The client must have passed the check of `permissions`.
    pub(crate) fn author(&self, permissions: &[Permission]) -> Author {
        let user = self.api.auth.user(self.credentials.as_ref(), permissions);
        Author { client: self.client_number().unwrap_or(0), ..Author::new(user, self.from) }
    }

    /// Returns the number with which the client marks its writes.
    pub(crate) fn client_number(&self) -> Option<u64> {
        self.headers.get("x-rqlite-client")?.to_str().ok()?.parse().ok().filter(|number| *number != 0)
    }

    /// Whether the client has `permission`, in addition to the permissions that the route has checked.
    pub(crate) async fn has_permission(&self, permission: Permission) -> Result<bool, Failure> {
        // A forwarded request isn't throttled here, because the node that has forwarded it counts wrong passwords
        // itself.
        let from = self.from.filter(|_| !self.is_forwarded);
        match self.api.auth.check_from(from, self.credentials.as_ref(), &[permission]).await {
            Ok(()) => Ok(true),
            Err(Denied::Unauthorized) => Ok(false),
            Err(Denied::Busy) => Err(Failure::TooBusy),
            Err(Denied::Throttled(wait)) => {
                sleep(wait).await;
                Ok(false)
            }
        }
    }

    /// Takes a permit for a backup or a load, or returns [`Failure::TooBusy`].
    pub(crate) fn transfer_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        self.api.transfers.clone().try_acquire_owned().map_err(|_| Failure::TooBusy)
    }

    /// Returns the length of the body, if the client has announced it.
    pub(crate) fn content_length(&self) -> Option<u64> {
        self.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    }
}
