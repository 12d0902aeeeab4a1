//! The state of a node's full backups: their settings, what earlier rounds have found out, and what /status shows.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::time::Instant;

use super::catalogue::Catalogue;
use crate::archive::writing::archiver::Archiver;
use crate::config::{self, DAY};
use crate::leader::prefix::Prefix;
use crate::leader::publisher::Publisher;
use crate::leader::requests::Requests;
use rqlite_base::world::UnixTime;
use rqlite_store::backup::DatabaseState;
use rqlite_store::schedule::Duty;

/// How often the leader checks whether a daily backup is due.
const DAILY_POLL_INTERVAL: Duration = Duration::from_secs(600);

/// After a backup that takes at least this long, the leader pauses for up to [`REST_MAX`] before the next one.
const SLOW_BACKUP: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(10);

/// The automatic backups of one node.
pub type AutoBackups = Publisher<FullBackups>;

/// The job of the publisher that makes full backups.
pub struct FullBackups {
    pub settings: config::Backup,
    pub(crate) prefix: Arc<Prefix>,
    pub(crate) archiver: Option<Archiver>,
    /// Requests to reread the settings file. If the settings have changed, the request isn't served: this `AutoBackups`
    /// is replaced by a new one.
    pub reloads: Requests,
    pub(crate) backup_status: Mutex<BackupStatus>,
}

/// What the leader remembers from earlier rounds of full backups.
#[derive(Default)]
pub struct BackupMemory {
    pub(crate) catalogue: Catalogue,
    /// State that the newest backup holds.
    pub(crate) known: Option<DatabaseState>,
    /// When the newest backup was made, if that is known.
    pub(crate) made_at: Option<UnixTime>,
    /// When the leader last tried to examine the object store (see `src/backup/access/store_checks.rs`), successfully
    /// or not.
    pub(crate) examined: Option<Instant>,
    /// Whether the daily upload volume was logged.
    pub(crate) has_logged_volume: bool,
    /// The name of the last backup that this process has read back without errors.
    pub(crate) verified: Option<String>,
    /// The SHA-256 of the last backup whose content this process has checked before the upload, and the outcome.
    pub(crate) checked: Option<(String, Result<(), String>)>,
    /// Name of a backup that is due to be read back.
    pub(crate) unverified: Option<String>,
    /// Number of rounds in which the object store has denied the permission to copy a predecessor's backup.
    pub(crate) forbidden_copies: u32,
    /// The earliest time for the checkpoint of the next backup.
    pub(crate) rested_at: Option<Instant>,
    /// Whether retention has run since the last upload.
    pub(crate) is_cleaned_up: bool,
    /// Whether the newest backup is damaged. If so, the same state is uploaded once more.
    pub is_damaged: bool,
    /// The state that was uploaded a second time because its backup was damaged. If the second upload is damaged too,
    /// the object store isn't the cause, so there is no third upload.
    pub(crate) replaced: Option<DatabaseState>,
}

impl BackupMemory {
    /// Delays the next backup by the time that the backup which started at `began` has taken. Writes wait for a
    /// backup's checkpoint. Without this pause, a slow disk and a short interval would make every write wait for one.
    pub(crate) fn rest_after(&mut self, began: Instant) {
        if began.elapsed() >= SLOW_BACKUP {
            self.rested_at = Some(Instant::now() + began.elapsed().min(REST_MAX));
        }
    }
}

/// Values for /status.
#[derive(Clone, Default)]
pub(crate) struct BackupStatus {
    /// The backup prefix. It is empty before the first backup.
    pub name: String,
    /// What was wrong with the last backup that was read back, if it was damaged.
    pub damaged: Option<String>,
    /// The running upload holds the strong reference, so this expires when it ends.
    pub upload: Weak<Mutex<UploadProgress>>,
}

/// How much of the database a full backup has sent. Both numbers are 0 while the database is being checked.
#[derive(Clone, Copy, Default, Serialize)]
pub(crate) struct UploadProgress {
    pub bytes: u64,
    pub total_bytes: u64,
}

impl AutoBackups {
    /// Whether the backup of the state `there` is recent enough, although the database is in the newer `state`. That is
    /// the case for a rare backup from the last interval, because the log archive has the later writes.
    pub(crate) fn is_recent(&self, there: &DatabaseState, made_at: Option<UnixTime>, state: &DatabaseState) -> bool {
        // A backup from the future was made with a wrong clock.
        let age = made_at.and_then(|made_at| self.world.clock.now().checked_since(made_at));
        self.job.settings.is_rare
            && !self.rounds.is_open()
            && there.incarnation == state.incarnation
            && age.is_some_and(|age| age + DAILY_POLL_INTERVAL <= self.job.settings.interval)
    }

    /// Whether the next backup is to be read back.
    pub(crate) fn verifies_next(&self, memory: &BackupMemory) -> bool {
        // Daily backups are made slightly less than a day apart. Without this margin, the daily verification
        // wouldn't be due yet.
        let margin = if self.job.settings.is_rare { DAY / 4 } else { Duration::ZERO };
        memory.verified.is_none()
            || self.job.settings.verify <= self.poll_interval()
            || self.store.schedule().due_in(Duty::Verification).is_none_or(|time| time <= margin)
    }

    /// Returns the time between two rounds.
    pub(crate) fn poll_interval(&self) -> Duration {
        if self.job.settings.is_rare { DAILY_POLL_INTERVAL } else { self.job.settings.interval }
    }

    pub(crate) fn backup_status(&self) -> MutexGuard<'_, BackupStatus> {
        self.job.backup_status.lock()
    }

    /// Returns the writer of the log archive, if the settings ask for one.
    pub fn archiver(&self) -> Option<&Archiver> {
        self.job.archiver.as_ref()
    }
}
