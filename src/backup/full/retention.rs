//! Retention: decides which full backups are removed.
//!
//! Clocks can be wrong by years, so the age of a backup isn't computed from the current time. It is the sum of the
//! intervals between the backups that followed it. Each interval is capped, so a jump of the clock adds little.

use std::time::Duration;

use crate::config::Keep;
use rqlite_base::world::UnixTime;

/// Adds up the time that has passed between objects.
struct Elapsed {
    /// The cap for the interval between two consecutive objects.
    step_max: Duration,
    last: Option<UnixTime>,
    total: Duration,
}

impl Elapsed {
    fn new(step_max: Duration) -> Self {
        Self { step_max, last: None, total: Duration::ZERO }
    }

    /// Adds an object of this `time`, and returns how much time has passed since the first object.
    fn until(&mut self, time: UnixTime) -> Duration {
        let since = self.last.replace(time).map_or(Duration::ZERO, |last| time.since(last));
        self.total += since.min(self.step_max);
        self.total
    }
}

/// Returns for each backup whether to remove it. `times` has the oldest backup first, even if the clock says otherwise.
pub(crate) fn expired(times: &[UnixTime], keep: Keep) -> Vec<bool> {
    let mut elapsed = Elapsed::new(if let Keep::For(time) = keep { time / 4 } else { Duration::MAX });
    let until: Vec<Duration> = times.iter().map(|time| elapsed.until(*time)).collect();
    let is_old = |at: usize| match keep {
        Keep::All => false,
        Keep::Newest(most) => (times.len() - at) as u64 > most,
        Keep::For(time) => elapsed.total - until[at] > time,
    };
    let expired: Vec<bool> = (0..times.len()).map(is_old).collect();
    assert_ne!(expired.last(), Some(&true), "the newest backup would be removed");
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_clock_is_capped() {
        for (times, wanted) in [
            (&[97, 99, 100][..], &[0, 2, 3][..]),
            // Nothing was stored for long, or the clock was put forward.
            (&[99, 100, 9_000], &[0, 1, 11]),
            // The clock was ahead for a while, or in the next case behind.
            (&[101, 102, 9_000, 9_001, 103], &[0, 1, 11, 12, 12]),
            (&[101, 102, 1, 2, 103], &[0, 1, 1, 2, 12]),
        ] {
            let mut elapsed = Elapsed::new(Duration::from_secs(10));
            let until: Vec<u64> =
                times.iter().map(|time| elapsed.until(UnixTime::from_secs(*time)).as_secs()).collect();
            assert_eq!(until, wanted);
        }
    }

    /// Backups of a month, one a day, and a clock that is a year ahead from day 10 to day 12.
    #[test]
    fn the_newest_backups_are_kept_although_a_clock_was_ahead() {
        let day = |day: u64| Duration::from_secs(day * 24 * 3600);
        let right: Vec<UnixTime> = (0..30).map(|at| UnixTime::EPOCH + day(1000 + at)).collect();
        let ahead: Vec<UnixTime> =
            (0..30).map(|at| UnixTime::EPOCH + day(1000 + at + if (10..13).contains(&at) { 365 } else { 0 })).collect();
        for (times, keep, removed) in [
            (&right, Keep::All, 0),
            (&right, Keep::Newest(7), 23),
            (&ahead, Keep::Newest(7), 23),
            (&right, Keep::For(day(7)), 22),
            (&ahead, Keep::For(day(7)), 22),
            // A jump counts as a quarter of `keep`.
            (&ahead, Keep::For(day(20)), 10),
        ] {
            let expired = expired(times, keep);
            assert_eq!(expired.iter().filter(|is_old| **is_old).count(), removed, "{keep:?}");
            assert!(expired.is_sorted_by(|one, other| one >= other), "{keep:?}: only the oldest ones go");
        }
    }
}
