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
use super::connection::Unknown;
use super::{Client, Connection, Error, Purpose, identity};
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{Listener, Stream, spawn};

/// How long a caller may take to say what it wants, and how long to say who it is.
///
/// Source: `docs/reference/server.md`.
const INTRODUCTION: Duration = Duration::from_secs(30);

/// The service closes a connection on which no request comes for this long.
pub const IDLE: Duration = Duration::from_secs(30);

/// How long a new connection waits while there are too many others for its purpose. Then it is closed.
const PATIENCE: Duration = Duration::from_secs(1);

/// Serves all connections for one purpose.
pub trait Service: Send + Sync + 'static {
    /// Answers the requests on `connection` until it is closed.
    fn serve(self: Arc<Self>, connection: Connection) -> BoxFuture<'static, Result<(), Error>>;
}

/// What this node offers to others.
pub struct Server {
    /// Knows who this node is, and notes who calls.
    pub client: Client,
    pub services: BTreeMap<Purpose, Arc<dyn Service>>,
}

/// The connections whose other side has not said yet who it is, by number. The oldest comes first.
#[derive(Clone, Default)]
struct Strangers(Arc<Mutex<BTreeMap<u64, AbortHandle>>>);

/// Removes a connection from the [`Strangers`] when it is dropped.
struct Stranger(Strangers, u64);

impl Strangers {
    /// Starts `task`, which serves connection `number`.
    fn start(&self, number: u64, task: impl Future<Output = ()> + Send + 'static) {
        // The task may end at once, and remove the connection. It has to wait for the lock, so the connection is added
        // before that.
        let mut all = self.0.lock();
        all.insert(number, spawn(task).abort_handle());
    }

    /// Closes the oldest of these connections. Returns false if there is none.
    fn close_oldest(&self) -> bool {
        let oldest = self.0.lock().pop_first();
        oldest.inspect(|(_, task)| task.abort()).is_some()
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Serves at most `connections_max` connections at once. Never returns. Each purpose gets at most half of them, so that
/// forwarded requests of clients can't keep Raft's messages out. If there are too many, one whose other side has not
/// said yet who it is makes room, the oldest first.
pub fn serve(mut listener: Box<dyn Listener>, server: Server, connections_max: usize) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let server = Arc::new(server);
        let places = Arc::new(Semaphore::new(connections_max));
        let permits = server.services.keys().map(|purpose| (*purpose, Semaphore::new(connections_max / 2)));
        let permits: Arc<BTreeMap<Purpose, Semaphore>> = Arc::new(permits.collect());
        let strangers = Strangers::default();
        // Whether the last attempt to accept a connection failed. Only the first failure is logged.
        let mut is_failing = false;
        for number in 0.. {
            match listener.accept().await {
                Ok((stream, from)) => {
                    is_failing = false;
                    let place = match places.clone().try_acquire_owned() {
                        Ok(place) => Some(place),
                        Err(_) if strangers.close_oldest() => {
                            timeout(PATIENCE, places.clone().acquire_owned()).await.ok().and_then(Result::ok)
                        }
                        Err(_) => None,
                    };
                    let Some(place) = place else {
                        tracing::debug!(%from, "closing a connection from another node: there are too many");
                        continue;
                    };
                    let (server, permits, stranger) =
                        (server.clone(), permits.clone(), Stranger(strangers.clone(), number));
                    strangers.start(number, async move {
                        let _place = place;
                        if let Err(error) = converse(stream, &server, &permits, stranger).await {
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
                    // Probably no more files can be opened, so the next connection would fail as well.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
}

async fn converse(
    mut stream: Box<dyn Stream>,
    server: &Server,
    permits: &BTreeMap<Purpose, Semaphore>,
    stranger: Stranger,
) -> Result<(), Error> {
    let late = |_| Error::Timeout;
    let byte = timeout(INTRODUCTION, stream.read_u8()).await.map_err(late)??;
    let purpose = Purpose::of(byte).ok_or(Error::Protocol("the first byte is no valid purpose"))?;
    let Some(service) = server.services.get(&purpose) else {
        return Err(Error::Protocol("this node offers no service for this purpose"));
    };
    let Ok(Ok(_permit)) = timeout(PATIENCE, permits[&purpose].acquire()).await else {
        return Err(Error::Protocol("too many connections"));
    };
    let mut unknown = Unknown::new(stream);
    let theirs = timeout(INTRODUCTION, unknown.receive()).await.map_err(late)??;
    drop(stranger);
    let mut ours = server.client.identity().hello();
    let refusal = if let Err(reason) = identity::check(&ours, &theirs) {
        Err(reason)
    } else if server.client.identity().is_claimed_by(&theirs) {
        ours.in_use_at.clone_from(&ours.raft_addr);
        Err(in_use(&theirs.node_id, &theirs.raft_addr))
    } else {
        server.client.meet(&theirs).await.map_err(|InUseAt(address)| {
            ours.in_use_at = address;
            in_use(&theirs.node_id, &ours.in_use_at)
        })
    };
    if let Err(reason) = refusal {
        server.client.peers().refused(&theirs.node_id, &reason);
        ours.refusal = format!("refused: {reason}");
        timeout(INTRODUCTION, unknown.send(&ours)).await.map_err(late)??;
        return Ok(());
    }
    timeout(INTRODUCTION, unknown.send(&ours)).await.map_err(late)??;
    tokio::select! {
        biased;
        () = server.client.peers().replaced(&theirs) => Err(Error::Protocol("another process has the node's id now")),
        served = service.clone().serve(unknown.known(theirs.clone(), purpose)) => served,
    }
}
