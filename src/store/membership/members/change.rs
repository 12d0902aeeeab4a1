//! Membership changes: computes the new membership for each kind of change, and writes it to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Error, Members, pause_before};
use rqlite_base::world::Event;
use rqlite_raft::types::{Membership, Node, NodeId, StoredMembership};

/// What has to be changed in the current membership.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    Nothing,
    /// Write this membership to the log, as one entry.
    Append(Membership),
    /// Replace what is recorded for this member. Raft does that in no entry that also changes the voters.
    UpdateNode(NodeId, Node),
}

impl Members {
    /// Changes the membership as `decide` says. If a concurrent change gets there first, calls `decide` again with the
    /// new membership. Succeeds only if the result is committed, also if there was nothing to change.
    pub(super) async fn change(
        &self,
        deadline: Instant,
        decide: impl Fn(&Membership) -> Result<Change, Error>,
    ) -> Result<(), Error> {
        loop {
            let current = self.core.raft.membership().await?;
            // A leader that is being removed must not change the membership any more.
            if current.membership().get_node(&NodeId::from(self.id())).is_none() {
                return Err(Error::NotLeader);
            }
            // If a recovery has left a joint configuration of several sets of voters, this iteration reduces it to the
            // final set. The next iteration makes the requested change.
            let settled = settled(current.membership());
            let is_settled = settled == Change::Nothing;
            let changing = async {
                Ok::<_, Error>(match if is_settled { decide(current.membership())? } else { settled } {
                    Change::Nothing => self.confirm(&current).await?,
                    Change::Append(next) => self.core.raft.change_members(&current, next).await?,
                    Change::UpdateNode(id, node) => self.core.raft.update_member(&current, id, node).await?,
                })
            };
            let is_changed = timeout_at(deadline, changing).await.map_err(|_| Error::Timeout)??;
            if is_changed && is_settled {
                return Ok(());
            }
            pause_before(deadline).await?;
        }
    }

    /// Confirms that `current` is the cluster's membership. Returns false if the caller has to retry, because the entry
    /// with that membership isn't committed yet and could still be lost.
    ///
    /// A request that changes nothing writes no entry, so no quorum confirms in passing that this node still leads. A
    /// newer leader may have added or removed the node in question.
    async fn confirm(&self, current: &StoredMembership) -> Result<bool, Error> {
        let is_committed = self.core.raft.state().cluster_committed() >= *current.log_id();
        if !is_committed {
            return if self.core.raft.is_leader() { Ok(false) } else { Err(Error::NotLeader) };
        }
        let confirmed = self.leadership.while_leader_is_known(Duration::ZERO, self.core.raft.confirm_quorum()).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            self.core.world.chaos.note(Event::ReplacedLeaderAsked);
        }
        confirmed.map_err(|_| Error::NotLeader)??;
        Ok(true)
    }
}

fn parts(membership: &Membership) -> (BTreeSet<NodeId>, BTreeMap<NodeId, Node>) {
    let nodes = membership.nodes().map(|(id, node)| (id.clone(), node.clone()));
    (membership.voter_ids().collect(), nodes.collect())
}

fn membership(voters: BTreeSet<NodeId>, nodes: BTreeMap<NodeId, Node>) -> Change {
    Change::Append(Membership::new(vec![voters], nodes).expect("each voter is a member, and there is at least one"))
}

/// Returns the change that ends a recovery. During a recovery, the joint configuration has one set of voters for each
/// node. Its last set is the final one.
fn settled(current: &Membership) -> Change {
    let (_, nodes) = parts(current);
    match current.get_joint_config().as_slice() {
        [_, .., voters] => membership(voters.clone(), nodes),
        _ => Change::Nothing,
    }
}

/// Whether both names are known and different.
pub(super) fn is_other(a: &str, b: &str) -> bool {
    !a.is_empty() && !b.is_empty() && a != b
}

/// Changes what the membership says about the member `id`, unless it was removed meanwhile.
pub(super) fn update(current: &Membership, id: &NodeId, node: &Node) -> Result<Change, Error> {
    if current.get_node(id).is_some() { add(current, id, node) } else { Ok(Change::Nothing) }
}

pub(super) fn add(current: &Membership, id: &NodeId, node: &Node) -> Result<Change, Error> {
    let Some(known) = current.get_node(id) else {
        let (voters, mut nodes) = parts(current);
        nodes.insert(id.clone(), node.clone());
        return Ok(membership(voters, nodes));
    };
    // The node has the member's id, but a different data directory. Its votes and acknowledgements would be mistaken
    // for those of the old directory, so the old member has to be removed first.
    if is_other(&known.instance, &node.instance) {
        return Err(Error::InUse { id: id.to_string(), address: known.raft_addr.clone() });
    }
    // A member keeps its role whatever its flags say, because it may have been promoted or demoted. The known instance
    // is kept if the request lacks one.
    let instance = if node.instance.is_empty() { &known.instance } else { &node.instance };
    let node = Node { wants_vote: known.wants_vote, instance: instance.clone(), ..node.clone() };
    Ok(if node == *known { Change::Nothing } else { Change::UpdateNode(id.clone(), node) })
}

/// Records whether the member `id` is to be a voter. Its vote follows in another entry.
pub(super) fn with_role(current: &Membership, id: &NodeId, wants_vote: bool) -> Result<Change, Error> {
    let known = current.get_node(id).ok_or(Error::NodeNotFound)?;
    if known.wants_vote == wants_vote {
        return Ok(Change::Nothing);
    }
    if !wants_vote && !has_other_voter(current, id) {
        return Err(Error::NoVoter);
    }
    Ok(Change::UpdateNode(id.clone(), Node { wants_vote, ..known.clone() }))
}

/// Whether a member other than `id` has a vote, and is to keep it.
pub(super) fn has_other_voter(current: &Membership, id: &NodeId) -> bool {
    current.voter_ids().any(|voter| voter != *id && current.get_node(&voter).is_some_and(|node| node.wants_vote))
}

pub(super) fn promoted(current: &Membership, id: &NodeId) -> Change {
    let (mut voters, nodes) = parts(current);
    if nodes.get(id).is_some_and(|node| node.wants_vote) && voters.insert(id.clone()) {
        membership(voters, nodes)
    } else {
        // The node was removed or demoted, or already votes.
        Change::Nothing
    }
}

/// Takes the vote from the member `id`, if it is to be a read replica.
pub(super) fn demoted(current: &Membership, id: &NodeId) -> Change {
    let (mut voters, nodes) = parts(current);
    let is_due = nodes.get(id).is_some_and(|node| !node.wants_vote) && has_other_voter(current, id);
    if is_due && voters.remove(id) { membership(voters, nodes) } else { Change::Nothing }
}

pub(super) fn remove(current: &Membership, id: &NodeId) -> Result<Change, Error> {
    let (mut voters, mut nodes) = parts(current);
    if nodes.remove(id).is_none() {
        return Ok(Change::Nothing);
    }
    voters.remove(id);
    if voters.is_empty() { Err(Error::NoVoter) } else { Ok(membership(voters, nodes)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::from(name)
    }

    fn node(address: &str) -> Node {
        Node { raft_addr: address.into(), wants_vote: true, ..Node::default() }
    }

    /// Returns a membership with these voters and non-voters.
    fn of(voters: &[&str], others: &[&str]) -> Membership {
        let nodes = voters.iter().chain(others).map(|name| (id(name), node(name)));
        Membership::new(vec![voters.iter().map(|name| id(name)).collect()], nodes.collect::<BTreeMap<_, _>>()).unwrap()
    }

    /// Returns `current` after the member `name` was told to be a read replica.
    fn as_replica(current: &Membership, name: &str) -> Membership {
        let (voters, mut nodes) = parts(current);
        nodes.get_mut(name).unwrap().wants_vote = false;
        Membership::new(vec![voters], nodes).unwrap()
    }

    #[test]
    fn a_role_is_recorded_before_the_vote_follows() {
        let current = of(&["a", "b"], &[]);
        let replica = Node { wants_vote: false, ..node("b") };
        assert_eq!(with_role(&current, &id("b"), true), Ok(Change::Nothing));
        assert_eq!(with_role(&current, &id("b"), false), Ok(Change::UpdateNode(id("b"), replica)));
        assert_eq!(with_role(&current, &id("z"), true), Err(Error::NodeNotFound));
        assert_eq!(demoted(&current, &id("b")), Change::Nothing);

        let half_done = as_replica(&current, "b");
        let done = as_replica(&of(&["a"], &["b"]), "b");
        assert_eq!(with_role(&half_done, &id("a"), false), Err(Error::NoVoter));
        assert_eq!(demoted(&half_done, &id("b")), Change::Append(done.clone()));
        assert_eq!(promoted(&done, &id("b")), Change::Nothing);
        assert_eq!(add(&done, &id("b"), &node("b")), Ok(Change::Nothing), "a join doesn't change the role");
        assert_eq!(with_role(&done, &id("b"), true), Ok(Change::UpdateNode(id("b"), node("b"))));
    }

    #[test]
    fn members_change_one_at_a_time() {
        let current = of(&["a", "b"], &["c"]);
        assert_eq!(add(&current, &id("d"), &node("d")), Ok(Change::Append(of(&["a", "b"], &["c", "d"]))));
        assert_eq!(add(&current, &id("b"), &node("b")), Ok(Change::Nothing));
        assert_eq!(add(&current, &id("c"), &node("c")), Ok(Change::Nothing));
        assert_eq!(add(&current, &id("b"), &node("x")), Ok(Change::UpdateNode(id("b"), node("x"))));
        let instance = |name: &str| Node { instance: name.into(), ..node("b") };
        assert_eq!(add(&current, &id("b"), &instance("1")), Ok(Change::UpdateNode(id("b"), instance("1"))));
        assert_eq!(update(&current, &id("b"), &instance("1")), Ok(Change::UpdateNode(id("b"), instance("1"))));
        assert_eq!(update(&current, &id("d"), &node("d")), Ok(Change::Nothing));
        let known =
            Membership::new(vec![BTreeSet::from([id("b")])], BTreeMap::from([(id("b"), instance("1"))])).unwrap();
        assert_eq!(add(&known, &id("b"), &node("b")), Ok(Change::Nothing));
        assert_eq!(add(&known, &id("b"), &instance("2")), Err(Error::InUse { id: "b".into(), address: "b".into() }));
        assert_eq!(promoted(&current, &id("c")), Change::Append(of(&["a", "b", "c"], &[])));
        assert_eq!(promoted(&current, &id("b")), Change::Nothing);
        assert_eq!(promoted(&current, &id("z")), Change::Nothing);
        assert_eq!(remove(&current, &id("a")), Ok(Change::Append(of(&["b"], &["c"]))));
        assert_eq!(remove(&current, &id("c")), Ok(Change::Append(of(&["a", "b"], &[]))));
        assert_eq!(remove(&current, &id("z")), Ok(Change::Nothing));
        assert_eq!(remove(&of(&["a"], &["c"]), &id("a")), Err(Error::NoVoter));
        let recovering = of(&["a", "b"], &["c"]);
        let nodes: BTreeMap<_, _> = recovering.nodes().map(|(id, node)| (id.clone(), node.clone())).collect();
        let configs = [&["a"][..], &["b"], &["c"], &["a", "b"]];
        let configs = configs.iter().map(|names| names.iter().map(|name| id(name)).collect()).collect();
        assert_eq!(settled(&Membership::new(configs, nodes).unwrap()), Change::Append(recovering.clone()));
        assert_eq!(settled(&recovering), Change::Nothing);
        assert_eq!(Error::NoVoter.to_string(), "need at least one voter in configuration: {[]}");
    }
}
