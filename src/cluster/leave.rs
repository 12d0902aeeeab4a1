//! Hands over leadership and leaves the cluster before a node stops.
//!
//! Source: `docs/reference/server.md`.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::bootstrap::DESCRIBE_TIMEOUT;
use super::client::{self, Client};
use super::wait;
use rqlite_base::phrases;
use rqlite_store::Store;

/// Timeout of each step: finding a leader, the request for removal, the end of this node's leadership, and the wait
/// for a quorum without this node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many times a node asks to be removed, and the pause after each attempt.
const ATTEMPTS: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How soon a voter that doesn't follow the new leader yet is asked again.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Minimum time that another node gets to become the leader, even if the shutdown deadline is sooner.
const STEP_DOWN_TIME_MIN: Duration = Duration::from_secs(2);

/// What the command line says about stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// `-raft-cluster-remove-shutdown`
    pub remove: bool,
    /// `-raft-shutdown-stepdown`
    pub step_down: bool,
}

/// This node could not be removed from the cluster.
#[derive(Debug, thiserror::Error)]
#[error("failed to remove this node from cluster before shutdown: {0}")]
pub struct Failed(#[source] RemoveError);

#[derive(Debug, thiserror::Error)]
enum RemoveError {
    /// The text is rqlite's.
    #[error("{}", phrases::LEADER_NOT_FOUND)]
    NoLeader,
    #[error("the node was stopped before its store was open")]
    NotOpen,
    #[error(transparent)]
    Request(#[from] client::Error),
}

impl Options {
    /// Whether [`leave`] would hand over leadership now.
    pub fn hands_over(&self, store: &Store) -> bool {
        self.step_down && store.is_leader() && store.members().list().len() > 1
    }
}

/// Hands over leadership, and then removes this node from the cluster, as far as `options` ask for these steps.
/// `deadline` is the time by which the node should have stopped.
pub async fn leave(store: &Store, client: &Client, options: Options, deadline: Instant) -> Result<(), Failed> {
    if options.hands_over(store) {
        tracing::info!("stepping down as Leader before shutdown");
        let timeout = deadline.saturating_duration_since(Instant::now()).max(STEP_DOWN_TIME_MIN);
        if let Err(error) = store.members().step_down(None, timeout).await {
            tracing::warn!(
                "no other node took over leadership: {error}; this node stops anyway, and the others elect a leader"
            );
        }
    }
    if options.remove {
        remove(store, client).await.map_err(Failed)?;
        tracing::info!("this node has left the cluster");
        // A removed leader waits until it has lost its leadership, so that another node can take over. A removed
        // follower doesn't wait: it gets no more entries, so it may never learn of its removal.
        wait::for_loss_of_leadership(store, LEAVE_TIMEOUT).await;
    }
    Ok(())
}

/// After a transfer of leadership, waits until a quorum of the voters follows the new leader, not counting this node.
/// Returns earlier if too few voters answer, and after [`LEAVE_TIMEOUT`] at the latest.
///
/// This node's vote may have been enough to elect the successor, which then has yet to open its connections to the
/// other voters. Between distant nodes that takes longer than its lease. If this node stopped meanwhile, the successor
/// would lose its quorum, and fail the writes that it has already accepted.
pub async fn wait_until_dispensable(store: &Store, client: &Client) {
    let voters: Vec<_> = store.members().list().into_iter().filter(|member| member.is_voter).collect();
    let quorum = voters.len() / 2 + 1;
    let others = voters.iter().filter(|voter| voter.id != store.id());
    let answers: FuturesUnordered<_> =
        others.map(|voter| follows_successor(store, client, &voter.node.raft_addr)).collect();
    let followers = answers.filter(|follows| std::future::ready(*follows)).take(quorum).count();
    let _ = timeout(LEAVE_TIMEOUT, followers).await;
}

/// Waits until the node at `address` knows a leader other than this node. Returns false if it doesn't answer.
async fn follows_successor(store: &Store, client: &Client, address: &str) -> bool {
    while let Ok(described) = client.describe(address, DESCRIBE_TIMEOUT).await {
        let leader = described.leader_raft_addr;
        if !leader.is_empty() && leader != store.members().raft_addr() {
            return true;
        }
        sleep(FOLLOWER_POLL_INTERVAL).await;
    }
    false
}

/// Takes the place of [`leave`] for the node `id` if it is stopped before its store is open. Fails if `options` ask for
/// a removal: only the store knows the other members, so the node has nobody to ask. Waiting for the store is no
/// alternative, because opening can take any time, for example on a full disk.
pub fn without_store(id: &str, options: Options) -> Result<(), Failed> {
    if !options.remove {
        return Ok(());
    }
    warn_of_membership(id);
    Err(Failed(RemoveError::NotOpen))
}

/// Tells the operator what to do about the node `id`, which was meant to leave its cluster and can't confirm that it
/// has. The node can't say more, because a request to join or to leave may still take effect after it has timed out.
pub fn warn_of_membership(id: &str) {
    tracing::warn!(
        "this node may still be a member of a cluster; if /nodes?nonvoters on another node lists it, remove it there, \
         with `.remove {id}` in the shell"
    );
}

async fn remove(store: &Store, client: &Client) -> Result<(), RemoveError> {
    let (id, _) = store.members().node();
    let deadline = Instant::now() + LEAVE_TIMEOUT;
    let mut last_error = RemoveError::NoLeader;
    for attempt in 0..ATTEMPTS {
        // A leader that removes itself may be replaced before the removal is committed. This node may then never hear
        // who the new leader is, so it also asks the other members in turn.
        let others =
            store.members().list().into_iter().filter(|member| member.id != id).map(|member| member.node.raft_addr);
        let others: Vec<String> = others.collect();
        wait::for_leader(store, deadline.saturating_duration_since(Instant::now())).await;
        let leader = store.leader().map(|leader| leader.node.raft_addr);
        let leader = leader.or_else(|| others.get(attempt % others.len().max(1)).cloned());
        let Some(leader) = leader else { break };
        match client.remove(&leader, &id, LEAVE_TIMEOUT).await {
            Ok(()) => return Ok(()),
            Err(error) => last_error = error.into(),
        }
        sleep(RETRY_INTERVAL).await;
    }
    warn_of_membership(&id);
    Err(last_error)
}
