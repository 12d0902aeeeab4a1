//! A read-only view of Raft's state on this node.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use openraft::{Instant, ServerState};
use tokio::sync::watch::Ref;

use super::own_name::OwnName;
use super::types::{LogId, Membership, Node, NodeId, TypeConfig};

/// A moment on Raft's clock.
pub type RaftInstant = openraft::type_config::alias::InstantOf<TypeConfig>;

/// Role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    /// The node follows, with or without a vote.
    Follower,
    Candidate,
    Shutdown,
}

impl Role {
    /// Returns the role as rqlite's /status names it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "Leader",
            Self::Follower => "Follower",
            Self::Candidate => "Candidate",
            Self::Shutdown => "Shutdown",
        }
    }
}

/// Raft's current state. It is borrowed instead of copied, because each request reads it. Raft can't publish a new
/// state until this value is dropped. Never borrow a second `RaftState` while holding one: the second borrow could wait
/// for Raft, which waits for the first, and that is a deadlock.
pub struct RaftState<'a>(pub(super) Ref<'a, RaftMetrics<TypeConfig>>, pub(super) &'a OwnName);

/// Another member, as its leader sees it.
pub struct Follower<'a> {
    pub id: &'a NodeId,
    pub node: &'a Node,
    pub is_voter: bool,
    /// How long ago the leader sent the last message that the node has answered.
    pub answered: Option<Duration>,
    /// When the leader sent that message.
    pub asked_at: Option<RaftInstant>,
    /// Index of the last entry that the node has in common with the leader.
    pub matched: Option<u64>,
}

impl RaftState<'_> {
    /// Returns the role of this node. A leader keeps its role even without a quorum.
    pub fn role(&self) -> Role {
        match self.0.state {
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower | ServerState::Learner => Role::Follower,
            ServerState::Shutdown => Role::Shutdown,
        }
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.0.current_term
    }

    /// Returns the last leader that this node has heard of. It may be gone.
    pub fn leader(&self) -> Option<&NodeId> {
        self.0.current_leader.as_ref()
    }

    /// Returns how long ago a quorum last confirmed this leader, counted from when the leader sent the messages.
    /// Returns `None` on other nodes, and until a quorum has answered.
    pub fn quorum_answered(&self) -> Option<Duration> {
        self.0.last_quorum_acked.map(|acked| acked.elapsed())
    }

    /// Returns the membership from the last membership entry in the log, whether or not that entry is committed.
    pub fn membership(&self) -> &Membership {
        self.0.membership_config.membership()
    }

    /// Whether the entry of [`Self::membership`] is known to be committed.
    pub fn is_membership_committed(&self) -> bool {
        self.0.cluster_committed >= *self.0.membership_config.log_id()
    }

    /// Returns the voters. During a recovery there are several sets of voters, so a voter can appear more than once.
    pub fn voters(&self) -> impl Iterator<Item = &NodeId> {
        self.membership().get_joint_config().iter().flatten()
    }

    /// Whether the node `id` is a voter. This node's own id means this node, and no predecessor with that id.
    pub fn is_voter(&self, id: &str) -> bool {
        if id == self.1.id.as_str() {
            return self.1.votes_in(self.membership());
        }
        self.voters().any(|voter| voter.as_str() == id)
    }

    /// Returns the other members, sorted by id, if this node leads.
    pub fn followers(&self) -> impl Iterator<Item = Follower<'_>> {
        let others = self.0.heartbeat.iter().flatten().filter(|(id, _)| **id != self.0.id);
        others.filter_map(|(id, answered)| {
            Some(Follower {
                id,
                node: self.membership().get_node(id)?,
                is_voter: self.is_voter(id.as_str()),
                answered: answered.map(|answered| answered.elapsed()),
                asked_at: answered.map(|answered| answered.into_inner()),
                matched: self.0.replication.as_ref().and_then(|all| all.get(id)?.as_ref()).map(|id| id.index),
            })
        })
    }

    /// Returns the last entry in this node's log that is known to be committed.
    pub fn local_committed(&self) -> Option<LogId> {
        self.0.local_committed
    }

    /// Returns the last entry that this node knows to be committed. It may not have the entry yet.
    pub fn cluster_committed(&self) -> Option<LogId> {
        self.0.cluster_committed
    }

    /// Returns the last entry that is applied here.
    pub fn applied(&self) -> Option<LogId> {
        self.0.last_applied
    }

    /// Returns the last entry that was purged from the log.
    pub fn purged(&self) -> Option<LogId> {
        self.0.purged
    }

    /// Returns the last entry in the last checkpoint that Raft knows of.
    pub fn checkpoint(&self) -> Option<LogId> {
        self.0.snapshot
    }
}
