//! Listeners and connections with TLS. They implement the same traits as unencrypted ones, so their callers needn't
//! know about TLS.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Configs;
use crate::log_limit::LogLimiter;
use rqlite_base::go::split_host_port;
use rqlite_base::reload::Reloaded;
use rqlite_base::trust::described;
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{Listener, Net, Stream};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Anybody can make handshakes fail, so each error is logged only once in this time.
const LOG_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of bytes that [`linger`] reads and discards after a handshake has failed.
const LINGER_MAX: u64 = 1 << 20;

/// The first byte of every TLS connection: the content type of a handshake record.
const TLS_HANDSHAKE_RECORD: u8 = 22;

/// An open port with TLS.
pub struct Port {
    port: Box<dyn Listener>,
    configs: Reloaded<Configs>,
    /// The answer to clients that don't use TLS.
    plain_answer: Arc<[u8]>,
    /// Called for each handshake.
    count: Arc<dyn Fn() + Send + Sync>,
    log_limiter: Arc<Mutex<LogLimiter>>,
}

impl Port {
    pub fn new(
        port: Box<dyn Listener>,
        configs: Reloaded<Configs>,
        plain_answer: &[u8],
        count: Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        let log_limiter = Arc::new(Mutex::new(LogLimiter::new(LOG_WINDOW)));
        Self { port, configs, plain_answer: plain_answer.into(), count, log_limiter }
    }
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.port.accept().await?;
            let config = self.configs.get().server.clone();
            let answer = self.plain_answer.clone();
            let count = self.count.clone();
            let log_limiter = self.log_limiter.clone();
            // The handshake is deferred until the connection is first used, so that a slow handshake doesn't delay
            // accepting other connections.
            let pending = async move {
                count();
                let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake takes too long");
                let result =
                    timeout(HANDSHAKE_TIMEOUT, handshake(stream, config, &answer)).await.map_err(timed_out).flatten();
                if let Err(error) = &result
                    && error.kind() == io::ErrorKind::InvalidData
                    && log_limiter.lock().should_log(&error.to_string())
                {
                    tracing::warn!("refused a connection from {from}: {error}");
                }
                result
            };
            Ok((Box::new(LazyTlsStream::Handshaking(Box::pin(pending))) as Box<dyn Stream>, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }
}

async fn handshake(stream: Box<dyn Stream>, config: Arc<ServerConfig>, answer: &[u8]) -> io::Result<Box<dyn Stream>> {
    let mut stream = BufReader::new(stream);
    match stream.fill_buf().await?.first() {
        Some(&TLS_HANDSHAKE_RECORD) => match TlsAcceptor::from(config).accept(stream).into_fallible().await {
            Ok(stream) => Ok(Box::new(stream)),
            Err((error, stream)) => {
                linger(stream).await;
                Err(described(error))
            }
        },
        Some(_) => {
            stream.write_all(answer).await?;
            linger(stream).await;
            // An error of this kind isn't logged, because the other side was told the reason.
            Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the other side doesn't use TLS"))
        }
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Reads and discards what the other side still sends, so that the other side receives this node's last message.
/// Closing a connection that has unread data resets the connection, and the other side may then lose that message.
async fn linger(mut stream: BufReader<Box<dyn Stream>>) {
    if stream.shutdown().await.is_ok() {
        let _ = tokio::io::copy(&mut stream.take(LINGER_MAX), &mut tokio::io::sink()).await;
    }
}

/// A handshake in progress, which returns the encrypted connection.
type Handshake = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + Sync>>;

/// A connection whose handshake may not be complete yet.
enum LazyTlsStream {
    Handshaking(Handshake),
    Established(Box<dyn Stream>),
    Failed,
}

impl LazyTlsStream {
    /// Completes the handshake.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Stream>>> {
        if let Self::Handshaking(pending) = self {
            *self = match ready!(pending.as_mut().poll(cx)) {
                Ok(stream) => Self::Established(stream),
                Err(error) => {
                    *self = Self::Failed;
                    return Poll::Ready(Err(error));
                }
            };
        }
        Poll::Ready(match self {
            Self::Established(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        })
    }
}

impl AsyncRead for LazyTlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for LazyTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll(cx))?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll(cx))?.poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            // No data has been exchanged over TLS, so there is nothing to shut down.
            Self::Handshaking(_) | Self::Failed => Poll::Ready(Ok(())),
            Self::Established(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

/// The network between nodes, with TLS on every connection.
pub struct Encrypted {
    pub net: Arc<dyn Net>,
    pub configs: Reloaded<Configs>,
    /// The name in the certificates of other nodes, if it isn't their host name.
    pub server_name: Option<String>,
    /// The answer to nodes that don't use TLS.
    pub plain_answer: Vec<u8>,
    pub count: Arc<dyn Fn() + Send + Sync>,
}

impl Net for Encrypted {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let port = self.net.listen(address).await?;
            let port = Port::new(port, self.configs.clone(), &self.plain_answer, self.count.clone());
            Ok(Box::new(port) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let host = split_host_port(address).map_or(address, |(host, _)| host);
            let name = self.server_name.as_deref().unwrap_or(host);
            let name = ServerName::try_from(name.to_string()).map_err(io::Error::other)?;
            let stream = self.net.connect(address).await?;
            let connected = TlsConnector::from(self.configs.get().client.clone()).connect(name, stream).await;
            Ok(Box::new(connected.map_err(explain)?) as Box<dyn Stream>)
        })
    }

    fn is_listening<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        self.net.is_listening(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        self.net.resolve(address)
    }

    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.net.services(name)
    }
}

/// Adds the probable cause to the error of a handshake.
fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), "the other node ended the TLS handshake; does it use TLS (-node-cert)?")
        }
        _ => described(error),
    }
}
