//! A term has one leader, in all processes of all nodes.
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

/// Checks that a redirect to `location` names a node that leads, or has led, in `term` or later. `term` is the newest
/// term that the redirecting node knew. Returns the name of the node at `location`.
pub fn check_redirect(location: &str, term: u64, leaders: &Leaders) -> Result<String, String> {
    let node = location.strip_prefix("http://").and_then(|rest| rest.split_once(':')).map(|(node, _)| node);
    let leader = leaders.range(term..).map(|(_, leader)| leader).find(|leader| Some(leader.as_str()) == node);
    let violation =
        || format!("elections: a redirect to {location:?}, which has not led since term {term}: {leaders:?}");
    leader.cloned().ok_or_else(violation)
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

    #[test]
    fn a_redirect_to_whoever_never_led_is_found() {
        let leaders = Leaders::from([(1, "a".into()), (2, "b".into())]);
        assert_eq!(check_redirect("http://a:4001/db/execute?redirect", 1, &leaders), Ok("a".into()));
        assert!(check_redirect("http://a:4001/db/execute?redirect", 2, &leaders).is_err(), "it is known that b leads");
        assert!(check_redirect("http://c:4001/db/execute?redirect", 0, &leaders).is_err());
        assert!(check_redirect("/db/execute", 0, &leaders).is_err());
    }
}
