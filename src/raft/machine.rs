//! The state machine of one node. It applies entries to the database and to the rest of the replicated state. It runs
//! on the writer's lane, a serial executor.
//!
//! ```text
//! entry ─► Command ─┬─ execute ──► db::Writer            with the entry's time and randomness
//!                   ├─ settings ─► Applied
//!                   └─ load ─────► staging file ─► db::Database::adopt
//! ```
//!
//! `last_applied` advances only after an entry's effect is complete. A *fault* is a failure after which this node can't
//! go on, such as an I/O error. After a fault, `last_applied` doesn't advance any more, and the node stops. Corruption
//! in the database is handled differently: see [`abandoned`].

mod abandoned;
mod amend;
mod attempt;
mod batch;
mod capture;
mod check;
mod checkpoints;
mod command;
mod loads;
mod passed_over;
mod publish;
mod replacement;
mod request_file;
mod settings;
mod standby;
mod start;
mod steps;
mod transaction;

#[cfg(test)]
mod fixture;

use std::sync::Arc;

use parking_lot::Mutex;

use super::applied::Applied;
use super::attestation::{Attestation, IndexedDigest};
use super::load::{Load, Spool};
use super::observed::Published;
use super::outcomes::Outcomes;
pub use super::response::{Refusal, Response};
use abandoned::Abandoned;
pub use attempt::{Attempt, Suspect};
use batch::RolledBack;
pub use checkpoints::{Checkpoint, DiskSpace, Pinned};
use passed_over::PassedOver;
use request_file::RequestFile;
use rqlite_base::metrics::Metrics;
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::world::World;
use rqlite_db::SqlError;
use rqlite_db::capture::Capture;
use rqlite_db::changes::Position;
use rqlite_db::current::CurrentDatabase;
use rqlite_db::database::{Database, Fault, Paths};
use rqlite_db::image::Image;
use rqlite_db::page_set::PageSet;
use rqlite_db::pin::Pins;
use rqlite_peer::Cluster;
pub use start::StartError;
pub use steps::{Progress, Step};

/// The state machine of one node; see the module's documentation.
pub struct Machine {
    pub(crate) world: World,
    paths: Paths,
    database: Database,
    applied: Applied,
    /// `applied` as of the last checkpoint.
    last_checkpoint: Applied,
    load: Option<Load>,
    /// Records row changes for change data capture, if the replicated state has enabled that.
    capture: Option<Capture>,
    /// Limit on the bytes of recorded changes.
    changes_max: u64,
    /// In a replay whose row changes are watched: the first of them that the watcher hasn't taken.
    watched: Option<Position>,
    /// Files that this node received from clients, and whose load or boot hasn't begun.
    spools: Vec<Spool>,
    current: Arc<CurrentDatabase>,
    /// See [`Observed::is_vacuum_unfinished`](crate::observed::Observed::is_vacuum_unfinished).
    is_vacuum_unfinished: bool,
    cluster: Arc<Cluster>,
    observed: Published,
    attestation: Attestation,
    outcomes: Arc<Mutex<Outcomes>>,
    /// `None` in a replay, which is never restarted.
    request_file: Option<RequestFile>,
    metrics: Arc<Metrics>,
    /// Fingerprint of this process's SQLite and its options.
    fingerprint: String,
    /// Fingerprint of the SQLite for which the entries were written. Used only if the replicated state has no
    /// fingerprint.
    written_for: String,
    /// Name of this node's data directory.
    instance: String,
    /// The entries that this node had to skip, because its SQLite isn't the one that the cluster requires or its data
    /// is wrong.
    passed_over: Option<PassedOver>,
    /// Set while the database is abandoned because it is damaged.
    abandoned: Option<Abandoned>,
    /// Entries up to this index may be applied with this node's SQLite, even if they were written for another SQLite.
    recomputes_until: u64,
    /// Records in a file which entries are being applied; `None` if that isn't tracked.
    attempt: Option<Attempt>,
    /// Bytes written to the WAL since the last checkpoint.
    wal_bytes: u64,
    /// The limit on disk growth, in bytes, from the latest entry that had such a limit.
    growth_bytes: u64,
    /// Bytes that this process has written to the WAL.
    written: u64,
    /// Bytes of the commands that this process has applied.
    command_bytes: u64,
    /// The last shared transaction that was rolled back.
    rolled_back: Option<RolledBack>,
    /// Index of the last request that the metrics have counted. A request whose shared transaction is rolled back is
    /// applied again, but must be counted only once.
    counted: u64,
    /// Why this node stops. After a fault, the database may hold half an entry, which isn't the state at any index.
    /// Jobs that are still queued on the lane must then apply nothing. Above all, they must not make that state
    /// durable.
    fault: Option<Fault>,
}

impl Machine {
    /// The replicated state as of the last applied entry.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// The replicated state as of the last checkpoint.
    pub fn last_checkpoint(&self) -> &Applied {
        &self.last_checkpoint
    }

    /// Resumes reads after a fault, unless the database contains half an entry.
    pub fn resume_reads(&mut self) {
        if !self.database.writer().is_partly_applied() {
            self.current.resume_reads();
        }
    }

    /// The database file and the settings that readers use.
    pub fn current(&self) -> &Arc<CurrentDatabase> {
        &self.current
    }

    /// The cluster and incarnation that the data belongs to.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// The outcomes of the last writes.
    pub fn outcomes(&self) -> &Arc<Mutex<Outcomes>> {
        &self.outcomes
    }

    /// The latest digests of this node.
    pub(crate) fn attestation(&self) -> &Attestation {
        &self.attestation
    }

    /// Resets the digests after the database was opened or replaced.
    fn restart_attestation(&self) {
        self.attestation.restart();
        let mark = self.last_index().zip(self.applied.digest).map(|(index, digest)| IndexedDigest { index, digest });
        self.attestation.record(mark.as_slice());
    }

    /// See [`Database::changed_pages`].
    pub fn changed_pages(&self) -> Option<PageSet> {
        self.database.changed_pages()
    }

    /// The pins on the main file.
    pub fn pins(&self) -> &Pins {
        self.database.pins()
    }

    /// Returns the applied state without making a checkpoint. `checkpointed` is the newest state in the recent past.
    pub fn present(&self, checkpointed: Option<Arc<dyn Image>>) -> Result<Arc<dyn Image>, SqlError> {
        self.database.present(checkpointed)
    }

    /// If the database is as empty as a new one, returns the index of the last entry that changed it, or 0 if none did.
    pub fn last_change_if_empty(&mut self) -> Result<Option<u64>, Fault> {
        self.unless_damaged(None, |machine| Ok(machine.database.writer().is_empty()?.then(|| machine.last_change())))
    }

    /// Returns the database's text encoding. For a damaged database the result is UTF-8, which doesn't matter, because
    /// no SQL can be loaded into such a database.
    pub fn text_encoding(&mut self) -> Result<TextEncoding, Fault> {
        self.unless_damaged(TextEncoding::Utf8, |machine| machine.database.writer().encoding())
    }

    fn last_change(&self) -> u64 {
        self.applied.last_change.as_ref().map_or(0, |id| id.index)
    }

    fn last_index(&self) -> Option<u64> {
        self.applied.last_applied.as_ref().map(|id| id.index)
    }

    /// Runs `work`, unless an earlier call has ended with a fault. The first fault is kept, and every later call
    /// returns it.
    fn unless_faulted<R>(&mut self, work: impl FnOnce(&mut Self) -> Result<R, Fault>) -> Result<R, Fault> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let result = work(self);
        match &result {
            Ok(_) => self.check(),
            Err(fault) => {
                self.fault = Some(fault.clone());
                self.current.stop_reads("the node is stopping");
            }
        }
        result
    }
}
