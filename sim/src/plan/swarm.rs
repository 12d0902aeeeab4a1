//! Keeps a random run cheap, however many features the server gains.
//!
//! If every run had every feature, each new one would lengthen all runs, and each would get a smaller share of their calls. So a seed
//! switches most features off, and spends its time on the rest. This is *swarm testing*. A seed also chooses its length and its tick. Many
//! short, coarse runs try more combinations than a few long ones in the same time, and a few runs are still long, fine or have everything.

use std::time::Duration;

use super::options::Options;
use super::steps::SOON_AWAY;
use crate::random::Random;

/// The [parts](super::parts) that most runs would have. Features that are drawn for a third of the runs or fewer needn't be here.
const COMMON: &[&str] = &[
    "transactions",
    "generated",
    "time-travel",
    "probes",
    "backups",
    "loads",
    "bad-loads",
    "texts",
    "object-store",
    "delivery-of-changes",
];

impl Options {
    /// In three of four runs, switches off each of the [`COMMON`] features with a chance of one half.
    pub(super) fn with_fewer_features(mut self, mut random: Random) -> Self {
        if random.chance(3, 4) {
            COMMON.iter().filter(|name| random.fork(name).chance(1, 2)).for_each(|name| self.switch_off(name));
        }
        self
    }

    /// Chooses the tick and the length of the run. What is planned for certain times moves closer together in a shorter run.
    pub(super) fn with_pace(mut self, mut random: Random) -> Self {
        self.tick_ms = random.weighted(&[(1, 1), (2, 1), (5, 3), (10, 3)]);
        let divisor: u32 = random.weighted(&[(1, 1), (2, 2), (4, 5)]);
        if self.disk_bytes.is_some() {
            // A connection carries one window of bytes in a tick. With long ticks, these large databases would never arrive in time.
            self.tick_ms = 1;
        }
        let shorten_ms = |ms: u64| ms / u64::from(divisor);
        let shorten = |time: Duration| time / divisor;
        self.seconds /= u64::from(divisor);
        self.writes_min /= u64::from(divisor);
        self.disaster = self.disaster.map(shorten);
        self.workload.lull_ms = self.workload.lull_ms.map(|(begins, lasts)| (shorten_ms(begins), lasts));
        // The recommended settings stay as they are. With the others, something of the log archive has to expire within the run.
        if let Some(storage) = self.storage.as_mut().filter(|storage| storage.interval_ms > 0) {
            for time in [&mut storage.keep_ms, &mut storage.base_ms, &mut storage.renew_ms] {
                *time = time.map(|ms| shorten_ms(ms).max(ms.min(1_000)));
            }
        }
        let cluster = &mut self.cluster;
        cluster.late_ms = shorten_ms(cluster.late_ms);
        cluster.recovery = cluster.recovery.map(shorten);
        cluster.mistake = cluster.mistake.map(|(begins, number)| (shorten(begins), number));
        // Otherwise no fault of a short run would last so long that a follower needs a snapshot.
        if random.chance(1, 2) {
            self.away_after = SOON_AWAY;
        }
        self
    }
}
