//! When this node has last heard from the leader.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// When the last message of the current leader arrived, and the commit index in it. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Contact(Arc<Mutex<Option<(Instant, u64)>>>);

impl Contact {
    /// Time since the leader's last message; `None` if none has arrived in this process.
    pub fn age(&self) -> Option<Duration> {
        self.0.lock().map(|(at, _)| at.elapsed())
    }

    /// The commit index in the leader's last message; 0 if none has arrived.
    pub fn commit_index(&self) -> u64 {
        self.0.lock().map_or(0, |(_, index)| index)
    }

    /// Notes a message that arrived from the leader at `arrived`. Messages are noted when they are answered, and answers
    /// wait for the disk, so the calls may come in any order.
    pub(super) fn heard(&self, arrived: Instant, commit_index: u64) {
        let mut last = self.0.lock();
        if last.is_none_or(|(at, _)| at <= arrived) {
            *last = Some((arrived, commit_index));
        }
    }
}
