//! A node stops only for a reason that it names, and starts when nothing prevents it.
//!
//! A failing disk is such a reason. After a failed sync a node can't know what is on its disk, and an entry that it
//! can't apply must not be skipped.

/// Checks a node that stopped or didn't start, and gave `reason`. `is_disturbed`: disk faults were injected since it
/// began.
pub fn check(reason: &str, is_disturbed: bool) -> Result<(), String> {
    ensure!(!reason.trim().is_empty(), "stops: the node stopped and gave no reason");
    ensure!(is_disturbed, "stops: the node stopped although its disk didn't fail: {reason}");
    Ok(())
}

/// Whether a leader has stopped because the disk of `node` couldn't take the backup that the cluster begins with. A restore that fails
/// ends the leader, and the next one tries again.
pub fn blames(reason: &str, node: &str) -> bool {
    reason.starts_with("failed to auto-restore") && reason.contains(&format!("node {node}: cannot stage the load"))
}

/// Checks that a copy of the node `original`, which runs at `address`, stopped because the node's id is in use, and for no other
/// reason.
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
    // upgrade.
    let refusals = ["the other nodes of the cluster are running", "leaves it out, so there could be two clusters"];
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
    fn only_a_restore_may_fail_because_of_another_nodes_disk() {
        let why = "node n3: cannot stage the load: No space left on device";
        let restore = format!("failed to auto-restore from the store: {why}");
        assert!(blames(&restore, "n3") && !blames(&restore, "n2") && !blames(why, "n3"));
    }
}
