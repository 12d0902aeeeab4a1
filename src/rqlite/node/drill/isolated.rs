//! An isolated network, in which the node can't be reached from outside the process. The node can connect to itself,
//! and to outside servers such as the object store of its backups.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::duplex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::world::net::{BoxFuture, Listener, Net, Stream};

/// Bytes in flight in each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;

/// Where the connections inside the process seem to come from.
const LOCAL_ADDR: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

pub struct IsolatedNet {
    outside: Arc<dyn Net>,
    /// The ports of the node. Nothing listens for them outside of this process.
    ports: Mutex<BTreeMap<String, UnboundedSender<Box<dyn Stream>>>>,
}

impl IsolatedNet {
    /// `outside` is the network for all other addresses.
    pub fn new(outside: Arc<dyn Net>) -> Self {
        Self { outside, ports: Mutex::default() }
    }

    fn port(&self, address: &str) -> Option<UnboundedSender<Box<dyn Stream>>> {
        self.ports.lock().get(address).cloned()
    }
}

struct Port(UnboundedReceiver<Box<dyn Stream>>);

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            match self.0.recv().await {
                Some(stream) => Ok((stream, LOCAL_ADDR)),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(LOCAL_ADDR)
    }
}

impl Net for IsolatedNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let (sender, receiver) = unbounded_channel();
        self.ports.lock().insert(address.into(), sender);
        Box::pin(async { Ok(Box::new(Port(receiver)) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let Some(port) = self.port(address) else { return self.outside.connect(address) };
        Box::pin(async move {
            let (ours, theirs) = duplex(BUFFER_BYTES);
            port.send(Box::new(theirs)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(ours) as Box<dyn Stream>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        match self.port(address) {
            Some(_) => Box::pin(async { Ok(vec![LOCAL_ADDR]) }),
            None => self.outside.resolve(address),
        }
    }

    fn services<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.outside.services(name)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::world::os;

    #[tokio::test]
    async fn only_the_node_reaches_its_ports() {
        let net = IsolatedNet::new(os::world().net);
        let mut port = net.listen("drill.invalid:4001").await.unwrap();
        let mut ours = net.connect("drill.invalid:4001").await.unwrap();
        let (mut theirs, from) = port.accept().await.unwrap();
        ours.write_all(b"hello").await.unwrap();
        drop(ours);
        let mut received = String::new();
        theirs.read_to_string(&mut received).await.unwrap();
        assert_eq!((&*received, from), ("hello", LOCAL_ADDR));

        // A second isolated network doesn't have the port. Outside addresses can still be reached.
        assert!(IsolatedNet::new(os::world().net).port("drill.invalid:4001").is_none());
        let mut outside = os::world().net.listen("127.0.0.1:0").await.unwrap();
        let address = outside.local_addr().unwrap().to_string();
        let (connected, accepted) = tokio::join!(net.connect(&address), outside.accept());
        assert!(connected.is_ok() && accepted.is_ok());
    }
}
