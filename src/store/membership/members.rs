//! The members of the cluster. Each change is one log entry that adds or removes at most one voter, so a leader that
//! fails leaves no change half done.
//!
//! ```text
//! join       a node asks to join         ─┐
//! suffrage   a member changes its role   ─┤
//! promote    a joined node has caught up ─┼─► change ─► one log entry
//!            a member has moved          ─┤
//! removal    a node is removed           ─┘
//! hand_over  transfers leadership to one of the candidates
//! ```

pub mod hand_over;
pub mod join;
pub mod promote;

mod candidates;
mod change;
mod removal;
mod suffrage;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use rqlite_base::world::spawn;
use rqlite_peer::{Hello, Identity, Peers};
use rqlite_raft::consensus;
use rqlite_raft::latency::Latency;
use rqlite_raft::log::DiskSpeed;
use rqlite_raft::state::Follower;
use rqlite_raft::types::{Node, NodeId};

/// Interval at which this module's polling loops check their conditions.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why the membership wasn't changed, or leadership wasn't transferred. Where rqlite has the same error, the message is
/// rqlite's to the byte.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("not leader")]
    NotLeader,
    #[error("found duplicate address in configuration: {0}")]
    DuplicateAddress(String),
    /// A voter would replace a read replica, or the reverse.
    #[error(
        "join would replace node of different suffrage: node {0} is a member of the other kind; remove it first, or change \
         -raft-non-voter"
    )]
    OtherSuffrage(String),
    #[error("node {0} doesn't answer, so it can't be promoted; start it, and try again")]
    Silent(String),
    #[error("node {0} has no vote yet; it gets one when it has caught up")]
    CatchingUp(String),
    #[error("need at least one voter in configuration: {{[]}}")]
    NoVoter,
    #[error("node {0} has the database, which the other voters are still waiting for: remove it once they are ready")]
    OnlyCopy(String),
    #[error("node not found in cluster")]
    NodeNotFound,
    /// There is no other node that could lead.
    #[error("cannot find peer")]
    NoPeer,
    #[error("cannot step down to the current Leader")]
    AlreadyLeader,
    #[error("cannot step down to a non-voter")]
    NotVoter,
    /// The node has a different SQLite fingerprint, so it could compute different results from the same log
    /// (`docs/design/hazards.md#h16`).
    #[error("the node's SQLite is not the cluster's ({theirs}, not {ours}): use the same version of rqlited")]
    OtherFingerprint { ours: String, theirs: String },
    #[error("this cluster needs version {0} of rqlited or later")]
    TooOld(&'static str),
    /// Another running process uses the node id, at this address.
    #[error("node id {id} is in use at {address}")]
    InUse { id: String, address: String },
    #[error("timeout")]
    Timeout,
    #[error("{0}")]
    Stopped(String),
    #[error("{0}")]
    Raft(String),
}

impl From<consensus::Error> for Error {
    fn from(error: consensus::Error) -> Self {
        match error {
            consensus::Error::NotLeader | consensus::Error::Discarded => Self::NotLeader,
            consensus::Error::Stopped(_) => Self::Stopped(error.to_string()),
            error => Self::Raft(error.to_string()),
        }
    }
}

/// A member and its configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: String,
    pub node: Node,
    pub is_voter: bool,
    /// Whether this member leads, as far as this node knows.
    pub is_leader: bool,
}

/// How far another member is behind this leader.
pub struct Lag {
    pub id: String,
    /// Number of log entries that it lacks.
    pub entries: u64,
    /// Time since it last answered. `None`: it hasn't yet.
    pub silent: Option<Duration>,
}

/// Lists and changes the members of the cluster.
pub struct Members {
    pub(crate) core: Arc<Core>,
    pub(crate) client: rqlite_peer::Client,
    pub(crate) leadership: Arc<Leadership>,
    /// Held while a node joins, and during a boot until the discarded log is purged: a new member must never be sent
    /// that log (`docs/design/hazards.md#h12`).
    pub(crate) join_lock: tokio::sync::Mutex<()>,
    /// On a leader, the commit index of one heartbeat timeout ago. A node that keeps up has applied that entry.
    pub(crate) due_index: AtomicU64,
    /// The members that have asked to join again since the last [search for dead ones](super::reap).
    pub(crate) rejoined: Mutex<BTreeSet<NodeId>>,
}

impl Members {
    /// Returns the members, sorted by id.
    pub fn list(&self) -> Vec<Member> {
        let state = self.core.raft.state();
        let leader = self.leadership.leader_id(&state);
        let member = |(id, node): (&NodeId, &Node)| Member {
            id: id.to_string(),
            node: node.clone(),
            is_voter: state.is_voter(id.as_str()),
            is_leader: leader == Some(id),
        };
        state.membership().nodes().map(member).collect()
    }

    /// Whether the last change of the members is committed, so that no later leader can undo it.
    pub fn is_committed(&self) -> bool {
        self.core.raft.state().is_membership_committed()
    }

    /// Returns how far each other member is behind. Empty unless this node leads.
    pub fn lags(&self) -> Vec<Lag> {
        let state = self.core.raft.state();
        let last = self.core.raft.log.last().map_or(0, |last| last.index);
        let lag = |follower: Follower<'_>| Lag {
            id: follower.id.to_string(),
            entries: last.saturating_sub(follower.matched.unwrap_or(0)),
            silent: follower.answered,
        };
        state.followers().map(lag).collect()
    }

    /// Returns the leader. Returns `None` if this node leads without a quorum, or if it hasn't heard from its leader
    /// for a while.
    pub fn leader(&self) -> Option<Member> {
        let mut leader = self.list().into_iter().find(|member| member.is_leader)?;
        if leader.id == self.core.options.node_id {
            // The address may have changed since this node joined.
            leader.node.raft_addr.clone_from(&self.core.options.node.raft_addr);
        } else if let Some(hello) = self.client.peers().get(&leader.id)
            && !hello.raft_addr.is_empty()
        {
            leader.node.raft_addr = hello.raft_addr;
        }
        Some(leader)
    }

    /// Waits until the leader is a different node than the one at `address`, and returns the new leader's address.
    pub async fn wait_for_other_leader(&self, address: &str) -> String {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Some(other) = self.leader().map(|leader| leader.node.raft_addr).filter(|leader| leader != address) {
                return other;
            }
        }
    }

    /// Returns the last round trips of this node's heartbeats or pre-votes to the node `id`.
    pub fn round_trips(&self, id: &str) -> Latency {
        self.core.raft.network.round_trips.of(id)
    }

    /// Returns how fast this node's disk stores log entries.
    pub fn disk_speed(&self) -> DiskSpeed {
        self.core.raft.log.disk_speed()
    }

    /// Returns the id of this node.
    pub fn id(&self) -> &str {
        &self.core.options.node_id
    }

    /// Records whether the leader has said that this node isn't a member. A node that was offline when it was removed
    /// never receives the entry that removed it, so its own log can't tell.
    pub fn set_removed(&self, is_removed: bool) {
        self.leadership.is_removed.store(is_removed, Ordering::Relaxed);
    }

    /// See [`Members::set_removed`].
    pub fn is_removed(&self) -> bool {
        self.leadership.is_removed.load(Ordering::Relaxed)
    }

    /// Whether a recovery from `raft/peers.json` is still in progress. Until it ends, a quorum needs all members.
    pub fn is_recovering(&self) -> bool {
        self.core.raft.state().membership().get_joint_config().len() > 1
    }

    /// Whether this node is or was part of a cluster.
    pub async fn has_peers(&self) -> Result<bool, Error> {
        Ok(self.core.raft.membership().await?.membership().nodes().next().is_some())
    }

    /// Whether this node is the only member of its cluster.
    pub async fn is_alone(&self) -> Result<bool, Error> {
        let members = self.core.raft.membership().await?;
        Ok(members.membership().nodes().count() == 1 && self.core.raft.name.find_in(members.membership()).is_some())
    }

    /// Returns the address at which the other nodes call this one.
    pub fn raft_addr(&self) -> &str {
        &self.core.options.node.raft_addr
    }

    /// Returns this node's id, and its data as a member.
    pub fn node(&self) -> (String, Node) {
        (self.core.options.node_id.clone(), self.core.options.node.clone())
    }

    fn has_vote(&self, id: &NodeId) -> bool {
        self.list().iter().any(|member| member.is_voter && member.id == id.as_str())
    }

    /// Returns the URL of a member's API, as the member last announced it. If it has announced nothing yet, uses the
    /// address with which it joined, and this node's own scheme.
    pub fn api_url(&self, member: &Member) -> String {
        let announced = self.client.peers().get(&member.id).map(|hello| (hello.https, hello.http_addr));
        let (https, address) = announced.unwrap_or_else(|| (self.core.options.https, member.node.http_addr.clone()));
        format!("{}://{address}", if https { "https" } else { "http" })
    }

    /// Returns how this node introduces itself to others.
    pub fn identity(&self) -> &Identity {
        self.client.identity()
    }

    /// Returns the greeting with which the node `id` introduces itself. `id` may be this node. `None` if this node has
    /// never heard from it.
    pub(crate) fn introduction(&self, id: &str) -> Option<Hello> {
        if id == self.core.options.node_id { Some(self.identity().hello()) } else { self.client.peers().get(id) }
    }

    /// Returns the client for calls to other nodes.
    pub fn client(&self) -> &rqlite_peer::Client {
        &self.client
    }

    /// Returns what the other nodes last said about themselves.
    pub fn peers(&self) -> &Peers {
        self.client.peers()
    }

    /// Resolves `address` to socket addresses.
    pub async fn resolve(&self, address: &str) -> std::io::Result<Vec<std::net::SocketAddr>> {
        self.core.world.net.resolve(address).await
    }

    /// Returns the maximum number of entries that are sent to a follower at once.
    pub fn append_entries_max(&self) -> u64 {
        self.core.raft.append_entries_max()
    }

    /// Returns the members other than this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = Member> {
        self.list().into_iter().filter(|member| member.id != self.core.options.node_id)
    }

    /// Returns the last greeting of the node `id`. `None` if this node has never heard from it.
    pub(crate) fn hello(&self, id: &str) -> Option<Hello> {
        self.client.peers().get(id)
    }
}

/// Pauses before a condition is checked again. Fails if `deadline` has passed.
async fn pause_before(deadline: Instant) -> Result<(), Error> {
    if Instant::now() >= deadline {
        return Err(Error::Timeout);
    }
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Completes `work` even if the caller stops waiting, because a membership change must not be left half done.
async fn run_to_completion<T>(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Result<T, Error>
where
    T: Send + 'static,
{
    spawn(work).await.map_err(|_| Error::Stopped("the node is stopping".into()))?
}
