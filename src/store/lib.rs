//! The replicated database. Each operation has its own file. This module doesn't know HTTP, and the modules above it
//! reach Raft only through [`Store`].
//!
//! ```text
//! execute ─► propose ─► raft log ─► machine (writer's lane) ─► answer
//! query ───► consistency level ─► readers (a lane each) ─► rows into a sink
//! backup ──► read index ─► checkpoint + lease ─► chunks
//! boot ────► spool file ─► check ─► swap the database without the log, purge the log
//! load ────► spool file ─► check ─► LoadBegin, chunks, LoadCommit through the log
//! recovery ► raft/peers.json ─► replace the members, before Raft starts
//! ```

pub mod attest;
pub mod backup;
mod boot;
pub mod changes;
pub mod checkpoint;
pub mod engine;
pub mod execute;
mod foreign_keys;
pub mod freshness;
pub mod history;
pub mod leader;
mod level;
pub mod load;
pub mod maintenance;
pub mod members;
pub mod memory;
pub mod past;
mod purge;
pub mod query;
pub mod reap;
pub mod recovery;
pub mod replay;
pub mod request;
pub mod retire;
mod role;
pub mod settings;
mod snapshot;
pub mod status;
pub mod timing;
pub mod transaction;
pub mod writes;

mod consistency;
mod error;
mod free_space;
mod open;
mod shared_answer;
mod stage;
mod suspect;

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures::future::Either;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub use error::Error;
pub use rqlite_raft::types::Node;

use consistency::Consistency;
use free_space::FreeSpace;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::{Lane, World};
use rqlite_peer::{self as peer, Hello, Identity, Peers};
use rqlite_raft::Raft;
use rqlite_raft::consensus::Proposed;
use rqlite_raft::machine::Machine;
use rqlite_raft::observed::Observed;
use rqlite_raft::outcomes::Outcomes;
use rqlite_raft::service::RaftService;
use rqlite_raft::snapshot::receiver::Receiver;
use rqlite_raft::state_machine::OnFatal;
use rqlite_raft::types::Payload;
use rqlite_storage::command::{Author, Command, Kind, Limits};
use rqlite_storage::db::database::Paths;
use rqlite_storage::db::lease::Leases;
use rqlite_storage::db::readers::{Bounds, Readers};
use timing::Timing;

/// Settings of the store.
#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: PathBuf,
    pub node_id: String,
    pub node: Node,
    /// Whether this node's API uses HTTPS.
    pub https: bool,
    pub foreign_keys: bool,
    /// Whether this node delivers changes of rows when it leads (`-cdc-config`).
    pub delivers_changes: bool,
    /// Whether this node writes the archive when it leads. See [`Store::set_archives`].
    pub archives: Arc<AtomicBool>,
    /// Limit on the disk space for changes that are not delivered yet. `None`: the default.
    pub changes_max: Option<u64>,
    /// Bytes of memory that the node may use.
    pub memory: u64,
    pub readers: Bounds,
    pub checkpoint: checkpoint::Options,
    pub maintenance: maintenance::Options,
    pub timing: Timing,
    /// Whether snapshots are compressed on their way to other nodes.
    pub compresses_snapshots: bool,
    /// How long connecting to another node may take.
    pub connect_timeout: Duration,
    pub reap: reap::Options,
    /// Indexes of log entries that are skipped (`-skip-entry`).
    pub skipped_entries: Vec<u64>,
    /// The cluster starts from a backup (`-auto-restore`). Until that is loaded, its leader answers no reads and
    /// accepts no writes.
    pub awaits_backup: bool,
    pub obstacle: Obstacle,
    pub metrics: Arc<Metrics>,
}

/// Why the store can't be opened at the moment; /readyz shows it. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct Obstacle(Arc<Mutex<Option<String>>>);

impl Obstacle {
    /// Returns the current obstacle, if there is one.
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Sets the obstacle; `None` clears it.
    pub fn set(&self, why: Option<String>) {
        *self.0.lock() = why;
    }
}

/// The replicated database of this node; see the module documentation. Cloning is cheap.
#[derive(Clone)]
pub struct Store {
    parts: Arc<Parts>,
    /// The client in whose name this value writes; see [`Store::on_behalf_of`].
    author: Option<Author>,
}

impl Deref for Store {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

/// What all clones of a [`Store`] share.
pub struct Parts {
    world: World,
    paths: Paths,
    options: Arc<Options>,
    metrics: Arc<Metrics>,
    raft: Raft,
    machine: Lane<Machine>,
    /// Calls other nodes, and knows what they last said about themselves.
    client: peer::Client,
    readers: Readers,
    /// Tells the backups when they have to end.
    leases: Leases,
    consistency: Arc<Consistency>,
    observed: Arc<Mutex<Observed>>,
    outcomes: Arc<Mutex<Outcomes>>,
    free_space: Arc<FreeSpace>,
    vacuums: Arc<execute::Vacuums>,
    /// Notified while somebody waits for the archive.
    archive_wanted: Arc<tokio::sync::Notify>,
    /// How long writes stopped during the last checkpoint, in microseconds.
    last_pause_us: Arc<AtomicU64>,
    /// Held while a node joins, and during a boot until the discarded log is purged: a new member must never be sent
    /// that log (`docs/design/hazards.md#h12`).
    history: Arc<tokio::sync::Mutex<()>>,
    /// Whether Raft was stopped because this node was removed from its cluster.
    is_retired: Arc<AtomicBool>,
    /// The reason why this node can't go on, once there is one.
    fatal: watch::Sender<Option<String>>,
}

/// Returns a callback that stores why this node can't go on.
fn on_fatal(fatal: &watch::Sender<Option<String>>) -> OnFatal {
    let fatal = fatal.clone();
    Arc::new(move |why| note_fatal(&fatal, why))
}

/// Stores why this node can't go on. The first reason stays: others follow from it.
fn note_fatal(fatal: &watch::Sender<Option<String>>, why: String) {
    fatal.send_if_modified(|reason| {
        let is_first = reason.is_none();
        reason.get_or_insert(why);
        is_first
    });
}

impl Store {
    /// Returns the same store, but what is written through it names `author` in the log.
    pub fn on_behalf_of(&self, author: Author) -> Self {
        Self { parts: self.parts.clone(), author: Some(author) }
    }

    /// Returns the service that answers the Raft requests of other nodes.
    pub fn raft_service(&self) -> RaftService {
        let receiver = Receiver {
            world: self.world.clone(),
            paths: self.paths.clone(),
            raft: self.raft.clone(),
            permit: tokio::sync::Semaphore::new(1),
        };
        let free_space = self.free_space.clone();
        let room = Arc::new(move || free_space.room());
        let on_fatal = on_fatal(&self.fatal);
        let observed = self.observed.clone();
        RaftService { raft: self.raft.clone(), receiver, room, observed, on_fatal, refusal: Default::default() }
    }

    /// Returns how this node introduces itself to others.
    pub fn identity(&self) -> &Identity {
        self.client.identity()
    }

    /// Returns what the node `id` says about itself. It may be this node. `None` if it was never heard.
    fn introduction(&self, id: &str) -> Option<Hello> {
        if id == self.options.node_id { Some(self.identity().hello()) } else { self.client.peers().get(id) }
    }

    /// Returns the client for calls to other nodes, and what those nodes last said about themselves.
    pub fn peers(&self) -> (&peer::Client, &Peers) {
        (&self.client, self.client.peers())
    }

    /// Resolves `address` to socket addresses.
    pub async fn resolve(&self, address: &str) -> std::io::Result<Vec<std::net::SocketAddr>> {
        self.world.net.resolve(address).await
    }

    /// Returns a random number.
    pub fn random(&self) -> u64 {
        self.world.entropy.next_u64()
    }

    /// Waits until everything up to `index` is applied here. Returns false if that takes longer than `timeout`.
    pub async fn catch_up(&self, index: u64, timeout: Duration) -> bool {
        self.raft.wait_applied(Some(index), timeout).await.is_ok()
    }

    /// Returns the index of the last entry that this node knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.raft.state().local_committed().map_or(0, |id| id.index)
    }

    /// Waits until this node can't go on, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        tokio::select! {
            biased;
            why = fatal.wait_for(Option::is_some) => {
                let why = why.expect("this store owns the sender, so the channel is never closed");
                why.clone().expect("there is a reason")
            }
            why = self.raft_stopped() => why,
        }
    }

    /// Does the same as [`Store::close_by`], within some seconds.
    pub async fn close(&self) {
        self.close_by(Instant::now() + CLOSE).await;
    }

    /// Ends the work that still runs, makes a last checkpoint, so that the next start has nothing to replay, and shuts Raft down. What
    /// isn't done at `deadline` is given up.
    pub async fn close_by(&self, deadline: Instant) {
        let archive = async {
            if self.is_leader() {
                self.wait_for_archive(LAST_UPLOAD).await;
            }
            self.finish_log().await;
        };
        // The archive may be waiting for a part of the log. A copy of the whole database would take too long.
        let _ = timeout_at(deadline, async { tokio::join!(archive, self.end_backups()) }).await;
        let checkpoint = checkpoint::run(self, checkpoint::Purge::Window);
        let is_clean = timeout_at(deadline.max(Instant::now() + LAST_CHECKPOINT), checkpoint).await.is_ok();
        if !is_clean {
            tracing::info!("stopping without a last checkpoint, which would take long; the next start makes up for it");
        }
        self.remove_copies(is_clean).await;
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(
                "Raft did not stop cleanly; the node ends anyway, and no acknowledged write is lost: {error}"
            );
        }
    }

    /// Whether anything was ever written to the database.
    pub fn was_written(&self) -> bool {
        self.observed.lock().last_change.is_some()
    }

    /// Returns a command with the current time, and with a seed that makes it unique.
    fn command(&self, kind: Kind) -> Command {
        let mut seed = [0; 16];
        self.world.entropy.fill(&mut seed);
        let time_ms = self.world.clock.unix_now().as_millis() as u64;
        Command { time_ms, seed: seed.to_vec().into(), limits: None, author: self.author.clone(), kind: Some(kind) }
    }

    /// Writes a command to the log, and waits until it is applied here.
    fn propose(&self, kind: Kind, limits: Limits) -> impl Future<Output = Result<Proposed, Error>> {
        self.propose_in(None, kind, limits)
    }

    /// Does the same. With a `term`, nothing is written unless this node still leads in it.
    async fn propose_in(&self, term: Option<u64>, kind: Kind, limits: Limits) -> Result<Proposed, Error> {
        // These are a part of what makes this node ready to lead.
        let is_preparation =
            matches!(kind, Kind::Settings(_) | Kind::Capture(_) | Kind::LoadAbort(_) | Kind::Recompute(_));
        if !is_preparation && !self.is_prepared().await {
            return Err(Error::LeaderNotFound);
        }
        let command = Command { limits: Some(limits), ..self.command(kind) };
        self.metrics.store.num_uncompressed_commands.increment();
        let payload = Payload::from(&command);
        // The command may be large, and the payload holds the same data.
        drop(command);
        // On a busy machine, the leader can lose its quorum for a moment. Nobody else is elected before the heartbeat timeout.
        let patience = self.options.timing.heartbeat_timeout;
        let proposing = match term {
            None => Either::Left(self.raft.propose(payload)),
            Some(term) => Either::Right(self.raft.propose_in(term, payload)),
        };
        match self.while_leader_is_known(patience, proposing).await {
            Ok(proposed) => Ok(proposed?),
            Err(_) => {
                // The entry is in the log and may still be committed. So the error must not be "leader not found":
                // clients take that for a write that did not happen, and send it again.
                self.world.chaos.reached("writes: pending when the lease expired");
                Err(Error::LeadershipLost)
            }
        }
    }

    /// Waits for `work`, which needs a quorum, but gives up when this node has known of no leader for longer than `patience`. That
    /// includes this node itself once it has lost its quorum. After an error the outcome of `work` is unknown.
    ///
    /// Errors: [`Error::QuorumLost`].
    async fn while_leader_is_known<T>(&self, patience: Duration, work: impl Future<Output = T>) -> Result<T, Error> {
        let (mut work, mut known) = (std::pin::pin!(work), Instant::now());
        loop {
            match tokio::time::timeout(self.options.timing.leader_lease_timeout / 4, work.as_mut()).await {
                Ok(done) => return Ok(done),
                Err(_) if self.leader().is_some() => known = Instant::now(),
                Err(_) if known.elapsed() > patience => return Err(Error::QuorumLost),
                Err(_) => {}
            }
        }
    }

    /// Returns a new path in `tmp/`. `kind` is one of the names in `db/temporary.rs`.
    pub fn temporary(&self, kind: &str) -> PathBuf {
        self.paths.temporary().join(format!("{kind}-{:016x}", self.world.entropy.next_u64()))
    }
}

/// How long a leader that stops waits until the archive has its last writes.
const LAST_UPLOAD: Duration = Duration::from_secs(3);

/// How long closing the store may take, and how much of it the last checkpoint has at least.
const CLOSE: Duration = Duration::from_secs(8);
const LAST_CHECKPOINT: Duration = Duration::from_secs(1);

/// Returns a new random name for a cluster, an incarnation or a process.
fn draw_id(world: &World) -> String {
    format!("{:016x}{:016x}", world.entropy.next_u64(), world.entropy.next_u64())
}
