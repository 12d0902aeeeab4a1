//! The client for HTTP servers outside of the cluster. It uses the node's network, and TLS if the address asks for it.

pub mod address;
pub mod response;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::body::Body;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tower_service::Service;

use rqlite_base::trust::described;
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::runtime::Executor;
use rqlite_base::world::{Net, Stream, World};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Some servers refuse requests without a `User-Agent`.
pub const USER_AGENT: &str = concat!("rqlited/", env!("CARGO_PKG_VERSION"));

/// The names and addresses of this machine. Connections to them bypass the proxy, which can't reach them.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The client, for requests with bodies of type `B`. Clones share its connections.
pub type Client<B> = legacy::Client<Connector, B>;

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    InvalidRequest(#[from] hyper::http::Error),
    #[error("{}", root_cause(.0))]
    Transport(#[from] legacy::Error),
    #[error(transparent)]
    Body(BoxError),
    #[error("no answer in time")]
    Timeout(#[from] Elapsed),
}

/// Connects to the servers.
#[derive(Clone)]
pub struct Connector {
    net: Arc<dyn Net>,
    tls: TlsConnector,
    server_name: Option<String>,
    /// The proxies for servers with TLS.
    proxies: Option<Arc<Matcher>>,
}

/// Adapts a connection to hyper's traits.
pub struct HyperStream(TokioIo<Box<dyn Stream>>);

/// Returns a client. A server's certificate must be valid for `server_name`, or, if that is `None`, for the host in the
/// URL.
pub fn client<B: Body<Data: Send> + Send>(world: &World, tls: ClientConfig, server_name: Option<String>) -> Client<B> {
    let tls = TlsConnector::from(Arc::new(tls));
    builder().build(Connector { net: world.net.clone(), tls, server_name, proxies: None })
}

/// Returns a client that uses the [`proxies`] which the environment names.
pub fn proxied_client<B: Body<Data: Send> + Send>(world: &World, tls: ClientConfig) -> Client<B> {
    let tls = TlsConnector::from(Arc::new(tls));
    builder().build(Connector { net: world.net.clone(), tls, server_name: None, proxies: Some(proxies(world, "")) })
}

/// Returns the proxy rules for servers with TLS, from the environment variables `HTTPS_PROXY` and `ALL_PROXY`. The
/// servers that are listed in `NO_PROXY` or in `others` are reached directly.
fn proxies(world: &World, others: &str) -> Arc<Matcher> {
    let env = |name: &str| {
        let value = world.host.env(name).or_else(|| world.host.env(&name.to_lowercase()));
        value.unwrap_or_default()
    };
    let direct = format!("{},{others}", env("NO_PROXY"));
    let proxies = Matcher::builder().all(env("ALL_PROXY")).https(env("HTTPS_PROXY")).no(direct).build();
    Arc::new(proxies)
}

fn builder() -> legacy::Builder {
    let mut builder = legacy::Client::builder(Executor);
    builder.timer(TokioTimer::new()).pool_timer(TokioTimer::new()).pool_idle_timeout(POOL_IDLE_TIMEOUT);
    builder
}

/// Returns a client that speaks only HTTP/2, as gRPC needs. Like gRPC's own clients, it uses the [`proxies`] which the
/// environment names.
pub fn http2_client<B>(world: &World, mut tls: ClientConfig) -> Client<B>
where
    B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(tls));
    let proxies = Some(proxies(world, LOOPBACK));
    builder().http2_only(true).build(Connector { net: world.net.clone(), tls, server_name: None, proxies })
}

/// Returns the message of the root cause, which is more informative than the messages of the errors that wrap it.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

impl Service<Uri> for Connector {
    type Response = HyperStream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<HyperStream>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { net, tls, server_name, proxies } = self.clone();
        Box::pin(async move {
            let host = uri.host().unwrap_or_default();
            let is_encrypted = uri.scheme_str() == Some("https");
            let port = uri.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
            let address = format!("{host}:{port}");
            let connecting = async {
                let proxy = proxies.filter(|_| is_encrypted).and_then(|proxies| proxies.intercept(&uri));
                // Proxies with other protocols, such as SOCKS, are ignored.
                let proxy =
                    proxy.filter(|proxy| proxy.uri().scheme_str().is_some_and(|scheme| scheme.starts_with("http")));
                let stream = match proxy {
                    None => net.connect(&address).await?,
                    Some(proxy) => {
                        let direct = Self { net, tls: tls.clone(), server_name: None, proxies: None };
                        let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
                        if let Some(credentials) = proxy.basic_auth() {
                            tunnel = tunnel.with_auth(credentials.clone());
                        }
                        let HyperStream(stream) = tunnel.call(uri.clone()).await.map_err(io::Error::other)?;
                        stream.into_inner()
                    }
                };
                if !is_encrypted {
                    return Ok(stream);
                }
                let name = server_name.unwrap_or_else(|| host.trim_matches(['[', ']']).into());
                let name = ServerName::try_from(name).map_err(io::Error::other)?;
                Ok(Box::new(tls.connect(name, stream).await.map_err(described)?) as Box<dyn Stream>)
            };
            let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("{address} does not answer"));
            let stream = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|_| Err(timed_out()))?;
            Ok(HyperStream(TokioIo::new(stream)))
        })
    }
}

impl Connection for HyperStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for HyperStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: hyper::rt::ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl hyper::rt::Write for HyperStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
