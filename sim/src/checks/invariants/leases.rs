//! A node that holds a read lease has applied everything that clients have seen, and no newer leader has been elected.
//!
//! A node with a lease answers weak reads without asking the others. A client would notice a wrong lease only if it
//! read at the right millisecond, so the lease itself is checked at each step of the simulation.
//!
//! Source: `docs/guide/clusters.md#what-is-promised`; Ongaro, "Consensus: bridging theory and practice", section 6.4.1.

use super::elections::Leaders;
use crate::checks::operations::Index;

/// Checks that `node` may have a lease in `term`. `applied` is the last index that the node has applied, and `seen` is
/// the highest index that clients have seen.
pub fn check(node: &str, term: u64, (applied, seen): (Index, Index), leaders: &Leaders) -> Result<(), String> {
    let later = leaders.range(term + 1..).next();
    ensure!(later.is_none(), "leases: {node} has one in term {term}, after the election of {later:?}");
    ensure!(applied >= seen, "leases: {node} has one at index {applied}, after index {seen} was seen");
    Ok(())
}

/// Checks that `node` has no lease in a term in which it has begun to transfer leadership. `given_up` is the last such
/// term. The lease is invalid even if no other node takes over, because the others no longer wait for it to expire
/// before they vote.
pub fn check_kept(node: &str, term: u64, given_up: u64) -> Result<(), String> {
    ensure!(term > given_up, "leases: {node} has one in term {term}, in which it has begun to hand over");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_that_is_too_early_or_too_long_is_found() {
        let leaders = Leaders::from([(1, "a".into()), (3, "b".into())]);
        assert!(check("b", 3, (7, 7), &leaders).is_ok());
        assert!(check("b", 3, (6, 7), &leaders).is_err() && check("a", 1, (7, 7), &leaders).is_err());
        assert!(check_kept("b", 3, 1).is_ok() && check_kept("b", 3, 3).is_err());
    }
}
