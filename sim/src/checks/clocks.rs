//! Says whether the times in a cluster's log can be trusted.

use std::time::Duration;

use super::faults::Trouble;
use super::history::History;

/// Whether `node`, or a node that has dated entries of the log, has had a wrong clock at some time until `now`. Such an
/// entry stays in the log, so it matters even after its leader is gone.
pub fn may_mislead(history: &History, node: &str, now: Duration) -> bool {
    let was_wrong = |node: &str| history.faults.had(Trouble::WrongClock, node, Duration::ZERO..now);
    let mut leaders = history.applied_at.keys().flat_map(|index| history.proposers(*index));
    was_wrong(node) || leaders.any(|leader| was_wrong(leader))
}
