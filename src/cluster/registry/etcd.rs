//! Reads and writes a key in etcd, through etcd's JSON gateway.
//!
//! Source: <https://etcd.io/docs/latest/dev-guide/api_grpc_gateway>.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{ConfigError, ServiceError};
use super::http::HttpClient;
use rqlite_base::go::json::parse_ignoring;
use rqlite_base::secret::Secret;
use rqlite_base::trust;
use rqlite_base::world::World;
use rqlite_net::web;

/// Settings for etcd that rqlite has, and that are accepted but ignored here. Nearly all of them tune rqlite's gRPC
/// connection, and this client uses HTTP.
const IGNORED: [&str; 12] = [
    "auto-sync-interval",
    "backoff-jitter-fraction",
    "backoff-wait-between",
    "dial-keep-alive-time",
    "dial-keep-alive-timeout",
    "dial-timeout",
    "max-unary-retries",
    "maxcallrecvmsgsize",
    "maxcallsendmsgsize",
    "permit-without-stream",
    "reject-old-cluster",
    "tls",
];

/// A key in etcd.
pub(crate) struct Etcd {
    endpoints: Vec<String>,
    username: String,
    password: Secret,
    /// The key, encoded in base64.
    key: String,
    pub(crate) http: HttpClient,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    endpoints: Vec<String>,
    username: String,
    password: Secret,
}

impl Etcd {
    /// Reads the settings.
    pub(crate) fn new(world: &World, config: &str, key: &str) -> Result<Self, ConfigError> {
        let Config { mut endpoints, username, password } = parse_ignoring(config, &IGNORED)?;
        if endpoints.is_empty() {
            endpoints.push("localhost:2379".into());
        }
        for endpoint in &mut endpoints {
            let scheme = if endpoint.contains("://") { "" } else { "http://" };
            *endpoint = format!("{scheme}{}", endpoint.trim_end_matches('/'));
        }
        let tls = trust::client(world.host.authorities(), false, None)?;
        let http = HttpClient::new(world, tls, None);
        Ok(Self { endpoints, username, password, key: STANDARD.encode(key), http })
    }

    pub(crate) fn address(&self) -> String {
        self.endpoints.join(", ")
    }

    /// Returns the value of the key; `None` if there is no such key.
    pub(crate) async fn read(&self) -> Result<Option<Vec<u8>>, ServiceError> {
        let response = self.call("kv/range", json!({"key": self.key})).await?;
        let Some(value) = response["kvs"][0]["value"].as_str() else { return Ok(None) };
        Ok(Some(STANDARD.decode(value)?))
    }

    /// Creates the key. Returns false if it exists.
    pub(crate) async fn create(&self, value: &str) -> Result<bool, ServiceError> {
        let absent = json!({"key": self.key, "target": "VERSION", "version": "0", "result": "EQUAL"});
        let put = json!({"requestPut": {"key": self.key, "value": STANDARD.encode(value)}});
        let response = self.call("kv/txn", json!({"compare": [absent], "success": [put]})).await?;
        Ok(response["succeeded"] == true)
    }

    /// Writes the key.
    pub(crate) async fn write(&self, value: &str) -> Result<(), ServiceError> {
        self.call("kv/put", json!({"key": self.key, "value": STANDARD.encode(value)})).await.map(drop)
    }

    /// Calls the first endpoint that answers.
    async fn call(&self, path: &str, body: Value) -> Result<Value, ServiceError> {
        let (last, others) = self.endpoints.split_last().expect("there is a default endpoint");
        for endpoint in others {
            if let Ok(response) = self.call_endpoint(endpoint, path, &body).await {
                return Ok(response);
            }
        }
        self.call_endpoint(last, path, &body).await
    }

    async fn call_endpoint(&self, endpoint: &str, path: &str, body: &Value) -> Result<Value, ServiceError> {
        if self.username.is_empty() {
            return self.post(endpoint, path, body, "").await;
        }
        let login = json!({"name": self.username, "password": self.password.reveal()});
        let response = self.post(endpoint, "auth/authenticate", &login, "").await?;
        self.post(endpoint, path, body, response["token"].as_str().unwrap_or_default()).await
    }

    async fn post(&self, endpoint: &str, path: &str, body: &Value, token: &str) -> Result<Value, ServiceError> {
        let mut request = Request::post(format!("{endpoint}/v3/{path}")).header(CONTENT_TYPE, "application/json");
        if !token.is_empty() {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Full::new(Bytes::from(body.to_string()))).map_err(web::Error::InvalidRequest)?;
        let response = self.http.call(request).await?;
        if response.status != 200 {
            return Err(response.error());
        }
        // Each response of etcd has a `header` that names the etcd member that answered. That is the only reliable sign
        // of etcd, because etcd omits fields that have their default value.
        let content = serde_json::from_slice::<Value>(&response.body).ok();
        content.filter(|content| content["header"].is_object()).ok_or_else(|| response.wrong_service("etcd"))
    }
}
