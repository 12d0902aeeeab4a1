//! Removes dead nodes: the leader removes each member that has not answered for too long.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::Store;
use crate::lifecycle::parts::Parts;
use rqlite_base::world::Event;
use rqlite_raft::Raft;
use rqlite_raft::state::Follower;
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
    let Parts { world, options, raft, metrics, .. } = &*store.parts;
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
    /// When each follower last answered in that term, or else when it was first seen as a member. Raft's own record
    /// isn't enough: it is empty both for a follower that has always been silent, and for one that has just joined.
    heard: BTreeMap<NodeId, Instant>,
}

/// Returns the members that have been silent for too long.
fn dead(raft: &Raft, options: &Options, leading: &mut Option<Leading>) -> Vec<(NodeId, &'static str)> {
    let state = raft.state();
    // Raft knows the followers' answers only for the current term, so restart the clock if the term has changed since
    // the last check.
    leading.take_if(|leading| leading.term != state.term());
    let Leading { heard, .. } = leading.get_or_insert(Leading { term: state.term(), heard: BTreeMap::new() });
    let before = std::mem::take(heard);
    let dead = state.followers().filter_map(|Follower { id, node, is_voter, answered, .. }| {
        // A joining voter that is still catching up has no vote yet, but gets the timeout for voters.
        let (limit, kind) =
            if is_voter || node.wants_vote { (options.voters, "voting") } else { (options.others, "non-voting") };
        let since = before.get(id).copied().unwrap_or_else(Instant::now);
        let silent = answered.unwrap_or(Duration::MAX).min(since.elapsed());
        heard.insert(id.clone(), Instant::now() - silent);
        (!limit.is_zero() && silent > limit).then(|| (id.clone(), kind))
    });
    dead.collect()
}
