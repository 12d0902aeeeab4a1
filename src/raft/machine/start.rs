//! Opens a machine at its last checkpoint, and gives it what it needs to know before it applies entries.

use std::sync::Arc;
use std::time::Duration;

use super::Machine;
use super::attempt::{Attempt, Suspect};
use super::request_file::RequestFile;
use crate::applied::Applied;
use crate::attestation::Attestation;
use crate::convert;
use crate::observed::{Observed, Published};
use rqlite_base::metrics::Metrics;
use rqlite_base::world::{Origin, UnixTime, World};
use rqlite_db::current::CurrentDatabase;
use rqlite_db::database::{Condition, Database, Fault, OpenError, Paths};
use rqlite_db::fingerprint;
use rqlite_db::past::{Point, RecentPast};
use rqlite_peer::Cluster;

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
            observed: Published::new(observed),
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
}
