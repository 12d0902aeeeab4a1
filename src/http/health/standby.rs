//! The problems of a standby. They take the place of those about the leader, and about a repair by another node.

use std::time::Duration;

use super::problem::{self as kind, Problem};
use rqlite_backup::standby::{Production, Report};
use rqlite_base::go;
use rqlite_store::Store;

/// A standby is reported as behind if its lag exceeds its delay by this much. That is two heartbeats of an idle
/// production.
const BEHIND_AFTER: Duration = Duration::from_secs(120);

/// `blocker` is why the node has stopped writing to its disk.
pub(super) fn examine(store: &Store, report: Report, blocker: Option<String>) -> Vec<Problem> {
    let unready = |problem: Problem| {
        let lines = format!("[+]store not ready: {}", problem.text);
        problem.refusing(lines)
    };
    let mut found = Vec::from_iter(blocker.map(|why| unready(Problem::new(&kind::DISK_FULL, why).logged())));
    let difference = report.differs_at.map(|index| format!("it differs from production's at log entry {index}"));
    if let Some(why) = store.damage().finding().or(difference) {
        let text = format!("the database is damaged: {why}. The standby repairs it from a base backup");
        found.push(unready(Problem::new(&kind::DAMAGED, text)));
    } else if !store.is_ready() {
        let why = report.download.as_deref().or(report.failure.as_deref()).unwrap_or("reading the log archive");
        found.push(unready(Problem::new(&kind::STARTING, format!("the standby catches up: {why}"))));
    }
    let stalled = |why| Problem::new(&kind::STANDBY_STALLED, format!("the standby stays where it is: {why}"));
    found.extend(report.failure.map(stalled));
    if let Some(lag) = report.lag.filter(|lag| *lag > report.delay + BEHIND_AFTER) {
        let why = match report.production {
            Production::Writing | Production::Idle => "it is still catching up, or production's uploads are late",
            Production::Stopped => "production has shut down",
            Production::Silent => "production is down, or can't reach the store",
            Production::Unknown => "without the store, it can't know whether there were any",
        };
        let lag = go::Duration::from_std(Duration::from_secs(lag.as_secs()));
        found.push(Problem::new(
            &kind::STANDBY_BEHIND,
            format!("the standby may lack the writes of the last {lag}: {why}"),
        ));
    }
    found
}
