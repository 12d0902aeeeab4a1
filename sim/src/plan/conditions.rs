//! How far apart the machines of a run are, and how slow their disks. These aren't faults: they last for the whole run, and the
//! server has to work under them with its default flags.
//!
//! Source: `docs/guide/clusters.md#clusters-across-zones-and-regions`.

/// The worst conditions that a run has anywhere. Each link and each disk draws its own value up to these.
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
    /// Returns how many times longer than usual a client should be prepared to wait.
    pub fn slowdown(&self) -> u32 {
        1 + ((self.round_trip_ms + self.sync_ms) / 200) as u32
    }
}
