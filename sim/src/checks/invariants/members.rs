//! The cluster makes no change that its members aren't ready for:
//!
//! - a member becomes a voter only after it has received a part of the log;
//! - the format version rises only when all members know the new version;
//! - the first election after a recovery with `peers.json` waits for all recovered nodes;
//! - an unresponsive member is reaped (removed by the leader) only after the whole timeout;
//! - a node that reports that it has left the cluster is no longer a member.
//!
//! Source: `docs/guide/clusters.md`, `docs/design/format-versions.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rqlite::raft::applied::Applied;

use crate::checks::operations::Index;

/// What is known about the node on one machine, across its restarts.
#[derive(Clone, Copy, Default)]
pub struct Member {
    pub applied: Index,
    pub has_entries: bool,
    /// Whether the node has been given a `peers.json`, and hasn't opened its database since.
    pub is_to_recover: bool,
    /// Whether that file leaves out a member.
    pub recovers_without_some: bool,
    /// The highest format version that any process of the node has known.
    pub format_version: u32,
}

#[derive(Default)]
pub struct Members {
    by_name: BTreeMap<String, Member>,
    /// The state after the newest entry that any node has applied.
    newest: Applied,
    /// The newest entry that is known to be committed, and the members after it. That can be ahead of `newest`, because
    /// a leader with a damaged database or with another SQLite commits entries without showing its state.
    committed: (Index, BTreeSet<String>),
}

impl Members {
    pub fn of(&mut self, name: &str) -> &mut Member {
        if !self.by_name.contains_key(name) {
            self.by_name.insert(name.into(), Member::default());
        }
        self.by_name.get_mut(name).expect("it is there now")
    }

    /// Notes that the entry at `index` is committed, and that the members after it are `ids`.
    pub fn commit<'a>(&mut self, index: Index, ids: impl Iterator<Item = &'a str>) {
        if index >= self.committed.0 {
            self.committed = (index, ids.map(String::from).collect());
        }
    }

    /// Returns the members after the newest entry that is known to be committed.
    pub fn committed(&self) -> &BTreeSet<String> {
        &self.committed.1
    }

    /// Checks the replicated state after an entry. Does nothing if some node has applied that entry before.
    pub fn check(&mut self, now: Applied) -> Result<(), String> {
        let index = |applied: &Applied| applied.last_applied.map(|id| id.index);
        if index(&now) <= index(&self.newest) {
            return Ok(());
        }
        self.commit(index(&now).unwrap_or(0), now.membership.membership().nodes().map(|(id, _)| id.as_str()));
        let before = std::mem::replace(&mut self.newest, now);
        let now = &self.newest;
        let old = before.membership.membership();
        let is_next = index(&before).map(|index| index + 1) == index(now) && before.incarnation == now.incarnation;
        for (id, _) in now.membership.membership().nodes().filter(|_| is_next && !before.cluster_id.is_empty()) {
            let Some(member) = self.by_name.get(id.as_str()) else { continue };
            let risen = now.format_version;
            let known = member.format_version;
            ensure!(
                risen == before.format_version || risen <= known,
                "members: the format version rises to {risen}, but {id} knows only {known}"
            );
            let votes = [old, now.membership.membership()].map(|members| members.voter_ids().any(|voter| voter == *id));
            ensure!(votes != [false, true] || member.has_entries, "members: {id} gets a vote, but has no entry");
        }
        Ok(())
    }

    /// Checks that a node may be elected now.
    pub fn check_election(&self, leader: &str) -> Result<(), String> {
        let absent = self.by_name.iter().find(|(_, member)| member.is_to_recover).map(|(name, _)| name);
        ensure!(
            absent.is_none(),
            "members: {leader} is elected, although {absent:?} may have the only copy of a write"
        );
        Ok(())
    }

    /// Checks that a node with `-raft-cluster-remove-shutdown` has left the cluster, after it has stopped without an
    /// error.
    pub fn check_left(&self, name: &str) -> Result<(), String> {
        ensure!(!self.committed.1.contains(name), "members: {name} has stopped without leaving its cluster");
        Ok(())
    }
}

/// Checks that a leader which reaps a member has `led` for at least the whole `timeout`. A leader can't know whether
/// the member was answering the previous leader, so time before its own election must not count.
pub fn check_reaping(leader: &str, led: Duration, timeout: Duration) -> Result<(), String> {
    ensure!(led >= timeout, "members: {leader} reaps one after {led:?}, not {timeout:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use rqlite::raft::convert::log_id;
    use rqlite::raft::types::{Membership, Node, NodeId, StoredMembership};

    use super::*;

    #[test]
    fn a_cluster_that_gets_ahead_of_a_member_is_found() {
        let state = |index, voters: &[&str], format_version| {
            let nodes = BTreeMap::from(["a", "b"].map(|id| (NodeId::from(id), Node::default())));
            let voters: BTreeSet<NodeId> = voters.iter().map(|id| NodeId::from(*id)).collect();
            let membership = StoredMembership::new(None, Membership::new(vec![voters], nodes).unwrap());
            let last_applied = Some(log_id(1, index));
            let cluster_id = "c".into();
            Applied { last_applied, membership, format_version, cluster_id, ..Applied::default() }
        };
        let mut members = Members::default();
        members.of("b").format_version = 2;
        members.check(state(1, &["a"], 2)).unwrap();
        assert!(members.check(state(2, &["a"], 3)).unwrap_err().contains("b knows only 2"));
        assert!(members.check(state(3, &["a", "b"], 3)).unwrap_err().contains("b gets a vote"));
        assert!(members.check_left("b").is_err() && members.check_left("c").is_ok());
        // A committed removal counts before any node shows it, and an older state doesn't take it back.
        members.commit(6, ["a"].into_iter());
        members.check(state(4, &["a", "b"], 3)).unwrap();
        assert!(members.check_left("b").is_ok() && members.check_left("a").is_err());
        members.of("b").is_to_recover = true;
        assert!(members.check_election("a").is_err());
        assert!(check_reaping("a", Duration::from_secs(1), Duration::from_secs(6)).is_err());
    }
}
