//! Finds out to which voters a follower can open connections, and how long that takes. It needs them to forward
//! requests, and to win an election. Heartbeats don't tell: they travel on connections that the leader has opened,
//! perhaps long ago.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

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
        let is_candidate = members.leadership.is_voter() && !members.core.raft.is_leader();
        let voters: Vec<Member> = members.others().filter(|other| is_candidate && other.is_voter).collect();
        let times = join_all(voters.iter().map(|voter| call(members, voter))).await;
        let unreachable = voters.into_iter().zip(&times).filter(|(_, time)| time.is_none()).map(|(voter, _)| voter.id);
        members.core.raft.contact.record_calls(unreachable.collect(), quorum_call(&times), term);
    }
}

/// Returns how long `voter` takes to answer on a new connection; `None` if it doesn't. If it has moved, either the
/// membership or its last hello may have the old address, and followers seldom get a hello from each other.
async fn call(members: &Members, voter: &Member) -> Option<Duration> {
    let announced = members.hello(&voter.id).map(|hello| hello.raft_addr).filter(|address| !address.is_empty());
    let addresses = BTreeSet::from_iter(announced.into_iter().chain([voter.node.raft_addr.clone()]));
    let began = Instant::now();
    let calls = addresses.iter().map(|address| async move {
        members.client.probe(address).await.filter(|hello| hello.node_id == voter.id).map(|_| began.elapsed())
    });
    join_all(calls).await.into_iter().flatten().min()
}

/// Returns the time in which a quorum has answered, given the `times` of all other voters. This node is a part of the
/// quorum, so the faster half of the others is enough.
fn quorum_call(times: &[Option<Duration>]) -> Option<Duration> {
    let mut answered: Vec<Duration> = times.iter().flatten().copied().collect();
    answered.sort();
    answered.get(times.len().div_ceil(2).checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_as_fast_as_the_slowest_voter_that_it_needs() {
        for (seconds, want) in [
            (&[][..], None),
            (&[Some(2)], Some(2)),
            (&[Some(2), Some(1)], Some(1)),
            (&[None, Some(3)], Some(3)),
            (&[Some(3), Some(1), Some(2)], Some(2)),
            (&[Some(3), None, Some(1), Some(2)], Some(2)),
            (&[None, None, Some(1), None], None),
        ] {
            let times: Vec<_> = seconds.iter().map(|time| time.map(Duration::from_secs)).collect();
            assert_eq!(quorum_call(&times), want.map(Duration::from_secs), "{seconds:?}");
        }
    }
}
