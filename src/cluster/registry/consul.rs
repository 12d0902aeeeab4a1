//! Reads and writes a key in Consul.
//!
//! Source: <https://developer.hashicorp.com/consul/api-docs/kv>.

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::header::HeaderName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::consul_settings::{Settings, header};
use super::error::{ConfigError, ServiceError};
use super::http::{HttpClient, Response};
use rqlite_base::world::World;
use rqlite_net::web;

/// The characters that are percent-encoded in the path of a key.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Consul sends this header with each response to a read, even if the key doesn't exist. The header therefore
/// distinguishes Consul from other HTTP servers.
const INDEX: &str = "x-consul-index";

/// A key in Consul.
pub(crate) struct Consul {
    url: String,
    /// Query parameters of each request, each preceded by `&`.
    query: String,
    settings: Settings,
    pub(crate) http: HttpClient,
}

impl Consul {
    /// Reads the settings from `config`, and from the environment variables that Consul's own clients use.
    pub(crate) fn new(world: &World, config: &str, key: &str) -> Result<Self, ConfigError> {
        let settings = Settings::read(world, config)?;
        let scopes = [("dc", &settings.datacenter), ("ns", &settings.namespace), ("partition", &settings.partition)];
        let scopes = scopes.iter().filter(|(_, value)| !value.is_empty());
        let query = scopes.map(|(name, value)| format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        let url = format!("{}/v1/kv/{}", settings.url, utf8_percent_encode(key, ENCODED));
        let http = HttpClient::new(world, settings.tls.client(world)?, settings.tls.server_name());
        Ok(Self { url, query: query.collect(), settings, http })
    }

    pub(crate) fn address(&self) -> &str {
        &self.url
    }

    /// Returns the value of the key; `None` if there is no such key.
    pub(crate) async fn read(&self) -> Result<Option<Bytes>, ServiceError> {
        let response = self.call(Request::get(format!("{}?raw{}", self.url, self.query)), Bytes::new()).await?;
        match response.status {
            200 if response.headers.contains_key(INDEX) || response.body.starts_with(b"{") => Ok(Some(response.body)),
            404 if response.headers.contains_key(INDEX) || response.body.is_empty() => Ok(None),
            200 | 404 => Err(response.wrong_service("Consul")),
            _ => Err(response.error()),
        }
    }

    /// Creates the key. Returns false if it exists.
    pub(crate) async fn create(&self, value: String) -> Result<bool, ServiceError> {
        self.put(&format!("?cas=0{}", self.query), value).await
    }

    /// Writes the key.
    pub(crate) async fn write(&self, value: String) -> Result<(), ServiceError> {
        let is_stored = self.put(&self.query.replacen('&', "?", 1), value).await?;
        if is_stored { Ok(()) } else { Err(ServiceError::NotStored) }
    }

    /// Returns whether Consul has stored the key.
    async fn put(&self, query: &str, value: String) -> Result<bool, ServiceError> {
        let response = self.call(Request::put(format!("{}{query}", self.url)), value.into()).await?;
        match (response.status, response.body.trim_ascii()) {
            (200, b"true") => Ok(true),
            (200, b"false") => Ok(false),
            (200 | 404 | 405, _) => Err(response.wrong_service("Consul")),
            _ => Err(response.error()),
        }
    }

    async fn call(&self, mut request: hyper::http::request::Builder, body: Bytes) -> Result<Response, ServiceError> {
        let Settings { token, user, .. } = &self.settings;
        if !token.is_empty() {
            request = request.header(HeaderName::from_static("x-consul-token"), header(token.reveal())?);
        }
        if let Some(user) = user {
            request = request.header(hyper::header::AUTHORIZATION, user);
        }
        Ok(self.http.call(request.body(Full::new(body)).map_err(web::Error::InvalidRequest)?).await?)
    }
}
