//! Retention: decides which stored objects are removed. Clocks can be wrong by years, so the age of an object is the sum of the
//! intervals between the objects after it, and each interval is capped.

use std::iter;
use std::time::Duration;

use futures::TryStreamExt;

use super::archive::timelines::{Indexed, Segments};
use super::config::Keep;
use rqlite_net::objects::Error;

/// Adds up the time that has passed between objects.
struct Elapsed {
    /// Longest time that counts between two of them.
    step_max: Duration,
    last: Option<Duration>,
    total: Duration,
}

impl Elapsed {
    fn new(step_max: Duration) -> Self {
        Self { step_max, last: None, total: Duration::ZERO }
    }

    /// Adds an object of this `time`, and returns how much time has passed since the first object.
    fn until(&mut self, time: Duration) -> Duration {
        let since = self.last.replace(time).map_or(Duration::ZERO, |last| time.saturating_sub(last));
        self.total += since.min(self.step_max);
        self.total
    }
}

/// Returns for each backup whether to remove it. `times` has the oldest backup first, even if the clock says otherwise.
pub(crate) fn expired(times: &[Duration], keep: Keep) -> Vec<bool> {
    let mut elapsed = Elapsed::new(if let Keep::For(time) = keep { time / 4 } else { Duration::MAX });
    let until: Vec<Duration> = times.iter().map(|time| elapsed.until(*time)).collect();
    let is_old = |at: usize| match keep {
        Keep::All => false,
        Keep::Newest(most) => (times.len() - at) as u64 > most,
        Keep::For(time) => elapsed.total - until[at] > time,
    };
    (0..times.len()).map(is_old).collect()
}

/// Returns the index of the second newest of the `bases` that are older than `keep`. No recovery point since then needs anything before
/// it, even if one base backup is damaged.
///
/// Time is measured by the store's clock between two segments. That may be a node's clock, because a store can be a directory. An
/// interval counts as at most an eighth of `keep`, and what is removed is older than `keep` by that much.
pub(crate) async fn first_kept(
    bases: &[Indexed],
    mut segments: Segments,
    keep: Duration,
) -> Result<Option<u64>, Error> {
    let step_max = keep / 8;
    let mut bases = bases.iter().peekable();
    let mut elapsed = Elapsed::new(step_max);
    let mut newest = Duration::ZERO;
    let mut ends = Vec::new();
    while let Some((first, segment)) = segments.try_next().await? {
        let until = (elapsed.until(segment.written), segment.written);
        newest = newest.max(segment.written);
        // Everything in a base backup is older than a segment that begins after it.
        ends.extend(iter::from_fn(|| bases.next_if(|(base, _)| *base < first)).map(|(base, _)| (*base, until)));
    }
    // In a copy of the store, the times may be in any order.
    let is_old = |(until, written)| elapsed.total - until >= keep + step_max && newest - written >= keep;
    Ok(ends.iter().rev().filter(|(_, end)| is_old(*end)).nth(1).map(|(base, _)| *base))
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt, stream};

    use super::*;
    use rqlite_net::objects::ListedObject;

    #[test]
    fn a_jump_of_the_clock_is_capped() {
        for (times, wanted) in [
            (&[97, 99, 100][..], &[0, 2, 3][..]),
            // Nothing was stored for long, or the clock was put forward.
            (&[99, 100, 9_000], &[0, 1, 11]),
            // It was ahead for a while, and then behind.
            (&[101, 102, 9_000, 9_001, 103], &[0, 1, 11, 12, 12]),
            (&[101, 102, 1, 2, 103], &[0, 1, 1, 2, 12]),
        ] {
            let mut elapsed = Elapsed::new(Duration::from_secs(10));
            let until: Vec<u64> =
                times.iter().map(|time| elapsed.until(Duration::from_secs(*time)).as_secs()).collect();
            assert_eq!(until, wanted);
        }
    }

    /// Backups of a month, one a day, and a clock that is a year ahead from day 10 to day 12.
    #[test]
    fn the_newest_backups_are_kept_although_a_clock_was_ahead() {
        let day = |day: u64| Duration::from_secs(day * 24 * 3600);
        let right: Vec<Duration> = (0..30).map(|at| day(1000 + at)).collect();
        let ahead: Vec<Duration> =
            (0..30).map(|at| day(1000 + at + if (10..13).contains(&at) { 365 } else { 0 })).collect();
        for (times, keep, removed) in [
            (&right, Keep::All, 0),
            (&right, Keep::Newest(7), 23),
            (&ahead, Keep::Newest(7), 23),
            (&right, Keep::For(day(7)), 22),
            (&ahead, Keep::For(day(7)), 22),
            // A jump counts as a quarter of the time.
            (&ahead, Keep::For(day(20)), 10),
        ] {
            let expired = expired(times, keep);
            assert_eq!(expired.iter().filter(|is_old| **is_old).count(), removed, "{keep:?}");
            assert!(expired.is_sorted_by(|one, other| one >= other), "{keep:?}: only the oldest ones go");
        }
    }

    const HOUR: u64 = 3600;

    /// Returns the first base backup that is kept for a week, if a segment with ten entries was written in each of `hours`, and a base
    /// backup every day.
    fn kept_of(hours: impl Iterator<Item = u64>) -> Option<u64> {
        let object = |hour| ListedObject { name: String::new(), size: 1, written: Duration::from_secs(hour * HOUR) };
        let segments: Vec<Indexed> = hours.enumerate().map(|(at, hour)| (at as u64 * 10 + 1, object(hour))).collect();
        let bases: Vec<Indexed> =
            segments.iter().step_by(24).map(|(first, segment)| (first - 1, segment.clone())).collect();
        let segments = stream::iter(segments.into_iter().map(Ok)).boxed().peekable();
        first_kept(&bases, segments, Duration::from_secs(7 * 24 * HOUR)).now_or_never().expect("nothing waits").unwrap()
    }

    #[test]
    fn a_wrong_clock_removes_nothing_of_the_last_week() {
        const NOW: u64 = 500_000;
        let (days, years) = (|days: u64| NOW - days * 24, 10 * 365 * 24);
        assert_eq!(kept_of(days(7)..NOW), None);
        assert_eq!(kept_of(days(9)..NOW), Some(0));
        // The base backup of each day is that of its first hour.
        assert_eq!(kept_of(days(20)..NOW), Some(11 * 240));
        let wrong = |from: u64, to: u64, by: i64| {
            let clock = move |hour: u64| if (from..to).contains(&hour) { hour.strict_add_signed(by) } else { hour };
            kept_of((days(20)..NOW).map(clock)).expect("some of it is old") / 240
        };
        for (from, to) in [(NOW - 1, NOW), (NOW - 30, NOW), (days(5), days(3)), (days(20), NOW)] {
            for by in [years, -years] {
                let kept = wrong(from, to, by);
                assert!((9..=12).contains(&kept), "{kept} with {by} hours more from {from} to {to}");
            }
        }
        // A copy of all, made at once by several programs.
        assert_eq!(kept_of((0..5000).map(|segment| NOW + segment % 7)), None);
        // A database that is written once a month.
        assert_eq!(kept_of((0..30).map(|month| NOW + month * 720)), None);
    }
}
