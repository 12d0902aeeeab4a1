//! Decides which base backups are older than `keep`, although any one clock may be wrong by years.
//!
//! There are two ways to know that a base backup is old enough:
//!
//! - This process has known the base backup for that long, by its monotonic clock. This works without any later upload,
//!   and nobody can set that clock.
//! - The later base backups show its age. The differences between the times of consecutive base backups are added up,
//!   each capped at an eighth of `keep`. Negative differences count too, so the jump of a wrong clock and its later
//!   correction cancel out. The object store's clock has to confirm the age.

use std::time::Duration;

use rqlite_base::world::UnixTime;

/// What is known of the age of a base backup.
#[derive(Clone, Copy)]
pub(crate) struct Age {
    /// The time of its last entry, by the clock of a leader.
    pub time: UnixTime,
    /// When it was written, by the clock of the object store. 0 if no listing has shown it yet.
    pub written: UnixTime,
    /// For how long this process has known it.
    pub watched: Duration,
}

/// Returns the position of the oldest base backup to keep: the second newest of the `bases` that are older than `keep`.
/// No recovery point within `keep` needs anything before it, even if one base backup is damaged. `bases` are in the
/// order in which they were made, whatever their times say.
pub(crate) fn first_kept(bases: &[Age], keep: Duration) -> Option<usize> {
    let millis = |time: Duration| time.as_millis() as i128;
    let step_max = millis(keep) / 8;
    let store_now = bases.iter().rev().map(|base| base.written).find(|written| !written.is_epoch()).unwrap_or_default();
    let mut elapsed = 0;
    let mut later = None;
    let newest_old = bases.iter().rposition(|base| {
        let time = millis(base.time.since_epoch());
        elapsed += later.replace(time).map_or(0, |later| (later - time).clamp(-step_max, step_max));
        // A base backup that was made while the clock was behind seems older by one capped difference, so that much is
        // added as a margin.
        let is_old_by_times = elapsed >= millis(keep) + step_max && store_now.since(base.written) >= keep;
        is_old_by_times || base.watched >= keep
    });
    newest_old?.checked_sub(1)
}

/// What is known of the end of a timeline that the cluster doesn't write any more.
#[derive(Clone, Copy)]
pub(crate) struct End {
    /// When it ended, by the clock of a leader.
    pub time: UnixTime,
    /// When its last base backup was written, by the clock of the object store.
    pub written: UnixTime,
    /// Whether [`first_kept`] is one of its base backups, or one of an earlier timeline.
    pub has_kept_bases: bool,
}

/// Whether a timeline had ended before the `oldest` base backup to keep was made, so that all of it has expired. The
/// two times may come from different leaders, so the order of the timelines and the object store's clock have to agree.
pub(crate) fn has_ended_before(end: End, oldest: Age) -> bool {
    !end.has_kept_bases && end.written <= oldest.written && end.time <= oldest.time
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;
    const YEAR: i64 = 365 * DAY;

    /// Returns how many of 20 daily base backups are removed with a `keep` of eight days. The arguments return, for
    /// each day, by how much the node's clock and the object store's clock are wrong.
    fn removed(node_error: impl Fn(i64) -> i64, store_error: impl Fn(i64) -> i64) -> usize {
        let time = |day, error| UnixTime::from_secs((50 * YEAR + day * DAY + error) as u64);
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
                // The clock is wrong for three days, or from some day on, or on every other day.
                let spells: [&dyn Fn(i64) -> bool; 3] =
                    [&|day| (from..from + 3).contains(&day), &|day| day >= from, &|day| day >= from && day % 2 == 0];
                for is_wrong in spells {
                    let clock = |day| if is_wrong(day) { error } else { 0 };
                    // If the object store is a directory, it has the same clock.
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
    fn no_single_clock_lets_a_timeline_expire() {
        let [early, time, late] = [10, 20, 30].map(UnixTime::from_secs);
        let oldest = Age { time, written: time, watched: Duration::ZERO };
        let end = End { time: early, written: early, has_kept_bases: false };
        assert!(has_ended_before(end, oldest));
        assert!(!has_ended_before(End { time: late, ..end }, oldest));
        assert!(!has_ended_before(End { written: late, ..end }, oldest));
        assert!(!has_ended_before(End { has_kept_bases: true, ..end }, oldest));
    }

    #[test]
    fn base_backups_expire_without_a_later_one() {
        let age =
            |watched| Age { time: UnixTime::EPOCH, written: UnixTime::EPOCH, watched: Duration::from_secs(watched) };
        assert_eq!(first_kept(&[age(12), age(11), age(10), age(9)], Duration::from_secs(10)), Some(1));
    }
}
