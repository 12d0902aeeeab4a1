//! How far apart the machines of a run are, and how slow their disks. These aren't faults: they last for the whole run, and the
//! server has to work under them with its default flags.
//!
//! Source: `docs/guide/clusters.md#clusters-across-zones-and-regions`.

use std::time::Duration;

use super::options::Options;
use crate::random::Random;
use crate::world::net::Link;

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

impl Options {
    /// Puts the nodes of every second cluster far apart, and gives every fourth run slow disks.
    pub(super) fn with_conditions(mut self, mut random: Random) -> Self {
        // Timeouts that are shorter than the defaults are meant for a fast network.
        if self.node.flags.contains(&"-raft-heartbeat-timeout=600ms") {
            return self;
        }
        let is_far = self.cluster.is_cluster() && random.chance(1, 2);
        // Runs with nearly full disks write values of 400 kB.
        let is_narrow = is_far && self.disk_bytes.is_none() && random.chance(1, 2);
        self.conditions = Conditions {
            round_trip_ms: if is_far { random.one_of([50, 150, 300, 400, 400]) } else { 0 },
            bytes_per_second: is_narrow.then(|| random.one_of([300_000, 1_000_000])),
            sync_ms: if random.chance(1, 4) { random.one_of([30, 150, 300]) } else { 0 },
        };
        self.writes_min /= u64::from(self.conditions.slowdown().pow(2));
        self
    }

    /// Returns the link between the machines `a` and `b`, which is the same in both directions.
    pub fn link(&self, a: &str, b: &str) -> Link {
        let Conditions { round_trip_ms, bytes_per_second, .. } = self.conditions;
        let round_trip_ms = self.up_to(round_trip_ms, &format!("link {} {}", a.min(b), a.max(b)));
        // The network below adds its own latency.
        let one_way_ms = (round_trip_ms / 2).saturating_sub(self.latency_ms.1 + self.tick_ms);
        Link { one_way: Duration::from_millis(one_way_ms), bytes_per_second }
    }

    /// Returns the time that an fsync takes on the machine `name`.
    pub fn sync_time(&self, name: &str) -> Duration {
        Duration::from_millis(self.up_to(self.conditions.sync_ms, &format!("disk {name}")))
    }

    /// Returns `worst` for half of all `label`s, and a lower number for the others.
    fn up_to(&self, worst: u64, label: &str) -> u64 {
        let mut random = Random::new(self.seed).fork(label);
        if random.chance(1, 2) { worst } else { random.below(worst + 1) }
    }
}
