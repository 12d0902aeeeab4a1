//! A node stops only for a good reason, which it reports. It starts when nothing prevents it.
//!
//! A failing disk is a good reason: after a failed fsync, a node can't know what is on its disk, and it must not skip
//! an entry that it can't apply.

use std::time::Duration;

use rqlite::node::Error;
use rqlite::store::{self, recovery};

/// The default of the setting `timeout`, and the lowest value that a run has.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

/// What was in the way at some moment between a node's signal and its end.
#[derive(Clone, Copy, Debug, Default)]
pub struct StopFaults {
    /// There was no other voter, or a fault of any machine or of the network.
    pub of_successor: bool,
    /// There was a fault of the object store, or of the node's own machine.
    pub of_upload: bool,
}

impl StopFaults {
    /// Whether the node may end with the `reason` that the log archive lacks writes. It needs either a successor or the
    /// object store, and only the last leader uploads.
    ///
    /// Source: `docs/reference/clusters.md#steps-of-a-shutdown`.
    pub fn explain(self, reason: &str) -> bool {
        self.of_successor && (self.of_upload || reason.contains("no leader has uploaded them"))
    }
}

/// The faults that a process has met between its start and its end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Causes {
    pub lifetime: Duration,
    /// Its disk has failed one of its operations, or has refused one because another program had filled it.
    pub failed_operation: bool,
    /// Another program has filled its disk.
    pub filled_disk: bool,
    /// Its disk has returned wrong bytes.
    pub wrong_bytes: bool,
    /// These bytes are in the empty database of the node's first start, which can't be repaired.
    pub damaged_first_database: bool,
    /// The disk of any node was filled or bad.
    pub disk_of_any_node: bool,
    pub failing_store: bool,
    /// The process was to recover with a `peers.json` that leaves out a member.
    pub member_left_out: bool,
}

impl Causes {
    /// Whether the process may end with this `error`.
    pub fn explain(self, error: &Error) -> bool {
        self.failed_operation
            || match error {
                // A node looks at the free space before it opens, takes over or receives a database.
                Error::DiskFull(_) | Error::DataDir(_) | Error::Clustering(_) => self.filled_disk,
                // The operator leaves out members without data, and starts them too. If the network loses the answer
                // of one, nobody knows that it is empty. Source: `docs/guide/clusters.md#recover-a-cluster`.
                Error::Store(store::Error::Recovery(recovery::Error::Refused(_))) => self.member_left_out,
                Error::Store(_) => self.filled_disk || self.damaged_first_database,
                Error::Restart(_) => self.wrong_bytes,
                // A leader stops if any node can't store the backup that the cluster starts from, or if it has tried
                // the download for long enough. Source: `docs/reference/backup-settings.md`, `timeout`.
                Error::Restore(_) => self.disk_of_any_node || self.failing_store && self.lifetime >= RESTORE_TIMEOUT,
                _ => false,
            }
    }
}

/// Checks that a copy of the node `original` stopped because its id is in use at `address`, where the original runs,
/// and for no other reason.
pub fn check_copy(original: &str, address: &str, reason: &str) -> Result<(), String> {
    ensure!(
        reason.contains(&format!("node id {original} is in use at {address}")),
        "stops: a copy of {original} was not refused because of its id, but stopped: {reason}"
    );
    Ok(())
}

/// Checks that a node refused a `peers.json` that tells it to recover alone while its cluster is running.
pub fn check_refused_recovery(reason: &str) -> Result<(), String> {
    // The node gives the second reason if only some of the others answer, for example while one restarts for an
    // upgrade. It gives the third if it has only just joined again, and the fourth if it still waits for the database
    // of a takeover.
    let refusals = [
        "the other nodes of the cluster are running",
        "leaves it out, so there could be two clusters",
        "hasn't caught up",
        "so it has no data to recover",
    ];
    ensure!(
        refusals.iter().any(|refusal| reason.contains(refusal)),
        "stops: a recovery next to a running cluster was not refused: {reason}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_for_another_reason_is_found() {
        assert!(check_copy("n1", "n2:4002", "clustering failure: node id n1 is in use at n2:4002").is_ok());
        assert!(check_copy("n1", "n1:4002", "node id n1 is in use at x1:4002").is_err());
        assert!(check_refused_recovery("the other nodes of the cluster are running (n2, n3)").is_ok());
        assert!(
            check_refused_recovery("n2 is running, but peers.json leaves it out, so there could be two clusters")
                .is_ok()
        );
        assert!(check_refused_recovery("node id n1 is in use at x1:4002").is_err());
    }

    #[test]
    fn a_stop_may_leave_writes_behind_only_for_a_reason_that_is_true() {
        let reasons = ["no leader has uploaded them", "the store hasn't taken them in time"];
        let explained = |of_successor, of_upload| reasons.map(|it| StopFaults { of_successor, of_upload }.explain(it));
        assert_eq!(explained(false, false), [false, false]);
        assert_eq!(explained(false, true), [false, false]);
        assert_eq!(explained(true, false), [true, false]);
        assert_eq!(explained(true, true), [true, true]);
    }

    #[test]
    fn a_fault_explains_only_the_stops_that_it_can_cause() {
        let errors = [Error::Fatal, Error::DiskFull, Error::Restart, Error::Restore].map(|kind| kind("why".into()));
        let explained = |causes: Causes| errors.each_ref().map(|error| causes.explain(error));
        let none = Causes::default();
        assert_eq!(explained(none), [false; 4]);
        assert_eq!(explained(Causes { failed_operation: true, ..none }), [true; 4]);
        assert_eq!(explained(Causes { filled_disk: true, ..none }), [false, true, false, false]);
        assert_eq!(explained(Causes { wrong_bytes: true, ..none }), [false, false, true, false]);
        assert_eq!(explained(Causes { disk_of_any_node: true, ..none }), [false, false, false, true]);
        let download = |lifetime| explained(Causes { failing_store: true, lifetime, ..none });
        assert_eq!(download(RESTORE_TIMEOUT), [false, false, false, true]);
        assert_eq!(download(RESTORE_TIMEOUT / 2), [false; 4]);
    }
}
