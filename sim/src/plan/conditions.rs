//! The *conditions* of a run: how far apart its machines are, and how slow their disks are. Conditions aren't faults:
//! they last for the whole run, and the server has to work under them with its default flags.
//!
//! Source: `docs/guide/clusters.md#clusters-across-zones-and-regions`.

use std::time::Duration;

/// The worst conditions in a run. Each link and each disk draws its own value, up to these limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Round trip between two nodes. 0: they are as close to each other as to their clients.
    pub round_trip_ms: u64,
    /// Bandwidth of a connection between two nodes. `None`: only the network's window limits it.
    pub bytes_per_second: Option<u64>,
    /// Time that an fsync takes.
    pub sync_ms: u64,
}

impl Conditions {
    /// Returns the factor by which clients multiply their timeouts under these conditions.
    pub fn slowdown(&self) -> u32 {
        self.stretch(Duration::from_secs(1)).as_secs() as u32
    }

    /// Returns `time` multiplied by the [slowdown](Self::slowdown), without rounding that down.
    pub fn stretch(&self, time: Duration) -> Duration {
        time + time * (self.round_trip_ms + self.sync_ms) as u32 / 200
    }

    /// Returns how much longer a round of the log archive can take under these conditions. A round with a base backup
    /// waits for a quorum about five times, and for a checkpoint with about ten fsyncs. The next round begins only
    /// afterwards, however short the interval is.
    pub fn round_time(&self) -> Duration {
        Duration::from_millis(5 * (self.round_trip_ms + self.sync_ms) + 10 * self.sync_ms)
    }
}
