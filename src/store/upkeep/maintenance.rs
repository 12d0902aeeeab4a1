//! Runs `PRAGMA optimize` and VACUUM periodically. The leader proposes them as log entries, so that every node runs
//! them at the same point of the log. Otherwise the nodes could plan queries differently, and then hold different data
//! (`docs/design/hazards.md#h10`).

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use super::recovery_check::RecoveryCheck;
use super::schedule::{Duty, Outcome, Progress, Worker};
use crate::{Error, Store};
use rqlite_db::command::{DutyRecord, Execute, Statement};
use rqlite_db::value::StatementResult;

/// Intervals of the periodic tasks; zero means never.
#[derive(Clone, Debug)]
pub struct Options {
    /// `-auto-optimize-int`
    pub optimize: Duration,
    /// `-auto-vacuum-int`
    pub vacuum: Duration,
    /// `-attest-int`: see [`super::attest`].
    pub attest: Duration,
}

/// Free disk space that a VACUUM needs, as a multiple of the database's size. It writes the whole database to the WAL,
/// and the checkpoint copies that to the main file.
const VACUUM_SPACE: f64 = 2.5;

/// Offers both duties to the schedule, and the check after a recovery. Never returns.
pub async fn watch(store: Store) {
    let worker = Arc::new(Maintenance(store.clone()));
    let _offers = [Duty::Optimize, Duty::Vacuum].map(|duty| store.schedule().offer(duty, "", worker.clone()));
    let _check = store.schedule().offer(Duty::RecoveryCheck, "", Arc::new(RecoveryCheck(store.clone())));
    std::future::pending().await
}

struct Maintenance(Store);

impl Worker for Maintenance {
    fn interval(&self, duty: Duty) -> Option<Duration> {
        let Options { optimize, vacuum, .. } = self.0.parts.core.options.maintenance;
        let interval = if duty == Duty::Vacuum { vacuum } else { optimize };
        (!interval.is_zero() && self.0.is_ready()).then_some(interval)
    }

    fn run(self: Arc<Self>, duty: Duty, _: DutyRecord) -> BoxFuture<'static, Outcome> {
        Box::pin(async move { maintain(&self.0, duty).await })
    }
}

async fn maintain(store: &Store, duty: Duty) -> Outcome {
    let counters = &store.parts.core.metrics.store;
    let (sql, done, failed) = if duty == Duty::Vacuum {
        ("VACUUM", &counters.num_auto_vacuums, &counters.num_auto_vacuums_failed)
    } else {
        ("PRAGMA optimize", &counters.num_auto_optimizes, &counters.num_auto_optimizes_failed)
    };
    match propose(store, duty, sql).await {
        Ok(()) => {
            done.increment();
            Outcome::Done(Progress::default())
        }
        Err(
            Error::NotReady | Error::LeaderNotFound | Error::QuorumLost | Error::LeadershipLost | Error::Stopped(_),
        ) => Outcome::Postponed,
        Err(error) => {
            failed.increment();
            tracing::warn!("the periodic {sql} failed; it runs again after its usual interval: {error}");
            Outcome::Failed(error.to_string())
        }
    }
}

async fn propose(store: &Store, duty: Duty, sql: &str) -> Result<(), Error> {
    if duty == Duty::Vacuum && !store.parts.executor.vacuums_in_parts() {
        let need = (store.free_space().used().unwrap_or(0) as f64 * VACUUM_SPACE) as u64;
        let free = store.free_space().bytes().unwrap_or(0);
        if free < need {
            return Err(Error::DiskSpace { need, free });
        }
    }
    let statement = Statement { sql: sql.into(), parameters: Vec::new() };
    let request = Execute { statements: vec![statement].into(), transaction: false };
    let (executed, _) = store.execute(request, None).await?;
    // The entry is committed even if its statement has failed, so the outcome is in the result.
    let of_statement = executed.results.into_iter().find_map(|result| match result {
        StatementResult::Error(error) | StatementResult::ReadError(error) => Some(error),
        StatementResult::Write { .. } | StatementResult::Rows { .. } => None,
    });
    executed.error.or(of_statement).map_or(Ok(()), |error| Err(Error::Refused(error.message)))
}
