//! Decides when this node asks for votes.
//!
//! openraft has its own election timer, but that timer is switched off. openraft derives all its timeouts from one
//! range. The upper end of that range is also the time within which a quorum must have answered for the leader to
//! accept writes. A range that is long enough for distant nodes would therefore make every failover slow.
//! `docs/design/replication.md#elections` explains the design.
//!
//! | the node's state | it asks for votes after |
//! |---|---|
//! | it follows a leader | the heartbeat timeout, from the leader's last message |
//! | it has asked for votes | the election timeout |
//! | it has voted for another candidate, or has yielded to one | the election timeout and two heartbeat timeouts |
//!
//! A *rival* is another node that asks for votes. To *yield* means to hold back this node's own candidacy so that the
//! rival can win ([`Elections::consider_yielding`]).
//!
//! Each wait is made up to a quarter longer, at random. A wait begins only when the node's vote is durable, so that a
//! slow fsync doesn't use up the wait.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::{LogId, NodeId};

/// The timeouts of elections, and what this node has done in the current one. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Elections {
    pub heartbeat_timeout: Duration,
    pub election_timeout: Duration,
    attempts: Arc<Mutex<Attempts>>,
}

#[derive(Default)]
struct Attempts {
    /// When this node last began a pre-vote.
    asked: Option<Instant>,
    /// When this node yielded to a rival, if it has done so since its last pre-vote.
    yielded: Option<Instant>,
    /// The term in which this node last began a transfer of its leadership, and when the transfer began.
    transferred: Option<(u64, Instant)>,
}

/// A node that asks for votes: the id of its last log entry, and its node id.
pub(crate) type Candidate<'a> = (Option<LogId>, &'a NodeId);

impl Elections {
    pub(crate) fn new(heartbeat_timeout: Duration, election_timeout: Duration) -> Self {
        Self { heartbeat_timeout, election_timeout, attempts: Arc::default() }
    }

    /// Returns how long another node gets to win an election and to send its first heartbeat. Between distant nodes
    /// with slow disks, the winner needs more than two seconds, because it has to save its vote and may have to open a
    /// connection.
    pub(crate) fn time_for_a_rival(&self) -> Duration {
        self.election_timeout + 2 * self.heartbeat_timeout
    }

    /// Decides whether this node (`ours`) yields to `rival`, whose pre-vote it has just granted. A node that yields
    /// ignores the answers to its own pre-vote, and gives the rival time to win.
    ///
    /// Between distant nodes, an election takes longer than the random part of the timeouts. Without this rule, two
    /// followers would grant each other's pre-vote and then each vote for itself, and the split vote would repeat. If
    /// both nodes are asking, the node with the more recent log continues, or the node with the lower id if the logs
    /// are equal. A node yields only once before its own next attempt, because the rival may be unable to win.
    pub(crate) fn consider_yielding<'a>(&self, ours: Candidate<'a>, rival: Candidate<'a>) {
        let mut attempts = self.attempts.lock();
        let is_asking = attempts.asked.is_some_and(|asked| asked.elapsed() < self.time_for_a_rival());
        let rank = |(last_entry, id): Candidate<'a>| (last_entry, Reverse(id));
        let is_outranked = rank(rival) > rank(ours);
        if !is_asking || is_outranked {
            attempts.yielded.get_or_insert_with(Instant::now);
        }
    }

    /// Yields to the node to which the leader transfers its leadership. The leader sends no more heartbeats, and a distant
    /// successor needs longer than the heartbeat timeout to ask for votes.
    pub(crate) fn yield_to_successor(&self) {
        self.attempts.lock().yielded.get_or_insert_with(Instant::now);
    }

    /// Records that this node starts a pre-vote.
    pub(crate) fn note_pre_vote(&self) {
        let mut attempts = self.attempts.lock();
        attempts.asked = Some(Instant::now());
        attempts.yielded = None;
    }

    /// Whether this node has yielded since its last pre-vote, and the rival's time to win isn't over yet. The time
    /// limit matters for a leader whose transfer has failed: its pre-votes are started by openraft's timer, which
    /// doesn't call [`Elections::note_pre_vote`] to clear the state.
    pub(crate) fn has_yielded(&self) -> bool {
        self.attempts.lock().yielded.is_some_and(|yielded| yielded.elapsed() < self.time_for_a_rival())
    }

    /// Records that this node has begun to transfer its leadership of `term`.
    pub(crate) fn note_transfer(&self, term: u64) {
        let transferred = &mut self.attempts.lock().transferred;
        if transferred.is_none_or(|(earlier, _)| earlier != term) {
            *transferred = Some((term, Instant::now()));
        }
    }

    /// Whether this node has begun a transfer in `term`, and nobody has taken over in time.
    pub(crate) fn has_transfer_failed(&self, term: u64) -> bool {
        let transferred = self.attempts.lock().transferred;
        transferred.is_some_and(|(of, began)| of == term && began.elapsed() >= self.time_for_a_rival())
    }

    /// Returns when this node should ask for votes. `voted` is when its vote was last changed or renewed, and `wait` is
    /// the wait that follows from that vote. `spread` is the random factor for all waits.
    pub(crate) fn due(&self, voted: Instant, wait: Duration, spread: f64) -> Instant {
        let mut attempts = self.attempts.lock();
        // A pre-vote or a yield from before the latest vote belongs to an earlier election.
        attempts.asked.take_if(|asked| *asked < voted);
        attempts.yielded.take_if(|yielded| *yielded < voted);
        let waits = [(attempts.asked, self.election_timeout), (attempts.yielded, self.time_for_a_rival())];
        let ends = waits.into_iter().filter_map(|(began, wait)| Some(began? + wait.mul_f64(spread)));
        ends.fold(voted + wait.mul_f64(spread), Instant::max)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::convert::log_id;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn of_two_nodes_that_ask_at_once_exactly_one_yields() {
        let a = NodeId::from("a");
        let b = NodeId::from("b");
        let yields = |ours: Candidate<'_>, rival: Candidate<'_>| {
            let elections = Elections::new(SECOND, SECOND);
            elections.note_pre_vote();
            elections.consider_yielding(ours, rival);
            elections.has_yielded()
        };
        let short = Some(log_id(2, 7));
        let long = Some(log_id(2, 8));
        assert_eq!([yields((short, &a), (short, &b)), yields((short, &b), (short, &a))], [false, true]);
        assert_eq!([yields((short, &a), (long, &b)), yields((long, &b), (short, &a))], [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rival_that_never_wins_delays_a_node_only_once() {
        let elections = Elections::new(SECOND, SECOND);
        let began = Instant::now();
        for _ in 0..2 {
            sleep(SECOND).await;
            elections.consider_yielding((None, &"b".into()), (None, &"a".into()));
            assert_eq!(elections.due(began, SECOND, 1.0) - began, 4 * SECOND);
        }
        assert!(elections.has_yielded());
        sleep(2 * SECOND).await;
        assert!(!elections.has_yielded());
    }
}
