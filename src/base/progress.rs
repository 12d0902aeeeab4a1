//! Tells an operator how far a long phase of work has come, and how much time is left.

use std::time::Duration;

use tokio::time::Instant;

use crate::go;

/// The pause between two reports is a twentieth of the time so far, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub struct Meter {
    phase: String,
    total: u64,
    began: Instant,
    next_report: Duration,
}

impl Meter {
    /// Begins a phase that has `total` units of work.
    pub fn new(phase: String, total: u64) -> Self {
        Self { phase, total, began: Instant::now(), next_report: PAUSE_MIN }
    }

    /// Begins a phase that moves or reads this many bytes.
    pub fn of_bytes(verb: &str, bytes: u64) -> Self {
        Self::new(format!("{verb} {}", go::bytes::friendly(bytes)), bytes)
    }

    /// Calls `report` with a line if one is due. A short phase has none.
    pub fn note(&mut self, done: u64, report: impl FnOnce(&str)) {
        let elapsed = self.began.elapsed();
        if elapsed >= self.next_report && (1..self.total).contains(&done) {
            self.next_report = elapsed + (elapsed / 20).clamp(PAUSE_MIN, PAUSE_MAX);
            report(&self.describe(done, elapsed));
        }
    }

    fn describe(&self, done: u64, elapsed: Duration) -> String {
        let part = done as f64 / self.total as f64;
        let seconds = (elapsed.as_secs_f64() * (1.0 / part - 1.0)).ceil() as u32;
        let left = go::Duration::from_std(Duration::from_secs(seconds.into()));
        format!("{}: {}% done, about {left} left", self.phase, (part * 100.0) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_speed_so_far() {
        let meter = Meter::new("working".into(), 400);
        assert_eq!(meter.describe(100, Duration::from_secs(30)), "working: 25% done, about 1m30s left");
    }
}
