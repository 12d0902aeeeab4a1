//! Tracks when this node last heard from the leader, and to which voters it can open connections.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::Vote;

/// This node's contact with its leader. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Contact(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The last message of the current leader.
    heard: Option<Heard>,
    /// The voters that didn't answer on a new connection, and the term in which that was tried.
    unreachable: Vec<String>,
    tried_in: u64,
    /// How long a quorum took to answer in that attempt.
    quorum_call: Option<Duration>,
}

#[derive(Clone, Copy)]
struct Heard {
    arrived: Instant,
    commit_index: u64,
}

impl Contact {
    /// Time since the leader's last message; `None` if none has arrived in this process.
    pub fn age(&self) -> Option<Duration> {
        self.0.lock().heard.map(|heard| heard.arrived.elapsed())
    }

    /// The commit index in the leader's last message; 0 if none has arrived.
    pub fn commit_index(&self) -> u64 {
        self.0.lock().heard.map_or(0, |heard| heard.commit_index)
    }

    /// Records an attempt in `term` to call all other voters: which of them were `unreachable`, and how long a quorum
    /// took to answer, if one did.
    pub fn record_calls(&self, unreachable: Vec<String>, quorum_call: Option<Duration>, term: u64) {
        let mut state = self.0.lock();
        state.unreachable = unreachable;
        state.quorum_call = quorum_call;
        state.tried_in = term;
    }

    pub(super) fn quorum_call(&self) -> Option<Duration> {
        self.0.lock().quorum_call
    }

    /// Returns whether this node can't call the leader that has this `vote`, and which other voters it can't call. A
    /// failure from before the leader's election doesn't count against it, because it may have been down then.
    pub(super) fn unreachable(&self, vote: &Vote) -> (bool, Vec<String>) {
        let state = self.0.lock();
        let is_other = |id: &&String| *id != vote.leader_id.voted_for.as_str();
        let others: Vec<String> = state.unreachable.iter().filter(is_other).cloned().collect();
        (others.len() < state.unreachable.len() && state.tried_in == vote.leader_id.term, others)
    }

    /// Records a message that arrived from the leader at `arrived`. A message is recorded when it is answered, and some
    /// answers wait for the disk, so the calls may be out of order. Only the message that arrived last is kept.
    pub(super) fn heard(&self, arrived: Instant, commit_index: u64) {
        let last = &mut self.0.lock().heard;
        if last.is_none_or(|last| last.arrived <= arrived) {
            *last = Some(Heard { arrived, commit_index });
        }
    }
}
