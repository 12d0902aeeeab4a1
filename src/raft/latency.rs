//! The latest measurements of how long something takes, such as an fsync or a round trip.

use std::time::Duration;

use tokio::time::Instant;

/// The last three measurements. One slow operation is normal, but three in a row show a slow disk or link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latency {
    /// Newest first. Missing measurements count as zero.
    times: [Duration; 3],
    measured: Option<Instant>,
}

impl Latency {
    /// Records an operation that `began` at this time, and has just ended.
    pub(crate) fn record(&mut self, began: Instant) {
        let now = Instant::now();
        self.times.rotate_right(1);
        self.times[0] = now - began;
        self.measured = Some(now);
    }

    /// Returns the time that the last operation took.
    pub fn last(&self) -> Duration {
        self.times[0]
    }

    /// Returns the shortest of the last three measurements, which is long only if all three operations were slow.
    pub fn sustained(&self) -> Duration {
        self.times.into_iter().min().unwrap_or_default()
    }

    /// Returns the longest of the last three measurements, which is short only if all three operations were fast.
    pub fn longest(&self) -> Duration {
        self.times.into_iter().max().unwrap_or_default()
    }

    /// Returns these measurements, unless the last one is older than `age_max`.
    pub fn within(self, age_max: Duration) -> Option<Self> {
        self.measured.is_some_and(|measured| measured.elapsed() <= age_max).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_three_slow_operations_in_a_row_count() {
        let mut latency = Latency::default();
        let mut sustained = Vec::new();
        for seconds in [5, 6, 7, 8, 1, 9] {
            let began = Instant::now();
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            latency.record(began);
            sustained.push(latency.sustained().as_secs());
        }
        assert_eq!((sustained, latency.last().as_secs()), (vec![0, 0, 5, 6, 1, 1], 9));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(latency.within(Duration::from_secs(2)).is_some() && latency.within(Duration::from_secs(1)).is_none());
    }
}
