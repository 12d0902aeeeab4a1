//! Waits for conditions on this node's role.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Client;
use rqlite_peer::client::PROBE_TIMEOUT;
use rqlite_store::Store;

/// How often a node that has heard from a leader checks again whether it knows that leader. Polling is needed because
/// the leader's first message may arrive before the membership that lists the leader, and a new membership isn't
/// signalled as a change of role.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until this node knows a leader, for `limit` at most. Returns whether it does.
pub(crate) async fn for_leader(store: &Store, limit: Duration) -> bool {
    let has_leader = || store.leader().is_some();
    let waiting = async {
        while !has_leader() {
            let limit =
                if store.leadership().last_contact().is_some() { MEMBERSHIP_POLL_INTERVAL } else { Duration::MAX };
            let _ = timeout(limit, role_change_unless(store, has_leader)).await;
        }
    };
    timeout(limit, waiting).await.is_ok()
}

/// Waits for about `limit` until a leader counts this node as a member for good. Returns whether one does.
///
/// Hearing from a leader isn't enough. A node that was removed while it was down may still get the leader's last
/// messages, and the entry that adds a node can be lost until it is committed. In both cases the node has to join.
pub(crate) async fn for_membership(store: &Store, client: &Client, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while for_leader(store, deadline.saturating_duration_since(Instant::now())).await {
        if is_confirmed_member(store, client).await {
            return true;
        }
        if Instant::now() >= deadline {
            break;
        }
        sleep(MEMBERSHIP_POLL_INTERVAL).await;
    }
    false
}

async fn is_confirmed_member(store: &Store, client: &Client) -> bool {
    let Some(leader) = store.leader() else { return false };
    if leader.id == store.id() {
        return true;
    }
    let Ok(described) = client.describe(&leader.node.raft_addr, PROBE_TIMEOUT).await else { return false };
    described.members.iter().any(|id| id == store.id()) && !described.is_membership_unconfirmed
}

/// Waits until this node doesn't lead, for `limit` at most.
pub(crate) async fn for_loss_of_leadership(store: &Store, limit: Duration) {
    let waiting = async {
        while store.is_leader() {
            role_change_unless(store, || !store.is_leader()).await;
        }
    };
    let _ = timeout(limit, waiting).await;
}

/// Waits for a change of role, or returns at once if `is_done`. The wait is registered before `is_done` is called, so
/// that a change between the two isn't missed.
async fn role_change_unless(store: &Store, is_done: impl Fn() -> bool) {
    tokio::select! {
        biased;
        () = store.wait_for_role_change() => {}
        true = async { is_done() } => {}
    }
}
