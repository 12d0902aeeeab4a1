//! Waits for conditions on this node's role.

use std::time::Duration;

use tokio::time::timeout;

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
