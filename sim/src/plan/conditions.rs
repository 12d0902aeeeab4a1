//! The *conditions* of a run: how far apart its machines are, and how slow their disks are. Conditions aren't faults:
//! they last for the whole run, and the server has to work under them with its default flags.
//!
//! Source: `docs/guide/clusters.md#clusters-across-zones-and-regions`.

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
        1 + ((self.round_trip_ms + self.sync_ms) / 200) as u32
    }
}
