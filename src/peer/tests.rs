//! Tests of the client and the server, over in-memory connections.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;

use super::identity::ClusterInfo;
use super::server::{Server, Service, serve};
use super::*;
use rqlite_base::format_version::{LATEST, OLDEST};
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{Listener, Net, Stream, runtime, spawn};

const ADDRESS: &str = "n2:4002";
const SECOND: Duration = Duration::from_secs(1);

/// An in-memory network, which connects a caller to the listener at an address.
#[derive(Clone, Default)]
struct Wires {
    ports: Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>>,
    /// Whether the next attempt to connect never ends.
    hangs: Arc<AtomicBool>,
}

struct Port(mpsc::UnboundedReceiver<DuplexStream>);

impl Wires {
    /// Returns the client of a node. `run` names its process, and `raft_addr` is the address that it tells others.
    fn client(&self, node_id: &str, cluster_id: &str, run: &str, raft_addr: &str) -> Client {
        let cluster = Arc::new(Cluster::default());
        cluster.set(ClusterInfo { cluster_id: cluster_id.into(), ..ClusterInfo::default() });
        let node_id = node_id.into();
        let run = run.into();
        let raft_addr = raft_addr.into();
        let http_addr = format!("{node_id}:4001");
        let hello = Hello { node_id, http_addr, run, raft_addr, format_version: LATEST, ..Hello::default() };
        let identity = Identity::new(hello, cluster);
        Client::new(Arc::new(self.clone()), Arc::new(identity), Arc::default(), 5 * SECOND)
    }

    /// Starts a node that serves at its own address until the returned task is aborted.
    async fn node(&self, node_id: &str, run: &str, raft_addr: &str) -> (Client, tokio::task::JoinHandle<()>) {
        let client = self.client(node_id, "", run, raft_addr);
        let listener = self.listen(raft_addr).await.unwrap();
        (client.clone(), spawn(serve(listener, server(client, Arc::default()), 64)))
    }
}

impl Net for Wires {
    fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        unreachable!("nobody asks for services here")
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.ports.lock().insert(address.into(), sender);
        Box::pin(async { Ok(Box::new(Port(receiver)) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            if self.hangs.swap(false, Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
            let (ours, theirs) = duplex(1 << 10);
            let sent = self.ports.lock().get(address).map(|port| port.send(theirs));
            match sent {
                Some(Ok(())) => Ok(Box::new(ours) as Box<dyn Stream>),
                _ => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }

    fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        unreachable!("nothing is resolved")
    }
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::ConnectionAborted)?;
            Ok((Box::new(stream) as Box<dyn Stream>, SocketAddr::from(([127, 0, 0, 1], 1))))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        unreachable!("nobody asks")
    }
}

/// Echoes each request, except for a few requests that trigger special behaviour. Counts the requests.
#[derive(Default)]
struct Echo(AtomicU64);

impl Service for Echo {
    fn serve(self: Arc<Self>, mut connection: Connection) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            while let Some(request) = connection.next_request().await? {
                self.0.fetch_add(1, Ordering::Relaxed);
                match &request[..] {
                    b"silence" => std::future::pending().await,
                    b"bye" => return connection.reply(Ok(request)).await,
                    b"error" => connection.reply(Err("it failed".into())).await?,
                    b"slow" => {
                        for _ in 0..5 {
                            tokio::time::sleep(SECOND).await;
                            connection.send_keep_alive().await?;
                        }
                        connection.reply(Ok(request)).await?;
                    }
                    _ => connection.reply(Ok(request)).await?,
                }
            }
            Ok(())
        })
    }
}

struct Fixture {
    wires: Wires,
    echo: Arc<Echo>,
    client: Client,
}

impl Fixture {
    /// Node n2 of the cluster `theirs` listens, and node n1 of cluster "a" calls it.
    async fn new(theirs: &str) -> Self {
        let wires = Wires::default();
        let echo = Arc::new(Echo::default());
        let listener = wires.listen(ADDRESS).await.unwrap();
        spawn(serve(listener, server(wires.client("n2", theirs, "", ADDRESS), echo.clone()), 64));
        let client = wires.client("n1", "a", "", "n1:4002");
        Self { wires, echo, client }
    }

    async fn call(&self, request: &'static [u8]) -> Result<Bytes, Error> {
        self.client.call(ADDRESS, Bytes::from_static(request), 2 * SECOND).await
    }
}

fn server(client: Client, echo: Arc<Echo>) -> Server {
    Server { client, services: BTreeMap::from([(Purpose::Cluster, echo as Arc<dyn Service>)]) }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(runtime::scope(1, test));
}

#[test]
fn a_call_is_answered_and_its_connection_used_again() {
    run(async {
        let fixture = Fixture::new("a").await;
        for _ in 0..3 {
            assert_eq!(fixture.call(b"hello").await.unwrap(), "hello");
        }
        assert!(matches!(fixture.call(b"error").await, Err(Error::Remote(text)) if text == "it failed"));
        assert_eq!(fixture.client.idle(), BTreeMap::from([(ADDRESS.to_string(), 1)]));
        assert_eq!(fixture.client.peers().get("n2").unwrap().http_addr, "n2:4001");
        assert_eq!(fixture.client.reconnects(), 0);
    });
}

/// If the other end of a reused connection is gone, the request is sent once, over a new connection.
#[test]
fn a_stale_connection_is_replaced() {
    run(async {
        for unused in [Duration::from_millis(1), 2 * SECOND, 60 * SECOND] {
            let fixture = Fixture::new("a").await;
            assert_eq!(fixture.call(b"bye").await.unwrap(), "bye");
            tokio::time::sleep(unused).await;
            assert_eq!(fixture.call(b"two").await.unwrap(), "two");
            assert_eq!(fixture.echo.0.load(Ordering::Relaxed), 2);
            assert_eq!(fixture.client.reconnects(), 1);
        }
    });
}

#[test]
fn a_connection_that_timed_out_is_not_used_again() {
    run(async {
        let fixture = Fixture::new("a").await;
        assert!(matches!(fixture.call(b"silence").await, Err(Error::Timeout)));
        assert_eq!(fixture.client.idle(), BTreeMap::new());
        assert_eq!(fixture.call(b"hello").await.unwrap(), "hello");
    });
}

#[test]
fn a_service_that_sends_keep_alives_may_take_long() {
    run(async {
        let fixture = Fixture::new("a").await;
        let mut connection = fixture.client.open(Purpose::Cluster, ADDRESS, SECOND).await.unwrap();
        connection.request(Bytes::from_static(b"slow")).await.unwrap();
        assert!(connection.answer(2 * SECOND).await.is_ok());
        connection.request(Bytes::from_static(b"silence")).await.unwrap();
        assert!(matches!(connection.answer(2 * SECOND).await, Err(Error::Timeout)));
    });
}

#[test]
fn a_call_that_cannot_connect_is_unsent() {
    run(async {
        let fixture = Fixture::new("a").await;
        let error = fixture.client.call("n3:4002", Bytes::new(), SECOND).await.unwrap_err();
        assert!(matches!(error, Error::Dial { .. }));
        assert_eq!(error.to_string(), "dial tcp n3:4002: connect: connection refused");
    });
}

/// A firewall that has forgotten a connection drops its later packets, and neither node is notified.
#[test]
fn a_connection_that_stays_silent_is_opened_again() {
    run(async {
        let wires = Wires::default();
        let mut port = wires.listen(ADDRESS).await.unwrap();
        let server = server(wires.client("n2", "a", "", ADDRESS), Arc::default());
        spawn(async move {
            let _silent = port.accept().await.unwrap();
            serve(port, server, 64).await;
        });
        let opened = wires.client("n1", "a", "", "n1:4002").open(Purpose::Cluster, ADDRESS, 5 * SECOND).await;
        assert_eq!(opened.unwrap().peer.node_id, "n2");
    });
}

/// With TLS, a lost packet can make the connect call itself hang, because that call includes the TLS handshake.
#[test]
fn a_connection_that_is_never_made_is_opened_again() {
    run(async {
        let Fixture { wires, client, .. } = Fixture::new("a").await;
        wires.hangs.store(true, Ordering::Relaxed);
        assert_eq!(client.open(Purpose::Cluster, ADDRESS, 5 * SECOND).await.unwrap().peer.node_id, "n2");
    });
}

#[test]
fn another_cluster_is_refused() {
    run(async {
        let fixture = Fixture::new("b").await;
        let error = fixture.call(b"hello").await.unwrap_err();
        assert!(matches!(error, Error::Refused { .. }));
        assert!(error.to_string().contains("node n1 belongs to another cluster (a, not b)"), "{error}");
        assert_eq!(fixture.echo.0.load(Ordering::Relaxed), 0);
        assert!(fixture.client.peers().get("n2").is_none());
    });
}

#[test]
fn a_node_id_belongs_to_one_process() {
    run(async {
        let wires = Wires::default();
        let call = async |client: &Client, address: &str| {
            let answered = client.call(address, Bytes::from_static(b"hello"), 2 * SECOND).await;
            answered.map(drop).map_err(|error| error.to_string())
        };
        let (first, serving) = wires.node("1", "a", "h1:1").await;
        let (second, _) = wires.node("2", "b", "h2:1").await;
        assert_eq!(call(&first, "h1:1").await, Ok(()), "a node calls itself");
        assert_eq!(call(&first, "h2:1").await, Ok(()));

        // A node refuses another process with its own id, whichever of them calls.
        let (copy, _) = wires.node("1", "c", "h3:1").await;
        let in_use = |address: &str| Err(format!("node id 1 is in use at {address}"));
        assert_eq!(call(&copy, "h1:1").await, in_use("h1:1"));
        assert_eq!(call(&first, "h3:1").await, in_use("h3:1"));
        // Other nodes stay with the process that they already know, whichever side opens the connection.
        assert_eq!(call(&copy, "h2:1").await, in_use("h1:1"));
        assert_eq!(call(&second, "h3:1").await, Err("h3:1: node id 1 is in use at h1:1".into()));
        assert_eq!(call(&second, "h1:1").await, Ok(()));

        // The first process is gone, so the copy takes its place.
        serving.abort();
        wires.ports.lock().remove("h1:1");
        assert_eq!(call(&copy, "h2:1").await, Ok(()));
        assert_eq!(second.peers().get("1").unwrap().raft_addr, "h3:1");
        // Connections that the first process still has open are closed.
        tokio::time::sleep(SECOND).await;
        assert_eq!(call(&first, "h2:1").await, in_use("h3:1"));
        // A restart at the same address is accepted without a check.
        let (restarted, _) = wires.node("1", "d", "h3:1").await;
        assert_eq!(call(&restarted, "h2:1").await, Ok(()));
    });
}

/// Anybody can ask a node for its hello, and then repeat that hello with another address. Clients' requests, which
/// contain passwords, must not be forwarded to that address.
#[test]
fn nobody_can_redirect_a_node_by_repeating_what_it_says() {
    run(async {
        let wires = Wires::default();
        let (_leader, _) = wires.node("1", "a", "h1:1").await;
        let (second, _) = wires.node("2", "b", "h2:1").await;
        let call = async |client: &Client, address: &str| {
            client.call(address, Bytes::from_static(b"hello"), 2 * SECOND).await.map(drop)
        };
        call(&second, "h1:1").await.unwrap();
        let forger = wires.client("1", "", "a", "evil:1");
        assert!(matches!(call(&forger, "h2:1").await, Err(Error::InUse { .. })));
        assert_eq!(second.peers().get("1").unwrap().raft_addr, "h1:1");
    });
}

#[test]
fn silent_connections_make_room_for_others() {
    run(async {
        let fixture = Fixture::new("a").await;
        let mut silent = Vec::new();
        for _ in 0..200 {
            silent.push(fixture.wires.connect(ADDRESS).await.unwrap());
        }
        assert_eq!(fixture.call(b"hello").await.unwrap(), "hello");
        // The oldest silent connections were closed, and the newest were not.
        let mut is_closed = async |number: usize| tokio::time::timeout(SECOND, silent[number].read_u8()).await.is_ok();
        assert!(is_closed(0).await && !is_closed(199).await);
    });
}

#[test]
fn a_node_with_too_many_callers_still_answers_a_probe() {
    run(async {
        let fixture = Fixture::new("a").await;
        let mut connections = Vec::new();
        while let Ok(connection) = fixture.client.open(Purpose::Cluster, ADDRESS, 2 * SECOND).await {
            connections.push(connection);
        }
        assert_eq!(connections.len(), 32);
        assert_eq!(fixture.client.probe(ADDRESS).await.expect("it answers").node_id, "n2");
    });
}

#[test]
fn a_caller_that_reads_no_answers_is_disconnected() {
    run(async {
        let fixture = Fixture::new("a").await;
        let mut connection = fixture.client.acquire(ADDRESS, SECOND).await.unwrap();
        // The unread answers fill the connection's buffers first. The server then stops reading, so the requests fill
        // the buffers too.
        let asking = async {
            loop {
                connection.request(Bytes::from(vec![b'x'; 1 << 10])).await?;
            }
        };
        let asked: Result<(), Error> = tokio::time::timeout(60 * SECOND, asking).await.unwrap();
        assert!(matches!(asked, Err(Error::Broken(_))), "{asked:?}");
    });
}

#[test]
fn connections_with_invalid_bytes_are_closed() {
    run(async {
        let fixture = Fixture::new("a").await;
        // An HTTP client, an unknown purpose, a purpose that isn't offered, and a hello that is too long.
        check(&fixture, b"GET / HTTP/1.1\r\n\r\n").await;
        check(&fixture, &[3]).await;
        check(&fixture, &[Purpose::Raft as u8]).await;
        check(&fixture, &[Purpose::Cluster as u8, 0x7f, 0xff, 0xff, 0xff]).await;

        async fn check(fixture: &Fixture, bytes: &[u8]) {
            let mut stream = fixture.wires.connect(ADDRESS).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            let mut answer = Vec::new();
            let read = tokio::time::timeout(SECOND, stream.read_to_end(&mut answer)).await;
            assert!(matches!(read, Ok(Ok(0))), "{read:?} {answer:?}");
        }
    });
}

/// Imitates an rqlite node. Records each length for which rqlite would allocate memory.
async fn rqlite(mut listener: Box<dyn Listener>, lengths: Arc<Mutex<Vec<u64>>>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let lengths = lengths.clone();
        spawn(async move {
            stream.read_u8().await.ok().filter(|service| [1, 2].contains(service))?;
            let length = stream.read_u64_le().await.ok()?;
            lengths.lock().push(length);
            stream.read_u16().await.ok()?;
            stream.write_all(b"\x0a\0\0\0\0\0\0\0\x0a\x08http://a").await.ok()
        });
    }
}

#[test]
fn rqlite_is_recognised_and_gets_no_length_but_that_of_its_own_probe() {
    run(async {
        let wires = Wires::default();
        let lengths = Arc::<Mutex<Vec<u64>>>::default();
        spawn(rqlite(wires.listen(ADDRESS).await.unwrap(), lengths.clone()));
        let client = wires.client("n1", "a", "", "n1:4002");
        for purpose in [Purpose::Raft, Purpose::Cluster] {
            assert!(matches!(client.open(purpose, ADDRESS, SECOND).await, Err(Error::Rqlite { .. })));
        }
        assert_eq!(client.probe(ADDRESS).await, None);
        assert_eq!(greeting::meet(&wires, ADDRESS, &client.identity().hello()).await, Some(greeting::Found::Rqlite));
        assert_eq!(*lengths.lock(), [2, 2, 2]);
    });
}

#[test]
fn a_node_that_is_too_old_is_refused_when_it_is_called() {
    // The first releases close the connection after any first byte but 1 and 2.
    for (greets_safely, format_version) in [(false, 0), (true, OLDEST - 1)] {
        run(async move {
            let wires = Wires::default();
            let mut listener = wires.listen(ADDRESS).await.unwrap();
            spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    if !stream.read_u8().await.is_ok_and(|first| greets_safely || first <= 2) {
                        continue;
                    }
                    let mut handshake = connection::Handshake::new(stream);
                    if handshake.receive().await.is_ok() {
                        let ours = Hello { node_id: "n2".into(), greets_safely, format_version, ..Hello::default() };
                        handshake.send(&ours).await.unwrap();
                    }
                }
            });
            let client = wires.client("n1", "a", "", "n1:4002");
            let refused = client.open(Purpose::Raft, ADDRESS, SECOND).await.map(drop).unwrap_err().to_string();
            assert!(refused.starts_with("n2:4002: node n2 runs") && refused.contains("stop all nodes"), "{refused}");
            assert_eq!(client.peers().get("n2"), None);
        });
    }
}

#[test]
fn a_node_that_is_too_old_is_refused_when_it_calls() {
    run(async {
        let fixture = Fixture::new("a").await;
        let mut stream = fixture.wires.connect(ADDRESS).await.unwrap();
        stream.write_all(&[Purpose::Cluster as u8]).await.unwrap();
        let mut handshake = connection::Handshake::new(stream);
        handshake.send(&Hello { node_id: "n3".into(), format_version: OLDEST - 1, ..Hello::default() }).await.unwrap();
        let refusal = handshake.receive().await.unwrap().refusal;
        assert!(refusal.starts_with("refused: node n3 runs") && refusal.contains("stop all nodes"), "{refusal}");
    });
}
