//! A node that would answer a weak read by its lease has everything that clients have seen, and nobody was elected after it. A client has to ask
//! at the right millisecond to notice anything else, so this is checked at each step.
//!
//! Source: `docs/guide/clusters.md#what-is-promised`; Ongaro, "Consensus: bridging theory and practice", section 6.4.1.

use super::elections::Leaders;
use crate::checks::operations::Index;

/// Checks that `node` may have a lease in `term`. It has `applied` the entries up to an index, and clients have `seen` one.
pub fn check(node: &str, term: u64, (applied, seen): (Index, Index), leaders: &Leaders) -> Result<(), String> {
    let later = leaders.range(term + 1..).next();
    ensure!(later.is_none(), "leases: {node} has one in term {term}, after the election of {later:?}");
    ensure!(applied >= seen, "leases: {node} has one at index {applied}, after index {seen} was seen");
    Ok(())
}

/// Checks a lease in `term` of a node that has last begun a transfer of leadership in the term `given_up`. Even if nobody takes over, the
/// others no longer wait for that lease.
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
