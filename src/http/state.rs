//! What all endpoints share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use hyper::header::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce, watch};

use super::endpoints::monitoring::hour::sample::Sample;
use super::health::memory::Health;
use super::hrana::streams::Streams;
use super::middleware::memory::{Memory, Reservation};
use rqlite_auth::Auth;
use rqlite_backup::backups::AutoBackups;
use rqlite_backup::standby::Standby;
use rqlite_backup::time_travel::TimeTravelCache;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::{UnixTime, World};
use rqlite_cluster as cluster;
use rqlite_cluster::cdc::Delivery;
use rqlite_cluster::discovery::Discovery;
use rqlite_cluster::queue::Queue;
use rqlite_config::Config;
use rqlite_store::{StartupBlocker, Store};

/// State that all endpoints share.
pub struct Api {
    pub world: World,
    pub config: Config,
    /// Unix time at which the node started.
    pub started: UnixTime,
    /// The address on which HTTP listens.
    pub bound: String,
    /// The advertised HTTP address, as the value of the header `x-rqlite-served-by`.
    pub served_by: Option<HeaderValue>,
    pub auth: Auth,
    pub metrics: Arc<Metrics>,
    pub memory: Memory,
    /// The open Hrana streams.
    pub streams: Streams,
    /// One permit for each backup or load that may run at the same time.
    pub transfers: Arc<Semaphore>,
    /// Number of requests to which this node has assigned an id.
    pub requests: AtomicU64,
    /// The samples for `/metrics/hour` and `/metrics/samples`, oldest first.
    pub hour: Mutex<VecDeque<Sample>>,
    /// Unix time at which the last backup started.
    pub last_backup: Mutex<Option<UnixTime>>,
    /// Restored copies of the database, for time-travel queries.
    pub time_travel: Arc<TimeTravelCache>,
    /// Node discovery, if it is configured.
    pub discovery: Option<Discovery>,
    /// Why the store can't be opened, or isn't ready.
    pub not_ready_reason: StartupBlocker,
    pub health: Health,
    /// Set once the store is open. HTTP requests are answered before that, too.
    pub open: SetOnce<Open>,
}

/// The parts of a node that exist only once its store is open.
pub struct Open {
    pub store: Store,
    /// Queued writes.
    pub queue: Queue<Reservation>,
    /// Sends requests to other nodes.
    pub cluster: cluster::Client,
    /// Change data capture (CDC), if it is configured.
    pub cdc: Option<Arc<Delivery>>,
    /// Automatic backups, if they are configured. They are replaced when their configuration changes.
    pub backups: watch::Receiver<Option<Arc<AutoBackups>>>,
    /// Set if the node has started as a standby.
    pub standby: Option<Arc<Standby>>,
}

impl Api {
    /// Returns the store once it is open.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.open.get().map(|open| &open.store)
    }

    /// Returns the standby, until it is promoted.
    pub fn standby(&self) -> Option<&Arc<Standby>> {
        self.open.get().filter(|open| open.store.is_standby())?.standby.as_ref()
    }

    /// Returns the automatic backups, if there are any.
    pub fn backups(&self) -> Option<Arc<AutoBackups>> {
        self.open.get()?.backups.borrow().clone()
    }
}
