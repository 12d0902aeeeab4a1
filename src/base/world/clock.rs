//! Wall time. For timeouts and intervals use tokio's timers: they are monotonic, wall time is not.

use std::time::Duration;

use crate::unix_time::UnixTime;

/// The node's wall clock. It may be wrong, jump and run backwards.
pub trait Clock: Send + Sync {
    /// Time since 1970-01-01T00:00:00Z. Clocks implement this method, and their users call [`Clock::now`].
    fn unix_now(&self) -> Duration;

    /// Returns by how many seconds the machine's local time is ahead of UTC at `time`.
    fn utc_offset(&self, _time: UnixTime) -> i32 {
        0
    }

    /// Returns the current time.
    fn now(&self) -> UnixTime {
        UnixTime::after_epoch(self.unix_now())
    }
}
