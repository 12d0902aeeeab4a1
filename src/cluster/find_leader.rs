//! Finds the leader again after nodes have moved.
//!
//! A leader calls its followers. If it doesn't know where one of them is now, that node hears nobody, and can't be elected
//! either, because the others have a leader. But the others can tell who leads. It is enough to call that node: each new
//! connection tells both sides where the other one is.

use std::time::Duration;

use tokio::time::sleep;

use super::Client;
use super::join::Told;
use rqlite_store::Store;

/// Pause between two searches. Normally an election is over before the first one begins.
const PAUSE: Duration = Duration::from_secs(3);

/// How long a node may take to answer.
const DESCRIBE: Duration = Duration::from_secs(1);

/// Calls the leader whenever this node has heard nobody for a while. Never returns.
pub async fn watch(store: Store, client: Client) {
    let told = Told::default();
    loop {
        sleep(PAUSE).await;
        if store.leader().is_some() {
            told.is_new("leader", "");
            continue;
        }
        for member in store.members().into_iter().filter(|member| member.id != store.id()) {
            let heard = client.peer.peers().get(&member.id).map(|hello| hello.raft_addr);
            let address = heard.filter(|heard| !heard.is_empty()).unwrap_or(member.node.raft_addr);
            let Ok(described) = client.describe(&address, DESCRIBE).await else { continue };
            let leader = described.leader_raft_addr;
            if !leader.is_empty() && client.describe(&leader, DESCRIBE).await.is_ok() {
                // A node that was removed finds it each time.
                if told.is_new("leader", &leader) {
                    tracing::info!(
                        "found the leader at {leader} through another node, and told it this node's address. If this node was \
                         removed from the cluster, it needs `-join {leader}`"
                    );
                }
                break;
            }
        }
    }
}
