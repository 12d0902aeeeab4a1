//! Checks the structure of a recovered database, after the cluster is ready.
//!
//! Hashes prove that a recovered file is what was backed up, but not that it was sound then. The check reads the file
//! several times, so the recovery doesn't wait for it. It is a duty of the schedule, so that a restart or a new leader
//! doesn't forget it, and every node knows its finding.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::schedule::{Duty, Outcome, Progress, Worker};
use crate::Store;
use rqlite_base::world::Lane;
use rqlite_db::check::{CheckError, check_pin};
use rqlite_db::command::DutyRecord;

/// The first requests and the first base backup get the disk to themselves for this long.
const DELAY: Duration = Duration::from_secs(3);

/// A check that has found damage, or couldn't read the file, is repeated after this time, and ten times its own.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

pub(super) struct RecoveryCheck(pub Store);

impl Worker for RecoveryCheck {
    fn interval(&self, duty: Duty) -> Option<Duration> {
        if self.0.observed().applied.times.restored_ms == 0 {
            return None;
        }
        let DutyRecord { ran_ms, took_ns, error, findings, .. } = self.0.schedule().last(duty);
        let is_settled = error.is_empty() && findings.is_empty();
        if ran_ms == 0 {
            Some(Duration::ZERO)
        } else {
            (!is_settled).then(|| REPEAT_AFTER + 10 * Duration::from_nanos(took_ns))
        }
    }

    fn run(self: Arc<Self>, _: Duty, _: DutyRecord) -> BoxFuture<'static, Outcome> {
        Box::pin(async move {
            sleep(DELAY).await;
            let Ok((pinned, ..)) = self.0.backups().pin_main_file(Instant::now()).await else {
                return Outcome::Postponed;
            };
            let lane = Lane::background(&*self.0.parts.core.world.lanes, "check", ());
            match lane.call_cancellable(move |()| check_pin(&pinned.pin)).await {
                Ok(()) => {
                    tracing::info!("the recovered database has passed its check");
                    Outcome::Done(Progress::default())
                }
                Err(CheckError::Invalid(why)) => {
                    Outcome::Done(Progress { findings: vec![why.chars().take(300).collect()], ..Progress::default() })
                }
                Err(CheckError::Unreadable(why)) => Outcome::Failed(why),
            }
        })
    }
}
