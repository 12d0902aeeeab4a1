//! Summaries of measured rounds, and the line that compares two times.

use std::time::{Duration, Instant};

/// Returns how long `work` takes.
pub fn timed<R>(work: impl FnOnce() -> anyhow::Result<R>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed())
}

pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The round with the median ratio of our result to the baseline's, and the range of all ratios.
pub struct Ratio {
    pub ratio: f64,
    pub ours: f64,
    pub theirs: f64,
    pub min: f64,
    pub max: f64,
}

impl Ratio {
    /// Summarizes `rounds`. Each round is a pair of our result and the baseline's.
    pub fn of(mut rounds: Vec<(f64, f64)>) -> Self {
        let ratio = |&(ours, theirs): &(f64, f64)| ours / theirs;
        rounds.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        let (ours, theirs) = rounds[rounds.len() / 2];
        Self { ratio: ours / theirs, ours, theirs, min: ratio(&rounds[0]), max: ratio(&rounds[rounds.len() - 1]) }
    }
}

/// A comparison of our times with a baseline's. Each round adds a pair.
pub struct Comparison {
    pub what: String,
    /// Name of the baseline, whose times ours are divided by.
    pub baseline: String,
    /// Largest ratio that is good enough.
    pub bound: f64,
    pub pairs: Vec<(Duration, Duration)>,
}

impl Comparison {
    pub fn new(what: &str, baseline: &str, bound: f64) -> Self {
        Self { what: what.into(), baseline: baseline.into(), bound, pairs: Vec::new() }
    }

    pub fn print(&self) {
        let seconds: Vec<_> =
            self.pairs.iter().map(|(ours, theirs)| (ours.as_secs_f64(), theirs.as_secs_f64())).collect();
        let ours = median(seconds.iter().map(|pair| pair.0));
        let theirs = median(seconds.iter().map(|pair| pair.1));
        let Ratio { ratio, min, max, .. } = Ratio::of(seconds);
        let mark = if ratio <= self.bound { "ok" } else { "OVER" };
        println!(
            "  {:<24} {ours:>6.2} s   {:<22} {theirs:>6.2} s   ratio {ratio:>5.2} ({min:.2}..{max:.2}), at most {:.2}  {mark}",
            self.what, self.baseline, self.bound,
        );
    }
}
