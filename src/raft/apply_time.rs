//! Measures the recent average time that the writer needs to apply one entry.

use std::time::Duration;

use tokio::time::Instant;

/// The average covers one to two periods of this length, so a single long statement affects it only briefly.
const PERIOD: Duration = Duration::from_secs(1);

/// The average time for one entry. The average doesn't decay while nothing is applied.
#[derive(Default)]
pub(crate) struct ApplyTime {
    current: Sum,
    previous: Sum,
    current_since: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct Sum {
    time: Duration,
    entries: u32,
}

impl ApplyTime {
    /// Records that the writer has just applied a batch of `entries`, which was submitted at the time `began`.
    pub(crate) fn note(&mut self, entries: u32, began: Instant) {
        let now = Instant::now();
        let age = now - *self.current_since.get_or_insert(now);
        if age >= PERIOD {
            self.previous = if age < 2 * PERIOD { self.current } else { Sum::default() };
            self.current = Sum::default();
            self.current_since = Some(now);
        }
        self.current.time += now - began;
        self.current.entries += entries;
    }

    pub(crate) fn average(&self) -> Duration {
        (self.current.time + self.previous.time) / (self.current.entries + self.previous.entries).max(1)
    }
}
