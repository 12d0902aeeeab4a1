//! Tracks when this node last heard from the leader, and whether this node can open connections to the leader.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// This node's contact with its leader. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Contact(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The last message of the current leader.
    heard: Option<Heard>,
    /// The id of the leader, if the last attempt to call it has failed.
    unreachable: Option<String>,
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

    /// Records the id of a leader that this node has failed to call, or `None` after a call has succeeded.
    pub fn set_unreachable(&self, leader: Option<&str>) {
        self.0.lock().unreachable = leader.map(String::from);
    }

    /// Whether this node's last attempt to call `leader` has failed.
    pub(super) fn is_unreachable(&self, leader: &str) -> bool {
        self.0.lock().unreachable.as_deref() == Some(leader)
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
