//! Finds the leader again after nodes have changed their addresses.
//!
//! The leader opens the connections to its followers. If the leader doesn't know a follower's new address, that
//! follower gets no heartbeats. The follower can't win an election either, because the other nodes still have a leader.
//! But it can ask the other nodes who leads. Connecting to the leader then solves the problem, because the handshake
//! tells each side the other's address.
//!
//! Two nodes that have both moved may have announced their addresses only to a leader that is gone now. Each then has
//! an outdated address of the other, and no election can succeed. A member therefore also tries the addresses of
//! `-join`, where the operator has listed the new addresses.

use std::time::Duration;

use tokio::time::sleep;

use super::Client;
use super::bootstrap::DESCRIBE_TIMEOUT;
use super::join::LastLogged;
use super::proto::Description;
use rqlite_store::Store;

/// Pause between two searches. An ordinary election is over before the first search begins.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// Searches for the leader and connects to it whenever this node knows no leader. `join` has the addresses of `-join`.
/// Never returns.
pub async fn watch(store: Store, client: Client, join: Vec<String>) {
    let logged = LastLogged::default();
    loop {
        sleep(SEARCH_INTERVAL).await;
        if store.leader().is_some() {
            logged.forget("leader");
            store.members().set_removed(false);
            continue;
        }
        for address in addresses(&store, &client, &join) {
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

/// Returns the addresses at which to ask for the leader: first the last known address of each other member, then the
/// remaining addresses of `join`. The list is empty if this node knows no other members, because the node is then alone
/// or still joining.
fn addresses(store: &Store, client: &Client, join: &[String]) -> Vec<String> {
    let others = store.members().list().into_iter().filter(|member| member.id != store.id());
    let mut addresses: Vec<String> = others
        .map(|member| {
            let heard = client.peer.peers().get(&member.id).map(|hello| hello.raft_addr);
            heard.filter(|heard| !heard.is_empty()).unwrap_or(member.node.raft_addr)
        })
        .collect();
    if !addresses.is_empty() {
        let own = store.members().raft_addr();
        let unknown: Vec<String> =
            join.iter().filter(|address| **address != own && !addresses.contains(address)).cloned().collect();
        addresses.extend(unknown);
    }
    addresses
}
