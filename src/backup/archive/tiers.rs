//! Chooses the hourly, daily, weekly and monthly base backups that stay after their log is gone.

use std::time::Duration;

use chrono::{DateTime, Datelike};

/// Of each of the last so many hours, days, weeks and months that have a base backup, the newest one is kept. Periods are those of UTC,
/// and a week begins on Monday.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tiers {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

impl Tiers {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns for each base backup whether it is kept. `times` has the oldest one first, even if the clock says otherwise.
    pub(super) fn choose(self, times: &[Duration]) -> Vec<bool> {
        let mut chosen = vec![false; times.len()];
        let periods: [fn(u64) -> u64; 4] = [|seconds| seconds / 3600, day, week, month];
        for (count, period) in [self.hourly, self.daily, self.weekly, self.monthly].into_iter().zip(periods) {
            let period = |at: usize| times.get(at).map(|time| period(time.as_secs()));
            let newest = (0..times.len()).rev().filter(|at| period(*at) != period(at + 1));
            newest.take(count as usize).for_each(|at| chosen[at] = true);
        }
        chosen
    }
}

fn day(seconds: u64) -> u64 {
    seconds / (24 * 3600)
}

fn week(seconds: u64) -> u64 {
    // 1970 began on a Thursday.
    (day(seconds) + 3) / 7
}

fn month(seconds: u64) -> u64 {
    DateTime::from_timestamp(seconds as i64, 0).map_or(0, |time| time.year() as u64 * 12 + u64::from(time.month0()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_base_backup_of_each_period_is_kept() {
        // Twice an hour for a hundred days, up to Wednesday, 2026-12-02, 01:40.
        let end = DateTime::parse_from_rfc3339("2026-12-02T01:40:00Z").unwrap().timestamp() as u64;
        let times: Vec<Duration> = (0..4800).rev().map(|ago| Duration::from_secs(end - ago * 1800)).collect();
        let kept = |tiers: Tiers, times: &[Duration]| -> Vec<String> {
            let kept = times.iter().zip(tiers.choose(times)).filter(|(_, is_kept)| *is_kept);
            kept.map(|(time, _)| DateTime::from_timestamp(time.as_secs() as i64, 0).unwrap().to_string()[5..16].into())
                .collect()
        };
        let none = Tiers::default();
        assert_eq!(kept(none, &times), [""; 0]);
        assert_eq!(kept(Tiers { hourly: 3, ..none }, &times), ["12-01 23:40", "12-02 00:40", "12-02 01:40"]);
        assert_eq!(kept(Tiers { weekly: 3, ..none }, &times), ["11-22 23:40", "11-29 23:40", "12-02 01:40"]);
        let mixed = Tiers { daily: 2, monthly: 3, ..none };
        assert_eq!(kept(mixed, &times), ["10-31 23:40", "11-30 23:40", "12-01 23:40", "12-02 01:40"]);
        // Days without a base backup don't count, so a pause or a wrong clock removes nothing.
        let paused = [times[0], times[48], times[4799]];
        assert_eq!(kept(Tiers { daily: 3, ..none }, &paused).len(), 3);
    }
}
