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
use rqlite_store::schedule::{Duty, Offer, Outcome, Worker};

pub(crate) struct BackupDuties {
    pub backups: Arc<AutoBackups>,
    pub watch: SharedWatch,
}

impl BackupDuties {
    pub(crate) fn offer(self: &Arc<Self>) -> [Offer; 5] {
        let AutoBackups { store, location, .. } = &*self.backups;
        [Duty::FullBackup, Duty::Verification, Duty::Scrub, Duty::GapSearch, Duty::Retention]
            .map(|duty| store.schedule().offer(duty, &location.to_string(), self.clone()))
    }

    async fn tend_archive(&self, duty: Duty, position: u64) -> Outcome {
        let archiver = self.backups.archiver().expect("without an archive, its duties have no interval");
        let done = match duty {
            Duty::Scrub => archiver.scrub(&self.watch, position).await,
            Duty::GapSearch => archiver.search_gaps(&self.watch, position).await,
            _ => return archiver.scan_on_schedule().await,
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
                // It has to wait for a round, which must not make it overdue.
                let is_possible = backups.capabilities().may_read && !backups.health().newest.is_empty();
                is_possible.then(|| backups.job.settings.verify.max(backups.poll_interval() / 2))
            }
            Duty::Scrub => checked().and(Some(scrub::INTERVAL)),
            Duty::GapSearch => Some(checked()?.gap_search_interval()),
            Duty::Retention => backups.archiver()?.time_to_scan(),
            // Whether a full backup is due depends on the backup in the object store. The schedule only keeps its record.
            _ => None,
        }
    }

    fn run(self: Arc<Self>, duty: Duty, last: DutyRecord) -> Option<BoxFuture<'static, Outcome>> {
        // A backup must not be replaced while it is read back, so the rounds of uploads do that.
        if duty == Duty::Verification {
            return None;
        }
        Some(Box::pin(async move {
            let outcome = contained(self.tend_archive(duty, last.position).boxed()).await;
            if outcome.is_err() {
                self.backups.pause_after_panic().await;
            }
            outcome.unwrap_or(Outcome::Postponed)
        }))
    }
}
