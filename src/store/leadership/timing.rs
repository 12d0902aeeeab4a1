//! Raft's timeouts, which the flags `-raft-*-timeout` set.
//!
//! ```text
//! leader:    ├ commit ┤ ├ commit ┤ ...          tells its followers what is committed, and that it leads
//! follower:  ├───────── heartbeat ─────────┤▒▒  hears from no leader, then asks for votes
//! candidate:                                 ├───────── election ──────────┤▒▒  asks again
//! ```
//!
//! ▒ is random jitter of up to a quarter of the timeout, so that two nodes rarely ask at the same time.
//! `src/raft/elections.rs` has the details.
//!
//! Source: hashicorp/raft `Config`, where the jitter is up to the whole timeout.

use std::time::Duration;

use tokio::time::sleep;

use crate::Store;
use crate::lifecycle::core::Core;

/// Raft's timeouts; see the module documentation. All nodes of a cluster should have the same.
#[derive(Clone, Debug, PartialEq)]
pub struct Timing {
    /// A follower that hears from no leader for this long asks for votes.
    pub heartbeat_timeout: Duration,
    /// A candidate waits this long for votes before it asks again. This is at least the heartbeat timeout.
    pub election_timeout: Duration,
    /// A leader that no quorum has answered for this long, plus two round trips, stops leading. This is at most the
    /// heartbeat timeout.
    pub leader_lease_timeout: Duration,
    /// How often an idle leader sends heartbeats to its followers. Raft also sends them every two fifths of the lease.
    pub commit_timeout: Duration,
    /// How long a write may wait for room in the log; 0 means forever.
    pub apply_timeout: Duration,
}

/// Sends heartbeats to idle followers while this node leads. Returns when Raft stops. A leader tells its followers
/// about a commit at once, but if that message is lost, they only hear of the commit with the next heartbeat.
///
/// A leader without followers runs neither this timer nor Raft's own.
pub async fn send_heartbeats(store: Store) {
    let Core { options, raft, .. } = &*store.parts.core;
    let mut changes = raft.watch_role();
    loop {
        let is_alone = changes.leads_alone();
        raft.set_heartbeat_timer(!is_alone);
        // Use Raft's role instead of `Leadership::is_leader`, because a leader that has lost its quorum needs the
        // heartbeats most.
        if is_alone || changes.led_term().is_none() {
            if !changes.next().await {
                return;
            }
            continue;
        }
        sleep(options.timing.commit_timeout).await;
        if raft.is_leader() && raft.send_heartbeats().await.is_err() {
            return;
        }
    }
}

/// Starts an election whenever a timeout expires. Returns when Raft stops.
///
/// After a takeover from rqlite, a node is no candidate until it has received the database. Usually it knows no members
/// before that. But a recovery with `peers.json` names members, and if none of them had the database, they would elect
/// the leader of an empty cluster.
pub async fn hold_elections(store: Store) {
    let raft = &store.parts.core.raft;
    let is_from_takeover = store.parts.core.options.takeover.is_some();
    raft.hold_elections(|| !is_from_takeover || raft.log.last().is_some()).await;
}
