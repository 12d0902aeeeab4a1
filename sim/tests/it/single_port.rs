//! Calls one service of a node through the real protocol between nodes, without a simulated network. Tests use this to
//! send messages that a correct node wouldn't send, or wouldn't send in this order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rqlite::format_version::LATEST;
use rqlite::peer::server::{Server, Service, serve};
use rqlite::peer::{Client, Connection, Hello, Identity, Purpose};
use rqlite::store::Store;
use rqlite::world::net::BoxFuture;
use rqlite::world::{Listener, Net, Stream, spawn};
use tokio::io::duplex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub const CALL_TIMEOUT: Duration = Duration::from_secs(100);

/// A running service of node `1`.
pub struct SinglePort {
    port: Arc<Port>,
    purpose: Purpose,
}

impl SinglePort {
    /// Starts to serve the connections for `purpose`. `store` gives the node its identity.
    pub fn open(store: &Store, purpose: Purpose, service: Arc<dyn Service>) -> Self {
        let (port, calls) = unbounded_channel();
        let server = Server { client: store.members().client().clone(), services: [(purpose, service)].into() };
        spawn(serve(Box::new(Calls(calls)), server, 100));
        Self { port: Arc::new(Port(port)), purpose }
    }

    /// Opens a connection from the node `id`.
    pub async fn connect(&self, id: &str) -> Connection {
        let hello = Hello {
            node_id: id.into(),
            raft_addr: id.into(),
            run: id.into(),
            format_version: LATEST,
            ..Hello::default()
        };
        let identity = Arc::new(Identity::new(hello, Arc::default()));
        let client = Client::new(self.port.clone(), identity, Arc::default(), CALL_TIMEOUT);
        client.open(self.purpose, "1", CALL_TIMEOUT).await.expect("the node accepts the connection")
    }
}

/// A network with a single port, at every address.
struct Port(UnboundedSender<Box<dyn Stream>>);

/// The incoming connections of that port.
struct Calls(UnboundedReceiver<Box<dyn Stream>>);

impl Net for Port {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!("the port is open already")
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let (near, far) = duplex(1 << 20);
        self.0.send(Box::new(far)).expect("the node listens");
        Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
    }

    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        unreachable!("nobody needs this")
    }

    fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        unreachable!("nobody needs this")
    }
}

impl Listener for Calls {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let stream = self.0.recv().await.expect("the test keeps the port open");
            Ok((stream, SocketAddr::from(([127, 0, 0, 1], 1))))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        unreachable!("nobody needs this")
    }
}
