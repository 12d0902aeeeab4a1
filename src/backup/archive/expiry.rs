//! Decides which base backups are older than `keep`, although any one clock may be wrong by years.
//!
//! There are two ways to know the age of a base backup:
//!
//! - This process has watched it for that long, by its monotonic clock. That needs no later upload, and nobody can set that clock.
//! - The later base backups show it. The steps between their times are added up, each limited to an eighth of `keep`. A step backwards
//!   counts too, so a clock that is wrong for a while adds nothing once it is right again. The store's clock has to agree.

use std::time::Duration;

/// What is known of the age of a base backup.
#[derive(Clone, Copy)]
pub(super) struct Age {
    /// The time of its last entry, by the clock of a leader.
    pub time: Duration,
    /// When it was written, by the clock of the store. 0 if no listing has shown it yet.
    pub written: Duration,
    /// For how long this process has known it.
    pub watched: Duration,
}

/// Returns the position of the second newest of the `bases` that are older than `keep`. No recovery point since then needs anything before
/// it, even if one base backup is damaged. The oldest one comes first, whatever its times say.
pub(super) fn first_kept(bases: &[Age], keep: Duration) -> Option<usize> {
    let millis = |time: Duration| time.as_millis() as i128;
    let step_max = millis(keep) / 8;
    let store_now = bases.iter().rev().map(|base| base.written).find(|written| !written.is_zero()).unwrap_or_default();
    let mut elapsed = 0;
    let mut later = None;
    let newest_old = bases.iter().rposition(|base| {
        let time = millis(base.time);
        elapsed += later.replace(time).map_or(0, |later| (later - time).clamp(-step_max, step_max));
        // A base backup that was made while the clock was behind seems older by one step.
        let is_old_by_times = elapsed >= millis(keep) + step_max && store_now.saturating_sub(base.written) >= keep;
        is_old_by_times || base.watched >= keep
    });
    newest_old?.checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;
    const YEAR: i64 = 365 * DAY;

    /// Returns how many of 20 daily base backups go with a `keep` of eight days. The arguments return the errors of the two clocks.
    fn removed(node_error: impl Fn(i64) -> i64, store_error: impl Fn(i64) -> i64) -> usize {
        let time = |day, error| Duration::from_secs((50 * YEAR + day * DAY + error) as u64);
        let age = |day| Age {
            time: time(day, node_error(day)),
            written: time(day, store_error(day)),
            watched: Duration::ZERO,
        };
        first_kept(&Vec::from_iter((0..20).map(age)), Duration::from_secs(8 * DAY as u64)).unwrap_or(0)
    }

    #[test]
    fn a_wrong_clock_removes_nothing_of_the_last_week() {
        assert_eq!(removed(|_| 0, |_| 0), 9);
        for error in [YEAR, -YEAR] {
            for from in 0..20 {
                // One spell, a spell that hasn't ended, and one on every other day.
                let spells: [&dyn Fn(i64) -> bool; 3] =
                    [&|day| (from..from + 3).contains(&day), &|day| day >= from, &|day| day >= from && day % 2 == 0];
                for is_wrong in spells {
                    let clock = |day| if is_wrong(day) { error } else { 0 };
                    // If the store is a directory, it has the same clock.
                    assert!(
                        removed(clock, clock).max(removed(clock, |_| 0)).max(removed(|_| 0, clock)) <= 10,
                        "{error} {from}"
                    );
                }
            }
        }
        // All base backups were really made on one day.
        assert_eq!(removed(|_| 0, |day| -day * DAY), 0);
    }

    #[test]
    fn base_backups_expire_without_a_later_one() {
        let age =
            |watched| Age { time: Duration::ZERO, written: Duration::ZERO, watched: Duration::from_secs(watched) };
        assert_eq!(first_kept(&[age(12), age(11), age(10), age(9)], Duration::from_secs(10)), Some(1));
    }
}
