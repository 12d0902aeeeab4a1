//! What all endpoints share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce, watch};

use super::hrana::streams::Streams;
use super::memory::{Memory, Reservation};
use rqlite_backup::backups::Backups;
use rqlite_backup::moments::Moments;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_cluster as cluster;
use rqlite_cluster::cdc::Delivery;
use rqlite_cluster::discovery::Discovery;
use rqlite_cluster::queue::Queue;
use rqlite_config::Config;
use rqlite_net::auth::Auth;
use rqlite_store::{Obstacle, Store};

/// State that all endpoints share.
pub struct Api {
    pub world: World,
    pub config: Config,
    /// When the node started, since 1970.
    pub started: Duration,
    /// The address on which HTTP listens.
    pub bound: String,
    pub auth: Auth,
    pub metrics: Arc<Metrics>,
    pub memory: Memory,
    /// Streams of statements that clients have open here.
    pub streams: Streams,
    /// One permit for each backup or load that may run at the same time.
    pub transfers: Arc<Semaphore>,
    /// Number of requests that got an id here.
    pub requests: AtomicU64,
    /// What this node did during the last hour, oldest first (`hour`).
    pub hour: Mutex<VecDeque<Vec<f64>>>,
    /// When the last backup started, since 1970.
    pub last_backup: Mutex<Option<Duration>>,
    /// Copies of the database as it was.
    pub moments: Arc<Moments>,
    /// How this node finds the others to form a cluster with, if flags say so.
    pub discovery: Option<Discovery>,
    /// What prevents the store from being opened, if anything does.
    pub obstacle: Obstacle,
    /// Set once the store is open. HTTP requests are answered before that, too.
    pub open: SetOnce<Open>,
}

/// What a node has only once its store is open.
pub struct Open {
    pub store: Store,
    /// Queued writes.
    pub queue: Queue<Reservation>,
    /// Sends requests to other nodes.
    pub cluster: cluster::Client,
    /// Delivers changes of rows, if that is configured.
    pub cdc: Option<Arc<Delivery>>,
    /// Automatic backups, if they are configured. Others take their place when the configuration changes.
    pub backups: watch::Receiver<Option<Arc<Backups>>>,
}

impl Api {
    /// Returns the store once it is open.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.open.get().map(|open| &open.store)
    }

    /// Returns the automatic backups, if there are any.
    pub(crate) fn backups(&self) -> Option<Arc<Backups>> {
        self.open.get()?.backups.borrow().clone()
    }
}
