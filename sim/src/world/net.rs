//! The simulated network, built on turmoil's TCP.
//!
//! Fault model: segments have a random latency. Links between machines can drop segments or hold them back. Nothing is
//! retransmitted, so a connection that has lost a segment stays silent forever. A machine that crashes drops its
//! connections. Some connections of a machine may be slower than others for a moment ([`NetworkState::delay`]). A Raft
//! address can be reassigned to another machine. DNS lookups of nodes may fail for a while
//! ([`NetworkState::set_dns_down`]).
//!
//! Each connection has flow control: it accepts only a limited number of bytes that its reader has not read yet, so
//! that a slow reader blocks its writer. turmoil alone has no such limit.
//!
//! Two nodes can also be far apart ([`Link`]). Each byte between them then arrives later, the bandwidth may be limited,
//! and opening a connection takes a round trip. A TLS handshake consists of ordinary bytes, so it takes its round trips
//! too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rqlite::world::net::{BoxFuture, Listener, Net, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use turmoil::net::{TcpListener, TcpStream};

use super::clock;
use super::trace::{self, Trace};
use crate::random::Random;

/// Ports for connections between nodes. Clients use others.
pub const RAFT_PORTS: Range<u16> = 4002..4100;

/// A port at which no machine listens.
const NOBODY: u16 = 1;

/// Maximum number of bytes in flight on a connection, in each direction.
const WINDOW: usize = 16 << 10;

/// The bandwidth from which the window of a link is computed if the link has no bandwidth limit of its own.
const BYTES_PER_SECOND_MAX: u64 = 10_000_000;

/// The extra latency and the bandwidth limit between two distant nodes. The latency comes on top of the latency that
/// all segments have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub one_way: Duration,
    /// The bandwidth of each connection in each direction.
    pub bytes_per_second: Option<u64>,
}

impl Link {
    /// Returns the number of bytes that may be in flight. As in TCP, this window grows with the bandwidth-delay
    /// product.
    fn window(&self) -> usize {
        let bytes_per_ms = self.bytes_per_second.unwrap_or(BYTES_PER_SECOND_MAX) / 1_000;
        WINDOW + (bytes_per_ms * self.one_way.as_millis().min(1_000) as u64) as usize
    }
}

/// The machine that has opened a connection, and the one that has accepted it.
type Ends = (String, String);

/// The state of the network that all machines share.
#[derive(Clone, Default)]
pub struct NetworkState {
    windows: Arc<Mutex<BTreeMap<Direction, Window>>>,
    links: Arc<Mutex<BTreeMap<Ends, Link>>>,
    /// When each machine last received anything from another node.
    heard: Arc<Mutex<BTreeMap<String, Duration>>>,
    /// Machines that receive some data late, with the random numbers that decide which.
    delays: Arc<Mutex<BTreeMap<String, Random>>>,
    /// Raft addresses that were reassigned. Each leads to the given machine instead of the machine that it names, or to
    /// no machine if the value is `None`.
    moved: Arc<Mutex<BTreeMap<String, Option<String>>>>,
    /// Whether names of nodes can't be looked up.
    is_dns_down: Arc<AtomicBool>,
    /// Whether nodes can't open connections to each other.
    refuses_connections: Arc<AtomicBool>,
}

/// One direction of a connection: from, to.
type Direction = (SocketAddr, SocketAddr);

#[derive(Default)]
struct Window {
    in_flight: usize,
    /// Whether the reader is gone. Further writes are lost, and the writer gets its error from turmoil.
    is_closed: bool,
    writer: Option<Waker>,
    /// The writes in flight, in order: the arrival time and the number of bytes of each.
    arrivals: VecDeque<(Duration, usize)>,
    /// The time at which the link will have transmitted everything that was written so far.
    sent: Duration,
}

impl Window {
    /// Notes that `length` bytes were written to `link`.
    fn send(&mut self, length: usize, link: Link) {
        let sending = link.bytes_per_second.map_or(0, |rate| length as u64 * 1_000_000 / rate);
        self.sent = self.sent.max(clock::elapsed()) + Duration::from_micros(sending);
        self.arrivals.push_back((self.sent + link.one_way, length));
        self.in_flight += length;
    }

    /// Notes that `length` bytes were read. Returns when the last of them arrives.
    fn receive(&mut self, mut length: usize) -> Duration {
        self.in_flight = self.in_flight.saturating_sub(length);
        let mut last = Duration::ZERO;
        while length > 0
            && let Some((arrives, left)) = self.arrivals.pop_front()
        {
            if left > length {
                self.arrivals.push_front((arrives, left - length));
            }
            last = last.max(arrives);
            length = length.saturating_sub(left);
        }
        last
    }
}

/// The network as one machine sees it.
#[derive(Clone)]
pub struct SimNet {
    name: String,
    state: NetworkState,
    trace: Trace,
    /// Addresses of nodes that this process has connected to. As in `src/os`, the process can still connect to these
    /// addresses while DNS is down.
    known: Arc<Mutex<BTreeSet<String>>>,
}

struct Port {
    listener: TcpListener,
    net: SimNet,
}

/// A connection that records what it transfers in the trace, as a hash.
struct Traced {
    stream: TcpStream,
    net: SimNet,
    ours: SocketAddr,
    theirs: SocketAddr,
    /// The two machines, if this is a connection between nodes.
    nodes: Option<Ends>,
    /// Data that arrives late, with the timer for its arrival.
    late: Option<(Pin<Box<Sleep>>, Bytes)>,
}

impl SimNet {
    pub fn new(name: &str, state: &NetworkState, trace: Trace) -> Self {
        Self { name: name.into(), state: state.clone(), trace, known: Arc::default() }
    }

    /// Fails if the lookup of `address` fails.
    fn look_up(&self, address: &str, is_known: bool) -> io::Result<()> {
        if is_node(address) && !is_known && self.state.is_dns_down.load(Ordering::Relaxed) {
            return Err(io::Error::other("no name server answers"));
        }
        Ok(())
    }

    fn stream(&self, what: &str, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
        let ours = stream.local_addr()?;
        let theirs = stream.peer_addr()?;
        self.trace.line(format_args!("{} net {what} {}-{}", self.name, ours.port(), theirs.port()));
        self.state.open((ours, theirs));
        let other = || turmoil::reverse_lookup(theirs.ip()).unwrap_or_default();
        let nodes = if RAFT_PORTS.contains(&theirs.port()) {
            Some((self.name.clone(), other()))
        } else {
            RAFT_PORTS.contains(&ours.port()).then(|| (other(), self.name.clone()))
        };
        Ok(Box::new(Traced { stream, net: self.clone(), ours, theirs, nodes, late: None }))
    }
}

/// Whether `address` has a port for connections between nodes.
fn is_node(address: &str) -> bool {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).is_some_and(|port| RAFT_PORTS.contains(&port))
}

impl NetworkState {
    /// When the machine `name` last received anything from another node.
    pub fn heard(&self, name: &str) -> Option<Duration> {
        self.heard.lock().get(name).copied()
    }

    /// From now on, the connections that the node `caller` opens to `callee`, or has opened, go through `link`.
    pub fn set_link(&self, caller: &str, callee: &str, link: Link) {
        self.links.lock().insert((caller.into(), callee.into()), link);
    }

    fn link(&self, nodes: Option<&Ends>) -> Link {
        nodes.and_then(|nodes| self.links.lock().get(nodes).copied()).unwrap_or_default()
    }

    /// From now on, half of what the machine `name` receives from other nodes arrives late, and the other half
    /// overtakes it.
    pub fn delay(&self, name: &str, random: Random) {
        self.delays.lock().insert(name.into(), random);
    }

    /// Ends all [`NetworkState::delay`]s.
    pub fn end_delays(&self) {
        self.delays.lock().clear();
    }

    /// From now on, connections to `address` go to the same port on `machine`. With `None`, they are refused.
    pub fn route(&self, address: &str, machine: Option<&str>) {
        let mut moved = self.moved.lock();
        moved.insert(address.into(), machine.map(String::from));
    }

    /// Makes DNS lookups of nodes fail from now on, or work again.
    pub fn set_dns_down(&self, is_dns_down: bool) {
        self.is_dns_down.store(is_dns_down, Ordering::Relaxed);
    }

    /// Refuses new connections between nodes from now on, or accepts them again. Open connections keep working.
    pub fn set_refuses_connections(&self, refuses: bool) {
        self.refuses_connections.store(refuses, Ordering::Relaxed);
    }

    /// Returns the machine and port behind an address, as turmoil knows them.
    fn route_of(&self, address: &str) -> io::Result<String> {
        let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let moved = self.moved.lock();
        Ok(match moved.get(address) {
            None => address.into(),
            Some(Some(machine)) => format!("{machine}:{port}"),
            Some(None) => format!("{host}:{NOBODY}"),
        })
    }

    /// Returns how much later the machine `name` receives what has just arrived. `None`: at once.
    fn draw_delay(&self, name: &str) -> Option<Duration> {
        let mut delays = self.delays.lock();
        let random = delays.get_mut(name)?;
        random.chance(1, 2).then(|| Duration::from_millis(random.between(10, 120)))
    }

    fn with<R>(&self, direction: Direction, work: impl FnOnce(&mut Window) -> R) -> R {
        work(self.windows.lock().entry(direction).or_default())
    }

    /// Begins a connection with nothing in flight. An earlier connection may have used the same ports.
    fn open(&self, direction: Direction) {
        self.with(direction, |window| *window = Window::default());
    }

    /// Returns how many of `length` bytes can be written. If the window is full, the task is woken when it has space
    /// again.
    fn writable(&self, direction: Direction, link: Link, length: usize, cx: &Context<'_>) -> Poll<usize> {
        self.with(direction, |window| match link.window().saturating_sub(window.in_flight) {
            _ if window.is_closed => Poll::Ready(length),
            0 => {
                window.writer = Some(cx.waker().clone());
                Poll::Pending
            }
            writable => Poll::Ready(length.min(writable)),
        })
    }

    /// Takes `length` bytes out of the window, and wakes the writer. Returns how long it still takes until they arrive.
    fn receive(&self, direction: Direction, length: usize) -> Duration {
        let (arrives, writer) = self.with(direction, |window| (window.receive(length), window.writer.take()));
        writer.into_iter().for_each(Waker::wake);
        arrives.saturating_sub(clock::elapsed())
    }

    fn close(&self, direction: Direction) {
        let writer = self.with(direction, |window| {
            window.is_closed = true;
            window.writer.take()
        });
        writer.into_iter().for_each(Waker::wake);
    }
}

impl Net for SimNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            self.trace.line(format_args!("{} net listen {address}", self.name));
            Ok(Box::new(Port { listener, net: self.clone() }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let known = || self.known.lock();
            let is_known = known().contains(address);
            self.look_up(address, is_known)?;
            if is_node(address) && self.state.refuses_connections.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let route = self.state.route_of(address)?;
            let callee = route.rsplit_once(':').map_or("", |(machine, _)| machine);
            let link = self.state.link(Some(&(self.name.clone(), callee.into())));
            if !link.one_way.is_zero() {
                tokio::time::sleep(2 * link.one_way).await;
            }
            let stream = TcpStream::connect(route).await?;
            known().insert(address.into());
            self.stream("connect", stream)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            self.look_up(address, false)?;
            let address = self.state.route_of(address)?;
            let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
            let port = port.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
            Ok(vec![SocketAddr::new(turmoil::lookup(host), port)])
        })
    }

    fn services<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((self.net.stream("accept", stream)?, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Traced {
    /// Records that this machine has received something from another node.
    fn hear(&self) {
        let now = clock::elapsed();
        self.net.state.heard.lock().insert(self.net.name.clone(), now);
    }

    fn line(&self, what: &str, bytes: &[u8]) {
        if self.net.trace.is_silent() {
            return;
        }
        let ours = self.ours.port();
        let theirs = self.theirs.port();
        let hash = trace::fold(trace::HASH_START, bytes);
        self.net.trace.line(format_args!("{} net {what} {ours}-{theirs} {} {hash:016x}", self.net.name, bytes.len()));
    }
}

impl AsyncRead for Traced {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.late.is_none() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let read = &buffer.filled()[before..];
            self.line("read", read);
            if read.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let under_way = self.net.state.receive((self.theirs, self.ours), read.len());
            let Some(nodes) = &self.nodes else { return Poll::Ready(Ok(())) };
            // Ignore the computed arrival time if the nodes aren't distant. The machines take turns, so their clocks
            // differ by up to a tick, and that difference must not show up as a delay.
            let is_short = self.net.state.link(Some(nodes)) == Link::default();
            let under_way = if is_short { Duration::ZERO } else { under_way };
            let delay = under_way + self.net.state.draw_delay(&self.net.name).unwrap_or_default();
            if delay.is_zero() {
                self.hear();
                return Poll::Ready(Ok(()));
            }
            self.late = Some((Box::pin(tokio::time::sleep(delay)), Bytes::copy_from_slice(read)));
            buffer.set_filled(before);
        }
        let (arrives, bytes) = self.late.as_mut().expect("late data was stored before");
        ready!(arrives.as_mut().poll(cx));
        buffer.put_slice(&bytes.split_to(bytes.len().min(buffer.remaining())));
        if bytes.is_empty() {
            self.late = None;
        }
        self.hear();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Traced {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let direction = (self.ours, self.theirs);
        let link = self.net.state.link(self.nodes.as_ref());
        let writable = ready!(self.net.state.writable(direction, link, bytes.len(), cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &bytes[..writable]))?;
        self.net.state.with(direction, |window| window.send(written, link));
        self.line("write", &bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        self.net.trace.line(format_args!("{} net close {}-{}", self.net.name, self.ours.port(), self.theirs.port()));
        // What the other end still writes is lost.
        self.net.state.close((self.theirs, self.ours));
    }
}
