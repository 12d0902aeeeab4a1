//! Makes a read replica a voter, and a voter a read replica.
//!
//! A request only records the member's new role ([`Node::wants_vote`](rqlite_raft::types::Node::wants_vote)). The task
//! in [`super::promote`] then gives or takes the vote, so the next leader completes what this one has begun.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::change::{has_other_voter, with_role};
use super::{Error, Members, POLL_INTERVAL, pause_before, run_to_completion};
use rqlite_raft::types::NodeId;

impl Members {
    /// Makes the member `id` a voter, and waits until it has its vote.
    pub async fn promote(self: &Arc<Self>, id: &str, timeout: Duration) -> Result<(), Error> {
        let members = self.clone();
        let id = NodeId::from(id);
        run_to_completion(async move { members.give_vote(&id, Instant::now() + timeout).await }).await
    }

    /// Makes the member `id` a read replica, and waits until it has no vote.
    ///
    /// Errors: [`Error::NotLeader`] also if `id` is this leader. It has then handed over, and its successor has to be
    ///         asked.
    pub async fn demote(self: &Arc<Self>, id: &str, timeout: Duration) -> Result<(), Error> {
        let members = self.clone();
        let id = NodeId::from(id);
        if id.as_str() == self.id() && has_other_voter(self.core.raft.membership().await?.membership(), &id) {
            self.step_down(None, timeout).await?;
            return Err(Error::NotLeader);
        }
        run_to_completion(async move { members.take_vote(&id, Instant::now() + timeout).await }).await
    }

    async fn give_vote(&self, id: &NodeId, deadline: Instant) -> Result<(), Error> {
        let had_vote = self.has_vote(id);
        if self.list().iter().any(|member| member.id == id.as_str() && !member.is_voter) {
            self.wait_for_answer(id, deadline.min(Instant::now() + self.leadership.failover_time())).await?;
        }
        self.change(deadline, |membership| with_role(membership, id, true)).await?;
        self.wait_for_vote(id, true, deadline).await.map_err(|error| match error {
            Error::Timeout => Error::CatchingUp(id.to_string()),
            error => error,
        })?;
        let counters = &self.core.metrics.store;
        let counter = if had_vote { &counters.num_ignored_promotes } else { &counters.num_promotes };
        counter.increment();
        Ok(())
    }

    async fn take_vote(&self, id: &NodeId, deadline: Instant) -> Result<(), Error> {
        let had_vote = self.has_vote(id);
        self.change(deadline, |membership| {
            self.check_copies(membership, id).and_then(|()| with_role(membership, id, false))
        })
        .await?;
        self.wait_for_vote(id, false, deadline).await?;
        let counters = &self.core.metrics.store;
        let counter = if had_vote { &counters.num_demotes } else { &counters.num_ignored_demotes };
        counter.increment();
        Ok(())
    }

    /// Waits until the member `id` answers a heartbeat that is sent after this call. A voter that is down would count
    /// towards the quorum, and could stop the cluster.
    async fn wait_for_answer(&self, id: &NodeId, deadline: Instant) -> Result<(), Error> {
        let asked = Instant::now();
        self.core.raft.send_heartbeats().await?;
        while self.core.raft.is_leader() {
            let ago = self.lags().into_iter().find(|lag| lag.id == id.as_str()).and_then(|lag| lag.silent);
            if ago.is_some_and(|ago| ago <= asked.elapsed()) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::Silent(id.to_string()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::NotLeader)
    }

    /// Waits until the member `id` has a vote, or has none, and no later leader can undo that.
    async fn wait_for_vote(&self, id: &NodeId, is_to_vote: bool, deadline: Instant) -> Result<(), Error> {
        while self.has_vote(id) != is_to_vote || !self.is_committed() {
            // `Leadership::is_leader` would be wrong here: a leader has no quorum until a second voter has answered.
            if !self.core.raft.is_leader() {
                return Err(Error::NotLeader);
            }
            pause_before(deadline).await?;
        }
        Ok(())
    }
}
