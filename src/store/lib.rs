//! The replicated database. [`Store`] runs statements. Every other job belongs to a *part* with its own type, such as
//! [`Store::members`] or [`Store::backups`] (`src/store/lifecycle/parts.rs`). This crate knows nothing of HTTP, and the
//! crates above it reach Raft only through it.
//!
//! ```text
//! execute ─► propose ─► raft log ─► machine (writer's lane) ─► answer
//! query ───► consistency level ─► readers (a lane each) ─► rows into a sink
//! backup ──► read index ─► checkpoint + pin ─► chunks
//! boot ────► spool file ─► check ─► swap the database without the log, purge the log
//! load ────► spool file ─► check ─► LoadBegin, chunks, LoadCommit through the log
//! recovery ► raft/peers.json ─► replace the members, before Raft starts
//! ```
//!
//! A *lane* is a serial executor for blocking work. The *machine* is Raft's state machine, which applies entries on the
//! writer's lane.

mod error;
mod leadership;
mod lifecycle;
mod membership;
mod past;
mod statements;
mod transfers;
mod upkeep;

// The groups only order the files. Other crates name a module without its group.
pub use leadership::{gate, give_way, leader, reach, role, timing};
pub use lifecycle::{standby, status, takeover};
pub use membership::{members, reap, recovery, retire, settings, sqlite_upgrade};
pub use past::{archive, changes, course, ids, origin, points, replay, time_travel, timeline, writes};
pub use statements::{
    consistency, execute, freshness, memory, precheck, query, query_log, request, stream, transaction, write_lock,
};
pub use transfers::{backup, load, upload};
pub use upkeep::{attest, checkpoint, damage, free_space, maintenance, optimize, schedule};

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use lifecycle::parts::Parts;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_db::command::Author;
use rqlite_db::readers::PoolLimits;
use rqlite_raft::observed::Observed;
use rqlite_raft::service::RaftService;
use rqlite_raft::snapshot::receiver::Receiver;
use timing::Timing;

pub use error::{Cause, Error};
pub use rqlite_raft::activity;
pub use rqlite_raft::types::Node;

/// Settings of the store.
#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: PathBuf,
    pub node_id: String,
    pub node: Node,
    /// Whether the data directory is known to have had its instance since it was created.
    pub began_with_instance: bool,
    /// Whether this node's API uses HTTPS.
    pub https: bool,
    pub foreign_keys: bool,
    /// The value of `-stream-fk`, if the flag was given.
    pub stream_foreign_keys: Option<bool>,
    /// Whether this node delivers changes of rows when it leads (`-cdc-config`).
    pub delivers_changes: bool,
    /// Whether this node writes the archive when it leads. See [`archive::Archive::set_archives`].
    pub archives: Arc<AtomicBool>,
    /// Limit on the disk space for changes that are not delivered yet. `None`: the default.
    pub changes_max: Option<u64>,
    /// Bytes of memory that the node may use.
    pub memory: u64,
    pub readers: PoolLimits,
    pub checkpoint: checkpoint::Options,
    /// How long the node keeps the pages that its checkpoints overwrite, for time-travel queries (`-recent-past`).
    pub recent_past: Duration,
    pub maintenance: maintenance::Options,
    pub query_log: Option<query_log::QueryLog>,
    pub timing: Timing,
    pub write_lock: write_lock::Timeouts,
    /// Whether snapshots are compressed on their way to other nodes.
    pub compresses_snapshots: bool,
    /// How long connecting to another node may take.
    pub connect_timeout: Duration,
    pub reap: reap::Options,
    /// Indexes of log entries that are skipped (`-skip-entry`).
    pub skipped_entries: Vec<u64>,
    /// Whether the cluster starts from a backup (`-auto-restore`). Until the backup is loaded, the leader answers no
    /// reads and accepts no writes.
    pub awaits_backup: bool,
    /// Whether the node is a standby (`-follow`), unless it has been promoted.
    pub follows: bool,
    /// Set if the data directory is being taken over from rqlite.
    pub takeover: Option<takeover::Takeover>,
    pub startup_blocker: StartupBlocker,
    pub metrics: Arc<Metrics>,
}

/// Why the store can't be opened at the moment; /readyz shows it. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct StartupBlocker(Arc<Mutex<Option<String>>>);

impl StartupBlocker {
    /// Returns the current reason, if there is one.
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Sets the reason; `None` clears it.
    pub fn set(&self, why: Option<String>) {
        *self.0.lock() = why;
    }
}

/// The replicated database of this node; see the module documentation. Cloning is cheap.
#[derive(Clone)]
pub struct Store {
    parts: Arc<Parts>,
    /// The client that is recorded as the author of writes through this handle; see [`Store::on_behalf_of`].
    author: Option<Author>,
}

impl Store {
    /// Returns a handle to the same store whose writes record `author` in their log entries.
    pub fn on_behalf_of(&self, author: Author) -> Self {
        Self { parts: self.parts.clone(), author: Some(author) }
    }

    /// Returns the id of this node.
    pub fn id(&self) -> &str {
        self.parts.members.id()
    }

    /// See [`members::Members::leader`].
    pub fn leader(&self) -> Option<members::Member> {
        self.parts.members.leader()
    }

    /// See [`role::Leadership::is_leader`].
    pub fn is_leader(&self) -> bool {
        self.parts.leadership.is_leader()
    }

    /// See [`role::Leadership::wait_for_leadership`].
    pub async fn wait_for_leadership(&self) {
        self.parts.leadership.wait_for_leadership().await;
    }

    /// See [`role::Leadership::wait_for_role_change`].
    pub async fn wait_for_role_change(&self) {
        self.parts.leadership.wait_for_role_change().await;
    }

    /// See [`consistency::Consistency::is_ready`].
    pub fn is_ready(&self) -> bool {
        self.parts.consistency.is_ready()
    }

    /// See [`consistency::Consistency::is_standby`].
    pub fn is_standby(&self) -> bool {
        self.parts.consistency.is_standby()
    }

    /// Returns the state as of the last applied entry, without waiting for the writer. Drop it before the next call of
    /// the store: see [`Published::get`](rqlite_raft::observed::Published::get).
    pub fn observed(&self) -> watch::Ref<'_, Observed> {
        self.parts.core.observed.get()
    }

    /// Whether this node applies every entry: it has the SQLite that the cluster requires, and has skipped no entry.
    pub fn applies_all_entries(&self) -> bool {
        self.parts.proposer.applies_all_entries()
    }

    /// Whether this node applies no SQL, and waits for the database of another node.
    pub fn awaits_database(&self) -> bool {
        !self.observed().database.is_current()
    }

    /// Whether this node may answer reads from its own database when it doesn't lead.
    pub fn reads_own_database(&self) -> bool {
        self.observed().database.may_serve_reads() && !self.parts.damage.avoids_own_file()
    }

    /// Returns the service that answers the Raft requests of other nodes.
    pub fn raft_service(&self) -> RaftService {
        let receiver = Receiver {
            world: self.parts.core.world.clone(),
            paths: self.parts.core.paths.clone(),
            raft: self.parts.core.raft.clone(),
            permit: tokio::sync::Semaphore::new(1),
        };
        let free_space = self.parts.core.free_space.clone();
        let room = Arc::new(move || free_space.writable_bytes());
        let on_fatal = self.parts.core.fatal.callback();
        let observed = self.parts.core.observed.clone();
        RaftService {
            raft: self.parts.core.raft.clone(),
            receiver,
            free_bytes: room,
            observed,
            damage: self.parts.damage.report().clone(),
            on_fatal,
            refusal: Default::default(),
            stalled_at: Default::default(),
        }
    }

    /// Returns a random number.
    pub fn random(&self) -> u64 {
        self.parts.core.world.entropy.next_u64()
    }

    /// Returns a new path in `tmp/`. `kind` is one of the names in `src/db/files/temporary.rs`.
    pub fn temporary(&self, kind: &str) -> PathBuf {
        self.parts.core.temporaries.path(kind)
    }
}

/// Returns a new random name for a cluster, an incarnation or a process.
fn draw_id(world: &World) -> String {
    format!("{:016x}{:016x}", world.entropy.next_u64(), world.entropy.next_u64())
}
