//! Describes the leader's time zone for a log entry, so that `'localtime'` in a write gives the same on every node.
//!
//! An entry has no room for all rules of a zone. It names the present offset from UTC, and the period in which that holds.

use parking_lot::Mutex;

use rqlite_base::world::{Clock, UnixTime};
use rqlite_db::command::LocalTime;

const DAY: u64 = 86_400;

/// How far the period reaches in each direction at most, in days. A zone with daylight saving time changes within it.
const DAYS_MAX: u64 = 400;

/// The period that was found last.
#[derive(Default)]
pub(crate) struct Period(Mutex<LocalTime>);

impl Period {
    /// Returns the present period, or `None` on a machine in UTC.
    pub(crate) fn present(&self, clock: &dyn Clock) -> Option<LocalTime> {
        let now = clock.now().as_secs();
        let mut last = self.0.lock();
        if !(last.from..last.until).contains(&now) {
            *last = around(now, |time| clock.utc_offset(UnixTime::from_secs(time)));
        }
        Some(*last).filter(|period| *period != UTC)
    }
}

const UTC: LocalTime = LocalTime { offset: 0, from: 0, until: u64::MAX };

/// Returns the period around `now` in which `offset_at` doesn't change.
fn around(now: u64, offset_at: impl Fn(u64) -> i32) -> LocalTime {
    let offset = offset_at(now);
    // How many seconds away the first other offset is. `moved` goes that far from `now`.
    let distance = |moved: &dyn Fn(u64) -> u64| {
        let differs = |seconds: &u64| offset_at(moved(*seconds)) != offset;
        let mut far = (1..=DAYS_MAX).map(|days| days * DAY).find(differs)?;
        let mut near = far - DAY;
        while far - near > 1 {
            let middle = near.midpoint(far);
            *(if differs(&middle) { &mut far } else { &mut near }) = middle;
        }
        Some(far)
    };
    match [distance(&|seconds| now.saturating_sub(seconds)), distance(&|seconds| now + seconds)] {
        [None, None] if offset == 0 => UTC,
        distances => {
            let [back, ahead] = distances.map(|seconds| seconds.unwrap_or(DAYS_MAX * DAY));
            LocalTime { offset, from: now.saturating_sub(back - 1), until: now + ahead }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_ends_at_the_second_at_which_the_clocks_change() {
        let (now, winter) = (1_800_000_000, 1_792_890_000..1_806_195_600);
        let london = around(now, |time| if winter.contains(&time) { 0 } else { 3600 });
        assert_eq!(london, LocalTime { offset: 0, from: winter.start, until: winter.end });
        assert_eq!(around(now, |_| 0), UTC);
        let fixed = around(now, |_| -18_000);
        assert_eq!((fixed.offset, fixed.until - now), (-18_000, DAYS_MAX * DAY));
    }
}
