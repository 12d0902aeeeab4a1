//! Measures work and programs, and summarises the rounds of a comparison.

use std::process::{self, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use harness::usage::processor_time_with_children;

/// Duration of one round in a comparison of rates.
pub const ROUND_TIME: Duration = Duration::from_secs(2);

/// Returns how long `work` takes.
pub fn timed<R>(work: impl FnOnce() -> anyhow::Result<R>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed())
}

/// Runs a program, and returns the processor time that it has taken together with the nodes that are running.
pub fn processor_time(command: &mut Command) -> anyhow::Result<Duration> {
    let before = processor_time_with_children(process::id());
    execute(command)?;
    Ok(processor_time_with_children(process::id()) - before)
}

/// Runs a command to its end, and returns what it has printed on standard error.
pub fn execute(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("{command:?} didn't start"))?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {messages}");
    Ok(messages.into_owned())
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
