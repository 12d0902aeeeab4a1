//! A node stops only for a good reason, which it reports. It starts when nothing prevents it.
//!
//! A failing disk is a good reason: after a failed fsync, a node can't know what is on its disk, and it must not skip
//! an entry that it can't apply.

use std::time::Duration;

use rqlite::backup::auto_restore::DOWNLOAD_FAILED;

/// The default of the setting `timeout`, and the lowest value that a run has.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);

const LEFT_OUT: &str = "leaves it out, so there could be two clusters";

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

/// Checks a node that stopped or failed to start, and reported `reason`. `is_disturbed` says whether disk faults were
/// injected since its process began.
pub fn check(reason: &str, is_disturbed: bool) -> Result<(), String> {
    ensure!(!reason.trim().is_empty(), "stops: the node stopped and gave no reason");
    ensure!(is_disturbed, "stops: the node stopped although its disk didn't fail: {reason}");
    Ok(())
}

/// Whether `reason` says that a leader stopped because the disk of `node` couldn't store the backup that the cluster
/// starts from. A failed automatic restore stops the leader, and the next leader tries again.
pub fn blames(reason: &str, node: &str) -> bool {
    reason.starts_with("failed to auto-restore") && reason.contains(&format!("node {node}: cannot stage the load"))
}

/// Whether a process that has run for `lifetime` has given up the download of its backup, and has tried long enough.
/// That is allowed only while the object store fails. The next process tries again.
///
/// Source: `docs/reference/backup-settings.md`, `timeout`.
pub fn gives_up_download(reason: &str, lifetime: Duration) -> bool {
    reason.starts_with(DOWNLOAD_FAILED) && lifetime >= RESTORE_TIMEOUT
}

/// Whether a node has refused its `peers.json` because a member that the file leaves out is running. The operator leaves
/// out members without data, and starts them too. If the network loses the answer of one, nobody knows that it is empty.
///
/// Source: `docs/guide/clusters.md#recover-a-cluster`.
pub fn finds_member_left_out(reason: &str) -> bool {
    reason.contains(LEFT_OUT)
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
    let refusals =
        ["the other nodes of the cluster are running", LEFT_OUT, "hasn't caught up", "so it has no data to recover"];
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
    fn a_stop_without_a_reason_or_a_fault_is_found() {
        assert!(check(" ", true).is_err());
        assert!(check("sync of the log failed", false).is_err());
        assert!(check("sync of the log failed", true).is_ok());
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
    fn a_download_may_be_given_up_only_after_its_timeout() {
        let reason = format!("{DOWNLOAD_FAILED}409 Conflict");
        assert!(gives_up_download(&reason, RESTORE_TIMEOUT));
        assert!(!gives_up_download(&reason, RESTORE_TIMEOUT / 2));
        assert!(!gives_up_download("sync of the log failed", RESTORE_TIMEOUT));
    }

    #[test]
    fn only_a_restore_may_fail_because_of_another_nodes_disk() {
        let why = "node n3: cannot stage the load: No space left on device";
        let restore = format!("failed to auto-restore from the store: {why}");
        assert!(blames(&restore, "n3") && !blames(&restore, "n2") && !blames(why, "n3"));
    }
}
