//! Sends HTTP requests to one of several hosts.
//!
//! If a host accepts no connection, the client moves on to the next host and stays there. After any other error it asks
//! no other host: a write may have happened, so the user has to decide. Bodies are streamed in both directions.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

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
use tokio::time::Sleep;
use tokio_rustls::rustls::{self, ClientConfig};

use super::args::{Options, Tls};
use super::error::{Error, reason};
use rqlite_base::trust::{self, Identity};
use rqlite_base::version::RQLITE_VERSION;

/// Number of bytes that are read from a file at a time.
const CHUNK: usize = 64 << 10;

/// Time between the first chunk of a file and the next one; see [`Pause`].
const PAUSE: Duration = Duration::from_millis(100);

/// Number of redirects that are followed, as in rqlite.
const REDIRECTS_MAX: usize = 21;

/// A connection that was idle for longer isn't used again: the server may just be closing it.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Number of bytes that are shown of an error's text.
const ERROR_TEXT_MAX: usize = 64 << 10;

#[derive(Clone)]
pub(crate) struct Client {
    http: hyper_util::client::legacy::Client<HttpsConnector<HttpConnector>, Content>,
    scheme: &'static str,
    hosts: Vec<String>,
    current: usize,
    prefix: String,
    authorization: Option<HeaderValue>,
    timeout: Option<Duration>,
}

/// A request. `path` may contain a query, and is appended to the prefix.
pub(crate) struct Request {
    pub method: Method,
    pub path: String,
    pub content_type: Option<&'static str>,
    pub content: Content,
    pub patience: ResponseTimeout,
}

/// How long the server may take until it begins to answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseTimeout {
    /// As long as the flag `-t` says.
    Timeout,
    /// As long as it wants: it answers a load only when the load is done.
    Unlimited,
}

impl Request {
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Request {
        let path = path.into();
        Request {
            method,
            path,
            content_type: None,
            content: Content::Bytes(Bytes::new()),
            patience: ResponseTimeout::Timeout,
        }
    }

    pub(crate) fn get(path: impl Into<String>) -> Request {
        Request::new(Method::GET, path)
    }

    pub(crate) fn post(path: impl Into<String>) -> Request {
        Request::new(Method::POST, path)
    }

    pub(crate) fn body(self, content: impl Into<Bytes>) -> Request {
        Request { content: Content::Bytes(content.into()), ..self }
    }
}

/// The body of a request. Each attempt sends a new clone from its beginning, for example to another host or after a
/// redirect.
#[derive(Clone)]
pub(crate) enum Content {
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

impl Body for Content {
    type Data = Bytes;
    type Error = io::Error;

    /// Reading a local file blocks the thread for a moment. That does no harm, since nothing else is going on in this
    /// process.
    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let chunk = match self.get_mut() {
            Content::Bytes(bytes) => Ok(std::mem::take(bytes)),
            Content::File { file, length, position, sent, pause } => {
                if *position > 0 && pause.poll(context).is_pending() {
                    return Poll::Pending;
                }
                let wanted = (*length - *position).min(CHUNK as u64) as usize;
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
        self.left() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left())
    }
}

impl Content {
    fn left(&self) -> u64 {
        match self {
            Content::Bytes(bytes) => bytes.len() as u64,
            Content::File { length, position, .. } => length - position,
        }
    }
}

/// Waits after the first chunk of a file, so that the server can refuse a file that begins wrong. The server then
/// closes the connection, and a client that goes on sending may never see the answer.
#[derive(Default)]
pub(crate) struct Pause(Option<Pin<Box<Sleep>>>);

impl Pause {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0.get_or_insert_with(|| Box::pin(tokio::time::sleep(PAUSE))).as_mut().poll(context)
    }
}

/// A clone waits again.
impl Clone for Pause {
    fn clone(&self) -> Pause {
        Pause::default()
    }
}

/// An answer. Its status and headers have arrived, its body is still to be read.
pub(crate) struct Answer {
    pub status: StatusCode,
    pub version: Option<String>,
    /// Whether the server says when to ask again.
    pub invites_retry: bool,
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
        let tls = config(&options.tls.clone().unwrap_or_default())?;
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(connector);
        let http = hyper_util::client::legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(1)
            .build(connector);
        let authorization = options.credentials.as_ref().map(|credentials| {
            let encoded = BASE64_STANDARD.encode(format!(
                "{}:{}",
                credentials.user,
                credentials.password.as_deref().unwrap_or("")
            ));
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
            timeout: options.timeout,
        })
    }

    /// Returns the URL of a host.
    pub(crate) fn url(&self, host: &str) -> String {
        format!("{}://{host}", self.scheme)
    }

    /// Returns the current host as `host:port`.
    pub(crate) fn host(&self) -> &str {
        &self.hosts[self.current]
    }

    /// Sends a request to the current host, or to the next one that accepts a connection.
    pub(crate) async fn send(&mut self, request: Request) -> Result<Answer, Error> {
        for _ in 0..self.hosts.len() {
            match self.ask(self.host(), &request).await {
                Err(Failed::Connect) if self.hosts.len() > 1 => {
                    let now = chrono::Local::now().format("%Y/%m/%d %H:%M:%S");
                    let host = self.host();
                    eprintln!("[client] {now} host '{host}' is unavailable, retrying with the next available host");
                    self.current = (self.current + 1) % self.hosts.len();
                }
                Err(Failed::Connect) => return Err(Error::Unreachable(self.url(self.host()))),
                Err(Failed::Other(error)) => return Err(error),
                Ok(answer) => return Ok(answer),
            }
        }
        Err(Error::NoHost)
    }

    /// Sends a request to another node of the cluster.
    pub(crate) async fn send_to(&self, host: &str, request: Request) -> Result<Answer, Error> {
        self.ask(host, &request).await.map_err(|failed| match failed {
            Failed::Connect => Error::Unreachable(self.url(host)),
            Failed::Other(error) => error,
        })
    }

    /// Returns the whole body of an answer with status 200. For any other status, returns `Ok(Err(status))`.
    pub(crate) async fn fetch(&mut self, request: Request) -> Result<Result<Bytes, StatusCode>, Error> {
        let answer = self.send(request).await?;
        if answer.status == StatusCode::UNAUTHORIZED {
            return Err(Error::Unauthorized);
        }
        if answer.status != StatusCode::OK {
            return Ok(Err(answer.status));
        }
        Ok(Ok(answer.collect().await?))
    }

    async fn ask(&self, home: &str, request: &Request) -> Result<Answer, Failed> {
        let mut uri = self.uri(home, &request.path)?;
        let mut redirects = 0;
        loop {
            let response = self.ask_once(home, &uri, request).await?;
            let moved = matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
            let location = response.headers().get(LOCATION).filter(|_| moved);
            match location.and_then(|location| resolve_location(&uri, location)) {
                Some(_) if redirects == REDIRECTS_MAX => {
                    return Err(Failed::Other(Error::Unexpected("too many redirects".into())));
                }
                Some(location) => uri = location,
                None => return Ok(self.answer(response)),
            }
            redirects += 1;
        }
    }

    async fn ask_once(&self, home: &str, uri: &Uri, request: &Request) -> Result<hyper::Response<Incoming>, Failed> {
        let mut message = hyper::Request::builder()
            .method(&request.method)
            .uri(uri)
            .header(USER_AGENT, format!("rqlite/{RQLITE_VERSION}"));
        if let Some(content_type) = request.content_type {
            message = message.header(CONTENT_TYPE, content_type);
        }
        // If the server redirects to another machine, that machine doesn't get the password. Nor is it sent in plain
        // text after a redirect from https to http.
        let is_as_safe = self.scheme == "http" || uri.scheme_str() == Some("https");
        let is_trusted = is_as_safe && is_same_machine(home, uri);
        if let Some(authorization) = self.authorization.as_ref().filter(|_| is_trusted) {
            message = message.header(AUTHORIZATION, authorization);
        }
        let unknown = |error| match request.method {
            Method::GET => error,
            _ => Error::Unknown(Box::new(error)),
        };
        let message = message.body(request.content.clone()).map_err(|error| usage(&error))?;
        let limit = self.timeout.filter(|_| request.patience == ResponseTimeout::Timeout);
        match within(limit, self.http.request(message)).await {
            Err(error) => Err(Failed::Other(unknown(error))),
            Ok(Err(error)) if error.is_connect() => match tls_error(&error) {
                Some(why) => Err(Failed::Other(Error::Transport(why))),
                None => Err(Failed::Connect),
            },
            Ok(Err(error)) => {
                Err(Failed::Other(unknown(Error::Transport(format!("connection lost: {}", innermost(&error))))))
            }
            Ok(Ok(response)) => Ok(response),
        }
    }

    fn uri(&self, host: &str, path: &str) -> Result<Uri, Failed> {
        let prefix = &self.prefix;
        Uri::builder()
            .scheme(self.scheme)
            .authority(host)
            .path_and_query(format!("{prefix}{path}"))
            .build()
            .map_err(|error| usage(&error))
    }

    fn answer(&self, response: hyper::Response<Incoming>) -> Answer {
        let version = response.headers().get("x-rqlite-version");
        Answer {
            status: response.status(),
            version: version.and_then(|version| Some(version.to_str().ok()?.to_string())),
            invites_retry: response.headers().contains_key(RETRY_AFTER),
            length: response.body().size_hint().exact(),
            body: response.into_body(),
            timeout: self.timeout,
        }
    }
}

impl Answer {
    /// Returns the next bytes of the body, or `None` at its end. The time limit is for each wait, not for the whole
    /// body.
    ///
    /// Errors: the connection ended before the body did. An incomplete body is never taken for a complete one.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let Some(frame) = within(self.timeout, self.body.frame()).await? else {
                return Ok(None);
            };
            let frame =
                frame.map_err(|error| Error::Transport(format!("transfer broken off: {}", innermost(&error))))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
    }

    pub(crate) async fn collect(mut self) -> Result<Bytes, Error> {
        let mut whole = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            whole.extend_from_slice(&chunk);
        }
        Ok(whole.into())
    }

    /// Returns the text of an error response.
    pub(crate) async fn error_text(mut self) -> String {
        let mut text = Vec::new();
        while let Ok(Some(chunk)) = self.chunk().await {
            text.extend_from_slice(&chunk);
            if text.len() > ERROR_TEXT_MAX {
                break;
            }
        }
        text.truncate(ERROR_TEXT_MAX);
        String::from_utf8_lossy(&text).trim().to_string()
    }
}

/// Returns the answer to a request with SQL, or an error if its status isn't 200.
pub(crate) async fn accepted(answer: Answer) -> Result<Answer, Error> {
    if answer.status == StatusCode::OK {
        return Ok(answer);
    }
    let status = status_line(answer.status);
    let text = answer.error_text().await;
    let text = if text.is_empty() { text } else { format!(": {text}") };
    Err(Error::Answer(format!("server responded with {status}{text}")))
}

/// Returns a status as text: `404 Not Found`.
pub(crate) fn status_line(status: StatusCode) -> String {
    format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or("")).trim_end().to_string()
}

/// Returns the configuration for HTTPS.
fn config(tls: &Tls) -> Result<ClientConfig, Error> {
    let read = |path: &Path| std::fs::read(path).map_err(Error::file("open", path));
    let trusted = match &tls.authorities {
        Some(path) => trust::certificates(&read(path)?).map_err(Error::Usage)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let identity = match &tls.identity {
        Some((certificate, key)) => Some(Identity::parse(&read(certificate)?, &read(key)?).map_err(Error::Usage)?),
        None => None,
    };
    trust::client(trusted, tls.insecure, identity).map_err(Error::Usage)
}

/// Returns why the TLS handshake failed, if it did. Another host would hardly be better.
fn tls_error(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match (error.downcast_ref::<rustls::Error>(), wrapped) {
        (Some(error), _) => Some(error.to_string()),
        (None, Some(wrapped)) => tls_error(wrapped),
        (None, None) => tls_error(error.source()?),
    }
}

enum Failed {
    /// There was no connection, so nothing was sent.
    Connect,
    Other(Error),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Other(error)
    }
}

fn usage(error: &dyn std::fmt::Display) -> Failed {
    Failed::Other(Error::Usage(error.to_string()))
}

async fn within<T>(limit: Option<Duration>, future: impl Future<Output = T>) -> Result<T, Error> {
    match limit {
        Some(limit) => tokio::time::timeout(limit, future).await.map_err(|_| Error::Timeout(limit)),
        None => Ok(future.await),
    }
}

/// Resolves the header `Location` in the answer to a request for `uri`.
fn resolve_location(uri: &Uri, location: &HeaderValue) -> Option<Uri> {
    let target: Uri = location.to_str().ok()?.parse().ok()?;
    let mut parts = target.into_parts();
    parts.scheme = parts.scheme.or(uri.scheme().cloned());
    parts.authority = parts.authority.or(uri.authority().cloned());
    Uri::from_parts(parts).ok()
}

fn is_same_machine(home: &str, uri: &Uri) -> bool {
    let home: Option<Authority> = home.parse().ok();
    home.is_some_and(|home| Some(home.host()) == uri.host())
}

/// Returns the text of the innermost cause, which says the actual reason.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error: &(dyn std::error::Error + 'static) = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.downcast_ref::<io::Error>().map_or_else(|| error.to_string(), reason)
}
