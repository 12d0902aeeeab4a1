//! The state of a node's full backups: their settings, what earlier rounds have found out, and what /status shows.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::archive::archiver::Archiver;
use super::catalogue::Catalogue;
use super::config::{self, DAY};
use super::prefix::BackupPrefix;
use super::publisher::Publisher;
use super::requests::Requests;
use rqlite_store::backup::DatabaseState;

/// How often the leader checks whether a daily backup is due.
pub(crate) const DAILY_POLL_INTERVAL: Duration = Duration::from_secs(600);

/// A backup that takes at least this long is followed by a rest of at most [`REST_MAX`].
const SLOW_BACKUP: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(10);

/// The automatic backups of one node.
pub type Backups = Publisher<FullBackups>;

/// The job of the publisher that makes full backups.
pub struct FullBackups {
    pub settings: config::Backup,
    /// Whether `-auto-restore` told this node to start from the backup in the same location. That backup isn't replaced unless
    /// the database was loaded from a file.
    pub(crate) is_restore_source: bool,
    pub(crate) archiver: Option<Archiver>,
    /// Requests to read the file of the settings again. If they have changed, these backups are replaced instead.
    pub reloads: Requests,
    pub(crate) backup_status: Mutex<BackupStatus>,
}

/// What earlier attempts have found out.
#[derive(Default)]
pub struct BackupMemory {
    pub(crate) prefix: BackupPrefix,
    pub(crate) catalogue: Catalogue,
    /// State that the newest backup holds.
    pub(crate) known: Option<DatabaseState>,
    /// When the newest backup was made, as Unix time, if that is known.
    pub(crate) made_at: Option<Duration>,
    /// When the store was last examined, or that was tried.
    pub(crate) examined: Option<Instant>,
    /// Whether the daily upload volume was logged.
    pub(crate) has_logged_volume: bool,
    /// State of a backup that was found to be newer than this node's data.
    pub ahead: Option<DatabaseState>,
    /// When this node began to make backups.
    pub(crate) begun: Option<Instant>,
    /// When a backup was last read back without errors, and its name.
    pub(crate) verified: Option<(Instant, String)>,
    /// Name of a backup that is due to be read back.
    pub(crate) unverified: Option<String>,
    /// In how many rounds the store has forbidden to copy the backup of a predecessor.
    pub(crate) forbidden_copies: u32,
    /// The earliest time for the checkpoint of the next backup.
    pub(crate) rested_at: Option<Instant>,
    /// Whether retention has run since the last upload.
    pub(crate) is_cleaned_up: bool,
    /// Whether the newest backup is damaged. Then it is uploaded once more.
    pub is_damaged: bool,
    /// State that was uploaded once more. If this upload is damaged too, there is no third one: the store isn't the
    /// cause.
    pub(crate) replaced: Option<DatabaseState>,
}

impl BackupMemory {
    /// Makes the next backup wait for as long as the one that `began` then has taken. Writes wait for the checkpoint of a backup, so with a
    /// slow disk and a short interval, each of them would find one running.
    pub(crate) fn rest_after(&mut self, began: Instant) {
        if began.elapsed() >= SLOW_BACKUP {
            self.rested_at = Some(Instant::now() + began.elapsed().min(REST_MAX));
        }
    }
}

/// Values for /status. Times are since 1970.
#[derive(Clone, Default)]
pub(crate) struct BackupStatus {
    pub index: u64,
    /// The backup prefix. It is empty before the first backup.
    pub name: String,
    pub uploaded_at: Option<Duration>,
    pub took: Duration,
    pub verified_at: Option<Duration>,
    /// How long it took to download and check the backup then.
    pub verification_took: Duration,
    /// What was wrong with the last backup that was read back, if it was damaged.
    pub damaged: Option<String>,
}

impl Backups {
    /// Whether the backup of the state `there` is recent enough, although the database is in the newer `state`. A daily backup from the
    /// last day is: the log archive has the rest.
    pub(crate) fn is_recent(&self, there: &DatabaseState, made_at: Option<Duration>, state: &DatabaseState) -> bool {
        // A backup from the future was made with a wrong clock.
        let age = made_at.and_then(|made_at| self.world.clock.unix_now().checked_sub(made_at));
        self.job.settings.is_daily
            && !self.rounds.is_open()
            && there.incarnation == state.incarnation
            && age.is_some_and(|age| age + DAILY_POLL_INTERVAL <= DAY)
    }

    pub(crate) fn backup_status(&self) -> MutexGuard<'_, BackupStatus> {
        self.job.backup_status.lock()
    }

    /// Returns the writer of the log archive, if the settings ask for one.
    pub fn archiver(&self) -> Option<&Archiver> {
        self.job.archiver.as_ref()
    }
}
