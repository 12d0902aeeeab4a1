//! Each term has at most one leader, even across restarts of the nodes.
//!
//! Source: Ongaro, "Consensus: bridging theory and practice", figure 3.2, Election Safety.

use std::collections::BTreeMap;

/// The leader of each term, so far.
pub type Leaders = BTreeMap<u64, String>;

/// Checks that no other node leads in `term`, and records that `node` does.
pub fn check(term: u64, node: &str, leaders: &mut Leaders) -> Result<(), String> {
    let leader = leaders.entry(term).or_insert_with(|| node.into());
    ensure!(leader == node, "elections: {node} and {leader} both lead in term {term}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_leaders_of_a_term_are_found() {
        let mut leaders = Leaders::new();
        assert!(check(1, "a", &mut leaders).is_ok());
        assert!(check(2, "b", &mut leaders).is_ok());
        assert!(check(2, "b", &mut leaders).is_ok(), "it leads on after a restart");
        assert!(check(2, "a", &mut leaders).is_err());
    }
}
