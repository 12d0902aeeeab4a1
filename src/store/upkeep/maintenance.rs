//! Runs `PRAGMA optimize` and VACUUM periodically. The leader proposes them as log entries, so that every node runs
//! them at the same point of the log. Otherwise the nodes could plan queries differently, and then hold different data
//! (`docs/design/hazards.md#h10`).

use std::time::Duration;

use crate::{Error, Store};
use rqlite_db::command::{Execute, Statement};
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Optimize,
    Vacuum,
}

impl Task {
    fn sql(self) -> &'static str {
        match self {
            Self::Optimize => "PRAGMA optimize",
            Self::Vacuum => "VACUUM",
        }
    }
}

/// Runs both commands at their intervals.
pub async fn watch(store: Store) {
    let Options { optimize, vacuum, .. } = store.parts.options.maintenance.clone();
    tokio::join!(every(&store, optimize, Task::Optimize), every(&store, vacuum, Task::Vacuum));
}

async fn every(store: &Store, interval: Duration, task: Task) {
    while !interval.is_zero() {
        tokio::time::sleep(interval).await;
        if !store.is_leader() {
            continue;
        }
        let counters = &store.parts.metrics.store;
        let (done, failed) = match task {
            Task::Vacuum => (&counters.num_auto_vacuums, &counters.num_auto_vacuums_failed),
            Task::Optimize => (&counters.num_auto_optimizes, &counters.num_auto_optimizes_failed),
        };
        match propose(store, task).await {
            Ok(()) => done.increment(),
            Err(error) => {
                failed.increment();
                let sql = task.sql();
                tracing::warn!("the periodic {sql} failed; it runs again after its usual interval: {error}");
            }
        }
    }
}

async fn propose(store: &Store, task: Task) -> Result<(), Error> {
    if task == Task::Vacuum && !store.parts.executor.vacuums_in_parts() {
        let need = (store.free_space().used().unwrap_or(0) as f64 * VACUUM_SPACE) as u64;
        let free = store.free_space().bytes().unwrap_or(0);
        if free < need {
            return Err(Error::DiskSpace { need, free });
        }
    }
    let statement = Statement { sql: task.sql().into(), parameters: Vec::new() };
    let request = Execute { statements: vec![statement].into(), transaction: false };
    let (executed, _) = store.execute(request, None).await?;
    // The entry is committed even if its statement has failed, so the outcome is in the result.
    let of_statement = executed.results.into_iter().find_map(|result| match result {
        StatementResult::Error(error) | StatementResult::ReadError(error) => Some(error),
        StatementResult::Write { .. } | StatementResult::Rows { .. } => None,
    });
    executed.error.or(of_statement).map_or(Ok(()), |error| Err(Error::Refused(error.message)))
}
