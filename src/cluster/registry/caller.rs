//! Sends requests to Consul and etcd.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{HeaderMap, Request};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;

use super::error::ServiceError;
use rqlite_base::world::World;
use rqlite_net::web;
use rqlite_net::web::refusal::StatusError;

/// How long an answer may take.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of an answer in bytes.
const ANSWER_MAX: usize = 1 << 20;

pub(crate) struct Caller {
    world: World,
    client: web::Client<Full<Bytes>>,
    /// When there was an answer last, since 1970.
    contact: Mutex<Option<Duration>>,
}

pub(crate) struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Caller {
    /// See [`web::client`].
    pub(crate) fn new(world: &World, tls: ClientConfig, server_name: Option<String>) -> Self {
        Self { world: world.clone(), client: web::client(world, tls, server_name), contact: Mutex::default() }
    }

    pub(crate) async fn call(&self, request: Request<Full<Bytes>>) -> Result<Answer, web::Error> {
        let answered = async {
            let answer = self.client.request(request).await?;
            let (head, body) = answer.into_parts();
            let body = Limited::new(body, ANSWER_MAX).collect().await.map_err(web::Error::Body)?;
            *self.contact.lock() = Some(self.world.clock.unix_now());
            Ok(Answer { status: head.status.as_u16(), headers: head.headers, body: body.to_bytes() })
        };
        timeout(TIMEOUT, answered).await?
    }

    pub(crate) fn contact(&self) -> Option<Duration> {
        *self.contact.lock()
    }
}

impl Answer {
    /// Returns the error for a response that isn't a success.
    pub(crate) fn error(&self) -> ServiceError {
        StatusError::new(self.status, &self.body).into()
    }

    /// Returns the error for a response that `service` would never send.
    pub(crate) fn wrong_service(&self, service: &'static str) -> ServiceError {
        ServiceError::WrongService { service, source: StatusError::new(self.status, &self.body) }
    }
}
