//! Decides who leads: hands leadership over, and lets a node without other voters elect itself.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Error, Members, pause_before, run_to_completion};
use rqlite_raft::state::Follower;
use rqlite_raft::types::{Membership, NodeId};

impl Members {
    /// Hands leadership to the node `to`, or to the voter that has most of the log. Returns once another node leads.
    pub async fn step_down(self: &Arc<Self>, to: Option<&str>, timeout: Duration) -> Result<(), Error> {
        let members = self.list();
        let member = match to {
            Some(to) => Some(members.iter().find(|member| member.id == to).ok_or(Error::NodeNotFound)?),
            None => None,
        };
        if !self.leadership.is_leader() {
            return Err(Error::NotLeader);
        }
        let ours = &self.options.node_id;
        if to == Some(ours) {
            return Err(Error::AlreadyLeader);
        }
        let to = match member {
            // A node without a vote can't be elected.
            Some(member) if !member.is_voter => return Err(Error::NotVoter),
            Some(member) => NodeId::from(member.id.as_str()),
            None => self.closest_voter().ok_or(Error::NoPeer)?,
        };
        let this = self.clone();
        // The leader accepts no writes from now on until it is clear who leads. So this runs to its end, even if the
        // client disconnects.
        run_to_completion(async move { this.hand_over(to, timeout).await }).await
    }

    async fn hand_over(&self, to: NodeId, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        let _suspended = self.leadership.lease.suspend();
        self.leadership.lease.end(self.raft.transfer_leadership(to).await?);
        self.world.chaos.reached("leases: given up");
        // If nobody has taken over within these two timeouts, nobody will.
        let timing = &self.options.timing;
        let give_up_at = Instant::now() + timing.heartbeat_timeout + timing.election_timeout;
        while self.raft.is_leader() {
            pause_before(give_up_at).await?;
        }
        while self.leader().is_none() {
            pause_before(deadline).await?;
        }
        Ok(())
    }

    /// Returns the voter, other than this node, that has most of the log. One that can't apply the log, or doubts its data, comes last.
    fn closest_voter(&self) -> Option<NodeId> {
        let state = self.raft.state();
        let others = state.followers().filter(|other| other.is_voter && other.node.wants_vote);
        let is_able = |id: &NodeId| self.raft.network.reports.of(id.as_str()).is_none_or(|report| report.is_fit());
        others.max_by_key(|other| (is_able(other.id), other.matched)).map(|other| other.id.clone())
    }

    /// Returns a voter that could take over from this leader at once, and doesn't doubt its data.
    pub(crate) fn fit_voter(&self) -> Option<NodeId> {
        let state = self.raft.state();
        let is_fit = |other: &Follower<'_>| {
            let answers = other.answered.is_some_and(|ago| ago < self.options.timing.heartbeat_timeout);
            answers && self.raft.network.reports.of(other.id.as_str()).is_some_and(|report| report.is_fit())
        };
        let others = state.followers().filter(|other| other.is_voter && other.node.wants_vote).filter(is_fit);
        others.max_by_key(|other| other.matched).map(|other| other.id.clone())
    }

    /// Starts an election at once if this node is the only voter, because it needs nobody else's vote.
    pub async fn campaign_if_alone(&self) -> Result<(), Error> {
        if votes_alone(self.raft.membership().await?.membership(), self.id()) {
            self.raft.elect().await?;
        }
        Ok(())
    }
}

/// Whether the node `id` is the only voter.
pub(crate) fn votes_alone(membership: &Membership, id: &str) -> bool {
    membership.voter_ids().eq([id.into()])
}
