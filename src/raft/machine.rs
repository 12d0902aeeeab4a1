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

use crate::peer_refusal::PeerRefusal;

mod abandoned;
mod attempt;
mod batch;
mod capture;
mod check;
mod checkpoints;
mod command;
mod passed_over;
mod replacement;
mod request_file;
mod standby;
mod steps;
mod transaction;

#[cfg(test)]
mod fixture;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::applied::Applied;
use super::attestation::{Attestation, IndexedDigest};
use super::convert;
use super::load::{Load, Spool, StageError};
use super::observed::Observed;
use super::outcomes::Outcomes;
pub use super::response::{Refusal, Response};
use super::types::LogId;
use abandoned::Abandoned;
pub use attempt::{Attempt, Suspect};
use batch::RolledBack;
pub use checkpoints::{Checkpoint, DiskSpace, Pinned};
use passed_over::PassedOver;
use request_file::RequestFile;
use rqlite_base::metrics::Metrics;
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::world::{Event, Look, Origin, UnixTime, World};
use rqlite_db::SqlError;
use rqlite_db::capture::Capture;
use rqlite_db::changes::Position;
use rqlite_db::command::LoadCommit;
use rqlite_db::current::CurrentDatabase;
use rqlite_db::database::{Condition, Database, Fault, OpenError, Paths};
use rqlite_db::fingerprint;
use rqlite_db::image::Image;
use rqlite_db::page_set::PageSet;
use rqlite_db::past::{Point, RecentPast};
use rqlite_db::pin::Pins;
use rqlite_db::rules::Rules;
use rqlite_db::value::StatementResult;
use rqlite_peer::Cluster;
pub use steps::{Progress, Step};

/// Limit on the bytes of recorded changes, unless the operator sets another one.
const CHANGES_MAX: u64 = 1 << 30;

/// Why the machine can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Database(#[from] OpenError),
    #[error("cannot read db.state: {0}")]
    Applied(#[from] convert::Error),
}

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
    /// See [`Observed::is_vacuum_unfinished`].
    is_vacuum_unfinished: bool,
    cluster: Arc<Cluster>,
    observed: Arc<Mutex<Observed>>,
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
    /// Opens the database at its last checkpoint.
    pub fn open(world: &World, paths: &Paths, metrics: Arc<Metrics>) -> Result<Self, StartError> {
        let mut machine = Self::with(world, paths, Database::open(world, paths)?, metrics)?;
        let mut file = RequestFile::new(paths.requests());
        let read = file.read(&*world.disk, machine.last_index().unwrap_or(0), &mut machine.outcomes.lock());
        read.map_err(|error| OpenError::Fault {
            path: paths.requests(),
            fault: Fault::io("cannot read the requests of streams")(error),
        })?;
        machine.request_file = Some(file);
        Ok(machine)
    }

    /// Creates a machine for a replay: see [`Database::open_temporary`].
    pub fn open_temporary(world: &World, paths: &Paths) -> Result<Self, StartError> {
        Self::with(world, paths, Database::open_temporary(world, paths)?, Arc::default())
    }

    fn with(world: &World, paths: &Paths, mut database: Database, metrics: Arc<Metrics>) -> Result<Self, StartError> {
        let applied = Applied::decode(database.applied())?;
        database.writer().set_foreign_keys(applied.foreign_keys);
        database.writer().set_next_auto_vacuum(applied.next_auto_vacuum);
        database.writer().set_secure_delete(applied.secure_delete);
        let current = CurrentDatabase::new(database.generation(), database.snapshots().clone());
        let current = Arc::new(current.with_damage_report(database.damage().clone()));
        current.set_foreign_keys(applied.foreign_keys);
        current.set_secure_delete(applied.secure_delete);
        let cluster = Arc::new(Cluster::default());
        cluster.set(applied.cluster_info());
        if applied.last_applied.is_some() {
            // The main file already is the last checkpoint, so there is no snapshot to restore.
            metrics.store.num_restores_start_skipped.increment();
        }
        let observed = Observed { last_command: applied.last_applied, ..Observed::default() };
        let mut machine = Self {
            world: world.clone(),
            paths: paths.clone(),
            database,
            last_checkpoint: applied.clone(),
            applied,
            load: None,
            capture: None,
            changes_max: CHANGES_MAX,
            watched: None,
            spools: Vec::new(),
            current,
            is_vacuum_unfinished: false,
            cluster,
            observed: Arc::new(Mutex::new(observed)),
            attestation: Attestation::default(),
            outcomes: Arc::default(),
            request_file: None,
            metrics,
            fingerprint: world.chaos.engine(fingerprint::sqlite_fingerprint()),
            written_for: String::new(),
            instance: String::new(),
            passed_over: None,
            abandoned: None,
            recomputes_until: 0,
            attempt: None,
            wal_bytes: 0,
            growth_bytes: 0,
            written: 0,
            command_bytes: 0,
            rolled_back: None,
            counted: 0,
            fault: None,
        };
        machine.set_capture().map_err(|fault| OpenError::Fault { path: paths.changes(), fault })?;
        machine.follow_rules().map_err(|fault| OpenError::Fault { path: machine.paths.directory(), fault })?;
        if machine.database.condition() != Condition::Usable {
            machine.abandon();
        }
        machine.observe(None);
        machine.restart_attestation();
        if let Some(id) = machine.applied.last_applied {
            machine.show_to_simulation(id.index, Origin::Restored);
        }
        Ok(machine)
    }

    /// Passes the state after the entry at `index` to the simulation, which checks it.
    fn show_to_simulation(&mut self, index: u64, origin: Origin) {
        if self.abandoned.is_some() {
            return;
        }
        let chaos = self.world.chaos.clone();
        let applied = &self.applied;
        let open_load = self.open_load();
        let state = || applied.encode();
        let connection = self.database.writer().connection();
        connection.inspect(|connection| {
            let look = Look { index, origin, connection, state: &state, open_load };
            if applied.following.is_some() { chaos.restored(&look) } else { chaos.applied(&look) }
        });
    }

    /// The replicated state as of the last applied entry.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// The replicated state as of the last checkpoint.
    pub fn last_checkpoint(&self) -> &Applied {
        &self.last_checkpoint
    }

    /// Replaces the replicated state outside the database. Nothing may have been applied since the last checkpoint.
    pub fn replace_applied(&mut self, applied: Applied) -> Result<(), Fault> {
        assert_eq!(
            self.applied, self.last_checkpoint,
            "the replicated state is replaced only before anything is applied"
        );
        assert_eq!(
            applied.last_applied, self.last_checkpoint.last_applied,
            "db.state would name another entry than the main file"
        );
        self.database.replace_applied(&applied.encode())?;
        self.cluster.set(applied.cluster_info());
        self.last_checkpoint = applied.clone();
        self.applied = applied;
        Ok(())
    }

    /// From now on, keeps the pages that checkpoints overwrite for the duration `keep`, for time-travel queries. Must
    /// be called before anything is applied.
    pub fn keep_past(&mut self, keep: Duration) -> Arc<RecentPast> {
        self.database.keep_past(keep, |applied| {
            let applied = Applied::decode(applied).expect("a node can read what it writes");
            Point {
                next: applied.last_applied.map_or(0, |id| id.index + 1),
                time: UnixTime::from_millis(applied.time_ms),
            }
        })
    }

    /// Sets the random name of the node's data directory. The commands `Recompute` and `Distrust` identify nodes by
    /// this name.
    pub fn set_instance(&mut self, instance: &str) {
        self.instance = instance.into();
    }

    /// Sets the fingerprint of the SQLite that the entries were written for. It is used as long as the replicated state
    /// has no fingerprint.
    pub fn set_log_fingerprint(&mut self, fingerprint: &str) {
        self.written_for = fingerprint.into();
    }

    /// From now on, records in `attempt` which entries are being applied.
    pub fn track_attempts(&mut self, attempt: Attempt) {
        self.attempt = Some(attempt);
    }

    /// Returns the entries that were being applied when earlier processes ended, unless all of them are to be skipped.
    pub fn suspect(&self) -> Option<Suspect> {
        let suspect = self.attempt.as_ref()?.suspect()?;
        let (first, last) = suspect.entries();
        (first..=last).any(|index| !self.applied.skipped.contains(&index)).then_some(suspect)
    }

    /// Skips the entries at `indexes`, in this process and all later ones.
    pub fn skip(&mut self, indexes: &[u64]) -> Result<(), Fault> {
        let mut skipped = self.applied.skipped.clone();
        for &index in indexes.iter().filter(|index| !self.applied.skipped.contains(index)) {
            if Some(index) <= self.last_index() {
                tracing::warn!("log entry {index} is already applied: -skip-entry {index} has no effect");
            } else {
                skipped.push(index);
            }
        }
        skipped.sort_unstable();
        if skipped == self.applied.skipped {
            Ok(())
        } else {
            self.replace_applied(Applied { skipped, ..self.applied.clone() })
        }
    }

    /// Adopts two values from the leader that aren't in the log: the incarnation, if a recovery began it, and the
    /// entries that an operator wants skipped. Only a node without data adopts them. A node that has data must already
    /// belong to that incarnation, or the inner result is an error.
    pub(crate) fn adopt_incarnation(
        &mut self,
        incarnation: &str,
        skipped: &[u64],
    ) -> Result<Result<(), PeerRefusal>, Fault> {
        let is_other = !incarnation.is_empty() && self.applied.incarnation != incarnation;
        if is_other && (self.applied.last_applied.is_some() || !self.applied.incarnation.is_empty()) {
            return Ok(Err(PeerRefusal::OtherIncarnation));
        }
        if self.applied.last_applied.is_none() {
            self.skip(skipped)?;
        }
        if is_other {
            self.replace_applied(Applied { incarnation: incarnation.into(), ..self.applied.clone() })?;
            self.world.chaos.note(Event::IncarnationAdopted);
        }
        Ok(Ok(()))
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

    /// What `/status` shows about applied entries.
    pub fn observed(&self) -> &Arc<Mutex<Observed>> {
        &self.observed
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

    /// Id of the load in progress.
    pub fn open_load(&self) -> Option<u64> {
        self.load.as_ref().map(|load| load.id)
    }

    /// Id of the load in progress, if this process isn't sending it. Either another node began the load, or this node
    /// began it and has since restarted or given up.
    pub fn foreign_load(&self) -> Option<u64> {
        self.load.as_ref().filter(|load| load.spool.is_none()).map(|load| load.id)
    }

    /// Discards the load in progress. Only for a machine that will apply no more entries.
    pub fn forget_load(&mut self) {
        self.load = None;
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

    /// Returns the result of a statement that has written no rows, as clients see it.
    pub fn last_written(&mut self) -> StatementResult {
        self.database.writer().last_written()
    }

    /// Registers a file that this node has received, and whose load or boot is about to begin.
    pub fn add_spool(&mut self, spool: Spool) {
        self.spools.push(spool);
    }

    /// Called when this node stops sending the received file `id`. If the file's load hasn't begun, the file is
    /// removed. Otherwise the load becomes foreign, and the leader aborts it (see [`Machine::foreign_load`]).
    pub fn forget_spool(&mut self, id: u64) {
        self.spools.retain(|spool| spool.id != id);
        if let Some(load) = self.load.as_mut().filter(|load| load.spool == Some(id)) {
            load.spool = None;
        }
    }

    /// Records that this process has given up the load `load_id`. If the load is still open, it counts as
    /// [foreign](Self::foreign_load) from now on.
    pub fn disown_load(&mut self, load_id: u64) {
        if let Some(load) = self.load.as_mut().filter(|load| load.id == load_id) {
            load.spool = None;
        }
    }

    /// Prepares the load `load_id` for its commit. Steps that can fail on this node run here, because a failure after
    /// the commit would stop the node.
    pub fn stage(&mut self, load_id: u64) -> Result<(), StageError> {
        self.load.as_mut().filter(|load| load.id == load_id).ok_or(StageError::NoSuchLoad)?.prepare(&*self.world.disk)
    }

    /// Returns the term in which `commit` is sure to find its load open and complete: that of the last applied entry.
    /// The leader of that term doesn't abort a load that it is sending, but the leader of any later term may.
    pub fn term_for_commit(&self, commit: &LoadCommit) -> Result<u64, Refusal> {
        let load = self.load.as_ref().filter(|load| load.id == commit.load_id);
        let (load, last) = load.zip(self.applied.last_applied).ok_or(Refusal::NoSuchLoad)?;
        if load.is_complete(commit.size, commit.crc32c) { Ok(last.leader_id.term) } else { Err(Refusal::LoadDamaged) }
    }

    /// Updates what [`Machine::observed`] shows. `command` is the last entry that held a command, and the time when it
    /// was proposed.
    fn observe(&mut self, command: Option<(LogId, UnixTime)>) {
        let database_bytes = self.database.writer().size();
        self.current.set_schema_changes(self.database.writer().schema_changes());
        let mut observed = self.observed.lock();
        observed.database_bytes = database_bytes;
        observed.written = self.written;
        observed.command_bytes = self.command_bytes;
        if let Some((log_id, proposed_at)) = command {
            observed.last_command = Some(log_id);
            observed.applied_at = Some(self.world.clock.now());
            observed.proposed_at = Some(proposed_at);
        }
        observed.database = self.condition();
        observed.is_vacuum_unfinished = self.is_vacuum_unfinished;
        observed.last_change = self.applied.last_change;
        observed.booted_index = self.applied.discarded_by_boot.map_or(0, |id| id.index);
        observed.undos.clone_from(&self.applied.undos);
        observed.foreign_keys = self.applied.foreign_keys;
        observed.foreign_keys_default = self.applied.foreign_keys_default;
        observed.stream_foreign_keys = self.applied.stream_foreign_keys;
        observed.cluster_id.clone_from(&self.applied.cluster_id);
        observed.fingerprint.clone_from(&self.applied.fingerprint);
        observed.fingerprint_since = self.applied.fingerprint_since;
        let over = self.passed_over.as_ref();
        observed.required_fingerprint.clone_from(over.map_or(&self.applied.fingerprint, |over| &over.required));
        observed.chosen_instance = over.map_or(String::new(), |over| over.chosen.clone());
        observed.lacks_recovered_file = over.is_some_and(|over| over.lacks_file);
        observed.format_version = self.applied.format_version;
        observed.statement_bytes = self.applied.statement_bytes;
        observed.timeline.clone_from(&self.applied.timeline);
        observed.archived = self.applied.archived;
        observed.unarchived_load = self.applied.unarchived_loads.first().map(|load| load.load_id);
        observed.backup_location.clone_from(&self.applied.backup_location);
        observed.duties = self.applied.duties.clone();
        observed.times = self.applied.times;
        observed.activity = self.applied.activity.clone();
        self.applied.origin().clone_into(&mut observed.origin);
        let Applied { captures, changes, delivered, .. } = self.applied;
        observed.captures = captures;
        observed.changes = changes;
        observed.delivered = delivered;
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

    fn set_foreign_keys(&mut self, on: bool) {
        self.applied.foreign_keys = on;
        self.current.set_foreign_keys(on);
        self.database.writer().set_foreign_keys(on);
    }

    /// Makes the writer follow the SQL rules (`src/db/semantics/rules.rs`) for which the next entries were written.
    fn follow_rules(&mut self) -> Result<(), Fault> {
        let rules = Rules::of(self.log_fingerprint());
        self.database.writer().follow(rules)
    }

    /// Returns the fingerprint of the SQLite that the next entries were written for; empty if it isn't known.
    fn log_fingerprint(&self) -> &str {
        if self.applied.fingerprint.is_empty() { &self.written_for } else { &self.applied.fingerprint }
    }

    /// Puts a replicated state into effect that has replaced the previous one as a whole.
    fn follow_applied(&mut self) -> Result<(), Fault> {
        self.cluster.set(self.applied.cluster_info());
        self.set_foreign_keys(self.applied.foreign_keys);
        self.database.writer().set_next_auto_vacuum(self.applied.next_auto_vacuum);
        self.database.writer().set_secure_delete(self.applied.secure_delete);
        self.current.set_secure_delete(self.applied.secure_delete);
        self.follow_rules()?;
        self.set_capture()
    }
}
