//! Finds the leader again after nodes have changed their addresses.
//!
//! A leader connects to its followers. A follower whose new address it doesn't know gets no heartbeats, and can't win
//! an election either, because the others have a leader. But they can say who leads. Connecting to that node is enough:
//! each new connection tells both sides the other's address.

use std::time::Duration;

use tokio::time::sleep;

use super::Client;
use super::bootstrap::DESCRIBE_TIMEOUT;
use super::join::LastLogged;
use super::proto::Description;
use rqlite_store::Store;

/// Pause between two searches. Normally an election is over before the first one begins.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// Connects to the leader whenever this node has had none for a while. Never returns.
pub async fn watch(store: Store, client: Client) {
    let logged = LastLogged::default();
    loop {
        sleep(SEARCH_INTERVAL).await;
        if store.leader().is_some() {
            logged.is_new("leader", "");
            store.members().set_removed(false);
            continue;
        }
        for member in store.members().list().into_iter().filter(|member| member.id != store.id()) {
            let heard = client.peer.peers().get(&member.id).map(|hello| hello.raft_addr);
            let address = heard.filter(|heard| !heard.is_empty()).unwrap_or(member.node.raft_addr);
            let Ok(described) = client.describe(&address, DESCRIBE_TIMEOUT).await else { continue };
            let leader = described.leader_raft_addr;
            if !leader.is_empty()
                && let Ok(Description { members, .. }) = client.describe(&leader, DESCRIBE_TIMEOUT).await
            {
                let is_removed = !members.is_empty() && !members.iter().any(|id| id == store.id());
                store.members().set_removed(is_removed);
                if logged.is_new("leader", &leader) && !is_removed {
                    tracing::info!(
                        "found the leader at {leader} through another node, and told it this node's address"
                    );
                }
                break;
            }
        }
    }
}
