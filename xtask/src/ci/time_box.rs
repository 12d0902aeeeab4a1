//! Divides the time of a slice among its steps, and fills the time of a step with seeds.

use std::ops::Range;
use std::time::Duration;

/// Returns a step's share of the `minutes` that its slice has in this run. By default the step has `part` minutes and
/// the slice has `whole` minutes, and this proportion is kept.
pub fn share(minutes: f64, part: u32, whole: u32) -> Duration {
    Duration::from_secs_f64(minutes * 60.0 * f64::from(part) / f64::from(whole))
}

/// Calls `run` with batches of seeds from `first` on, as long as another seed is likely to end within `time`. `run`
/// returns how long it took. Each batch has at least `batch_min` seeds, and at least one batch runs. Returns all seeds
/// that have passed, or the first failure.
pub fn fill(
    time: Duration,
    first: u64,
    batch_min: u64,
    mut run: impl FnMut(Range<u64>) -> anyhow::Result<Duration>,
) -> anyhow::Result<Range<u64>> {
    let mut done = 0;
    let mut spent = Duration::ZERO;
    let mut count = batch_min;
    while count >= batch_min {
        spent += run(first + done..first + done + count)?;
        done += count;
        let fitting = (time.saturating_sub(spent).div_duration_f64(spent) * done as f64) as u64;
        // Some seeds take longer than others, so `fitting` is only an estimate. To avoid overrunning, a batch uses half
        // of the remaining time, and is no larger than all earlier batches together.
        count = fitting.div_ceil(2).max(fitting.min(batch_min)).min(done);
    }
    Ok(first..first + done)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the batches of a step with this many seconds, in which each seed takes ten.
    fn batches(seconds: u64) -> Vec<Range<u64>> {
        let mut batches = Vec::new();
        let passed = fill(Duration::from_secs(seconds), 100, 1, |seeds| {
            batches.push(seeds.clone());
            Ok(Duration::from_secs(10 * (seeds.end - seeds.start)))
        });
        assert_eq!(passed.unwrap(), 100..batches.last().unwrap().end);
        batches
    }

    #[test]
    fn no_batch_is_smaller_than_the_minimum() {
        let mut sizes = Vec::new();
        let passed = fill(Duration::from_secs(350), 0, 100, |seeds| {
            sizes.push(seeds.end - seeds.start);
            Ok(Duration::from_secs(seeds.end - seeds.start))
        });
        assert_eq!(passed.unwrap(), 0..300);
        assert_eq!(sizes, [100, 100, 100]);
    }

    #[test]
    fn steps_keep_their_proportions() {
        assert_eq!(share(2.0, 15, 20), Duration::from_secs(90));
        assert_eq!(share(2.0, 0, 20), Duration::ZERO);
    }

    #[test]
    fn batches_fill_the_time_and_stay_within_it() {
        assert_eq!(batches(155), [100..101, 101..102, 102..104, 104..108, 108..112, 112..114, 114..115]);
    }

    #[test]
    fn a_seed_runs_however_short_the_time_is() {
        assert_eq!(batches(0).len(), 1);
    }

    #[test]
    fn a_failed_batch_fails_the_step() {
        let ended = fill(Duration::from_secs(100), 0, 1, |seeds| {
            anyhow::ensure!(!seeds.contains(&3), "seed 3 failed");
            Ok(Duration::from_secs(1))
        });
        assert_eq!(ended.unwrap_err().to_string(), "seed 3 failed");
    }
}
