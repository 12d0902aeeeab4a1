//! What the writer tells readers and overlays about the database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::read_snapshot::ReadSnapshots;
use crate::integrity::damage::DamageReport;
use crate::transactions::rowids::RowidReservations;

/// Counts the requests after which a connection has to read the schema again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchemaChanges {
    /// Number of requests that may have changed the schema or the statistics.
    pub(crate) all: u64,
    /// Number of requests that may have changed the statistics. They are counted separately, because SQLite detects a
    /// new schema by itself, but not new statistics.
    pub(crate) of_statistics: u64,
}

/// The database that readers open. The writer sets it.
pub struct CurrentDatabase {
    generation: AtomicU64,
    foreign_keys: AtomicBool,
    secure_delete: AtomicBool,
    /// The last generation that may not be read, and why.
    stopped: Mutex<Option<(u64, &'static str)>>,
    schema_changes: Mutex<SchemaChanges>,
    rowids: Arc<RowidReservations>,
    snapshots: ReadSnapshots,
    damage: DamageReport,
}

impl CurrentDatabase {
    /// Starts with the generation `generation`, and with foreign keys off.
    pub fn new(generation: u64, snapshots: ReadSnapshots) -> Self {
        Self {
            generation: AtomicU64::new(generation),
            foreign_keys: AtomicBool::new(false),
            secure_delete: AtomicBool::new(false),
            stopped: Mutex::default(),
            schema_changes: Mutex::default(),
            rowids: Arc::default(),
            snapshots,
            damage: DamageReport::default(),
        }
    }

    pub fn snapshots(&self) -> &ReadSnapshots {
        &self.snapshots
    }

    /// Sets the report in which the database's damage is recorded.
    pub fn with_damage_report(self, damage: DamageReport) -> Self {
        Self { damage, ..self }
    }

    pub fn damage(&self) -> &DamageReport {
        &self.damage
    }

    pub fn rowids(&self) -> &Arc<RowidReservations> {
        &self.rowids
    }

    pub fn set_schema_changes(&self, changes: SchemaChanges) {
        *self.schema_changes.lock() = changes;
    }

    pub fn schema_changes(&self) -> SchemaChanges {
        *self.schema_changes.lock()
    }

    /// Makes all reads fail with the error `why`, after the writer failed in the middle of an entry. The database may
    /// then contain half an entry, which no client may see. A generation that replaces it can be read again.
    pub fn stop_reads(&self, why: &'static str) {
        *self.stopped.lock() = Some((self.generation(), why));
    }

    /// Fails if reads of `generation` have been stopped.
    pub(crate) fn check_readable(&self, generation: u64) -> Result<(), String> {
        match *self.stopped.lock() {
            Some((last, why)) if generation <= last => Err(why.into()),
            _ => Ok(()),
        }
    }

    /// Allows reads again. Called once the database is known to contain no half-applied entry.
    pub fn resume_reads(&self) {
        *self.stopped.lock() = None;
    }

    /// Sets the generation that readers open from now on.
    pub fn set_generation(&self, generation: u64) {
        self.generation.store(generation, Ordering::Release);
    }

    /// Returns the current generation.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Sets what `PRAGMA secure_delete` returns to readers.
    pub fn set_secure_delete(&self, on: bool) {
        self.secure_delete.store(on, Ordering::Release);
    }

    pub(crate) fn secure_delete(&self) -> bool {
        self.secure_delete.load(Ordering::Acquire)
    }

    /// Sets what `PRAGMA foreign_keys` returns to readers.
    pub fn set_foreign_keys(&self, on: bool) {
        self.foreign_keys.store(on, Ordering::Release);
    }

    /// Returns what `PRAGMA foreign_keys` returns to readers.
    pub(crate) fn foreign_keys(&self) -> bool {
        self.foreign_keys.load(Ordering::Acquire)
    }
}
