//! Offers the duties of the automatic backups to the cluster's [schedule](rqlite_store::schedule).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::archive::checks::gaps::SharedWatch;
use crate::archive::checks::scrub;
use crate::full::memory::AutoBackups;
use rqlite_base::world::panics::contained;
use rqlite_db::command::DutyRecord;
use rqlite_store::schedule::{Duty, Offer, Outcome, Progress, Worker};

/// A very short `verify` asks to read each new backup, and not to download the same one without a pause.
const REREAD_INTERVAL_MIN: Duration = Duration::from_secs(600);

pub(crate) struct BackupDuties {
    pub backups: Arc<AutoBackups>,
    pub watch: SharedWatch,
}

impl BackupDuties {
    pub(crate) fn offer(self: &Arc<Self>) -> [Offer; 6] {
        let AutoBackups { store, location, .. } = &*self.backups;
        [Duty::FullBackup, Duty::Verification, Duty::Scrub, Duty::GapSearch, Duty::Retention, Duty::LossReport]
            .map(|duty| store.schedule().offer(duty, &location.to_string(), self.clone()))
    }

    async fn perform(&self, duty: Duty, position: u64) -> Outcome {
        let done = match (duty, self.backups.archiver()) {
            (Duty::Scrub, Some(archiver)) => archiver.scrub(&self.watch, position).await,
            (Duty::GapSearch, Some(archiver)) => archiver.search_gaps(&self.watch, position).await,
            (Duty::Retention, Some(archiver)) => return archiver.scan_on_schedule().await,
            (Duty::LossReport, _) => Ok(Progress { position: self.backups.lost_ms(), ..Progress::default() }),
            (Duty::Verification, _) => {
                // A backup must not be replaced while it is read back. So the publisher does that between two rounds,
                // and records it.
                self.backups.interludes.ask().await;
                return Outcome::Postponed;
            }
            _ => unreachable!("{duty:?} has no interval"),
        };
        done.map_or_else(|why| Outcome::Failed(why.to_string()), Outcome::Done)
    }
}

impl Worker for BackupDuties {
    fn interval(&self, duty: Duty) -> Option<Duration> {
        let backups = &self.backups;
        let checked = || backups.archiver().filter(|archiver| archiver.checked_segments().is_some());
        match duty {
            Duty::Verification => {
                let is_possible = backups.capabilities().may_read && !backups.health().newest.is_empty();
                is_possible.then(|| backups.job.settings.verify.max(backups.poll_interval().min(REREAD_INTERVAL_MIN)))
            }
            Duty::Scrub => checked().and(Some(scrub::INTERVAL)),
            Duty::GapSearch => Some(checked()?.gap_search_interval()),
            Duty::Retention => backups.archiver()?.time_to_scan(),
            Duty::LossReport => {
                (backups.lost_ms() != backups.store.schedule().last(duty).position).then_some(Duration::ZERO)
            }
            // Whether a full backup is due depends on the backup in the object store. The schedule only keeps its
            // record.
            Duty::FullBackup | Duty::Optimize | Duty::Vacuum | Duty::Inspection | Duty::RecoveryCheck => None,
        }
    }

    fn run(self: Arc<Self>, duty: Duty, last: DutyRecord) -> BoxFuture<'static, Outcome> {
        Box::pin(async move {
            let outcome = contained(self.perform(duty, last.position).boxed()).await;
            if outcome.is_err() {
                self.backups.pause_after_panic().await;
            }
            outcome.unwrap_or(Outcome::Postponed)
        })
    }
}
