//! The member that a request is for, and how a connection to it is opened.

use std::time::Duration;

use futures::FutureExt;
use rqlite_peer::{self as peer, Connection, Purpose};

use super::types::NodeId;

/// The member that a request is sent to.
///
/// Votes and acknowledgements count for the instance (the data directory) that the membership names, so only that
/// instance is asked for them. The caller checks this. The node that is called doesn't, because its own membership may
/// be outdated and still name the previous instance. If it refused the new instance, and that were the only node with
/// the whole log, the new instance could miss the vote that makes it leader. The outdated node would then never follow
/// it, and never learn the new membership.
///
/// The node that is called needn't refuse an old instance either. An instance is replaced by committed entries, which a
/// majority of the other nodes have. Without these entries the old instance can't be elected, like any removed node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub id: NodeId,
    /// Name of the instance; if it is empty, any will do.
    pub instance: String,
}

/// Opens a connection to `target`, which is tried both at `address`, where the members have it, and at the address that
/// it last reported. A node that has moved may be needed for the very quorum that commits its new address
/// (docs/design/hazards.md#s28).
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
    let (id, instance) = (&connection.peer.node_id, &connection.peer.instance);
    let reason = if id != target.id.as_str() {
        format!("this address belongs to node {id}, not {}", target.id)
    } else if [instance, &target.instance].iter().all(|instance| !instance.is_empty()) && *instance != target.instance {
        format!("node {id} has another data directory than the member with this id; let it join again")
    } else {
        return Ok(connection);
    };
    Err(peer::Error::Refused { address: address.into(), reason })
}
