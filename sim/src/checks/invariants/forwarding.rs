//! **Followers forward or redirect.** Only the leader runs a write. Any other node forwards the write, or redirects to
//! the leader if the client has asked for a redirect. `sim/src/clients/progress.rs` checks that writes succeed through
//! each node once the faults are over.
//!
//! Source: `docs/reference/http.md#forwarding-and-redirects`.

use super::elections::Leaders;

/// Checks a write that `node` has answered with results. `has_proposed` says whether `node` was the leader that put the
/// entry into the log.
pub fn check(node: &str, has_proposed: bool, is_forwarded: bool, wants_redirect: bool) -> Result<(), String> {
    ensure!(!is_forwarded || !wants_redirect, "forwarding: {node} has forwarded a write instead of a redirect");
    ensure!(is_forwarded || has_proposed, "forwarding: {node} says that it has run a write, but didn't lead");
    Ok(())
}

/// Checks that a redirect to `location` names a node that leads, or has led, in `term` or later. `term` is the newest
/// term that the redirecting node knew. Returns the name of the node at `location`.
pub fn check_redirect(location: &str, term: u64, leaders: &Leaders) -> Result<String, String> {
    let node = location.strip_prefix("http://").and_then(|rest| rest.split_once(':')).map(|(node, _)| node);
    let leader = leaders.range(term..).map(|(_, leader)| leader).find(|leader| Some(leader.as_str()) == node);
    let violation =
        || format!("forwarding: a redirect to {location:?}, which has not led since term {term}: {leaders:?}");
    leader.cloned().ok_or_else(violation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_does_neither_is_found() {
        assert!(check("a", true, false, true).is_ok() && check("a", false, true, false).is_ok());
        assert!(check("a", false, false, false).is_err() && check("a", false, true, true).is_err());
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
