//! Finds the leader again after nodes have changed their addresses.
//!
//! A leader connects to its followers. A follower whose new address it doesn't know gets no heartbeats, and can't win
//! an election either, because the others have a leader. But they can say who leads. Connecting to that node is enough:
//! each new connection tells both sides the other's address.
//!
//! Two nodes that have both moved may have told only a leader that is gone now. Each then has an outdated address of the other, and no
//! election can succeed. So a member also tries the addresses of `-join`, where the operator has named the new ones.

use std::time::Duration;

use tokio::time::sleep;

use super::Client;
use super::bootstrap::DESCRIBE_TIMEOUT;
use super::join::LastLogged;
use super::proto::Description;
use rqlite_store::Store;

/// Pause between two searches. Normally an election is over before the first one begins.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// Connects to the leader whenever this node has had none for a while. `join` has the addresses of `-join`. Never returns.
pub async fn watch(store: Store, client: Client, join: Vec<String>) {
    let logged = LastLogged::default();
    loop {
        sleep(SEARCH_INTERVAL).await;
        if store.leader().is_some() {
            logged.is_new("leader", "");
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

/// Returns where to ask for the leader: first where the other members were last heard of, then at the rest of `join`. A node that knows no
/// other members asks nobody, because it is alone or still joining.
fn addresses(store: &Store, client: &Client, join: &[String]) -> Vec<String> {
    let others = store.members().list().into_iter().filter(|member| member.id != store.id());
    let mut addresses: Vec<String> = others
        .map(|member| {
            let heard = client.peer.peers().get(&member.id).map(|hello| hello.raft_addr);
            heard.filter(|heard| !heard.is_empty()).unwrap_or(member.node.raft_addr)
        })
        .collect();
    if !addresses.is_empty() {
        let own = store.members().node().1.raft_addr;
        let unknown: Vec<String> =
            join.iter().filter(|address| **address != own && !addresses.contains(address)).cloned().collect();
        addresses.extend(unknown);
    }
    addresses
}
