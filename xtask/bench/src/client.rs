//! Sends the same request again and again, over many connections.

use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsConnector;

#[derive(Clone)]
pub struct Request {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

impl Request {
    pub fn get(path: &str) -> Self {
        Self { method: Method::GET, path: path.into(), body: Bytes::new() }
    }

    pub fn post(path: &str, body: String) -> Self {
        Self { method: Method::POST, path: path.into(), body: body.into() }
    }

    fn to_http(&self, address: &str) -> hyper::Request<Full<Bytes>> {
        let request = hyper::Request::builder().method(&self.method).uri(&self.path).header("host", address);
        request.header("content-type", "application/json").body(Full::new(self.body.clone())).unwrap()
    }
}

/// A connection for requests that depend on earlier responses.
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    address: String,
}

impl Connection {
    pub async fn open(address: &str) -> Self {
        Self { sender: connect(None, address).await.unwrap().0, address: address.into() }
    }

    /// Returns the body of the response.
    pub async fn send(&mut self, request: &Request) -> Bytes {
        let (status, body) = send(&mut self.sender, &self.address, request).await;
        assert_eq!(status, 200, "{}: {}", request.path, String::from_utf8_lossy(&body));
        body
    }

    /// Sends the request, and panics unless the response is free of errors.
    pub async fn send_checked(&mut self, request: &Request) {
        send_checked(&mut self.sender, &self.address, request).await;
    }
}

/// Sends `request` over `connections` connections for the given `time`, over TLS if there is a connector. Returns the
/// number of responses.
pub async fn repeat(
    tls: Option<&TlsConnector>,
    address: &str,
    connections: usize,
    request: &Request,
    time: Duration,
) -> u64 {
    let until = Instant::now() + time;
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let tls = tls.cloned();
        let address = address.to_owned();
        let request = request.clone();
        tasks.spawn(async move { send_until(tls.as_ref(), &address, &request, until).await });
    }
    tasks.join_all().await.into_iter().sum()
}

async fn send_until(tls: Option<&TlsConnector>, address: &str, request: &Request, until: Instant) -> u64 {
    let (mut sender, driver) = connect(tls, address).await.unwrap();
    let mut responses = 0;
    while Instant::now() < until {
        send_checked(&mut sender, address, request).await;
        responses += 1;
    }
    driver.abort();
    responses
}

/// Opens a connection. Returns a sender of requests, and the task that moves the bytes.
async fn connect(
    tls: Option<&TlsConnector>,
    address: &str,
) -> Option<(http1::SendRequest<Full<Bytes>>, JoinHandle<()>)> {
    let stream = TcpStream::connect(address).await.ok()?;
    stream.set_nodelay(true).ok()?;
    match tls {
        None => handshake(stream).await,
        Some(tls) => handshake(tls.connect(stream.peer_addr().ok()?.ip().into(), stream).await.ok()?).await,
    }
}

async fn handshake<S>(stream: S) -> Option<(http1::SendRequest<Full<Bytes>>, JoinHandle<()>)>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    // The connection's error can be dropped: if the connection fails, the request fails too.
    Some((sender, tokio::spawn(async { drop(connection.await) })))
}

/// Sends the request, and panics unless the response is free of errors.
async fn send_checked(sender: &mut http1::SendRequest<Full<Bytes>>, address: &str, request: &Request) {
    let (status, body) = send(sender, address, request).await;
    assert!(is_good(status, &body), "{}: {status} {}", request.path, String::from_utf8_lossy(&body));
}

async fn send(sender: &mut http1::SendRequest<Full<Bytes>>, address: &str, request: &Request) -> (StatusCode, Bytes) {
    sender.ready().await.unwrap();
    let response = sender.send_request(request.to_http(address)).await.unwrap();
    (response.status(), response.into_body().collect().await.unwrap().to_bytes())
}

/// Whether the response is free of errors. Searching for `"error"` is enough, because the benchmark's own data doesn't
/// contain that string.
fn is_good(status: StatusCode, body: &[u8]) -> bool {
    status == 200 && !body.windows(7).any(|window| window == b"\"error\"")
}

/// Sends a request over a new connection, with TLS if there is a connector. Returns the response's body, or `None`
/// after any error.
pub async fn try_once(tls: Option<&TlsConnector>, address: &str, request: &Request) -> Option<Bytes> {
    let (mut sender, driver) = connect(tls, address).await?;
    let response = sender.send_request(request.to_http(address)).await.ok()?;
    let status = response.status();
    let body = response.into_body().collect().await.ok()?.to_bytes();
    driver.abort();
    is_good(status, &body).then_some(body)
}
