//! A node whose `/readyz` answers 200 serves requests, and a node that isn't ready has logged why.
//!
//! Source: `docs/guide/monitoring.md`.

use std::time::Duration;

/// Longest time for which a node may refuse reads while it reports that it is ready. Around an election, this can
/// legitimately last for more than a second.
const REFUSING_MAX: Duration = Duration::from_secs(12);

/// Checks a node that has refused all reads for the time `refusing`, although it reported that it was ready before each
/// read. `refusal` is its last answer.
pub fn check_ready(node: &str, refusing: Duration, refusal: &str) -> Result<(), String> {
    ensure!(
        refusing <= REFUSING_MAX,
        "readiness: {node} says that it is ready, but has refused reads for {refusing:?}: {refusal}"
    );
    Ok(())
}

/// Checks the `body` of a 503 from `/readyz`. `is_logged` says whether, at the time of the request, the node's log said
/// that the node isn't ready.
pub fn check_unready(node: &str, body: &str, is_logged: bool) -> Result<(), String> {
    // With these two messages, the component that keeps the store from working has logged the reason itself.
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
