//! Transfers leadership, and lets a node without other voters elect itself.
//!
//! Once Raft has begun a transfer, it can't be cancelled: the leader accepts no more writes in its term, and sends no
//! more heartbeats. Every step that can fail therefore comes before that point, while the leader still works.
//!
//! ```text
//! a voter answers ─► open work ends ─► writes wait ─► the voter has the whole log ─► transfer ─► another node leads
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::{Error, Members, pause_before, run_to_completion};
use crate::leadership::gate::Restriction;
use crate::leadership::succession::{Candidate, successor};
use rqlite_base::world::Event;
use rqlite_raft::state::Follower;
use rqlite_raft::types::NodeId;

/// A transfer stops waiting for open transactions and loads if none of them has ended for this long, plus
/// [`ROUND_TRIPS_OF_A_TRANSACTION`].
const DRAIN_IDLE_MAX: Duration = Duration::from_secs(2);

/// A short transaction through a follower takes about this many round trips between the nodes.
const ROUND_TRIPS_OF_A_TRANSACTION: u32 = 8;

/// Maximum total wait for open transactions and loads. New ones are held back meanwhile, and most clients time out
/// after five seconds.
const DRAIN_MAX: Duration = Duration::from_secs(4);

/// How often a transfer checks whether its successor is ready. The interval is short, because writes may be blocked
/// meanwhile.
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Members {
    /// Hands leadership to the node `to`, or to the best [`successor`]. Returns once another node leads.
    pub async fn step_down(self: &Arc<Self>, to: Option<&str>, timeout: Duration) -> Result<(), Error> {
        self.check_step_down(to)?;
        let (this, to) = (self.clone(), to.map(NodeId::from));
        // Other requests wait for the transfer, so it runs to its end even if the client disconnects.
        run_to_completion(async move { this.hand_over(to.as_ref(), timeout).await }).await
    }

    /// Fails if [`Members::step_down`] can't even begin.
    pub fn check_step_down(&self, to: Option<&str>) -> Result<(), Error> {
        let members = self.list();
        let member = match to {
            Some(to) => Some(members.iter().find(|member| member.id == to).ok_or(Error::NodeNotFound)?),
            None => None,
        };
        if !self.leadership.is_leader() {
            return Err(Error::NotLeader);
        }
        let ours = &self.core.options.node_id;
        if to == Some(ours) {
            return Err(Error::AlreadyLeader);
        }
        match member {
            // A node without a vote can't be elected.
            Some(member) if !member.is_voter => Err(Error::NotVoter),
            None if !members.iter().any(|it| it.id != *ours && it.is_voter && it.node.wants_vote) => Err(Error::NoPeer),
            _ => Ok(()),
        }
    }

    /// Holds back new transactions and loads until the returned guard is dropped, and waits briefly for the open ones
    /// to finish.
    pub async fn finish_open_work(&self) -> Restriction {
        let idle_max = DRAIN_IDLE_MAX + ROUND_TRIPS_OF_A_TRANSACTION * self.leadership.round_trip();
        self.leadership.gate.drain(idle_max, DRAIN_MAX).await
    }

    async fn hand_over(&self, to: Option<&NodeId>, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        let term = self.leadership.term();
        match self.transfer_when_ready(to, term, deadline).await {
            // Another task has begun a transfer meanwhile. That is fine, because the caller accepts any successor.
            Err(Error::NotLeader) if to.is_none() => {}
            transferred => transferred?,
        }
        loop {
            match self.leader().filter(|_| self.leadership.term() > term) {
                // Nobody has taken over, and this node was elected again.
                Some(leader) if leader.id == self.id() => return Err(Error::Timeout),
                Some(_) => return Ok(()),
                None => pause_before(deadline).await?,
            }
        }
    }

    async fn transfer_when_ready(&self, to: Option<&NodeId>, term: u64, deadline: Instant) -> Result<(), Error> {
        let within = |limit: Duration| deadline.min(Instant::now() + limit);
        let answer_time = 2 * self.core.options.timing.heartbeat_timeout;
        let likely = self.wait_for_successor(to, term, false, within(answer_time)).await?;
        // Without the connection, the transfer only takes longer.
        let _ = timeout_at(within(answer_time), self.core.raft.prepare_transfer(likely)).await;
        let mut restriction = self.finish_open_work().await;
        restriction.close();
        let successor = self.wait_for_successor(to, term, true, within(self.leadership.failover_time())).await?;
        // The requests that were held at the gate will next wait for the new leader. Their timeout counts from
        // `last_led`, so restart it here.
        *self.leadership.last_led.lock() = Instant::now();
        self.transfer(successor).await
    }

    /// Waits until `wanted`, or any voter if that is `None`, has answered a heartbeat that was sent after this call. If
    /// `needs_log`, the node must also have all entries. Returns that node.
    ///
    /// A voter that is ready isn't chosen while one of a better class still answers.
    async fn wait_for_successor(
        &self,
        wanted: Option<&NodeId>,
        term: u64,
        needs_log: bool,
        deadline: Instant,
    ) -> Result<NodeId, Error> {
        let asked = Instant::now();
        self.core.raft.send_heartbeats().await?;
        while self.core.raft.is_leader() && self.leadership.term() == term && !self.leadership.lease.is_given_up(term) {
            let last = self.core.raft.log.last().map(|last| last.index).filter(|_| needs_log);
            let is_ready = |other: &Follower<'_>| {
                let answered = other.answered.and_then(|ago| Instant::now().checked_sub(ago));
                answered >= Some(asked) && other.matched >= last
            };
            let ready = match wanted {
                Some(wanted) => self
                    .core
                    .raft
                    .state()
                    .followers()
                    .any(|it| it.id == wanted && is_ready(&it))
                    .then(|| wanted.clone()),
                None => {
                    let best = self.candidates().iter().map(Candidate::class).max();
                    let ready = self.candidates_where(is_ready);
                    successor(&ready, None).filter(|it| Some(it.class()) >= best).map(|it| it.id.clone())
                }
            };
            // With more than three voters, the successor can have an entry that isn't committed yet. Its client might
            // get no answer if this node stopped leading now.
            let is_committed = self.core.raft.state().cluster_committed().map(|id| id.index) >= last;
            match ready {
                Some(ready) if is_committed => return Ok(ready),
                ready if Instant::now() >= deadline => return ready.ok_or(Error::Timeout),
                _ => sleep(SUCCESSOR_POLL_INTERVAL).await,
            }
        }
        Err(Error::NotLeader)
    }

    /// Gives up leadership at once, and asks `to` to take over. If that doesn't work, the others elect a leader after
    /// their timeouts.
    pub(crate) async fn transfer(&self, to: NodeId) -> Result<(), Error> {
        let _suspended = self.leadership.lease.suspend();
        self.leadership.lease.end(self.core.raft.transfer_leadership(to).await?);
        self.core.world.chaos.note(Event::LeaseGivenUp);
        Ok(())
    }

    /// Starts an election at once if this node is the only voter, because it needs nobody else's vote.
    pub async fn campaign_if_alone(&self) -> Result<(), Error> {
        if self.core.raft.name.votes_alone_in(self.core.raft.membership().await?.membership()) {
            self.core.raft.elect().await?;
        }
        Ok(())
    }
}
