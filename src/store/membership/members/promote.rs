//! A task on the leader that completes joins, changes of roles and recoveries, and keeps the addresses of the members up
//! to date.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::change::{Change, demoted, has_other_voter, is_other, promoted, update};
use super::{Error, Member, Members, POLL_INTERVAL};
use crate::Store;
use rqlite_raft::reports::Report;
use rqlite_raft::types::{Node, NodeId};

/// A joining node gets its vote once it is at most this many entries behind. It receives the rest as a voter.
const LAG_MAX: u64 = 64;

/// A member whose address has changed normally rejoins by itself. If it hasn't after this time, the leader records the
/// new address.
const UPDATE_AFTER: Duration = Duration::from_secs(2);

/// While nothing is to be changed, the leader looks for new addresses of other members after this pause.
const IDLE_PAUSE: Duration = Duration::from_millis(200);

/// Timeout of each change that [`promote`] makes: of a vote or an address, or a step that ends a recovery.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Gives joined and promoted nodes their vote once they have caught up, and takes it from demoted ones. Keeps the
/// addresses of the members up to date, because nodes use them to find each other after a restart. Also ends a recovery
/// that this node leads, after which a majority is enough for a quorum again. Never returns.
pub fn promote(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let members = store.members();
        let mut changes = members.core.raft.watch_role();
        let mut outdated: Option<((NodeId, Node), Instant)> = None;
        loop {
            sleep(POLL_INTERVAL).await;
            if !store.is_leader() {
                outdated = None;
                store.wait_for_leadership().await;
                continue;
            }
            if members.need_no_change() {
                outdated = None;
                let pause = if changes.leads_alone() { Duration::MAX } else { IDLE_PAUSE };
                let _ = timeout(pause, changes.next()).await;
                continue;
            }
            if let Some(Err(error)) = members.settle().await {
                tracing::debug!(%error, "the recovery is not over yet");
            }
            let found = members.next_outdated();
            if found != outdated.as_ref().map(|(found, _)| found.clone()) {
                outdated = found.map(|found| (found, Instant::now()));
            } else if let Some(((id, node), _)) = outdated.take_if(|(_, since)| since.elapsed() >= UPDATE_AFTER) {
                let updated =
                    members.change(Instant::now() + CHANGE_TIMEOUT, |membership| update(membership, &id, &node)).await;
                match updated {
                    Ok(()) => tracing::info!("node {id} is now at {}", node.raft_addr),
                    Err(error) => {
                        tracing::debug!(%id, %error, "could not note the address or data directory of a member yet")
                    }
                }
            }
            if let Some(id) = members.next_replica()
                && let Err(error) = members.complete_demotion(&id).await
            {
                tracing::debug!(%id, %error, "a demoted node could not lose its vote yet");
            }
            // Promote no node until the backup is restored. A node that has joined knows nothing of `-auto-restore`: if
            // it became the leader, it would accept writes instead of restoring the backup.
            let booted = store.parts.core.observed.get().applied.discarded_by_boot.map_or(0, |id| id.index);
            let Some(id) = members.next_voter(booted).filter(|_| !store.consistency().awaits_backup()) else {
                continue;
            };
            let promoted =
                members.change(Instant::now() + CHANGE_TIMEOUT, |membership| Ok(promoted(membership, &id))).await;
            match promoted {
                Ok(()) => tracing::info!("node {id} has caught up and is now a voter"),
                Err(error) => tracing::debug!(%id, %error, "a node that has joined could not get its vote yet"),
            }
        }
    })
}

impl Members {
    /// Whether there is no recovery to end, no vote to give or take, and no outdated record.
    fn need_no_change(&self) -> bool {
        let awaits_vote = |member: &Member| member.node.wants_vote && !member.is_voter;
        !self.is_recovering()
            && !self.list().iter().any(awaits_vote)
            && self.next_replica().is_none()
            && self.next_outdated().is_none()
    }

    /// Returns a voter that is to become a read replica. During a recovery there is none: read replicas vote until its
    /// end.
    fn next_replica(&self) -> Option<NodeId> {
        if self.is_recovering() {
            return None;
        }
        let state = self.core.raft.state();
        let membership = state.membership();
        let is_demoted = |id: &&NodeId| membership.get_node(id).is_some_and(|node| !node.wants_vote);
        let next = state.voters().filter(is_demoted).find(|id| has_other_voter(membership, id));
        next.cloned()
    }

    /// Takes the vote from `id`. If that is this leader, it hands over instead, because Raft would let it lead on
    /// without a vote.
    async fn complete_demotion(self: &Arc<Self>, id: &NodeId) -> Result<(), Error> {
        if id.as_str() == self.id() {
            return self.step_down(None, CHANGE_TIMEOUT).await;
        }
        self.change(Instant::now() + CHANGE_TIMEOUT, |membership| Ok(demoted(membership, id))).await?;
        tracing::info!("node {id} was demoted and is now a read replica");
        Ok(())
    }

    /// Ends a recovery if this node leads one. In a recovery, members without a vote also take part in the first
    /// election, because they may have the most complete log. If such a member was elected, it hands over leadership.
    async fn settle(self: &Arc<Self>) -> Option<Result<(), Error>> {
        if !self.leadership.is_leader() {
            return None;
        }
        let last = {
            let state = self.core.raft.state();
            let configs = state.membership().get_joint_config();
            (configs.len() > 1).then(|| configs.last().cloned())?
        };
        let is_to_vote = last.is_some_and(|voters| voters.contains(&NodeId::from(self.id())));
        if !is_to_vote {
            return Some(self.step_down(None, CHANGE_TIMEOUT).await);
        }
        let ended = self.change(Instant::now() + CHANGE_TIMEOUT, |_| Ok(Change::Nothing)).await;
        if ended.is_ok() {
            tracing::info!(
                "the recovery is complete: from now on a majority of the voters can elect a leader and commit writes"
            );
        }
        Some(ended)
    }

    /// Returns a member whose record in the membership is outdated, with the data that the member itself reports.
    /// Either its address has changed, or its `instance` (the name of its data directory) is missing, as after a
    /// takeover, a recovery, or in the data of release 0.1.0.
    ///
    /// A missing instance is filled in only if the member has acknowledged entries of this leader, which proves that
    /// the directory is the member's own.
    fn next_outdated(&self) -> Option<(NodeId, Node)> {
        if !self.leadership.is_leader() {
            return None;
        }
        self.list().into_iter().find_map(|Member { id, node: known, .. }| {
            let id = NodeId::from(id.as_str());
            let (raft_addr, http_addr, instance) = if id.as_str() == self.core.options.node_id {
                let Node { raft_addr, http_addr, instance, .. } = self.core.options.node.clone();
                (raft_addr, http_addr, instance)
            } else {
                let hello = self.hello(id.as_str())?;
                (hello.raft_addr, hello.http_addr, hello.instance)
            };
            let is_certain = !known.instance.is_empty()
                || self.core.raft.network.acknowledgements.has(&id)
                || id.as_str() == self.core.options.node_id;
            if !is_certain || raft_addr.is_empty() || is_other(&known.instance, &instance) {
                return None;
            }
            let node = Node { raft_addr, http_addr, instance, wants_vote: known.wants_vote };
            (node != known).then_some((id, node))
        })
    }

    /// Returns a member that is to get its vote and has caught up.
    ///
    /// `booted` is the index of a recovery or a boot, or 0. Its file isn't in the log, and most voters must have it.
    fn next_voter(&self, booted: u64) -> Option<NodeId> {
        if !self.leadership.is_leader() {
            return None;
        }
        let state = self.core.raft.state();
        let last = self.core.raft.log.last().map_or(0, |id| id.index);
        let has_file = |report: Report| !report.is_waiting && report.applied >= booted;
        let mut waiting = state
            .followers()
            .filter(|other| other.node.wants_vote && !other.is_voter)
            .filter(|other| booted == 0 || self.core.raft.network.reports.of(other.id.as_str()).is_some_and(has_file));
        let next = waiting.find(|other| other.matched.is_some_and(|matched| matched + LAG_MAX >= last));
        next.map(|next| next.id.clone())
    }
}
