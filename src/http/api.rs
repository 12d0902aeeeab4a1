//! The parts of an endpoint: a handler from a checked request to a response, and its row in [`super::ROUTES`].
//! Re-exports what both need.

use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use hyper::Method;
use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, Uri, Version};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

pub(crate) use super::error::{Endpoint, Failure};
use super::params::Params;
use super::state::{Api, Open};
use rqlite_base::metrics::{Counter, Metrics};
use rqlite_base::world::net::BoxFuture;
pub(crate) use rqlite_cluster::body::{Body, Response};
pub(crate) use rqlite_net::auth::Permission;
use rqlite_net::auth::{Credentials, Denied};
use rqlite_storage::command::Author;
use rqlite_store::Store;

/// A row in the table of endpoints.
pub struct Route {
    /// The name of the endpoint in metrics, in the log and in `/openapi.json`.
    pub path: &'static str,
    /// Whether a request with this path and these parameters belongs here. The first route that matches is used.
    pub(crate) matches: fn(&str, &Params) -> bool,
    /// The kind of endpoint. Most new ones are of the kind [`Endpoint::Status`].
    pub(crate) endpoint: Endpoint,
    /// Allowed methods; empty means any.
    pub(crate) methods: &'static [Method],
    /// A client needs all of these permissions.
    pub(crate) permissions: &'static [Permission],
    /// Counts the requests that pass all checks.
    pub(crate) counter: Option<fn(&Metrics) -> &Counter>,
    /// The handler.
    pub(crate) run: fn(Call, Body) -> BoxFuture<'static, Result<Response, Failure>>,
    /// The description for `/openapi.json`, if there is one.
    pub(crate) about: Option<About>,
}

/// What `/openapi.json` says about an endpoint, beside its path, methods and permissions.
pub(crate) struct About {
    pub summary: &'static str,
    /// Names from the list in `openapi`, with spaces between them.
    pub parameters: &'static str,
    /// The request body, except with GET.
    pub body: Content,
    /// The response body with status 200.
    pub response: Content,
}

/// What a body contains.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Nothing,
    /// SQL statements with their parameters.
    Statements,
    /// A result for each statement.
    Results,
    /// The id of a node.
    Node,
    /// An SQLite file, or SQL text.
    Database,
    /// Like `Database`, but SQL text has the type `application/sql`.
    Backup,
    /// Any other JSON object.
    Json,
    Text,
    /// OpenMetrics, or Prometheus' text format.
    Metrics,
}

/// A request that has passed all checks, without its body.
#[derive(Clone)]
pub(crate) struct Call {
    pub api: Arc<Api>,
    pub route: &'static Route,
    /// The table of all endpoints.
    pub routes: &'static [&'static Route],
    pub method: Method,
    /// The client's version of HTTP. In a forwarded request, it only tells HTTP/1.0 from the later ones.
    pub version: Version,
    /// Path and query string, as the client sent them.
    pub uri: Uri,
    pub headers: HeaderMap,
    /// Address of the client; `None` if a node of an older version forwarded the request.
    pub from: Option<IpAddr>,
    /// The user name and the password that the client has sent.
    pub credentials: Option<Credentials>,
    pub params: Params,
    /// Whether another node forwarded the request for a client.
    pub is_forwarded: bool,
    pub began: Instant,
}

impl Call {
    /// Returns the parts that need an open store, or [`Failure::NotOpen`].
    pub(crate) fn open(&self) -> Result<&Open, Failure> {
        self.api.open.get().ok_or(Failure::NotOpen)
    }

    /// Returns the store, or [`Failure::NotOpen`] before it is open.
    pub(crate) fn store(&self) -> Result<&Store, Failure> {
        Ok(&self.open()?.store)
    }

    /// Returns a handle to the store that records the client as the author of its writes.
    pub(crate) fn writer(&self) -> Result<Store, Failure> {
        Ok(self.store()?.on_behalf_of(self.author(self.route.permissions)))
    }

    /// Returns the client as the author of a write. The client must have passed the check of `permissions`.
    pub(crate) fn author(&self, permissions: &[Permission]) -> Author {
        Author::new(self.api.auth.user(self.credentials.as_ref(), permissions), self.from)
    }

    /// Whether the client also has this permission.
    pub(crate) async fn has_permission(&self, permission: Permission) -> Result<bool, Failure> {
        // The node that forwards a request counts wrong passwords itself.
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
