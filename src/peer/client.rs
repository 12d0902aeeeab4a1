//! Calls other nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ids::ProcessId;
use super::{Connection, Error, Hello, Identity, Peers, Purpose, greeting, identity};
use rqlite_base::world::Net;

/// A connection that has been idle for longer isn't reused, because the other side closes it after
/// [`super::server::IDLE_TIMEOUT`].
const REUSE_AGE_MAX: Duration = Duration::from_secs(25);

/// Maximum number of idle connections to one node.
///
/// Source: `docs/reference/server.md`.
pub const IDLE_CONNECTIONS_MAX: usize = 64;

/// Longest wait for a frame from the cluster service, which sends keep-alives while it works on a request.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that was used this recently is reused without a ping. A ping would add little, because the other node
/// could just as well fail right after answering it.
const PING_AFTER: Duration = Duration::from_secs(1);

/// Timeout for a request on a new connection that the other node answers at once. Such a request takes four round
/// trips: TCP, TLS, the exchange of hellos, and the request itself. Between distant regions, these add up to 1.6
/// seconds.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of the first handshake. After the timeout, a new connection is tried, because a firewall or a broken route
/// may have dropped the packets of the first. The timeout doubles with each attempt, because the other node may just be
/// busy.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls from one node to others. Cloning is cheap.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    net: Arc<dyn Net>,
    identity: Arc<Identity>,
    peers: Arc<Peers>,
    dial_timeout: Duration,
    idle: Mutex<BTreeMap<String, Vec<(Instant, Connection)>>>,
    /// Number of connections that were opened because a reused one no longer worked.
    reconnects: AtomicU64,
}

/// The address of another process that has the same node id.
pub(super) struct InUseAt(pub String);

impl Client {
    /// Creates a client that introduces this node as `identity`, and records the nodes that it reaches in `peers`.
    pub fn new(net: Arc<dyn Net>, identity: Arc<Identity>, peers: Arc<Peers>, dial_timeout: Duration) -> Self {
        let shared =
            Shared { net, identity, peers, dial_timeout, idle: Mutex::default(), reconnects: AtomicU64::new(0) };
        Self { shared: Arc::new(shared) }
    }

    /// Returns a client that shares no connections with this one.
    pub fn without_connections(&self) -> Self {
        let Shared { net, identity, peers, dial_timeout, .. } = &*self.shared;
        Self::new(net.clone(), identity.clone(), peers.clone(), *dial_timeout)
    }

    /// Opens a new connection.
    pub async fn open(&self, purpose: Purpose, address: &str, timeout: Duration) -> Result<Connection, Error> {
        let timeout = timeout.min(self.shared.dial_timeout);
        match tokio::time::timeout(timeout, self.handshake(purpose, address)).await {
            Ok(opened) => opened,
            Err(_) => Err(dial(address, io::ErrorKind::TimedOut.into())),
        }
    }

    /// Sends one request to the cluster service at `address`, and returns the answer.
    pub async fn call(&self, address: &str, message: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        let deadline = Instant::now() + timeout;
        let mut connection = self.acquire(address, timeout).await?;
        let left = deadline.saturating_duration_since(Instant::now());
        let answered = connection.call(message, left, KEEP_ALIVE_TIMEOUT).await;
        // An error response is a complete answer too, so the connection can be reused.
        if matches!(answered, Ok(_) | Err(Error::Remote(_))) {
            self.release(address, connection);
        }
        answered
    }

    /// Returns a working connection to the cluster service at `address`. A connection that has been idle for a while is
    /// pinged first. A broken connection then only costs time, and no request is lost on it.
    pub async fn acquire(&self, address: &str, timeout: Duration) -> Result<Connection, Error> {
        match self.reuse(address, timeout / 2).await {
            Some(connection) => Ok(connection),
            None => self.open(Purpose::Cluster, address, timeout).await,
        }
    }

    /// Returns a connection to the pool. Every request on it must have been answered completely.
    pub fn release(&self, address: &str, connection: Connection) {
        let mut idle = self.shared.idle.lock();
        let idle = idle.entry(address.to_string()).or_default();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((Instant::now(), connection));
        }
    }

    /// Returns how many connections were opened because a reused one no longer worked.
    pub fn reconnects(&self) -> u64 {
        self.shared.reconnects.load(Ordering::Relaxed)
    }

    /// Returns the number of idle connections by address.
    pub fn idle(&self) -> BTreeMap<String, usize> {
        let idle = self.shared.idle.lock();
        idle.iter().map(|(address, connections)| (address.clone(), connections.len())).collect()
    }

    /// Returns the latest hello of each other node.
    pub fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// Returns the identity with which this node introduces itself.
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// Returns the hello of the node at `address`, or `None` if none answers in time. This node sends an empty hello,
    /// so that the other node doesn't check it in turn.
    pub async fn probe(&self, address: &str) -> Option<Hello> {
        let asked = greeting::probe(&*self.shared.net, address);
        tokio::time::timeout(PROBE_TIMEOUT, asked).await.ok().flatten()
    }

    /// Whether a process listens at `address`. A starting node already listens, although it doesn't answer yet.
    pub async fn is_listening(&self, address: &str) -> bool {
        tokio::time::timeout(PROBE_TIMEOUT, self.shared.net.is_listening(address)).await.unwrap_or(false)
    }

    /// Whether the process at `address` belongs to this cluster, has the node id `id`, and is a different process from
    /// `run`.
    pub async fn is_in_use(&self, id: &str, run: &ProcessId, address: &str) -> bool {
        let ours = self.shared.identity.hello();
        let is_duplicate = |theirs: Hello| {
            theirs.node_id == id && theirs.run != *run && identity::check_cluster(&ours, &theirs).is_ok()
        };
        self.probe(address).await.is_some_and(is_duplicate)
    }

    /// Records the node at the other end of a connection. Fails if the same node id was last used at another address,
    /// and the node at that address still answers. If two copies of a node are running, this node therefore talks to
    /// only one of them.
    pub(super) async fn admit(&self, theirs: &Hello) -> Result<(), InUseAt> {
        let Some(address) = self.shared.peers.other_address(theirs) else {
            self.shared.peers.record(theirs);
            return Ok(());
        };
        // A process never changes its address. A hello with the known run id but another address must therefore be
        // forged.
        if self.shared.peers.is_current(theirs) {
            return Err(InUseAt(address));
        }
        // The probe runs in its own task, so that its result is recorded even if the caller times out.
        let client = self.clone();
        let theirs = theirs.clone();
        let asked = rqlite_base::world::spawn(async move {
            if client.is_in_use(&theirs.node_id, &theirs.run.as_str().into(), &address).await {
                return Err(InUseAt(address));
            }
            client.shared.peers.record(&theirs);
            Ok(())
        });
        // The task is only cancelled when this process ends.
        asked.await.unwrap_or(Ok(()))
    }

    async fn handshake(&self, purpose: Purpose, address: &str) -> Result<Connection, Error> {
        let ours = self.shared.identity.hello();
        let mut handshake_timeout = HANDSHAKE_TIMEOUT;
        let exchanged = loop {
            // The timeout includes connecting, because the TLS handshake already waits for the other side.
            let exchanged = greeting::greet(&*self.shared.net, address, purpose, &ours);
            match tokio::time::timeout(handshake_timeout, exchanged).await {
                Ok(exchanged) => break exchanged,
                Err(_) => handshake_timeout *= 2,
            }
        };
        let (handshake, theirs) = exchanged.map_err(|error| match error {
            Error::Broken(source) => dial(address, source),
            rqlite @ Error::Rqlite { .. } => self.shared.peers.met_rqlite(address, rqlite),
            refused @ Error::Refused { .. } => refused,
            other => Error::Refused { address: address.into(), reason: other.to_string() },
        })?;
        if theirs.takeover.is_some() {
            return Err(Error::TakingOver { address: address.into() });
        }
        if !theirs.in_use_at.is_empty() {
            return Err(Error::InUse { id: ours.node_id, address: theirs.in_use_at });
        }
        let refused = |reason| Error::Refused { address: address.into(), reason };
        // A node that is too old refuses the connection itself, but can't say how the upgrade goes on.
        identity::check_format_version(&ours, &theirs).map_err(refused)?;
        if !theirs.refusal.is_empty() {
            return Err(refused(theirs.refusal));
        }
        identity::check(&ours, &theirs).map_err(refused)?;
        if self.shared.identity.is_claimed_by(&theirs) {
            return Err(Error::InUse { id: ours.node_id, address: theirs.raft_addr });
        }
        if let Err(InUseAt(address)) = self.admit(&theirs).await {
            let reason = in_use(&theirs.node_id, &address);
            self.shared.peers.refused(&theirs.node_id, &reason);
            return Err(Error::Refused { address: theirs.raft_addr, reason });
        }
        Ok(handshake.complete(theirs, purpose))
    }

    /// Returns an idle connection that still works. If the most recently used connection doesn't work, all idle
    /// connections to `address` are closed.
    async fn reuse(&self, address: &str, timeout: Duration) -> Option<Connection> {
        let (used, mut connection) = {
            let mut idle = self.shared.idle.lock();
            idle.get_mut(address)?.pop()?
        };
        let works = match used.elapsed() {
            unused if unused < PING_AFTER => connection.is_quiet(),
            unused if unused < REUSE_AGE_MAX => {
                matches!(tokio::time::timeout(timeout.min(PING_TIMEOUT), connection.ping()).await, Ok(Ok(())))
            }
            _ => false,
        };
        if works {
            return Some(connection);
        }
        // The other connections have been idle for even longer, so they are unlikely to work.
        self.shared.idle.lock().remove(address);
        self.shared.reconnects.fetch_add(1, Ordering::Relaxed);
        None
    }
}

/// Returns the reason for refusing a node whose id is already used by the process at `address`.
pub(super) fn in_use(id: &str, address: &str) -> String {
    Error::InUse { id: id.into(), address: address.into() }.to_string()
}

fn dial(address: &str, source: io::Error) -> Error {
    Error::Dial { address: address.into(), source }
}
