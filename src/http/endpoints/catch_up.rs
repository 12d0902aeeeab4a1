//! The parameter `sync`.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::{Call, Failure};
use rqlite_store::Store;

/// Pause before the leader is asked again for the index of its last acknowledged write.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until this node has applied every acknowledged write. Returns false if that takes longer than `limit`.
pub(super) async fn catch_up(call: &Call, limit: Duration) -> Result<bool, Failure> {
    call.refuse_on_standby()?;
    let store = call.store()?;
    let synced =
        timeout(limit, async { store.consistency().catch_up(confirmed_index(call, store, limit).await, limit).await });
    Ok(synced.await == Ok(true) && !store.awaits_database())
}

/// Returns the index of the last acknowledged write, once a leader has confirmed it.
async fn confirmed_index(call: &Call, store: &Store, limit: Duration) -> u64 {
    loop {
        let other = store.leader().filter(|leader| leader.id != call.api.config.node_id).zip(call.api.open.get());
        let index = match other {
            Some((leader, open)) => open.cluster.confirmed_index(&leader.node.raft_addr, limit).await.ok(),
            None => store.consistency().confirmed_index().await.ok(),
        };
        match index {
            Some(index) => return index,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}
