//! The member that a request is for, and how a connection to it is opened.

use std::time::Duration;

use futures::FutureExt;
use rqlite_peer::{self as peer, Connection, Purpose};

use super::types::NodeId;

/// The member that a request is sent to.
///
/// An *instance* is the random name of a node's data directory. Votes and acknowledgements count only if they come from
/// the instance that the membership names, so the caller checks the instance when it connects.
///
/// The called node doesn't check the caller's instance, because its own membership may be outdated and still name the
/// previous instance. Suppose it refused the new instance, and the new instance were the only node with the whole log.
/// The new instance could then lack the vote that it needs to become the leader, and the outdated node would never
/// learn the new membership.
///
/// The called node needn't refuse an old instance either. An instance is replaced through committed entries, which a
/// majority of the other nodes have. The old instance lacks these entries, so it can't be elected, like any other
/// removed node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub id: NodeId,
    /// Name of the instance. If it is empty, any instance is accepted.
    pub instance: String,
}

/// Opens a connection to `target`. Two addresses are tried in parallel: `address` from the membership, and the address
/// that the node has last announced. The second is needed because a node that has moved may be part of the very quorum
/// that has to commit its new address (docs/design/hazards.md#s28).
pub(super) async fn open(
    client: &peer::Client,
    target: &Target,
    address: &str,
    timeout: Duration,
) -> Result<Connection, peer::Error> {
    let reported = client.peers().get(target.id.as_str()).map(|hello| hello.raft_addr);
    let reported = reported.filter(|reported| !reported.is_empty() && reported != address);
    let known = open_at(client, target, address, timeout);
    let Some(reported) = reported else { return known.await };
    let reported = open_at(client, target, &reported, timeout);
    let (connection, _) = futures::future::select_ok([known.boxed(), reported.boxed()]).await?;
    Ok(connection)
}

async fn open_at(
    client: &peer::Client,
    target: &Target,
    address: &str,
    timeout: Duration,
) -> Result<Connection, peer::Error> {
    let connection = client.open(Purpose::Raft, address, timeout).await?;
    let id = &connection.peer.node_id;
    let instance = &connection.peer.instance;
    let reason = if id != target.id.as_str() {
        format!("this address belongs to node {id}, not {}", target.id)
    } else if [instance, &target.instance].iter().all(|instance| !instance.is_empty()) && *instance != target.instance {
        format!("node {id} has another data directory than the member with this id; let it join again")
    } else {
        return Ok(connection);
    };
    Err(peer::Error::Refused { address: address.into(), reason })
}
