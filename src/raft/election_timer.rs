//! The task that starts this node's elections, at the times that [`super::elections`] decides.

use openraft::Instant as _;
use openraft::errors::Fatal;
use tokio::time::{Instant, timeout_at};

use super::Raft;
use super::types::TypeConfig;
use rqlite_base::world::runtime::draw_seed;

/// A leader without other members has no election to expect, and looks only once in so many heartbeat timeouts.
const TIMEOUTS_WHILE_ALONE: u32 = 10;

impl Raft {
    /// Starts a pre-vote whenever one is due, this node may stand, and `may_lead` returns true. Returns when Raft
    /// stops.
    pub async fn hold_elections(&self, may_lead: impl Fn() -> bool) {
        let started = Instant::now();
        let mut changes = self.watch_role();
        let mut spread = draw_spread();
        while let Ok(due) = self.next_election(started, spread).await {
            let due = due.filter(|_| may_lead() && changes.may_stand());
            if due.is_some_and(|due| due <= Instant::now()) {
                self.network.elections.note_pre_vote();
                spread = draw_spread();
                // An error means that Raft has stopped, which the loop's condition detects.
                let _ = self.core.trigger().elect(true).await;
                continue;
            }
            // Check again after one heartbeat timeout at the latest. If a leader appears meanwhile, the wait for a
            // follower applies, which can be shorter than the current wait.
            let timeouts = if changes.leads_alone() { TIMEOUTS_WHILE_ALONE } else { 1 };
            let again = Instant::now() + timeouts * self.network.elections.heartbeat_timeout;
            if timeout_at(due.map_or(again, |due| due.min(again)), changes.next()).await == Ok(false) {
                return;
            }
        }
    }

    /// Returns when this node should ask for votes, given its current state; `None` if it leads.
    async fn next_election(&self, started: Instant, spread: f64) -> Result<Option<Instant>, Fatal<TypeConfig>> {
        let elections = &self.network.elections;
        let state = self.core.with_raft_state(|it| (it.vote_ref().clone(), it.vote_last_modified(), it.server_state));
        let (vote, renewed, role) = state.await?;
        // openraft ignores `trigger().elect` on a leader. After a failed transfer, however, that leader may be the only
        // node that can win an election. Only openraft's own timer can make it a candidate, so the timer is enabled in
        // this case.
        let needs_timer = role.is_leader() && elections.has_transfer_failed(vote.leader_id.term);
        if needs_timer != self.core.runtime_config().is_elect_enabled() {
            self.core.runtime_config().elect(needs_timer);
        }
        let wait = match () {
            () if role.is_leader() => return Ok(None),
            () if vote.committed => elections.heartbeat_timeout,
            () if vote.leader_id.voted_for == *self.core.node_id() => elections.election_timeout,
            () => elections.time_for_a_rival(),
        };
        let renewed = renewed.and_then(|at| Instant::now().checked_sub(at.elapsed()));
        let voted = [renewed, self.log.vote_saved()].into_iter().flatten().fold(started, Instant::max);
        Ok(Some(elections.due(voted, wait, spread)))
    }
}

/// Returns a random factor from 1 to 1.25, which adds jitter to the election timeouts.
fn draw_spread() -> f64 {
    1.0 + draw_seed() as f64 / u64::MAX as f64 / 4.0
}
