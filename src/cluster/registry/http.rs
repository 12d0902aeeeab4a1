//! Sends requests to Consul and etcd.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;

use super::error::ServiceError;
use rqlite_base::world::{UnixTime, World};
use rqlite_net::web;
use rqlite_net::web::response::StatusError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(crate) struct HttpClient {
    world: World,
    client: web::Client<Full<Bytes>>,
    /// When the last response came.
    last_contact: Mutex<Option<UnixTime>>,
}

pub(crate) struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpClient {
    /// See [`web::client`].
    pub(crate) fn new(world: &World, tls: ClientConfig, server_name: Option<String>) -> Self {
        Self { world: world.clone(), client: web::client(world, tls, server_name), last_contact: Mutex::default() }
    }

    pub(crate) async fn call(&self, request: Request<Full<Bytes>>) -> Result<Response, web::Error> {
        let receiving = async {
            let response = self.client.request(request).await?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(web::Error::Body)?;
            *self.last_contact.lock() = Some(self.world.clock.now());
            Ok(Response { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes() })
        };
        timeout(REQUEST_TIMEOUT, receiving).await?
    }

    pub(crate) fn last_contact(&self) -> Option<UnixTime> {
        *self.last_contact.lock()
    }
}

impl Response {
    /// Returns the error for a response that isn't a success.
    pub(crate) fn error(&self) -> ServiceError {
        StatusError::new(self.status, &self.body).into()
    }

    /// Returns the error for a response that `service` would never send.
    pub(crate) fn wrong_service(&self, service: &'static str) -> ServiceError {
        ServiceError::WrongService { service, source: StatusError::new(self.status, &self.body) }
    }
}
