//! How many rows were changed when, for the chart in the console.
//!
//! The counts are part of the replicated state, so every node has them, also after a restart, and nobody has to read
//! the log archive for them. That state is stored with each checkpoint and has to fit into the header of a base backup,
//! so its size is bounded: each minute with writes begins as a *period* of its own, and neighbouring periods are merged
//! as they age. A period remembers its largest writes exactly, so a mass deletion can still be found after a year.
//!
//! Nothing depends on the counts. A node that has passed over entries, and was then repaired by a load, lacks theirs.

use std::sync::Arc;

use crate::outcomes::Outcome;
use crate::types::proto;
pub use crate::types::proto::{CountedWrite, Period};

const MINUTE_MS: u64 = 60_000;

/// With this many periods, one spans about a tenth of its age after a year of steady writes. They take about 12 kB.
const PERIODS_MAX: usize = 200;

const LOADS_MAX: usize = 64;

/// It is cheap to clone, because each batch of entries saves it for a rollback.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Activity {
    /// In the order of their times. They don't overlap.
    earlier: Arc<[Period]>,
    /// The minute of the last write. If the clock was set back, it may be among the earlier periods.
    current: Option<Period>,
    loads_ms: Arc<[u64]>,
}

impl Activity {
    /// Counts the entry at `index`, which has changed the database. A write that has failed in part adds no rows,
    /// because their number isn't known.
    pub(crate) fn note_write(&mut self, index: u64, time_ms: u64, outcome: Outcome) {
        let (changed, deleted) = match outcome {
            Outcome::Rows { changed, deleted } => (changed.into(), deleted.into()),
            Outcome::Unknown | Outcome::Failed => (0, 0),
        };
        let of = |rows: u64| (rows > 0).then_some(CountedWrite { index, time_ms, rows });
        let (largest, largest_deletion) = (of(changed), of(deleted));
        let write = Period { from_ms: time_ms, to_ms: time_ms, writes: 1, changed, deleted, largest, largest_deletion };
        self.current = Some(match self.current {
            Some(current) if current.from_ms / MINUTE_MS == time_ms / MINUTE_MS => merge(current, write),
            _ => {
                self.earlier = thin_out(self.periods(), time_ms).into();
                write
            }
        });
    }

    /// Notes that a client has replaced the database with a file.
    pub(crate) fn note_load(&mut self, time_ms: u64) {
        let kept = &self.loads_ms[self.loads_ms.len().saturating_sub(LOADS_MAX - 1)..];
        self.loads_ms = kept.iter().copied().chain([time_ms]).collect();
    }

    /// Returns the periods that have writes, the oldest first.
    pub fn periods(&self) -> Vec<Period> {
        let mut periods = self.earlier.to_vec();
        if let Some(current) = self.current {
            let first = periods.partition_point(|period| period.to_ms < current.from_ms);
            let end = periods.partition_point(|period| period.from_ms <= current.to_ms);
            let merged = periods.drain(first..end).fold(current, merge);
            periods.insert(first, merged);
        }
        periods
    }

    /// Returns the times of the last loads.
    pub fn loads_ms(&self) -> &[u64] {
        &self.loads_ms
    }
}

/// Merges periods until there are few enough. The next to be merged are always the two neighbours that together span
/// the least time in relation to their age.
fn thin_out(mut periods: Vec<Period>, now_ms: u64) -> Vec<Period> {
    while periods.len() > PERIODS_MAX {
        let relative_span = |at: &usize| {
            let (from_ms, to_ms) = (periods[*at].from_ms, periods[at + 1].to_ms);
            // Integers, because all nodes have to choose the same pair.
            (u128::from(to_ms - from_ms) << 32) / (u128::from(now_ms.abs_diff(from_ms)) + 1)
        };
        let at = (0..periods.len() - 1).min_by_key(relative_span).expect("there are many periods");
        let next = periods.remove(at + 1);
        periods[at] = merge(periods[at], next);
    }
    periods
}

fn merge(one: Period, other: Period) -> Period {
    let larger = |both: [Option<CountedWrite>; 2]| both.into_iter().flatten().max_by_key(|write| write.rows);
    Period {
        from_ms: one.from_ms.min(other.from_ms),
        to_ms: one.to_ms.max(other.to_ms),
        writes: one.writes + other.writes,
        changed: one.changed.saturating_add(other.changed),
        deleted: one.deleted.saturating_add(other.deleted),
        largest: larger([one.largest, other.largest]),
        largest_deletion: larger([one.largest_deletion, other.largest_deletion]),
    }
}

impl From<&Activity> for proto::Activity {
    fn from(Activity { earlier, current, loads_ms }: &Activity) -> Self {
        Self { earlier: earlier.to_vec(), current: *current, loads_ms: loads_ms.to_vec() }
    }
}

impl From<proto::Activity> for Activity {
    fn from(proto::Activity { earlier, current, loads_ms }: proto::Activity) -> Self {
        Self { earlier: earlier.into(), current, loads_ms: loads_ms.into() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;

    use super::*;

    const HOUR_MS: u64 = 60 * MINUTE_MS;
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

    #[test]
    fn a_year_is_small_and_keeps_its_mass_deletion() {
        let (began_ms, mut activity) = (57 * YEAR_MS, Activity::default());
        for hour in 0..YEAR_MS / HOUR_MS {
            let outcome = match hour {
                100 => Outcome::Rows { changed: 5_000, deleted: 5_000 },
                101 => Outcome::Rows { changed: 900_000, deleted: 0 },
                _ => Outcome::Rows { changed: 300, deleted: 200 },
            };
            activity.note_write(hour, began_ms + hour * HOUR_MS, outcome);
            activity.note_load(began_ms + hour * HOUR_MS);
        }
        let periods = activity.periods();
        let deletion = CountedWrite { index: 100, time_ms: began_ms + 100 * HOUR_MS, rows: 5_000 };
        assert!(periods.iter().any(|period| period.largest_deletion == Some(deletion)));
        for Period { from_ms, to_ms, .. } in periods {
            assert!(to_ms - from_ms <= (began_ms + YEAR_MS - from_ms) / 10, "{from_ms}..{to_ms}");
        }
        assert!(proto::Activity::from(&activity).encoded_len() < 12_000);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_write_is_counted_once_however_the_clock_jumps(
            writes in prop::collection::vec((0..2000 * MINUTE_MS, 0..50_u32), 0..500),
        ) {
            let mut activity = Activity::default();
            for (index, &(time_ms, rows)) in (1..).zip(&writes) {
                activity.note_write(index, time_ms, Outcome::Rows { changed: rows, deleted: 0 });
            }
            let periods = activity.periods();
            prop_assert!(periods.len() <= PERIODS_MAX + 1);
            prop_assert!(periods.windows(2).all(|pair| pair[0].to_ms < pair[1].from_ms));
            prop_assert_eq!(periods.iter().map(|period| period.writes).sum::<u64>(), writes.len() as u64);
            for period in periods {
                let within = writes.iter().filter(|(time_ms, _)| (period.from_ms..=period.to_ms).contains(time_ms));
                let rows = Vec::from_iter(within.map(|(_, rows)| u64::from(*rows)));
                prop_assert_eq!(period.changed, rows.iter().sum::<u64>());
                prop_assert_eq!(Some(period.largest.map_or(0, |write| write.rows)), rows.into_iter().max());
            }
        }
    }
}
