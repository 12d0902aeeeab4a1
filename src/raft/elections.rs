//! Decides when this node asks for votes.
//!
//! openraft has a timer for that, but it is switched off. It derives all its times from one range, whose upper end is also the time
//! within which a quorum must have answered for a leader to accept writes. A range that is long enough for distant nodes would make
//! every failover slow. `docs/design/replication.md#elections` has the whole picture.
//!
//! | the node's state | it asks for votes after |
//! |---|---|
//! | it follows a leader | the heartbeat timeout, from the leader's last message |
//! | it has asked for votes | the election timeout |
//! | it has voted for another candidate, or has yielded to one | the election timeout and two heartbeat timeouts |
//!
//! Each wait is up to a quarter longer, at random. It begins only when the node's vote is durable, so that a slow disk doesn't use it up.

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
    /// When it has yielded to a rival since then.
    yielded: Option<Instant>,
    /// The term in which it has last begun a transfer of its leadership, and when.
    transferred: Option<(u64, Instant)>,
}

/// A node that asks for votes: the end of its log, and its id.
pub(crate) type Candidate<'a> = (Option<LogId>, &'a NodeId);

impl Elections {
    pub(crate) fn new(heartbeat_timeout: Duration, election_timeout: Duration) -> Self {
        Self { heartbeat_timeout, election_timeout, attempts: Arc::default() }
    }

    /// Returns how long another node gets to win an election and to send its first heartbeat. Between distant nodes with slow disks, it
    /// needs more than two seconds: it has to save its vote and may have to open a connection.
    pub(crate) fn time_for_a_rival(&self) -> Duration {
        self.election_timeout + 2 * self.heartbeat_timeout
    }

    /// Is called when this node, `ours`, has granted the pre-vote of `rival`. Decides whether it yields: then it ignores the answers to
    /// its own pre-vote, and gives the rival time to win.
    ///
    /// Between distant nodes, an election takes longer than the random part of the timeouts. Without this rule, two followers would
    /// grant each other's pre-vote, and then each vote for itself, again and again. If both are asking, the one with the longer log or else
    /// the lower id goes on. A node yields only once before its next own attempt, because the rival may be unable to win.
    pub(crate) fn consider_yielding(&self, ours: Candidate<'_>, rival: Candidate<'_>) {
        let mut attempts = self.attempts.lock();
        let is_asking = attempts.asked.is_some_and(|asked| asked.elapsed() < self.time_for_a_rival());
        let is_outranked = (rival.0, Reverse(rival.1)) > (ours.0, Reverse(ours.1));
        if !is_asking || is_outranked {
            attempts.yielded.get_or_insert_with(Instant::now);
        }
    }

    /// Notes that this node asks for pre-votes.
    pub(crate) fn note_pre_vote(&self) {
        let mut attempts = self.attempts.lock();
        (attempts.asked, attempts.yielded) = (Some(Instant::now()), None);
    }

    /// Whether this node has yielded since it last asked for pre-votes, and the rival's time isn't over. A leader whose transfer has failed
    /// asks through openraft's timer, of which nothing here is told.
    pub(crate) fn has_yielded(&self) -> bool {
        self.attempts.lock().yielded.is_some_and(|yielded| yielded.elapsed() < self.time_for_a_rival())
    }

    /// Notes that this node has begun to transfer its leadership of `term`.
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

    /// Returns when this node is to ask for votes. Its vote was changed or renewed at `voted`, and makes it wait for `wait`. `spread` is
    /// the random factor for all waits.
    pub(crate) fn due(&self, voted: Instant, wait: Duration, spread: f64) -> Instant {
        let mut attempts = self.attempts.lock();
        // These belong to an earlier election.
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
        let (a, b) = (NodeId::from("a"), NodeId::from("b"));
        let yields = |ours: Candidate<'_>, rival: Candidate<'_>| {
            let elections = Elections::new(SECOND, SECOND);
            elections.note_pre_vote();
            elections.consider_yielding(ours, rival);
            elections.has_yielded()
        };
        let (short, long) = (Some(log_id(2, 7)), Some(log_id(2, 8)));
        assert_eq!([yields((short, &a), (short, &b)), yields((short, &b), (short, &a))], [false, true]);
        assert_eq!([yields((short, &a), (long, &b)), yields((long, &b), (short, &a))], [true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rival_that_never_wins_delays_a_node_only_once() {
        let (elections, began) = (Elections::new(SECOND, SECOND), Instant::now());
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
