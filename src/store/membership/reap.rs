//! Removes dead nodes: the leader removes each member that has not answered for too long.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::Store;
use crate::lifecycle::core::Core;
use rqlite_base::world::Event;
use rqlite_raft::Raft;
use rqlite_raft::state::{Follower, RaftInstant};
use rqlite_raft::types::NodeId;

/// How long a member may be silent before it is removed; zero means forever.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options {
    /// `-raft-reap-node-timeout`
    pub voters: Duration,
    /// `-raft-reap-read-only-node-timeout`
    pub others: Duration,
}

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a removal may take.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes dead nodes while this node leads. Returns at once if no limit is set.
pub async fn watch(store: Store) {
    let Core { world, options, raft, metrics, .. } = &*store.parts.core;
    let options = &options.reap;
    if *options == Options::default() {
        return;
    }
    let mut leading: Option<Leading> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !store.is_leader() {
            leading = None;
            store.wait_for_leadership().await;
            continue;
        }
        // A join is a sign of life. Replication may take a while longer to reach that node again.
        let rejoined = std::mem::take(&mut *store.members().rejoined.lock());
        if let Some(leading) = &mut leading {
            leading.heard.retain(|node, _| !rejoined.contains(node));
        }
        for (node, kind) in dead(raft, options, &mut leading) {
            world.chaos.note(Event::MemberTakenForDead);
            match store.members().remove(node.as_str(), REMOVE_TIMEOUT).await {
                Ok(()) => {
                    // The node may join again before the next check.
                    if let Some(leading) = &mut leading {
                        leading.heard.remove(&node);
                    }
                    tracing::info!("successfully reaped {kind} node {node}: it was unreachable for too long");
                    metrics.store.nodes_reaped_ok.increment();
                }
                Err(error) => {
                    metrics.store.nodes_reaped_failed.increment();
                    tracing::warn!("failed to reap {kind} node {node}: {error}");
                }
            }
        }
    }
}

/// The term in which this node was last seen to lead.
struct Leading {
    term: u64,
    heard: BTreeMap<NodeId, Heard<RaftInstant>>,
}

/// When a follower was last heard from. Raft's own record isn't enough. It says when the answered message was *sent*,
/// which is up to two round trips ago for a healthy follower. And it is empty both for a follower that has always been
/// silent, and for one that has just joined.
#[derive(Clone, Copy)]
struct Heard<T> {
    /// Raft's record, which changes with each answer.
    asked_at: Option<T>,
    /// When a check first saw that record.
    at: Instant,
}

impl<T: Ord> Heard<T> {
    fn after(before: Option<Self>, asked_at: Option<T>, now: Instant) -> Self {
        match before {
            Some(before) if asked_at <= before.asked_at => before,
            _ => Self { asked_at, at: now },
        }
    }
}

/// Returns the members that have been silent for too long.
fn dead(raft: &Raft, options: &Options, leading: &mut Option<Leading>) -> Vec<(NodeId, &'static str)> {
    let state = raft.state();
    // Raft knows the followers' answers only for the current term, so restart the clock if the term has changed since
    // the last check.
    leading.take_if(|leading| leading.term != state.term());
    let Leading { heard, .. } = leading.get_or_insert(Leading { term: state.term(), heard: BTreeMap::new() });
    let before = std::mem::take(heard);
    let dead = state.followers().filter_map(|Follower { id, node, is_voter, asked_at, .. }| {
        // A joining voter that is still catching up has no vote yet, but gets the timeout for voters.
        let (limit, kind) =
            if is_voter || node.wants_vote { (options.voters, "voting") } else { (options.others, "non-voting") };
        let last = Heard::after(before.get(id).copied(), asked_at, Instant::now());
        heard.insert(id.clone(), last);
        (!limit.is_zero() && last.at.elapsed() >= limit).then(|| (id.clone(), kind))
    });
    dead.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_from_the_last_answer_however_long_it_took() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut heard = None;
        for (now, asked_at, since) in [(1, None, 1), (2, None, 1), (3, Some(1), 3), (4, Some(1), 3), (5, Some(3), 5)] {
            heard = Some(Heard::after(heard, asked_at, at(now)));
            assert_eq!(heard.unwrap().at, at(since), "at second {now}");
        }
    }
}
