//! Decides whether a membership is about this node.
//!
//! A node that has lost its data may join again with the same id. While it catches up, it passes through old
//! memberships, in which that id stands for its predecessor. If the predecessor was once the only voter, a node that
//! went by its id alone would elect itself, and lead beside the real leader. Every question about this node's own
//! place in a membership therefore goes through [`OwnName`].

use super::types::{Membership, Node, NodeId};

/// What identifies this node in a membership.
#[derive(Clone, Debug)]
pub struct OwnName {
    pub id: NodeId,
    /// See [`Node::instance`].
    pub instance: String,
    /// Whether a member with this id and without an instance is this node. A takeover, a recovery with `peers.json`
    /// and the first release leave such members. They stand only for data directories that existed at that time.
    pub may_be_unnamed: bool,
}

impl OwnName {
    /// Returns what `membership` records about this node, if this node is a member.
    pub fn find_in<'a>(&self, membership: &'a Membership) -> Option<&'a Node> {
        let is_own = |node: &&Node| node.instance == self.instance || node.instance.is_empty() && self.may_be_unnamed;
        membership.get_node(&self.id).filter(is_own)
    }

    pub fn votes_in(&self, membership: &Membership) -> bool {
        self.find_in(membership).is_some() && voters(membership).any(|voter| *voter == self.id)
    }

    /// Whether this node is the only voter.
    pub fn votes_alone_in(&self, membership: &Membership) -> bool {
        voters(membership).all(|voter| *voter == self.id) && self.votes_in(membership)
    }
}

/// Unlike [`Membership::voter_ids`], this allocates nothing. Each request asks.
fn voters(membership: &Membership) -> impl Iterator<Item = &NodeId> {
    membership.get_joint_config().iter().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn a_predecessor_with_the_same_id_is_another_node() {
        let id = NodeId::from("1");
        let votes_alone = |recorded: &str, may_be_unnamed: bool| {
            let nodes = BTreeMap::from([(id.clone(), Node { instance: recorded.into(), ..Node::default() })]);
            let membership = Membership::new(vec![BTreeSet::from([id.clone()])], nodes).unwrap();
            OwnName { id: id.clone(), instance: "new".into(), may_be_unnamed }.votes_alone_in(&membership)
        };
        assert_eq!(["new", "old", ""].map(|recorded| votes_alone(recorded, false)), [true, false, false]);
        assert_eq!(["new", "old", ""].map(|recorded| votes_alone(recorded, true)), [true, false, true]);
    }
}
