//! Forms clusters, and lets nodes join.
//!
//! A node that joins as a voter first becomes a member without a vote. It gets its vote once it has caught up, so the
//! cluster never waits for a node that is still receiving its snapshot. The membership records that the node wants a
//! vote, so that a new leader can complete the promotion ([`super::promote`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::change::{add, is_other};
use super::{Error, Member, Members, POLL_INTERVAL, pause_before, run_to_completion};
use crate::ids::ProcessId;
use rqlite_base::format_version;
use rqlite_base::world::Event;
use rqlite_raft::types::{Membership, Node, NodeId};

/// A node that asks to join.
#[derive(Clone, Debug)]
pub struct Joiner {
    pub id: String,
    pub raft_addr: String,
    pub http_addr: String,
    pub voter: bool,
    /// Whether the join returns before the node has its vote. Getting the vote may take as long as a restore.
    pub votes_later: bool,
    /// Fingerprint of the node's SQLite and options; see [`rqlite_db::fingerprint::fingerprint`].
    pub fingerprint: String,
    /// Whether the node has no data of a cluster: it is new, or has lost its data.
    pub is_empty: bool,
    /// Random names of the node's data directory (`instance`) and of its process (`run`).
    pub instance: String,
    pub run: ProcessId,
}

/// Outcome of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The node was already a member, with the same address and data.
    Already,
    /// The node was a member at another address, or it has lost the data that it had.
    Again,
    New,
}

impl Members {
    /// Forms a cluster of `members`, which all get a vote. Several of them may do this at once with the same members:
    /// they all form the same cluster. Does nothing if this node has already been part of a cluster.
    pub async fn bootstrap(&self, members: BTreeMap<String, Node>) -> Result<(), Error> {
        let is_alone = members.len() == 1;
        let members = members.into_iter().map(|(id, node)| (NodeId::from(id.as_str()), node));
        let is_new = self.core.raft.initialize(members.collect()).await?;
        if is_new && is_alone {
            // No other node could be elected, so there is no reason to wait.
            self.core.raft.elect().await?;
        }
        Ok(())
    }

    /// Makes `joiner` a member. If it joins as a voter, also waits until it has its vote, unless `votes_later` is set.
    ///
    /// Source: `docs/reference/server.md`, on the node that receives a join request.
    pub async fn join(self: &Arc<Self>, joiner: &Joiner, timeout: Duration) -> Result<Joined, Error> {
        let members = self.clone();
        let joiner = joiner.clone();
        let joined = run_to_completion(async move { members.add_member(&joiner, timeout).await }).await;
        if matches!(joined, Err(Error::OtherSuffrage(_) | Error::DuplicateAddress(_))) {
            self.core.metrics.store.num_rejected_joins.increment();
        }
        joined
    }

    async fn add_member(&self, joiner: &Joiner, timeout: Duration) -> Result<Joined, Error> {
        let deadline = Instant::now() + timeout;
        let id = NodeId::from(joiner.id.as_str());
        let members = self.list();
        // Only new members must have the cluster's fingerprint. An existing member may have been restarted with another
        // version, which `SqliteUpgrade` handles.
        let is_member = |member: &Member| member.id == joiner.id && !is_other(&member.node.instance, &joiner.instance);
        let ours = self.core.observed.get().required_fingerprint.clone();
        if joiner.fingerprint != ours && !members.iter().any(is_member) {
            return Err(Error::OtherFingerprint { ours, theirs: joiner.fingerprint.clone() });
        }
        self.check_format_version(joiner)?;
        let known = members.iter().find(|member| member.id == joiner.id);
        let at_address = |member: &&Member| member.id != joiner.id && member.node.raft_addr == joiner.raft_addr;
        if let Some(other) = members.iter().find(at_address) {
            if known.is_some() || !self.has_taken_address(joiner, other).await {
                return Err(Error::DuplicateAddress(joiner.raft_addr.clone()));
            }
            let other = NodeId::from(other.id.as_str());
            self.remove_member(&other, timeout, |membership| check_suffrage(membership, &other, joiner)).await?;
            tracing::info!("node {id} replaces node {other}, which had the address {}", joiner.raft_addr);
            self.core.metrics.store.num_removed_before_joins.increment();
        }
        if let Some(Member { node, .. }) = known
            && (node.raft_addr != joiner.raft_addr || node.instance != joiner.instance)
            && self.client.is_in_use(&joiner.id, &joiner.run, &node.raft_addr).await
        {
            return Err(Error::InUse { id: joiner.id.clone(), address: node.raft_addr.clone() });
        }
        if known.is_some_and(|known| joiner.is_empty || is_other(&known.node.instance, &joiner.instance)) {
            check_suffrage(self.core.raft.membership().await?.membership(), &id, joiner)?;
        }
        self.rejoined.lock().extend(known.map(|_| id.clone()));
        let joined = match known {
            // Raft assumes that a node still has the entries that it has acknowledged. A node that has lost them must
            // not vote as the old member, so it is removed and joins as a new member.
            Some(Member { node, .. })
                if is_other(&node.instance, &joiner.instance)
                    || joiner.is_empty && self.core.raft.network.acknowledgements.has(&id) =>
            {
                tracing::info!("node {id} joins again without its old data; removing the old member first");
                self.remove_member(&id, timeout, |membership| check_suffrage(membership, &id, joiner)).await?;
                Joined::Again
            }
            Some(known) if known.node.raft_addr != joiner.raft_addr => Joined::Again,
            Some(_) => Joined::Already,
            None => Joined::New,
        };
        let node = Node {
            raft_addr: joiner.raft_addr.clone(),
            http_addr: joiner.http_addr.clone(),
            wants_vote: joiner.voter,
            instance: joiner.instance.clone(),
        };
        let joining = timeout_at(deadline, self.join_lock.lock()).await.map_err(|_| Error::Timeout)?;
        self.check_format_version(joiner)?;
        self.wait_for_purge(deadline).await?;
        self.change(deadline, |membership| add(membership, &id, &node)).await?;
        drop(joining);
        if known.is_some_and(|known| known.node.raft_addr != joiner.raft_addr) {
            self.core.world.chaos.note(Event::RejoinedWithNewAddress);
        }
        // A read replica stays one, even if it asks for a vote this time.
        let is_done = |member: &Member| member.id == joiner.id && (member.is_voter || !member.node.wants_vote);
        while joiner.voter && !joiner.votes_later && joined != Joined::Already && !self.list().iter().any(is_done) {
            if Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            // `Leadership::is_leader` would be wrong here. If the joining node is the second voter, this leader has no
            // quorum until the new voter answers.
            if !self.core.raft.is_leader() {
                return Err(Error::NotLeader);
            }
            sleep(POLL_INTERVAL).await;
        }
        let counters = &self.core.metrics.store;
        match joined {
            Joined::Already => counters.num_ignored_joins.increment(),
            Joined::Again | Joined::New => counters.num_joins.increment(),
        }
        if joined == Joined::Again {
            counters.num_removed_before_joins.increment();
        }
        Ok(joined)
    }

    /// Whether `joiner` is a new node that really runs at the address of the member `other`. A member that has only
    /// moved to another address isn't replaced.
    async fn has_taken_address(&self, joiner: &Joiner, other: &Member) -> bool {
        let has_moved = self.introduction(&other.id).is_some_and(|hello| {
            hello.raft_addr != other.node.raft_addr && !is_other(&hello.instance, &other.node.instance)
        });
        joiner.is_empty
            && !has_moved
            && self.client.probe(&joiner.raft_addr).await.is_some_and(|hello| hello.node_id == joiner.id)
    }

    /// The cluster's format version may have risen since the node connected, and can rise until the join holds its lock.
    fn check_format_version(&self, joiner: &Joiner) -> Result<(), Error> {
        let known =
            self.hello(&joiner.id).map_or(format_version::FIRST, |hello| format_version::named(hello.format_version));
        // Unlike the applied state, the hello also has a version that this node has seen only in a skipped entry.
        let required = self.identity().hello().cluster_level;
        if known < required { Err(Error::TooOld(format_version::release(required))) } else { Ok(()) }
    }

    /// Waits until the log that a boot discarded is purged, because a new member must never be sent it
    /// (`docs/design/hazards.md#h12`).
    async fn wait_for_purge(&self, deadline: Instant) -> Result<(), Error> {
        let void = self.core.raft.machine.call(|machine| machine.applied().discarded_by_boot).await;
        while let Some(void) = void.filter(|void| self.core.raft.state().purged() < Some(*void)) {
            // After a recovery, the first join begins that purge.
            let _ = self.core.raft.purge_before_boot(void.index, deadline - Instant::now()).await;
            pause_before(deadline).await?;
        }
        Ok(())
    }
}

/// Lets `joiner` take the place of the member `id` only if both are voters, or both read replicas. Otherwise a user who
/// may only add read replicas could take a voter out of the cluster.
fn check_suffrage(membership: &Membership, id: &NodeId, joiner: &Joiner) -> Result<(), Error> {
    match membership.get_node(id) {
        Some(node) if node.wants_vote != joiner.voter => Err(Error::OtherSuffrage(id.to_string())),
        _ => Ok(()),
    }
}
