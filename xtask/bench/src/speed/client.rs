//! Sends the same request again and again, over many connections.

use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsConnector;

/// A request.
#[derive(Clone)]
pub struct Ask {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
}

impl Ask {
    pub fn get(path: &str) -> Self {
        Self { method: Method::GET, path: path.into(), body: Bytes::new() }
    }

    pub fn post(path: &str, body: String) -> Self {
        Self { method: Method::POST, path: path.into(), body: body.into() }
    }
}

/// A connection for requests that depend on earlier answers.
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    address: String,
}

impl Connection {
    pub async fn open(address: &str) -> Self {
        Self { sender: connect(None, address).await.unwrap().0, address: address.into() }
    }

    /// Returns the body of the answer.
    pub async fn ask(&mut self, ask: &Ask) -> Bytes {
        let (status, body) = send(&mut self.sender, &self.address, ask).await;
        assert_eq!(status, 200, "{}: {}", ask.path, String::from_utf8_lossy(&body));
        body
    }
}

/// Returns the number of answers per second over `connections` connections.
pub async fn rate(address: &str, connections: usize, ask: &Ask, time: Duration) -> f64 {
    rate_over(None, address, connections, ask, time).await
}

/// Does the same as [`rate`], over TLS if there is a connector.
pub async fn rate_over(
    tls: Option<&TlsConnector>,
    address: &str,
    connections: usize,
    ask: &Ask,
    time: Duration,
) -> f64 {
    let started = Instant::now();
    let total = times(tls, address, connections, ask, started + time).await.len();
    total as f64 / started.elapsed().as_secs_f64()
}

/// Returns the number of answers per second, and how many microseconds the slowest hundredth of them took at least.
pub async fn rate_and_slowest_us(address: &str, connections: usize, ask: &Ask, time: Duration) -> (f64, f64) {
    let started = Instant::now();
    let mut times = times(None, address, connections, ask, started + time).await;
    let rate = times.len() as f64 / started.elapsed().as_secs_f64();
    times.sort_unstable();
    (rate, f64::from(times[times.len() * 99 / 100]))
}

/// Returns how many microseconds each answer took.
async fn times(tls: Option<&TlsConnector>, address: &str, connections: usize, ask: &Ask, until: Instant) -> Vec<u32> {
    let mut tasks = JoinSet::new();
    for _ in 0..connections {
        let (tls, address, ask) = (tls.cloned(), address.to_owned(), ask.clone());
        tasks.spawn(async move { ask_until(tls.as_ref(), &address, &ask, until).await });
    }
    tasks.join_all().await.concat()
}

/// Returns how many microseconds an answer takes, over one connection. The client has a single thread: with several,
/// waking them would take longer than the node's work.
pub fn took_us(address: &str, ask: &Ask, time: Duration) -> f64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    1e6 / runtime.block_on(rate(address, 1, ask, time))
}

async fn ask_until(tls: Option<&TlsConnector>, address: &str, ask: &Ask, until: Instant) -> Vec<u32> {
    let (mut sender, driver) = connect(tls, address).await.unwrap();
    let (mut times, mut asked) = (Vec::new(), Instant::now());
    loop {
        answer(&mut sender, address, ask).await;
        let now = Instant::now();
        times.push((now - asked).as_micros() as u32);
        if now >= until {
            break;
        }
        asked = now;
    }
    driver.abort();
    times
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
    // The request notices if the connection fails.
    Some((sender, tokio::spawn(async { drop(connection.await) })))
}

/// Sends the request, and panics unless the answer is free of errors.
async fn answer(sender: &mut http1::SendRequest<Full<Bytes>>, address: &str, ask: &Ask) {
    let (status, body) = send(sender, address, ask).await;
    assert!(is_good(status, &body), "{}: {status} {}", ask.path, String::from_utf8_lossy(&body));
}

async fn send(sender: &mut http1::SendRequest<Full<Bytes>>, address: &str, ask: &Ask) -> (StatusCode, Bytes) {
    let request = Request::builder().method(&ask.method).uri(&ask.path).header("host", address);
    let request = request.header("content-type", "application/json").body(Full::new(ask.body.clone())).unwrap();
    sender.ready().await.unwrap();
    let answer = sender.send_request(request).await.unwrap();
    (answer.status(), answer.into_body().collect().await.unwrap().to_bytes())
}

/// Whether the answer is free of errors. The benchmark's own data doesn't contain the word.
fn is_good(status: StatusCode, body: &[u8]) -> bool {
    status == 200 && !body.windows(7).any(|window| window == b"\"error\"")
}

/// Sends a request over a new connection. Returns the answer's body, or `None` after any error.
pub async fn try_once(address: &str, ask: &Ask) -> Option<Bytes> {
    try_over(None, address, ask).await
}

/// Does the same as [`try_once`], over TLS if there is a connector.
pub async fn try_over(tls: Option<&TlsConnector>, address: &str, ask: &Ask) -> Option<Bytes> {
    let (mut sender, driver) = connect(tls, address).await?;
    let request = Request::builder().method(&ask.method).uri(&ask.path).header("host", address);
    let request = request.header("content-type", "application/json").body(Full::new(ask.body.clone())).unwrap();
    let answer = sender.send_request(request).await.ok()?;
    let status = answer.status();
    let body = answer.into_body().collect().await.ok()?.to_bytes();
    driver.abort();
    is_good(status, &body).then_some(body)
}
