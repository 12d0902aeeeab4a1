//! Stops Raft when this node is removed from its cluster (`-raft-remove-shutdown`). The process goes on, and still
//! answers reads of its own data.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Store;
use crate::lifecycle::parts::Parts;

/// How long to wait for the last entries.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until this node is removed, then stops Raft.
pub async fn watch(store: Store) {
    let Parts { core, is_retired, .. } = &*store.parts;
    let raft = &core.raft;
    let mut changes = raft.watch_role();
    let mut was_member = false;
    let mut removes_itself = false;
    loop {
        let is_member = changes.is_member();
        let leads = changes.led_term().is_some();
        // A leader has to commit its own removal before another node takes over. If it loses leadership earlier, the
        // entry may be lost, and the node then stays a member.
        removes_itself = !is_member && (removes_itself || leads);
        let may_stay = leads || removes_itself && changes.is_committed_member();
        if was_member && !is_member && !may_stay && (removes_itself || is_still_removed(&store).await) {
            break;
        }
        was_member |= is_member;
        if !changes.next().await {
            return;
        }
    }
    // A client that asked this node to remove itself gets the answer once the entry is applied.
    let last = raft.state().local_committed().map(|last| last.index);
    let _ = raft.wait_applied(last, APPLY_TIMEOUT).await;
    tracing::warn!("this node was removed from its cluster, so its Raft stops, as -raft-remove-shutdown says");
    is_retired.store(true, Ordering::Relaxed);
    if let Err(error) = raft.shutdown().await {
        tracing::warn!("Raft did not stop cleanly: {error}");
    }
}

/// Checks that a removal is current. A node that has rejoined replays its own earlier removal while it catches up. This
/// function therefore waits until the node is a member again (false), or until the leader says that it isn't (true).
async fn is_still_removed(store: &Store) -> bool {
    let members = store.members();
    members.set_removed(false);
    while !members.list().iter().any(|member| member.id == store.id()) {
        if members.is_removed() {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}
