//! After a start, a node abstains from elections for as long as a leader's lease lasts: it votes for nobody, promises nobody
//! its vote, and isn't a candidate.
//!
//! Each answer to a leader is a promise to elect nobody else during the lease, and the leader answers reads because of it.
//! openraft keeps the promise only in memory, so a node that restarts doesn't know whether it has made one.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The time for which this node abstains from elections after its start; see the module documentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abstention {
    ends: Instant,
}

impl Abstention {
    /// Begins now, and ends after `lease`.
    pub(crate) fn begin(lease: Duration) -> Self {
        Self { ends: Instant::now() + lease }
    }

    /// Ends at once if this node can't have promised anything.
    pub(crate) fn unless(self, has_promised_nothing: bool) -> Self {
        if has_promised_nothing { Self { ends: Instant::now() } } else { self }
    }

    /// Returns how long this node still abstains.
    pub(crate) fn left(&self) -> Duration {
        self.ends.saturating_duration_since(Instant::now())
    }

    /// Waits until this node takes part in elections again.
    pub(crate) async fn ended(&self) {
        sleep_until(self.ends).await;
    }
}
