//! Who leads, as far as this node can know.
//!
//! In Raft, a leader that is cut off never steps down by itself, and a follower keeps regarding its last leader as the
//! leader. This module is stricter. This node counts as the leader only while a quorum answers it, and another node
//! counts as the leader only while this node hears from it.
//!
//! The leader measures the time since it sent the last message that a quorum has answered. Three things depend on that
//! time:
//!
//! | the leader | while that time is less than |
//! |---|---|
//! | answers weak reads without contacting other nodes | the lease |
//! | counts as the leader | the lease plus two round trips, since the next answer can't arrive sooner |
//! | accepts writes | the [write window](rqlite_raft::Raft::write_window). After that, writes wait for the next answer |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::gate::Gate;
use crate::Error;
use crate::lifecycle::core::Core;
use rqlite_raft::state::{RaftState, Role};
use rqlite_raft::types::NodeId;

/// How often a waiting task checks whether the leader has its quorum, or is heard from. Raft publishes that only as a
/// part of a state that changes with every write, so subscribing to it would wake the task far too often.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The poll interval after Raft has stopped. A sole voter may still begin to lead then; see [`Leadership::leads`].
const STOPPED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A write is proposed only if at least this much of the write window is left, because the write takes a moment
/// to reach Raft's core. This is also the interval at which a waiting write checks again.
const WINDOW_MARGIN: Duration = Duration::from_millis(5);

/// The conditions of the read lease other than time: this node must have caught up in the term that it leads, and must
/// not have begun to transfer leadership.
#[derive(Default)]
pub(crate) struct ReadLease {
    /// The last term in which this node, as the leader, has applied everything that was acknowledged in earlier terms.
    granted_in: AtomicU64,
    /// The last term in which this node has begun to transfer leadership. The lease is invalid for the rest of that
    /// term, even if no node takes over: the other voters have been told that they may vote without waiting for the
    /// lease to expire.
    ended_in: AtomicU64,
    /// Number of transfers of leadership whose term isn't known yet.
    suspensions: AtomicUsize,
}

impl ReadLease {
    /// Notes that everything acknowledged before `term` is applied here.
    pub(crate) fn grant(&self, term: u64) {
        self.granted_in.store(term, Ordering::Release);
    }

    /// Whether everything acknowledged before `term` is known to be applied here.
    pub(crate) fn was_granted(&self, term: u64) -> bool {
        self.granted_in.load(Ordering::Acquire) == term
    }

    /// Makes the read lease invalid until the returned guard is dropped. This is needed while a transfer of leadership
    /// begins.
    pub(crate) fn suspend(&self) -> SuspendedLease<'_> {
        self.suspensions.fetch_add(1, Ordering::AcqRel);
        SuspendedLease(self)
    }

    /// Makes the read lease invalid for the rest of `term`, in which this node hands over leadership.
    pub(crate) fn end(&self, term: u64) {
        self.ended_in.fetch_max(term, Ordering::AcqRel);
    }

    /// Whether this node has begun to hand over leadership in `term`.
    pub(crate) fn is_given_up(&self, term: u64) -> bool {
        self.suspensions.load(Ordering::Acquire) > 0 || self.ended_in.load(Ordering::Acquire) >= term
    }

    fn is_valid(&self, term: u64) -> bool {
        self.was_granted(term) && !self.is_given_up(term)
    }
}

/// Guard that [`ReadLease::suspend`] returns.
pub(crate) struct SuspendedLease<'a>(&'a ReadLease);

impl Drop for SuspendedLease<'_> {
    fn drop(&mut self) {
        self.0.suspensions.fetch_sub(1, Ordering::AcqRel);
    }
}

/// This node's role, and who leads as far as it knows.
pub struct Leadership {
    pub(crate) core: Arc<Core>,
    pub(crate) lease: ReadLease,
    pub(crate) gate: Gate,
    /// When this node was last seen to lead, or else when it started.
    pub(crate) last_led: Mutex<Instant>,
    /// The last term in which this process was elected; 0 if there is none.
    pub(crate) led_term: AtomicU64,
    /// See [`Members::set_removed`](crate::membership::members::Members::set_removed).
    pub(crate) is_removed: AtomicBool,
    /// Number of calls of [`Leadership::abandon_pending_work`].
    pub(crate) abandonments: AtomicU64,
}

impl Leadership {
    /// Returns the current role of this node. A leader without a quorum counts as a candidate.
    pub(crate) fn role(&self) -> Role {
        let state = self.core.raft.state();
        match state.role() {
            _ if self.leads(&state) => Role::Leader,
            Role::Leader => Role::Candidate,
            role => role,
        }
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.core.raft.state().term()
    }

    /// Whether this node leads, and a quorum answers it.
    pub fn is_leader(&self) -> bool {
        self.role() == Role::Leader
    }

    /// Waits until [`Leadership::is_leader`] is true. On a follower, only an election or a change of members wakes the
    /// task.
    pub async fn wait_for_leadership(&self) {
        let mut changes = self.core.raft.watch_role();
        while !self.is_leader() {
            if changes.led_term().is_some() {
                sleep(POLL_INTERVAL).await;
            } else if !changes.next().await {
                sleep(STOPPED_POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until `is_done` returns true, or until this node doesn't lead. A change of the replicated state is noticed
    /// at once, and anything else within [`POLL_INTERVAL`].
    pub(crate) async fn lead_until(&self, is_done: impl Fn() -> bool) {
        self.core.observed.wait_or_poll(POLL_INTERVAL, || is_done() || !self.is_leader()).await;
    }

    /// Waits until the term, the known leader or this node's role differs from what it is now. A lease that expires
    /// counts as a change. Writes don't wake the task. Once Raft has stopped, this never returns.
    pub async fn wait_for_role_change(&self) {
        let current = || {
            let role = self.role();
            let state = self.core.raft.state();
            (role, state.term(), self.leader_id(&state).cloned())
        };
        let mut changes = self.core.raft.watch_role();
        let before = current();
        loop {
            let is_running = match timeout(self.leader_valid_for(), changes.next()).await {
                // Raft announces a change just before it publishes the new state. Its core answers a call only after
                // both steps, so this call makes sure that the new state is visible.
                Ok(is_running) => is_running && self.core.raft.membership().await.is_ok(),
                Err(_) => true,
            };
            if current() != before {
                return;
            }
            if !is_running {
                return std::future::pending().await;
            }
        }
    }

    /// Returns how long [`Leadership::leader_id`] is expected to stay as it is, unless Raft announces a change.
    fn leader_valid_for(&self) -> Duration {
        let state = self.core.raft.state();
        let left = match state.leader() {
            None => return Duration::MAX,
            Some(leader) if leader.as_str() != self.core.options.node_id => {
                self.last_contact().map(|age| self.core.options.timing.heartbeat_timeout.saturating_sub(age))
            }
            Some(_) if self.votes_alone(&state) => return Duration::MAX,
            Some(_) => state.quorum_answered().map(|age| self.quorum_timeout(&state).saturating_sub(age)),
        };
        left.unwrap_or_default().max(POLL_INTERVAL)
    }

    /// Whether this node leads and its read lease is valid. While it is, this node's own state holds everything that
    /// was ever acknowledged, also by earlier leaders.
    pub fn has_read_lease(&self) -> bool {
        self.read_lease_term().is_some()
    }

    /// Returns the term in which this node leads with a valid read lease; see [`Leadership::has_read_lease`].
    pub(crate) fn read_lease_term(&self) -> Option<u64> {
        // The term and the role must come from the same state.
        let state = self.core.raft.state();
        let term = state.term();
        let leads = self.has_role_of_leader(&state) && self.is_within_lease(&state);
        // Raft transfers the leadership of a removed leader by itself, without going through the code that suspends the
        // lease.
        let leads = leads && state.is_voter(&self.core.options.node_id);
        (leads && self.lease.is_valid(term)).then_some(term)
    }

    /// If this node leads, returns how long ago it was last sure to have every acknowledged write. That is when it sent
    /// the last message that a quorum has answered. Between distant nodes, this time is often longer than the lease.
    pub fn confirmed_ago(&self) -> Option<Duration> {
        let state = self.core.raft.state();
        let is_current =
            self.leads(&state) && state.is_voter(&self.core.options.node_id) && self.lease.is_valid(state.term());
        if self.votes_alone(&state) { Some(Duration::ZERO) } else { state.quorum_answered() }.filter(|_| is_current)
    }

    /// Returns the id of the leader; see [`crate::membership::members::Members::leader`].
    pub(crate) fn leader_id<'a>(&self, state: &'a RaftState<'_>) -> Option<&'a NodeId> {
        let leader = state.leader()?;
        let is_there = if leader.as_str() == self.core.options.node_id {
            self.leads(state)
        } else {
            // After this time, the follower starts an election itself.
            self.last_contact().is_some_and(|age| age < self.core.options.timing.heartbeat_timeout)
        };
        is_there.then_some(leader)
    }

    /// Returns how long ago this node last heard from its leader; `None` if it never has.
    pub fn last_contact(&self) -> Option<Duration> {
        self.core.raft.contact.age()
    }

    /// Whether this node is a voter of its cluster.
    pub fn is_voter(&self) -> bool {
        self.core.raft.state().is_voter(&self.core.options.node_id)
    }

    /// Whether this node is a member of a cluster, as far as it knows.
    pub fn is_member(&self) -> bool {
        self.wants_vote().is_some()
    }

    /// Whether this node is a member that has no vote, and doesn't wait for one.
    pub fn is_read_replica(&self) -> bool {
        self.wants_vote() == Some(false) && !self.core.raft.state().is_voter(&self.core.options.node_id)
    }

    /// Whether the membership says that this node wants a vote. Returns `None` if this node isn't a member.
    fn wants_vote(&self) -> Option<bool> {
        let state = self.core.raft.state();
        let own = self.core.raft.name.find_in(state.membership());
        own.map(|node| node.wants_vote).filter(|_| !self.is_removed.load(Ordering::Relaxed))
    }

    /// Returns why the leader has completed no write for a long time, if that is so.
    pub fn stall(&self) -> Option<String> {
        let trouble = self.core.raft.network.reports.leaders_trouble()?;
        Some(trouble.stall).filter(|stall| !stall.is_empty() && self.has_leader())
    }

    /// Notes until when this node has had its quorum. Over a slow link, it may have had it only between two calls.
    pub(crate) fn note_quorum(&self) {
        let state = self.core.raft.state();
        let lost_ago = state.quorum_answered().map(|ago| ago.saturating_sub(self.quorum_timeout(&state)));
        let ago = if self.leads(&state) { Some(Duration::ZERO) } else { lost_ago };
        if let Some(led) = ago.and_then(|ago| Instant::now().checked_sub(ago)) {
            let mut last_led = self.last_led.lock();
            *last_led = led.max(*last_led);
        }
    }

    /// Returns for how long this node has known of no leader, counted from when it last led or heard from a leader, or
    /// else from its own start.
    pub fn leaderless_for(&self) -> Duration {
        if self.has_leader() {
            return Duration::ZERO;
        }
        self.last_led.lock().elapsed().min(self.last_contact().unwrap_or(Duration::MAX))
    }

    /// Returns how long a cluster may be without a leader although it has a quorum: the followers notice the loss, and
    /// then may need a second attempt to elect one of them.
    pub fn failover_time(&self) -> Duration {
        3 * self.core.options.timing.heartbeat_timeout + 2 * self.core.options.timing.election_timeout
    }

    /// Whether this node leads with a quorum.
    fn leads(&self, state: &RaftState<'_>) -> bool {
        let has_quorum = || state.quorum_answered().is_some_and(|ago| ago < self.quorum_timeout(state));
        self.has_role_of_leader(state) && (self.is_within_lease(state) || has_quorum())
    }

    /// Whether this node leads, with or without a quorum. A sole voter also counts as the leader while its disk is full
    /// and its Raft has stopped, because no other node can have written anything.
    fn has_role_of_leader(&self, state: &RaftState<'_>) -> bool {
        state.role() == Role::Leader || self.core.free_space.is_full() && state.is_voter(&self.core.options.node_id)
    }

    fn is_within_lease(&self, state: &RaftState<'_>) -> bool {
        self.votes_alone(state) || state.quorum_answered().is_some_and(|ago| ago < self.lease_timeout(state))
    }

    /// Returns for how long this node counts as the leader after it has sent a message that a quorum has answered.
    fn quorum_timeout(&self, state: &RaftState<'_>) -> Duration {
        self.lease_timeout(state) + 2 * self.round_trip_in(state)
    }

    /// Returns how long a quorum has lately taken to answer this leader, but at most the heartbeat timeout.
    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip_in(&self.core.raft.state())
    }

    fn round_trip_in(&self, state: &RaftState<'_>) -> Duration {
        let longest = self.core.options.timing.heartbeat_timeout;
        let measured = |voter: &NodeId| self.core.raft.network.round_trips.of(voter.as_str()).within(2 * longest);
        let mut times: Vec<Duration> = state.voters().filter_map(measured).map(|latency| latency.last()).collect();
        times.sort();
        // The leader itself is a part of the quorum, so only the fastest half of the voters has to answer.
        times.truncate(state.voters().count() / 2);
        times.last().map_or(Duration::ZERO, |time| longest.min(*time))
    }

    /// Whether Raft would accept a write now, if this node leads.
    pub(crate) fn is_within_write_window(&self) -> bool {
        let state = self.core.raft.state();
        let is_recent = |ago| ago + WINDOW_MARGIN < self.core.raft.write_window();
        self.votes_alone(&state) || state.quorum_answered().is_some_and(is_recent)
    }

    /// Waits while this node leads, but can't propose a write yet: either it is preparing a transfer of leadership, or
    /// the next answer of a distant quorum is still in flight.
    pub(crate) async fn wait_until_writable(&self) {
        self.gate.admit_write().await;
        while !self.is_within_write_window() && self.is_leader() {
            sleep(WINDOW_MARGIN).await;
        }
    }

    pub(crate) fn votes_alone(&self, state: &RaftState<'_>) -> bool {
        self.core.raft.name.votes_alone_in(state.membership())
    }

    /// Returns the shortest lease timeout of all voters, because the voter with that timeout is the first that may vote
    /// for another leader.
    fn lease_timeout(&self, state: &RaftState<'_>) -> Duration {
        self.core.raft.network.leases.shortest(state.voters(), self.core.options.timing.leader_lease_timeout)
    }

    /// Waits for `work`, which needs a quorum, but gives up when this node has known of no leader for longer than
    /// `grace_period`. This node itself doesn't count as the leader once it has lost its quorum. After an error, the
    /// outcome of `work` is unknown.
    ///
    /// Errors: [`Error::QuorumLost`].
    pub(crate) async fn while_leader_is_known<T>(
        &self,
        grace_period: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        self.wait_while(|| self.has_leader(), grace_period, work).await
    }

    /// Waits for `work`, but gives up when `can_succeed` has been false for longer than `grace_period`.
    ///
    /// Errors: [`Error::QuorumLost`].
    pub(crate) async fn wait_while<T>(
        &self,
        mut can_succeed: impl FnMut() -> bool,
        grace_period: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        let mut known = Instant::now();
        let abandonments = || self.abandonments.load(Ordering::Relaxed);
        let before = abandonments();
        loop {
            match tokio::time::timeout(self.core.options.timing.leader_lease_timeout / 4, work.as_mut()).await {
                Ok(done) => return Ok(done),
                Err(_) if can_succeed() && abandonments() == before => known = Instant::now(),
                Err(_) if known.elapsed() > grace_period => return Err(Error::QuorumLost),
                Err(_) => {}
            }
        }
    }

    /// Lets the running calls of [`Leadership::wait_while`] fail after their grace periods. This node may
    /// never apply their entries, and the write queues of healthy nodes may be waiting for them.
    pub(crate) fn abandon_pending_work(&self) {
        self.abandonments.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether this node knows of a leader that is still a member.
    pub(crate) fn has_leader(&self) -> bool {
        let state = self.core.raft.state();
        self.leader_id(&state).is_some_and(|leader| state.membership().get_node(leader).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_began_to_hand_over_has_no_lease_in_that_term() {
        let lease = ReadLease::default();
        assert!(!lease.is_valid(3));
        lease.grant(3);
        assert!(lease.is_valid(3));
        let suspended = lease.suspend();
        assert!(!lease.is_valid(3));
        lease.end(3);
        // No node has taken over. The lease stays invalid, because the other voters no longer wait for it before they
        // elect a leader.
        drop(suspended);
        assert!(!lease.is_valid(3));
        lease.grant(5);
        assert!(lease.is_valid(5));
    }
}
