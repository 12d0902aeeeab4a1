//! Backs up immediately, for `POST /auto-backup`.
//!
//! A successful upload doesn't prove that the data is safe: somebody may have removed the objects that the upload
//! builds on, or the manifest may name another cluster. The leader therefore also checks the stored objects, and looks
//! for the newest state in the same way as a recovery.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::archive::archiver::Archiver;
use super::backup_state::AutoBackups;
use super::duties::{Duty, QUORUM_TIMEOUT};
use super::error::RestoreError;
use super::fetch;
use super::manifest::Standing;
use super::recovery::full_backup::FullBackup;
use super::recovery::newest::Newest;
use rqlite_objects::Error;
use rqlite_store::backup::DatabaseState;

/// Pause before the object store is checked again. It doubles each time, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(crate) const DEPOSED: &str = "this node has lost the leadership; ask again";

/// Why a recovery wouldn't get the wanted state.
enum Obstacle {
    /// The object store lacks something that this leader can upload again.
    Lacking(String),
    /// An operator has to decide between two clusters.
    Contested(String),
}

impl AutoBackups {
    /// Uploads what the object store lacks, and waits until a recovery would get every write that was acknowledged
    /// before the call. With a log archive, a full backup is made only if `is_full` is set. The error is a message for
    /// the client.
    pub async fn back_up_now(&self, is_full: bool, deadline: Instant) -> Result<(), String> {
        let mut lacking = None;
        let done = tokio::select! {
            biased;
            () = self.until_deposed() => return Err(DEPOSED.into()),
            done = timeout_at(deadline, self.upload_until_safe(is_full || self.archiver().is_none(), &mut lacking)) => done,
        };
        done.unwrap_or_else(|_| {
            let why = self.archiver().and_then(Archiver::failure).or(self.failure()).or(lacking);
            let why = why
                .unwrap_or("the upload is still running, or waits for another cluster that may own the prefix".into());
            Err(format!("the store doesn't have everything yet: {why}"))
        })
    }

    pub(crate) async fn until_deposed(&self) {
        while self.store.is_leader() {
            self.store.wait_for_role_change().await;
        }
    }

    /// Uploads and checks until a recovery would get the present state. Sets `lacking` to what the last check has found
    /// missing, so that the caller can report it after a timeout.
    async fn upload_until_safe(&self, is_full: bool, lacking: &mut Option<String>) -> Result<(), String> {
        self.job.reloads.ask().await;
        let state = self.store.backups().state(QUORUM_TIMEOUT).await.map_err(|error| error.to_string())?;
        let Some((wanted, _)) = state else { return Ok(()) };
        let mut pause = PAUSE_MIN;
        loop {
            if let Some(archiver) = self.archiver() {
                // A round may continue with a base backup long after it has uploaded the last write. If possible, this
                // therefore waits only for the writes to be archived, and not for the end of the round.
                if is_full || lacking.is_some() || self.store.archive().flush(Duration::MAX).await.is_err() {
                    archiver.rounds.ask().await;
                }
                archiver.job.checks.ask().await;
            }
            if is_full {
                self.rounds.ask().await;
            }
            match Box::pin(self.check_recovery(&wanted, is_full)).await {
                Ok(()) => return Ok(()),
                Err(Obstacle::Contested(why)) => return Err(why),
                Err(Obstacle::Lacking(why)) => *lacking = Some(why),
            }
            self.store_changed.notify_one();
            self.archiver().inspect(|archiver| archiver.store_changed.notify_one());
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Whether a recovery would take another cluster, or would ask the operator to choose one, according to the newest
    /// manifest.
    pub(crate) async fn is_contested(&self) -> bool {
        self.keeper.try_update().await;
        self.keeper.standing().is_some_and(|standing| standing != Standing::Current)
            || self.contesting_cluster().is_some()
    }

    /// Checks that a recovery would get the `wanted` state or a later one. If `is_full` is set, also checks that the
    /// full backup has that state.
    async fn check_recovery(&self, wanted: &DatabaseState, is_full: bool) -> Result<(), Obstacle> {
        let of_archive = self.archiver().and_then(|archiver| archiver.open_gap().or(archiver.duty_error(Duty::Check)));
        if let Some(why) = of_archive.or(self.duty_error(Duty::Check).filter(|_| is_full)) {
            return Err(Obstacle::Lacking(why));
        }
        let id = &wanted.cluster_id;
        if self.is_contested().await {
            return Err(Obstacle::Contested(format!(
                "the store has the writes, but another cluster uses the same settings, so a recovery takes them only with \
                 \"cluster\": \"{id}\""
            )));
        }
        let lacking = |why: &dyn ToString| Obstacle::Lacking(why.to_string());
        let bucket = self.bucket().map_err(|why| lacking(&why))?;
        let newest = match Newest::find(&*bucket, &self.job.settings.for_recovery(), &mut |_| ()).await {
            // The account may only write full backups, and can't read them. The successful upload is the only evidence
            // available.
            _ if !self.capabilities().may_read && self.archiver().is_none() => return Ok(()),
            Err(RestoreError::Read(fetch::Error::Store(Error::Forbidden(_)))) if self.archiver().is_none() => {
                return Ok(());
            }
            newest => newest.map_err(|why| lacking(&why))?,
        };
        let backup = newest.backup.as_ref().and_then(FullBackup::state).filter(|state| state.cluster_id == *id);
        let in_backup = backup.is_some_and(|state| state.changed >= wanted.changed);
        let last = newest
            .tail
            .as_ref()
            .filter(|tail| tail.cluster == *id && !tail.timeline.bases.is_empty())
            .and_then(|tail| tail.last.as_ref().ok());
        let in_archive = last.is_some_and(|last| last.id() >= wanted.changed);
        if (in_backup || !is_full) && (in_archive || self.archiver().is_none()) {
            Ok(())
        } else {
            Err(lacking(&"a recovery doesn't find the newest objects"))
        }
    }
}
