//! An HTTP client on a simulated machine.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use rqlite::world::Net;
use serde_json::Value;
use tokio::time::Instant;

use crate::world::net::{NetworkState, SimNet};
use crate::world::trace::{HASH_START, Trace, fold};

/// The port at which nodes serve clients.
pub const HTTP_PORT: u16 = 4001;

/// Name and password with which all clients authenticate. Nodes without `-auth` ignore them.
pub const USER: (&str, &str) = ("ada", "secret");

/// The result of a call. An error doesn't tell whether the server executed the request.
pub type Reply = Result<Answer, String>;

/// A complete answer.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    /// Value of the header `X-RQLITE-RAFT-INDEX`.
    pub index: Option<u64>,
    /// Value of the header `Location`.
    pub location: Option<String>,
    /// Whether the node forwarded the request. The header `X-RQLITE-SERVED-BY` then holds a Raft address instead of an
    /// HTTP address.
    pub is_forwarded: bool,
    pub body: Bytes,
}

impl Answer {
    /// The body, if it is JSON.
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into()
    }
}

/// How a client behaves during a call.
#[derive(Clone, Copy, Debug)]
pub struct CallOptions {
    pub timeout: Duration,
    /// Pause between the head of the request and its body.
    pub body_delay: Duration,
    /// Pause after each chunk that the client sends or receives.
    pub pause: Duration,
    pub disconnect: Option<Disconnect>,
}

/// When the client drops its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// After it has sent this many bytes of the request's body.
    Sending(usize),
    /// After it has received this many bytes of the answer's body.
    Receiving(usize),
}

/// Size of the chunks in which a slow client sends.
const PART: usize = 8 << 10;

type Body = UnsyncBoxBody<Bytes, io::Error>;

impl From<Duration> for CallOptions {
    fn from(timeout: Duration) -> Self {
        Self::new(timeout)
    }
}

impl CallOptions {
    /// Options of a client that sends and reads as fast as it can.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, body_delay: Duration::ZERO, pause: Duration::ZERO, disconnect: None }
    }

    /// Waits for this long between the request's head and its body.
    pub fn delaying_body(self, body_delay: Duration) -> Self {
        Self { body_delay, ..self }
    }

    /// Waits after each chunk.
    pub fn slow(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    pub fn disconnecting(self, disconnect: Disconnect) -> Self {
        Self { disconnect: Some(disconnect), ..self }
    }
}

/// Calls one server over one connection at a time.
pub struct Client {
    name: String,
    servers: Vec<String>,
    /// Position in `servers` of the server that gets the next request.
    at: usize,
    net: SimNet,
    trace: Trace,
    connection: Option<SendRequest<Body>>,
    calls: u64,
    /// See [`Client::patient`].
    slowdown: u32,
    /// The last server that answered a request of a Hrana stream, and when that request was sent.
    pub served: Option<(String, Instant)>,
}

impl Client {
    /// Creates a client on the machine `name`. It calls one of `servers` (`host:port`), and switches to the next server
    /// after a failure.
    pub fn new(name: &str, servers: &[String], network: &NetworkState, trace: Trace) -> Self {
        let net = SimNet::new(name, network, trace.clone());
        Self {
            name: name.into(),
            servers: servers.to_vec(),
            at: 0,
            net,
            trace,
            connection: None,
            calls: 0,
            slowdown: 1,
            served: None,
        }
    }

    /// Returns another client on the same machine, with a connection of its own.
    pub fn sibling(&self) -> Self {
        Self {
            name: self.name.clone(),
            servers: self.servers.clone(),
            net: self.net.clone(),
            trace: self.trace.clone(),
            connection: None,
            served: None,
            ..*self
        }
    }

    /// Makes this client forget all servers but the one that it would call next. It then asks for no redirects.
    pub fn pinned(self) -> Self {
        Self { servers: vec![self.servers[self.at].clone()], at: 0, ..self }
    }

    /// Multiplies this client's timeouts by `slowdown`. Timeouts below a second stay as they are, because they are
    /// meant to expire.
    pub fn patient(self, slowdown: u32) -> Self {
        Self { slowdown, ..self }
    }

    pub fn slowdown(&self) -> u32 {
        self.slowdown
    }

    pub fn servers(&self) -> usize {
        self.servers.len()
    }

    /// Name of the machine that is asked next.
    pub fn server(&self) -> &str {
        self.servers[self.at].split_once(':').map_or("", |(name, _)| name)
    }

    /// Whether this client can call the machine `name`. The spare machine may become the leader, but no client has its
    /// address.
    pub fn knows(&self, name: &str) -> bool {
        self.servers.iter().any(|server| server.split_once(':').is_some_and(|(host, _)| host == name))
    }

    /// Sends the next calls to the machine `name`.
    pub fn switch_to_machine(&mut self, name: &str) {
        let at = self.servers.iter().position(|server| server.split_once(':').is_some_and(|(host, _)| host == name));
        self.switch_to(at.expect("a client knows every node"));
    }

    /// Sends the next calls to the server at this position.
    pub fn switch_to(&mut self, at: usize) {
        if self.at != at {
            self.at = at;
            self.connection = None;
        }
    }

    pub async fn get(&mut self, path: &str, options: impl Into<CallOptions>) -> Reply {
        self.call(Method::GET, path, "", options).await
    }

    pub async fn post(&mut self, path: &str, body: impl Into<Bytes>, options: impl Into<CallOptions>) -> Reply {
        self.call(Method::POST, path, body, options).await
    }

    /// Sends a request. `options` can be just a timeout.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
        options: impl Into<CallOptions>,
    ) -> Reply {
        let body = body.into();
        let options = options.into();
        self.calls += 1;
        let call = self.calls;
        let length = body.len();
        let hash = fold(HASH_START, &body);
        self.trace.line(format_args!("{} call {call} {method} {path} {length} {hash:016x}", self.name));
        let timeout = options.timeout * if options.timeout < Duration::from_secs(1) { 1 } else { self.slowdown };
        let exchange = self.exchange(method, path, body, options);
        let result = match tokio::time::timeout(timeout, exchange).await {
            Ok(result) => result.map_err(|error| format!("{error:#}")),
            Err(_) => Err("timeout".into()),
        };
        let summary = match &result {
            Ok(answer) => {
                if answer.status == 503 {
                    self.switch_to((self.at + 1) % self.servers.len());
                }
                let text = if answer.status == 200 { String::new() } else { format!(" {:?}", answer.text()) };
                format!("{} {} {:016x}{text}", answer.status, answer.body.len(), fold(HASH_START, &answer.body))
            }
            Err(error) => {
                // Drop the connection: otherwise a late answer to this call could be mistaken for the answer to the
                // next call.
                self.connection = None;
                self.switch_to((self.at + 1) % self.servers.len());
                format!("failed: {error}")
            }
        };
        self.trace.line(format_args!("{} answer {call} {summary}", self.name));
        result
    }

    async fn exchange(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
        options: CallOptions,
    ) -> anyhow::Result<Answer> {
        let request = Request::builder().method(method).uri(path).header("host", &self.servers[self.at]);
        let user = STANDARD.encode(format!("{}:{}", USER.0, USER.1));
        let request = request.header("authorization", format!("Basic {user}"));
        // The full length is announced, even if the client will send less.
        let request = request.header("content-length", body.len()).body(outgoing(body, options))?;
        let mut sender = match self.connection.take() {
            Some(sender) if sender.is_ready() => sender,
            _ => {
                let stream = self.net.connect(&self.servers[self.at]).await?;
                let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
                rqlite::world::spawn(async move {
                    // The error can be ignored here, because the caller that waits for the answer gets it too.
                    let _ = connection.await;
                });
                sender
            }
        };
        let response = sender.send_request(request).await?;
        let status = response.status().as_u16();
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let index = header("x-rqlite-raft-index").and_then(|index| index.parse().ok());
        let location = header("location").map(str::to_string);
        let is_forwarded = header("x-rqlite-served-by").is_some_and(|node| !node.ends_with(&format!(":{HTTP_PORT}")));
        let mut parts = response.into_body();
        let mut body = Vec::new();
        while let Some(part) = parts.frame().await {
            if let Ok(data) = part?.into_data() {
                body.extend_from_slice(&data);
            }
            if let Some(Disconnect::Receiving(most)) = options.disconnect
                && body.len() >= most
            {
                anyhow::bail!("the client is gone");
            }
            if !options.pause.is_zero() {
                tokio::time::sleep(options.pause).await;
            }
        }
        self.connection = Some(sender);
        Ok(Answer { status, index, location, is_forwarded, body: body.into() })
    }
}

/// Returns the body as the client sends it: in chunks if it is slow, and truncated if it disconnects.
fn outgoing(body: Bytes, options: CallOptions) -> Body {
    let end = match options.disconnect {
        Some(Disconnect::Sending(most)) => most.min(body.len()),
        _ => body.len(),
    };
    if end == body.len() && options.pause.is_zero() && options.body_delay.is_zero() {
        return Full::new(body).map_err(|never| match never {}).boxed_unsync();
    }
    let parts = stream::unfold(Some(0), move |at| {
        let body = body.clone();
        async move {
            let at: usize = at?;
            if at == end {
                // An error in the body breaks the connection.
                return (end < body.len()).then(|| (Err(io::ErrorKind::BrokenPipe.into()), None));
            }
            tokio::time::sleep(if at == 0 { options.body_delay + options.pause } else { options.pause }).await;
            let next = end.min(at + PART);
            Some((Ok(Frame::data(body.slice(at..next))), Some(next)))
        }
    });
    StreamBody::new(parts).boxed_unsync()
}
