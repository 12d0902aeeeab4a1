//! Chooses the hourly, daily, weekly, monthly and yearly base backups that stay after their log is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::{DateTime, Datelike};

use rqlite_base::world::UnixTime;

/// The retention tiers. With `daily: N`, for example, the newest base backup of each of the last N days that have a
/// base backup is kept. The periods are in UTC, and a week begins on Monday.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tiers {
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// The date of a base backup.
#[derive(Clone, Copy)]
pub(crate) struct Dated {
    pub time: UnixTime,
    /// Whether `time` is later than this node's clock is now.
    pub is_from_future: bool,
    /// Whether `time` is later than the object store's clock was when it received the base backup.
    pub is_ahead_of_store: bool,
}

impl Tiers {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns about how far back the oldest kept base backup is.
    pub(crate) fn reach(self) -> Duration {
        let hours = [
            (self.hourly, 1),
            (self.daily, 24),
            (self.weekly, 7 * 24),
            (self.monthly, 31 * 24),
            (self.yearly, 366 * 24),
        ];
        Duration::from_secs(hours.into_iter().map(|(count, hours)| u64::from(count) * hours * 3600).max().unwrap_or(0))
    }

    /// Returns the positions of the base backups that are kept.
    ///
    /// Three rules protect against wrong clocks:
    ///
    /// - The periods are ordered by their dates, and not by the order of the base backups. A base backup that was made
    ///   while a clock was behind therefore counts as old, and displaces no other.
    /// - Base backups that were made while a clock was ahead of the object store's clock are counted separately, so
    ///   they displace no others either.
    /// - All periods in the future are kept, because it may be this node's clock that is behind.
    pub(crate) fn choose(self, bases: &[Dated]) -> BTreeSet<usize> {
        let mut chosen = BTreeSet::new();
        let periods: [fn(u64) -> u64; 5] = [|seconds| seconds / 3600, day, week, month, |seconds| month(seconds) / 12];
        let mut by_time: Vec<(usize, &Dated)> = bases.iter().enumerate().collect();
        by_time.sort_by_key(|(_, base)| base.time);
        for (count, period) in
            [self.hourly, self.daily, self.weekly, self.monthly, self.yearly].into_iter().zip(periods)
        {
            for is_ahead in [false, true] {
                let alike = by_time.iter().filter(|(_, base)| count > 0 && base.is_ahead_of_store == is_ahead);
                let newest: BTreeMap<u64, usize> = alike.map(|(at, base)| (period(base.time.as_secs()), *at)).collect();
                let future = newest.values().filter(|at| bases[**at].is_from_future).count();
                chosen.extend(newest.into_values().rev().take(future + count as usize));
            }
        }
        assert!(self.is_empty() || bases.is_empty() || !chosen.is_empty(), "the tiers would keep no base backup");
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
        let times: Vec<UnixTime> = (0..4800).rev().map(|ago| UnixTime::from_secs(end - ago * 1800)).collect();
        let kept = |tiers: Tiers, times: &[UnixTime]| -> Vec<String> {
            let dates: Vec<Dated> = times
                .iter()
                .map(|&time| Dated { time, is_from_future: time.as_secs() > end, is_ahead_of_store: false })
                .collect();
            let kept = tiers.choose(&dates).into_iter().map(|at| times[at]);
            kept.map(|time| DateTime::from_timestamp(time.as_secs() as i64, 0).unwrap().to_string()[5..16].into())
                .collect()
        };
        let none = Tiers::default();
        assert_eq!(kept(none, &times), [""; 0]);
        assert_eq!(kept(Tiers { hourly: 3, ..none }, &times), ["12-01 23:40", "12-02 00:40", "12-02 01:40"]);
        assert_eq!(kept(Tiers { weekly: 3, ..none }, &times), ["11-22 23:40", "11-29 23:40", "12-02 01:40"]);
        let mixed = Tiers { daily: 2, monthly: 3, ..none };
        assert_eq!(kept(mixed, &times), ["10-31 23:40", "11-30 23:40", "12-01 23:40", "12-02 01:40"]);
        let years = [400, 340, 330, 0].map(|days| UnixTime::from_secs(end - days * 24 * 3600));
        assert_eq!(kept(Tiers { yearly: 5, ..none }, &years), ["12-27 01:40", "12-02 01:40"]);
        // Days without a base backup don't count, so a pause or a wrong clock removes nothing.
        let paused = [times[0], times[48], times[4799]];
        assert_eq!(kept(Tiers { daily: 3, ..none }, &paused).len(), 3);
        // Every other base backup of the last days was made with a clock that was wrong, each time by another number of
        // years.
        for sign in [1, -1] {
            let mut spoiled = times.clone();
            for (spell, time) in spoiled[4700..4780].iter_mut().step_by(2).enumerate() {
                *time =
                    UnixTime::from_secs(time.as_secs().strict_add_signed(sign * (spell as i64 + 1) * 366 * 24 * 3600));
            }
            let monthly = Tiers { monthly: 4, ..none };
            let kept_anyway = kept(monthly, &spoiled);
            assert!(kept(monthly, &times).iter().all(|time| kept_anyway.contains(time)), "{kept_anyway:?}");
        }
    }
}
