//! Wall time. For timeouts and intervals use tokio's timers: they are monotonic, wall time is not.

use std::time::Duration;

/// The node's wall clock. It may be wrong, jump and run backwards.
pub trait Clock: Send + Sync {
    /// Time since 1970-01-01T00:00:00Z.
    fn unix_now(&self) -> Duration;
}
