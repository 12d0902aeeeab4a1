//! Sends HTTP requests to one of several hosts.
//!
//! If a host accepts no connection, the client fails over to the next host and stays there. After any other error it
//! tries no other host: a write may have happened, so the user has to decide. Bodies are streamed in both directions.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, USER_AGENT};
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::de::DeserializeOwned;
use tokio::time::Sleep;
use tokio_rustls::rustls::{self, ClientConfig};

use crate::args::{Options, Tls};
use crate::error::{Cause, Error};
use rqlite_base::trust::{self, Identity};
use rqlite_base::version::RQLITE_VERSION;

/// Number of bytes that are read from a file at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Time between the first chunk of a file and the next one; see [`Pause`].
const FIRST_CHUNK_PAUSE: Duration = Duration::from_millis(100);

/// Number of redirects that are followed, as in rqlite.
const REDIRECTS_MAX: usize = 21;

/// A connection that was idle for longer isn't reused, because the server may be closing it at that very moment.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of bytes that are shown of an error's text.
const ERROR_TEXT_MAX: usize = 64 << 10;

#[derive(Clone)]
pub(crate) struct Client {
    http: hyper_util::client::legacy::Client<HttpsConnector<HttpConnector>, RequestBody>,
    scheme: &'static str,
    hosts: Vec<String>,
    current: usize,
    prefix: String,
    authorization: Option<HeaderValue>,
    timeout: Option<Duration>,
    /// A random number that marks the writes of this shell, so that `.undo` finds them.
    number: u64,
    /// When the shell has started.
    pub began: Instant,
}

/// A request. `path` may contain a query, and is appended to the prefix.
pub(crate) struct Request {
    pub method: Method,
    pub path: String,
    pub content_type: Option<&'static str>,
    /// Name and value of a further header.
    pub header: Option<(&'static str, &'static str)>,
    pub body: RequestBody,
    pub timeout: ResponseTimeout,
}

/// How long the server may take to begin its response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseTimeout {
    /// The value of the flag `-t`.
    Configured,
    /// No limit: the server responds to a load only when the load is done.
    Unlimited,
}

impl Request {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Request {
        let body = RequestBody::Bytes(Bytes::new());
        Request {
            method,
            path: path.into(),
            content_type: None,
            header: None,
            body,
            timeout: ResponseTimeout::Configured,
        }
    }

    pub(crate) fn get(path: impl Into<String>) -> Request {
        Request::new(Method::GET, path)
    }

    pub(crate) fn post(path: impl Into<String>) -> Request {
        Request::new(Method::POST, path)
    }

    pub(crate) fn body(self, body: impl Into<Bytes>) -> Request {
        Request { body: RequestBody::Bytes(body.into()), ..self }
    }

    pub(crate) fn without_timeout(self) -> Request {
        Request { timeout: ResponseTimeout::Unlimited, ..self }
    }
}

/// The body of a request. Each attempt sends a new clone from its beginning, for example to another host or after a
/// redirect.
#[derive(Clone)]
pub(crate) enum RequestBody {
    Bytes(Bytes),
    File {
        file: Arc<File>,
        length: u64,
        position: u64,
        /// Number of bytes that the connection has taken.
        sent: Arc<AtomicU64>,
        pause: Pause,
    },
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    /// Reading a local file blocks the thread briefly. That does no harm, since this process does nothing else.
    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let chunk = match self.get_mut() {
            RequestBody::Bytes(bytes) => Ok(std::mem::take(bytes)),
            RequestBody::File { file, length, position, sent, pause } => {
                if *position > 0 && pause.poll(context).is_pending() {
                    return Poll::Pending;
                }
                let wanted = (*length - *position).min(CHUNK_BYTES as u64) as usize;
                let mut chunk = vec![0; wanted];
                let read = file.read_exact_at(&mut chunk, *position);
                *position += wanted as u64;
                sent.store(*position, Ordering::Relaxed);
                read.map(|()| Bytes::from(chunk))
            }
        };
        Poll::Ready(match chunk {
            Ok(chunk) if chunk.is_empty() => None,
            chunk => Some(chunk.map(Frame::data)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.remaining() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining())
    }
}

impl RequestBody {
    fn remaining(&self) -> u64 {
        match self {
            RequestBody::Bytes(bytes) => bytes.len() as u64,
            RequestBody::File { length, position, .. } => length - position,
        }
    }
}

/// Waits after the first chunk of a file, so that the server has time to refuse a file with an invalid beginning. The
/// server closes the connection after its refusal, and a client that is still sending may never see the response.
#[derive(Default)]
pub(crate) struct Pause(Option<Pin<Box<Sleep>>>);

impl Pause {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0.get_or_insert_with(|| Box::pin(tokio::time::sleep(FIRST_CHUNK_PAUSE))).as_mut().poll(context)
    }
}

/// Each attempt of a request pauses again.
impl Clone for Pause {
    fn clone(&self) -> Pause {
        Pause::default()
    }
}

/// A response whose status and headers have arrived. Its body is still to be read.
pub(crate) struct Response {
    pub status: StatusCode,
    pub version: Option<String>,
    pub has_retry_after: bool,
    /// The lines in which a loaded SQL text has failed.
    pub error_lines: Option<String>,
    /// Length of the body, if the server sent it.
    pub length: Option<u64>,
    body: Incoming,
    timeout: Option<Duration>,
}

impl Client {
    /// Errors: a file of a certificate or key can't be used.
    pub(crate) fn new(options: &Options) -> Result<Client, Error> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(options.timeout);
        let tls = tls_config(&options.tls.clone().unwrap_or_default())?;
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(connector);
        let http = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(1)
            .build(connector);
        let authorization = options.credentials.as_ref().map(|credentials| {
            let password = credentials.password.as_deref().unwrap_or("");
            let encoded = BASE64_STANDARD.encode(format!("{}:{password}", credentials.user));
            let mut value = HeaderValue::try_from(format!("Basic {encoded}")).expect("base64 is printable");
            value.set_sensitive(true);
            value
        });
        Ok(Client {
            http,
            scheme: if options.tls.is_some() { "https" } else { "http" },
            hosts: options.hosts.clone(),
            current: 0,
            prefix: options.prefix.clone(),
            authorization,
            number: RandomState::new().hash_one(std::process::id()).max(1),
            began: Instant::now(),
            timeout: options.timeout,
        })
    }

    pub(crate) fn url(&self, host: &str) -> String {
        format!("{}://{host}", self.scheme)
    }

    /// Returns the URL of the console on the current host.
    pub(crate) fn console_url(&self) -> String {
        format!("{}{}console/", self.url(self.host()), self.prefix)
    }

    /// Returns the current host as `host:port`.
    pub(crate) fn host(&self) -> &str {
        &self.hosts[self.current]
    }

    /// Sends a request to the current host, or to the next one that accepts a connection.
    pub(crate) async fn send(&mut self, request: Request) -> Result<Response, Error> {
        for _ in 0..self.hosts.len() {
            match self.send_to(self.host(), &request).await {
                Err(Error::Unreachable(_)) if self.hosts.len() > 1 => {
                    let now = chrono::Local::now().format("%Y/%m/%d %H:%M:%S");
                    let host = self.host();
                    notice!("[client] {now} host '{host}' is unavailable, retrying with the next available host");
                    self.current = (self.current + 1) % self.hosts.len();
                }
                outcome => return outcome,
            }
        }
        Err(Error::NoHost)
    }

    /// Returns the whole body of a response with status 200. For any other status, returns `Ok(Err(status))`.
    pub(crate) async fn fetch(&mut self, request: Request) -> Result<Result<Bytes, StatusCode>, Error> {
        let response = self.send(request).await?;
        if response.status == StatusCode::UNAUTHORIZED {
            return Err(Error::Unauthorized);
        }
        if response.status != StatusCode::OK {
            return Ok(Err(response.status));
        }
        Ok(Ok(response.collect().await?))
    }

    /// Sends a request to `host`, and follows redirects.
    pub(crate) async fn send_to(&self, host: &str, request: &Request) -> Result<Response, Error> {
        let mut uri = self.uri(host, &request.path)?;
        let mut redirects = 0;
        loop {
            let response = self.send_once(host, &uri, request).await?;
            let moved = matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
            let location = response.headers().get(LOCATION).filter(|_| moved);
            match location.and_then(|location| resolve_location(&uri, location)) {
                Some(_) if redirects == REDIRECTS_MAX => return Err(Error::Unexpected("too many redirects".into())),
                Some(location) => uri = location,
                None => return Ok(self.response(response)),
            }
            redirects += 1;
        }
    }

    async fn send_once(&self, host: &str, uri: &Uri, request: &Request) -> Result<hyper::Response<Incoming>, Error> {
        let mut message = hyper::Request::builder()
            .method(&request.method)
            .uri(uri)
            .header(USER_AGENT, format!("rqlite/{RQLITE_VERSION}"))
            .header("x-rqlite-client", self.number);
        if let Some(content_type) = request.content_type {
            message = message.header(CONTENT_TYPE, content_type);
        }
        if let Some((name, value)) = request.header {
            message = message.header(name, value);
        }
        // If the server redirects to another machine, that machine doesn't get the password. Nor is it sent in plain
        // text after a redirect from https to http.
        let is_as_safe = self.scheme == "http" || uri.scheme_str() == Some("https");
        let is_trusted = is_as_safe && is_same_machine(host, uri);
        if let Some(authorization) = self.authorization.as_ref().filter(|_| is_trusted) {
            message = message.header(AUTHORIZATION, authorization);
        }
        let unknown = |error| match request.method {
            Method::GET => error,
            _ => Error::OutcomeUnknown(Box::new(error)),
        };
        let message = message.body(request.body.clone()).map_err(Error::InvalidUrl)?;
        let limit = self.timeout.filter(|_| request.timeout == ResponseTimeout::Configured);
        match with_timeout(limit, self.http.request(message)).await.map_err(unknown)? {
            Ok(response) => Ok(response),
            Err(error) if error.is_connect() => {
                Err(tls_error(&error).map_or_else(|| Error::Unreachable(self.url(host)), Error::TlsHandshake))
            }
            Err(error) => Err(unknown(Error::ConnectionLost(error))),
        }
    }

    fn uri(&self, host: &str, path: &str) -> Result<Uri, Error> {
        let uri = Uri::builder().scheme(self.scheme).authority(host).path_and_query(format!("{}{path}", self.prefix));
        uri.build().map_err(Error::InvalidUrl)
    }

    fn response(&self, response: hyper::Response<Incoming>) -> Response {
        let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_string());
        Response {
            status: response.status(),
            version: header("x-rqlite-version"),
            error_lines: header("x-rqlite-error-lines"),
            has_retry_after: response.headers().contains_key(RETRY_AFTER),
            length: response.body().size_hint().exact(),
            body: response.into_body(),
            timeout: self.timeout,
        }
    }
}

impl Response {
    /// Returns the next bytes of the body, or `None` at its end. The time limit is for each wait, not for the whole
    /// body.
    ///
    /// Errors: the connection ended before the body did. An incomplete body is never taken for a complete one.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let Some(frame) = with_timeout(self.timeout, self.body.frame()).await? else {
                return Ok(None);
            };
            if let Ok(data) = frame.map_err(Error::Transfer)?.into_data() {
                return Ok(Some(data));
            }
        }
    }

    pub(crate) async fn collect(mut self) -> Result<Bytes, Error> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            body.extend_from_slice(&chunk);
        }
        Ok(body.into())
    }

    pub(crate) async fn json<T: DeserializeOwned>(self) -> Result<T, Error> {
        Ok(serde_json::from_slice(&self.collect().await?)?)
    }

    /// Returns an error whose message is `prefix`, the status, and the server's own text after `separator`.
    pub(crate) async fn into_error(self, prefix: &str, separator: &str) -> Error {
        let status = status_line(self.status);
        let text = self.error_text().await;
        let separator = if text.is_empty() { "" } else { separator };
        Error::Response(format!("{prefix} {status}{separator}{text}"))
    }

    /// Returns the text of an error response. The endpoints for members send it as `{"error":text}`.
    pub(crate) async fn error_text(mut self) -> String {
        let mut text = Vec::new();
        while let Ok(Some(chunk)) = self.chunk().await {
            text.extend_from_slice(&chunk);
            if text.len() > ERROR_TEXT_MAX {
                break;
            }
        }
        text.truncate(ERROR_TEXT_MAX);
        match serde_json::from_slice::<BTreeMap<String, String>>(&text) {
            Ok(fields) if fields.keys().eq(["error"]) => fields.into_values().collect(),
            _ => String::from_utf8_lossy(&text).trim().to_string(),
        }
    }
}

/// Returns the response to a request with SQL, or an error if its status isn't 200.
pub(crate) async fn accepted(response: Response) -> Result<Response, Error> {
    if response.status == StatusCode::OK {
        return Ok(response);
    }
    Err(response.into_error("server responded with", ": ").await)
}

/// Returns a status as text: `404 Not Found`.
pub(crate) fn status_line(status: StatusCode) -> String {
    format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or("")).trim_end().to_string()
}

fn tls_config(tls: &Tls) -> Result<ClientConfig, Error> {
    let read = |path: &Path| std::fs::read(path).map_err(Error::file("open", path));
    let trusted = match &tls.authorities {
        Some(path) => trust::certificates(&read(path)?).map_err(|error| invalid(error.within(path.display())))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let identity = match &tls.identity {
        Some((certificate, key)) => {
            let identity = Identity::parse_from(&read(certificate)?, certificate.display(), &read(key)?, key.display());
            Some(identity.map_err(invalid)?)
        }
        None => None,
    };
    trust::client(trusted, tls.insecure, identity).map_err(invalid)
}

fn invalid(error: impl Into<Cause>) -> Error {
    Error::TlsConfig(error.into())
}

/// Returns why the TLS handshake failed, if it did. The client doesn't fail over in that case, because the other hosts
/// would most likely fail in the same way.
fn tls_error(error: &(dyn std::error::Error + 'static)) -> Option<rustls::Error> {
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match (error.downcast_ref::<rustls::Error>(), wrapped) {
        (Some(error), _) => Some(error.clone()),
        (None, Some(wrapped)) => tls_error(wrapped),
        (None, None) => tls_error(error.source()?),
    }
}

async fn with_timeout<T>(limit: Option<Duration>, future: impl Future<Output = T>) -> Result<T, Error> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, future).await.map_err(|_| Error::Timeout(limit)),
        None => Ok(future.await),
    }
}

/// Resolves the header `Location` in the response to a request for `uri`.
fn resolve_location(uri: &Uri, location: &HeaderValue) -> Option<Uri> {
    let target: Uri = location.to_str().ok()?.parse().ok()?;
    let mut parts = target.into_parts();
    parts.scheme = parts.scheme.or(uri.scheme().cloned());
    parts.authority = parts.authority.or(uri.authority().cloned());
    Uri::from_parts(parts).ok()
}

fn is_same_machine(host: &str, uri: &Uri) -> bool {
    let host: Option<Authority> = host.parse().ok();
    host.is_some_and(|host| Some(host.host()) == uri.host())
}
