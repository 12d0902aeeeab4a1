//! Keeps a random run cheap, however many features the server gains.
//!
//! If every run had every feature, each new feature would make all runs longer, and each feature would get a smaller
//! share of a run's calls. A seed therefore switches most features off, and spends its time on the rest. This is *swarm
//! testing*.
//!
//! A seed also chooses the length of its run and its tick. In the same CPU time, many short runs with long ticks try
//! more combinations than a few long runs. A few runs are still long, have short ticks, or have all features.

use std::time::Duration;

use super::options::Options;
use super::steps::SOON_AWAY;
use crate::random::Random;

/// The [parts](super::parts) that most runs would have. Features that are drawn for a third of the runs or fewer
/// needn't be here.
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

    /// Chooses the tick and the length of the run. In a shorter run, all planned events happen proportionally earlier.
    pub(super) fn with_pace(mut self, mut random: Random) -> Self {
        self.tick_ms = random.weighted(&[(1, 1), (2, 1), (5, 3), (10, 3)]);
        let divisor: u32 = random.weighted(&[(1, 1), (2, 2), (4, 5)]);
        if self.disk_bytes.is_some() {
            // These runs write large values, and a connection carries only one window of bytes per tick. With long
            // ticks, their databases could never be transferred in time.
            self.tick_ms = 1;
        }
        let shorten_ms = |ms: u64| ms / u64::from(divisor);
        let shorten = |time: Duration| time / divisor;
        self.seconds /= u64::from(divisor);
        self.writes_min /= u64::from(divisor);
        self.disaster = self.disaster.map(shorten);
        self.workload.lull_ms = self.workload.lull_ms.map(|(begins, lasts)| (shorten_ms(begins), lasts));
        // The recommended settings stay as they are. Other settings are shortened too, so that some objects of the log
        // archive expire within the run.
        if let Some(storage) = self.storage.as_mut().filter(|storage| storage.interval_ms > 0) {
            for time in [&mut storage.keep_ms, &mut storage.base_ms, &mut storage.renew_ms] {
                *time = time.map(|ms| shorten_ms(ms).max(ms.min(1_000)));
            }
        }
        let cluster = &mut self.cluster;
        cluster.late_ms = shorten_ms(cluster.late_ms);
        cluster.recovery = cluster.recovery.map(shorten);
        cluster.mistake = cluster.mistake.map(|(begins, number)| (shorten(begins), number));
        // With the default, no fault of a short run would last long enough for the leader to purge the entries that a
        // follower needs, and to send it a snapshot.
        if random.chance(1, 2) {
            self.away_after = SOON_AWAY;
        }
        self
    }
}
