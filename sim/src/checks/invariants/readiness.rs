//! A node whose `/readyz` is 200 serves requests, and one that isn't ready has said why.
//!
//! Source: `docs/guide/monitoring.md`.

use std::time::Duration;

/// Around an election, a node can be ready and refuse reads for more than a second, but not for this long.
const REFUSING_MAX: Duration = Duration::from_secs(12);

/// Checks a node that has been ready before each read for the time `refusing`, and has refused them all, the last one with `refusal`.
pub fn check_ready(node: &str, refusing: Duration, refusal: &str) -> Result<(), String> {
    ensure!(
        refusing <= REFUSING_MAX,
        "readiness: {node} says that it is ready, but has refused reads for {refusing:?}: {refusal}"
    );
    Ok(())
}

/// Checks the `body` of a 503. `is_logged`: the node's log said that it isn't ready while it was asked.
pub fn check_unready(node: &str, body: &str, is_logged: bool) -> Result<(), String> {
    // Whichever part stands in the way has logged this reason itself.
    let has_reason = body.contains("store not ready: ") || body.contains("store not open: ");
    ensure!(has_reason || is_logged, "readiness: {node} isn't ready, but its log doesn't say so: {body:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_says_nothing_is_found() {
        assert!(check_ready("n1", Duration::from_millis(200), "leader not found").is_ok());
        assert!(check_ready("n1", Duration::from_secs(20), "leader not found").is_err());
        assert!(check_unready("n1", "[+]leader does not exist", true).is_ok());
        assert!(check_unready("n1", "[+]store not ready: disk full", false).is_ok());
        assert!(check_unready("n1", "[+]leader does not exist", false).is_err());
    }
}
