//! The network: TCP streams between named addresses.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};

/// The future that a method returns. It is boxed because the traits here are used as trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// One end of a connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static> Stream for S {}

/// An open port.
pub trait Listener: Send + Sync {
    /// Waits for the next connection. Also returns the address that it comes from.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>>;
    /// Returns the bound address. If port 0 was asked for, it contains the port that the system chose.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The network of one node. Addresses are `host:port`.
pub trait Net: Send + Sync {
    /// Listens on `address`.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Connects to `address`. Has no timeout of its own.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;
    /// Whether the port at `address` accepts connections, even if its server doesn't answer yet. Has no timeout of its
    /// own.
    fn is_listening<'a>(&'a self, address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.connect(address).await.is_ok() })
    }
    /// Looks up the IP addresses of `address` (`host:port`).
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
    /// Looks up the SRV records of the service `name` (`_service._tcp.domain`), and returns their targets as
    /// `host:port`.
    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>>;
}
