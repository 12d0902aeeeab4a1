//! A leader steps down ("gives way") if it keeps a healthy quorum from working.
//!
//! Raft replaces a leader only when its followers no longer hear from it. But a leader can be useless although its
//! heartbeats arrive:
//!
//! | the leader | steps down after, in heartbeat timeouts |
//! |---|---|
//! | gets no answer from a quorum in time | 2, or 5 if it has just been elected |
//! | has a disk that hangs, while a follower's disk works | 5 |
//! | needs more than a heartbeat timeout for each fsync, and a follower far less | three such fsyncs |
//! | needs a quarter of that, and applies no committed entry (as in a checkpoint) | 2, after one such fsync |
//! | can't be reached by a majority of the voters, so that they can't forward requests | 5 |

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::{Error, Members};
use crate::Store;
use rqlite_base::world::Event;
use rqlite_raft::state::Follower;
use rqlite_raft::types::NodeId;

/// Number of self-checks that the leader makes per heartbeat timeout.
const CHECKS: u32 = 10;

/// The times of the table above, in heartbeat timeouts. A new leader gets longer, because it has to save its vote, open
/// connections, and wait for the followers to save their votes.
const WITHOUT_QUORUM_MAX: u32 = 2;
const BEFORE_QUORUM_MAX: u32 = 5;
const DISK_WAIT_MAX: u32 = 5;
const STALL_MAX: u32 = 2;
const UNREACHABLE_MAX: u32 = 5;

/// A checkpoint holds up all writes for this many fsyncs.
const CHECKPOINT_SYNCS: u32 = 8;

/// A follower's disk must be this many times faster than the leader's. Otherwise leadership would rotate endlessly in a
/// cluster whose disks are all slow.
const DISK_ADVANTAGE_MIN: u32 = 4;

/// Watches this node in each term in which it leads. Returns when Raft stops.
pub async fn watch(store: Store) {
    let members = store.members();
    let mut changes = members.raft.watch_role();
    let mut watched = None;
    loop {
        match changes.led_term().filter(|term| watched != Some(*term)) {
            Some(term) => {
                watched = Some(term);
                watch_term(members, || changes.led_term() == Some(term)).await;
            }
            None if changes.next().await => {}
            None => return,
        }
    }
}

/// Checks this node during one term. Returns when it no longer `leads`, or has stepped down because it has no quorum.
async fn watch_term(members: &Arc<Members>, leads: impl Fn() -> bool) {
    let leadership = &members.leadership;
    let timeout = members.options.timing.heartbeat_timeout;
    // Count checks instead of measuring time, so that a pause of the whole machine doesn't count against the leader.
    let mut without_quorum = 0;
    let mut unreachable = 0;
    let mut stalled = 0;
    let mut last_applied = None;
    let mut without_quorum_max = BEFORE_QUORUM_MAX * CHECKS;
    while leads() {
        leadership.note_quorum();
        if leadership.is_within_write_window() {
            without_quorum = 0;
            without_quorum_max = WITHOUT_QUORUM_MAX * CHECKS;
        } else {
            without_quorum += 1;
        }
        unreachable = if members.is_unreachable() { unreachable + 1 } else { 0 };
        let (applied, committed) = {
            let state = members.raft.state();
            (state.applied(), state.local_committed())
        };
        stalled = if applied == last_applied && applied < committed { stalled + 1 } else { 0 };
        last_applied = applied;
        if without_quorum > without_quorum_max {
            return members.give_up().await;
        } else if unreachable > UNREACHABLE_MAX * CHECKS {
            unreachable = 0;
            members.give_way(None, "most voters can't open a connection to this node").await;
        } else if let Some(to) = members.voter_with_better_disk(stalled > STALL_MAX * CHECKS) {
            members.give_way(Some(&to), &format!("the disk of this node is far slower than that of node {to}")).await;
        }
        sleep(timeout / CHECKS).await;
    }
}

impl Members {
    /// Whether a majority of the voters report that they can't connect to this leader.
    fn is_unreachable(&self) -> bool {
        let state = self.raft.state();
        let cannot_call = |id: &&NodeId| self.raft.network.reports.of(id.as_str()).is_some_and(|it| it.cannot_call);
        state.voters().filter(cannot_call).count() * 2 > state.voters().count()
    }

    /// If this node's disk hangs or is very slow, returns a voter whose disk is much faster.
    ///
    /// Normally several slow fsyncs are required. But only the log's fsyncs are measured, and there are few of them
    /// while all clients are waiting for their writes to be applied. If the node `is_stalled`, one slow fsync is
    /// therefore enough, provided that a checkpoint with such fsyncs would explain the stall.
    fn voter_with_better_disk(&self, is_stalled: bool) -> Option<NodeId> {
        let disk = self.disk_speed();
        let timeout = self.options.timing.heartbeat_timeout;
        let syncs = disk.syncs.within(DISK_WAIT_MAX * timeout).unwrap_or_default();
        let (sync_time, slow) = if is_stalled {
            (syncs.last(), STALL_MAX * timeout / CHECKPOINT_SYNCS)
        } else {
            (syncs.sustained(), timeout)
        };
        if disk.busy_for < DISK_WAIT_MAX * timeout && sync_time < slow {
            return None;
        }
        let sync_time_max = disk.busy_for.max(sync_time) / DISK_ADVANTAGE_MIN;
        let is_better = |other: &Follower<'_>| {
            let report = self.raft.network.reports.of(other.id.as_str());
            self.is_fit(other) && report.is_some_and(|report| report.sync_time < sync_time_max)
        };
        self.raft.state().followers().filter(is_better).max_by_key(|other| other.matched).map(|other| other.id.clone())
    }

    /// Transfers leadership in the usual way, because of `reason`.
    async fn give_way(self: &Arc<Self>, to: Option<&NodeId>, reason: &str) {
        tracing::warn!("handing over leadership, because {reason}");
        self.world.chaos.note(Event::LeaderGaveWay);
        let timeout = 2 * self.leadership.failover_time();
        match self.step_down(to.map(NodeId::as_str), timeout).await {
            Ok(()) | Err(Error::NotLeader) => {}
            Err(error) => tracing::warn!("no other node took over leadership: {error}"),
        }
        // A failed attempt holds back writes, so the next one must not follow at once.
        let again = Instant::now() + self.leadership.failover_time();
        while self.leadership.is_leader() && Instant::now() < again {
            *self.leadership.last_led.lock() = Instant::now();
            sleep(super::POLL_INTERVAL).await;
        }
    }

    /// Ends this node's leadership when it has no quorum. It starts a transfer, because that is the only way to make
    /// Raft stop sending heartbeats. It doesn't matter whether the successor receives the request.
    async fn give_up(&self) {
        let voter = |other: &Follower<'_>| other.is_voter;
        let to = self.raft.state().followers().filter(voter).max_by_key(|other| other.matched).map(|it| it.id.clone());
        let Some(to) = to else { return };
        tracing::warn!("giving up leadership, because no quorum answers in time");
        self.world.chaos.note(Event::LeaderGaveUpWithoutQuorum);
        // The transfer fails only if Raft has stopped.
        let _ = self.transfer(to).await;
    }
}
