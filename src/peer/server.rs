//! Accepts connections from other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::client::{InUseAt, in_use};
use super::connection::Handshake;
use super::{Client, Connection, Error, Purpose, greeting, identity};
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{Listener, Stream, spawn};

/// Timeout for each step of the handshake: the purpose, the caller's hello, and the answer.
///
/// Source: `docs/reference/server.md`.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// The service closes a connection on which no request comes for this long.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a new connection waits for a free slot when there are too many connections. After this time it is closed.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves all connections for one purpose.
pub trait Service: Send + Sync + 'static {
    /// Answers the requests on `connection` until it is closed.
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, Result<(), Error>>;
}

/// What this node offers to others.
pub struct Server {
    /// Holds this node's identity, and records the callers.
    pub client: Client,
    pub services: BTreeMap<Purpose, Arc<dyn Service>>,
}

/// The connections whose caller hasn't sent its hello yet, by number. The oldest comes first.
#[derive(Clone, Default)]
struct PendingHandshakes(Arc<Mutex<BTreeMap<u64, AbortHandle>>>);

/// Removes a connection from the [`PendingHandshakes`] when it is dropped.
struct PendingHandshake(PendingHandshakes, u64);

impl PendingHandshakes {
    /// Starts `task`, which serves connection `number`.
    fn start(&self, number: u64, task: impl Future<Output = ()> + Send + 'static) {
        // The task may end at once and remove its connection from the map. Holding the lock while spawning ensures that
        // the insertion comes before that removal.
        let mut all = self.0.lock();
        all.insert(number, spawn(task).abort_handle());
    }

    /// Closes the oldest connection that is still in its handshake. Returns false if there is none.
    fn close_oldest(&self) -> bool {
        let oldest = self.0.lock().pop_first();
        oldest.inspect(|(_, task)| task.abort()).is_some()
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Serves at most `connections_max` connections at once. Never returns. Each purpose gets at most half of the
/// connections, so that forwarded client requests can't crowd out Raft's messages. At the limit, a new connection
/// replaces the oldest connection that is still in its handshake.
pub fn serve(mut listener: Box<dyn Listener>, server: Server, connections_max: usize) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let server = Arc::new(server);
        let slots = Arc::new(Semaphore::new(connections_max));
        let permits = server.services.keys().map(|purpose| (*purpose, Semaphore::new(connections_max / 2)));
        let permits: Arc<BTreeMap<Purpose, Semaphore>> = Arc::new(permits.collect());
        let handshakes = PendingHandshakes::default();
        // Whether the last attempt to accept a connection failed. Only the first failure is logged.
        let mut is_failing = false;
        for number in 0.. {
            match listener.accept().await {
                Ok((stream, from)) => {
                    is_failing = false;
                    let slot = match slots.clone().try_acquire_owned() {
                        Ok(slot) => Some(slot),
                        Err(_) if handshakes.close_oldest() => {
                            timeout(SLOT_TIMEOUT, slots.clone().acquire_owned()).await.ok().and_then(Result::ok)
                        }
                        Err(_) => None,
                    };
                    let Some(slot) = slot else {
                        tracing::debug!(%from, "closing a connection from another node: there are too many");
                        continue;
                    };
                    let server = server.clone();
                    let permits = permits.clone();
                    let pending = PendingHandshake(handshakes.clone(), number);
                    handshakes.start(number, async move {
                        let _slot = slot;
                        if let Err(error) = serve_connection(stream, &server, &permits, pending).await {
                            tracing::debug!(%from, %error, "a connection from another node has ended");
                        }
                    });
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(
                            "cannot accept connections from other nodes: {error}; trying again until it works"
                        );
                    }
                    // The process has probably run out of file descriptors, so an immediate retry would fail as well.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
}

async fn serve_connection(
    mut stream: Box<dyn Stream>,
    server: &Server,
    permits: &BTreeMap<Purpose, Semaphore>,
    pending: PendingHandshake,
) -> Result<(), Error> {
    let timed_out = |_| Error::Timeout;
    let byte = timeout(HANDSHAKE_TIMEOUT, stream.read_u8()).await.map_err(timed_out)??;
    let purpose = greeting::purpose_of(byte).ok_or(Error::Protocol("the first byte is no valid purpose"))?;
    let Some(service) = server.services.get(&purpose) else {
        return Err(Error::Protocol("this node offers no service for this purpose"));
    };
    let mut handshake = Handshake::new(stream);
    let theirs = timeout(HANDSHAKE_TIMEOUT, handshake.receive()).await.map_err(timed_out)??;
    // A probe has no node id, and makes no request. It is answered however busy this node is, because others take a
    // silent node for gone, and would let a copy of it use its id.
    if theirs.node_id.is_empty() {
        let ours = server.client.identity().hello();
        return timeout(HANDSHAKE_TIMEOUT, handshake.send(&ours)).await.map_err(timed_out)?;
    }
    let Ok(Ok(_permit)) = timeout(SLOT_TIMEOUT, permits[&purpose].acquire()).await else {
        return Err(Error::Protocol("too many connections"));
    };
    drop(pending);
    let mut ours = server.client.identity().hello();
    let refusal = if let Err(reason) = identity::check(&ours, &theirs) {
        Err(reason)
    } else if server.client.identity().is_claimed_by(&theirs) {
        ours.in_use_at.clone_from(&ours.raft_addr);
        Err(in_use(&theirs.node_id, &theirs.raft_addr))
    } else {
        server.client.admit(&theirs).await.map_err(|InUseAt(address)| {
            ours.in_use_at = address;
            in_use(&theirs.node_id, &ours.in_use_at)
        })
    };
    if let Err(reason) = refusal {
        server.client.peers().refused(&theirs.node_id, &reason);
        ours.refusal = format!("refused: {reason}");
        timeout(HANDSHAKE_TIMEOUT, handshake.send(&ours)).await.map_err(timed_out)??;
        return Ok(());
    }
    timeout(HANDSHAKE_TIMEOUT, handshake.send(&ours)).await.map_err(timed_out)??;
    tokio::select! {
        biased;
        () = server.client.peers().replaced(&theirs) => Err(Error::Protocol("another process has the node's id now")),
        served = service.clone().serve(handshake.complete(theirs.clone(), purpose)) => served,
    }
}
