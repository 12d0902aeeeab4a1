//! Backs up immediately, for `POST /auto-backup`.
//!
//! A successful upload doesn't prove that the data is safe: somebody may have removed the objects that the upload
//! builds on, or another cluster may have other writes. The leader therefore also checks the stored objects, and looks
//! for the newest state in the same way as a recovery.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::archive::writing::archiver::Archiver;
use crate::full::memory::AutoBackups;
use crate::leader::publisher_status::{QUORUM_TIMEOUT, Upkeep};
use crate::lineage::rule::{Verdict, decide};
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
            let why = why.unwrap_or("the upload is still running".into());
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
        let Some(wanted) = state else { return Ok(()) };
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

    /// Whether a recovery would take another cluster, or would ask the operator to choose one.
    pub(crate) async fn is_contested(&self) -> bool {
        self.recorder.look_again();
        drop(self.recorder.refresh().await);
        self.conflict().is_some()
    }

    /// Checks that a recovery would get the `wanted` state or a later one. If `is_full` is set, also checks that the
    /// full backup has that state.
    async fn check_recovery(&self, wanted: &DatabaseState, is_full: bool) -> Result<(), Obstacle> {
        let of_archive =
            self.archiver().and_then(|archiver| archiver.open_gap().or(archiver.upkeep_error(Upkeep::Check)));
        let of_backup = if is_full { self.upkeep_error(Upkeep::Check) } else { None };
        if let Some(why) = of_archive.or(of_backup) {
            return Err(Obstacle::Lacking(why));
        }
        let lacking = |why: &dyn ToString| Obstacle::Lacking(why.to_string());
        self.recorder.look_again();
        let view = self.recorder.refresh().await.map_err(|why| lacking(&why))?;
        self.keeper.try_update().await;
        if let Some(why) = self.conflict().or(self.lost_store()) {
            return Err(Obstacle::Contested(why));
        }
        // The account may only write full backups, and can't read them. The successful upload is the only evidence.
        if !self.capabilities().may_read && self.archiver().is_none() {
            return Ok(());
        }
        // This cluster has all writes of the store, so a recovery takes a source that has at least those of its own
        // sources.
        let has_wanted = |is_timeline: bool| {
            let mut own = view.record.open().filter(|source| source.cluster == view.leader.cluster);
            own.any(|source| {
                source.timeline().is_some() == is_timeline
                    && source.found.as_ref().is_some_and(|found| found.last >= wanted.changed)
            })
        };
        let (in_backup, in_archive) = (has_wanted(false), has_wanted(true));
        if matches!(decide(view.record.open()), Verdict::Take(_))
            && (in_backup || !is_full)
            && (in_archive || self.archiver().is_none())
        {
            Ok(())
        } else {
            Err(lacking(&"a recovery doesn't find the newest objects"))
        }
    }
}
