//! Finds out to which voters a follower can open connections. It needs them to forward requests, and to win an
//! election. Heartbeats don't tell: they travel on connections that the leader has opened, perhaps long ago.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use crate::Store;
use crate::membership::members::{Member, Members};

const INTERVAL: Duration = Duration::from_secs(3);

/// Keeps calling the other voters while this node is a voter that follows. The leader gets the outcome with the answers
/// to its heartbeats. Never returns.
pub async fn watch(store: Store) {
    let members = store.members();
    loop {
        sleep(INTERVAL).await;
        let term = members.leadership.term();
        let is_candidate = members.leadership.is_voter() && !members.raft.is_leader();
        let voters = members.others().filter(|other| is_candidate && other.is_voter);
        let unreachable = join_all(voters.map(|voter| if_unreachable(members, voter))).await;
        members.raft.contact.set_unreachable(unreachable.into_iter().flatten().collect(), term);
    }
}

/// Returns the id of `voter` unless it answers on a new connection. If it has moved, either the membership or its last
/// hello may have the old address, and followers seldom get a hello from each other.
async fn if_unreachable(members: &Members, voter: Member) -> Option<String> {
    let announced = members.hello(&voter.id).map(|hello| hello.raft_addr).filter(|address| !address.is_empty());
    let addresses = BTreeSet::from_iter(announced.into_iter().chain([voter.node.raft_addr]));
    let hellos = join_all(addresses.iter().map(|address| members.client.probe(address))).await;
    hellos.into_iter().flatten().all(|hello| hello.node_id != voter.id).then_some(voter.id)
}
