//! The results of a sweep (simulation runs of many seeds), as a Markdown page.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

/// A sweep with at least this many seeds must reach everything that `sim/src/reached.rs` requires. The rarest
/// events happen in one run of a hundred, so fewer new seeds would often miss one by chance.
pub const SWEEP_MIN: u64 = 500;

/// How often each event happened, by the event's name.
pub type Counts = BTreeMap<String, u64>;

/// The results of all runs.
#[derive(Default)]
pub struct Sweep {
    pub seeds: Range<u64>,
    pub took: Duration,
    pub passed: u64,
    pub failed: Vec<Failure>,
    /// A description of the first failed run, after shrinking.
    pub smallest: Option<String>,
    /// Simulated time of the runs that passed. The counts below also cover only those runs.
    pub simulated: Duration,
    pub faults: Counts,
    pub reached: Counts,
    /// For each pair of features that can occur together, the number of runs that have used both. The key is `ONE +
    /// OTHER`.
    pub pairs: Counts,
    /// For each check, how often it was made, and how often it was due but excused.
    pub made: Counts,
    pub excused: Counts,
}

/// A run that failed.
pub struct Failure {
    pub verdict: String,
    /// Command that runs it again.
    pub replay: String,
    pub seed: u64,
    /// Further arguments of the run.
    pub extra: Vec<String>,
}

/// Whether a sweep has reached every rare event, and every pair of features.
#[derive(Debug, PartialEq, Eq)]
pub enum Coverage<'a> {
    Complete,
    /// Too few runs have passed to judge the coverage: chance alone can explain the `missed` events and pairs that
    /// weren't reached.
    Unchecked {
        passed: u64,
        missed: usize,
    },
    Missed(Vec<&'a str>),
}

impl fmt::Display for Coverage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => write!(f, "coverage: every rare event and every pair of features was reached"),
            Self::Unchecked { passed, missed } => write!(
                f,
                "coverage NOT CHECKED: that takes {SWEEP_MIN} runs, and {passed} have passed; \
                 {missed} rare events and pairs of features were not reached"
            ),
            Self::Missed(missed) => write!(f, "coverage FAILED: never reached: {}", missed.join(", ")),
        }
    }
}

/// Adds `more` to `counts`.
pub fn add(counts: &mut Counts, more: Counts) {
    for (what, times) in more {
        *counts.entry(what).or_default() += times;
    }
}

/// Returns the current time and commit, for [`Sweep::page`].
pub fn version() -> String {
    let output = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output();
        output.map_or("unknown".into(), |output| String::from_utf8_lossy(&output.stdout).trim().to_string())
    };
    let time = output("date", &["-u", "+%F %R UTC"]);
    let commit = output("git", &["describe", "--always", "--dirty"]);
    format!("{time}, commit {commit}")
}

impl Sweep {
    /// Returns a summary in one line.
    pub fn summary(&self) -> String {
        let reached = |what: &str| self.reached.get(what).copied().unwrap_or_default();
        format!(
            "{} runs failed, {} passed in {:.1} minutes: {:.1} hours simulated, {} calls, {} writes acknowledged, {} faults, \
             {} of {} pairs of features",
            self.failed.len(),
            self.passed,
            self.took.as_secs_f64() / 60.0,
            self.simulated.as_secs_f64() / 3600.0,
            reached("calls"),
            reached("writes"),
            self.faults.values().sum::<u64>(),
            self.pairs.values().filter(|runs| **runs > 0).count(),
            self.pairs.len()
        )
    }

    pub fn coverage(&self) -> Coverage<'_> {
        match self.missed() {
            missed if self.passed > 0 && missed.is_empty() => Coverage::Complete,
            missed if self.passed < SWEEP_MIN => Coverage::Unchecked { passed: self.passed, missed: missed.len() },
            missed => Coverage::Missed(missed),
        }
    }

    /// Returns the checks that were excused more often than they were made. That takes as many runs as the coverage.
    pub fn mostly_excused(&self) -> Vec<&str> {
        let checks = self.checks().filter(|(_, made, excused)| self.passed >= SWEEP_MIN && excused > made);
        checks.map(|(check, ..)| check).collect()
    }

    /// Returns the table of how often each check was made and excused.
    pub fn table_of_checks(&self) -> String {
        let width = self.made.keys().map(String::len).max().unwrap_or_default();
        let rows =
            self.checks().map(|(check, made, excused)| format!("| {check:width$} | {made:>9} | {excused:>7} |\n"));
        format!("| {:width$} |      made | excused |\n|---|---:|---:|\n{}", "check", rows.collect::<String>())
    }

    fn checks(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        let excused = |check: &String| self.excused.get(check).copied().unwrap_or_default();
        self.made.iter().map(move |(check, made)| (check.as_str(), *made, excused(check)))
    }

    /// Returns the rare events and the pairs of features that no run has reached.
    fn missed(&self) -> Vec<&str> {
        self.reached
            .iter()
            .chain(&self.pairs)
            .filter(|(_, times)| **times == 0)
            .map(|(what, _)| what.as_str())
            .collect()
    }

    /// Returns the page. `version` says what was run, and when.
    pub fn page(&self, version: &str) -> String {
        let mut page = format!("# Simulation\n\n{version}, `--seeds {:?}`\n\n{}\n", self.seeds, self.summary());
        if !self.failed.is_empty() {
            page += "\n## Failed\n\n```text\n";
            for Failure { verdict, replay, .. } in &self.failed {
                writeln!(page, "{verdict}\n  {replay}").expect("writing to a string always succeeds");
            }
            page += "```\n";
        }
        if let Some(smallest) = &self.smallest {
            page += &format!("\n## The first one, shrunk\n\n```text\n{smallest}\n```\n");
        }
        let missed = self.missed().join("\n- ");
        if !missed.is_empty() {
            page += &format!("\n## Never reached\n\nThese make a sweep fail from {SWEEP_MIN} runs on.\n\n- {missed}\n");
        }
        page += &format!("\n## Checks\n\n{}", self.table_of_checks());
        page + &matrix(&self.pairs) + &table("Faults", &self.faults) + &table("Reached", &self.reached)
    }
}

/// Returns the table of feature pairs. The rows are numbered, and each column is headed by the number of a row.
fn matrix(pairs: &Counts) -> String {
    let features: BTreeSet<&str> = pairs.keys().flat_map(|pair| pair.split(" + ")).collect();
    let numbers: String = (1..=features.len()).map(|number| format!(" {number} |")).collect();
    let mut table = format!(
        "\n## Runs in which two features met\n\nA cell is empty if they can't.\n\n| |{numbers}\n|---|{}\n",
        "---:|".repeat(features.len())
    );
    for (number, one) in (1..).zip(&features) {
        let cell =
            |other: &&str| match pairs.get(&format!("{one} + {other}")).or(pairs.get(&format!("{other} + {one}"))) {
                Some(runs) => format!(" {runs} |"),
                None => " |".into(),
            };
        table += &format!("| {number} {one} |{}\n", features.iter().map(cell).collect::<String>());
    }
    table
}

fn table(heading: &str, counts: &Counts) -> String {
    let rows = counts.iter().filter(|(_, times)| **times > 0).map(|(what, times)| format!("| {what} | {times} |\n"));
    format!("\n## {heading}\n\n| what | times |\n|---|---:|\n{}", rows.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_that_is_too_short_says_that_its_coverage_is_not_checked() {
        let coverage = |passed: u64, boots: u64| {
            Sweep { passed, reached: [("boots".into(), boots)].into(), ..Sweep::default() }.coverage().to_string()
        };
        assert!(
            coverage(SWEEP_MIN - 1, 0).starts_with("coverage NOT CHECKED: that takes 500 runs, and 499 have passed")
        );
        assert_eq!(coverage(SWEEP_MIN, 0), "coverage FAILED: never reached: boots");
        assert_eq!(coverage(SWEEP_MIN, 1), Coverage::Complete.to_string());
    }

    #[test]
    fn a_long_sweep_names_the_checks_that_are_mostly_excused() {
        let sweep = |passed: u64| Sweep {
            passed,
            made: [("half".into(), 5), ("mostly".into(), 4), ("never".into(), 0)].into(),
            excused: [("half".into(), 5), ("mostly".into(), 5), ("never".into(), 1)].into(),
            ..Sweep::default()
        };
        assert_eq!(sweep(SWEEP_MIN).mostly_excused(), ["mostly", "never"]);
        assert!(sweep(SWEEP_MIN - 1).mostly_excused().is_empty());
    }

    #[test]
    fn a_page_shows_what_failed_and_what_was_never_reached() {
        let counts = |counts: &[(&str, u64)]| counts.iter().map(|(what, times)| (what.to_string(), *times)).collect();
        let verdict = "seed 8 FAILED: no end".into();
        let replay = "sim --seed 8".into();
        let failure = Failure { verdict, replay, seed: 8, extra: Vec::new() };
        let sweep = Sweep {
            seeds: 7..10,
            took: Duration::from_secs(90),
            passed: 2,
            failed: vec![failure],
            smallest: Some("n1: power loss".into()),
            simulated: Duration::from_secs(5_400),
            faults: counts(&[("Kill", 3), ("Partition", 4)]),
            reached: counts(&[("calls", 2_000), ("boots", 0), ("writes", 900)]),
            pairs: counts(&[("loads + CDC", 2), ("loads + undo", 0)]),
            made: counts(&[("no gap", 12)]),
            excused: counts(&[("no gap", 3)]),
        };
        let expected = "\
# Simulation

2026-01-31 12:00 UTC, commit 1234567, `--seeds 7..10`

1 runs failed, 2 passed in 1.5 minutes: 1.5 hours simulated, 2000 calls, 900 writes acknowledged, 7 faults, 1 of 2 pairs of features

## Failed

```text
seed 8 FAILED: no end
  sim --seed 8
```

## The first one, shrunk

```text
n1: power loss
```

## Never reached

These make a sweep fail from 500 runs on.

- boots
- loads + undo

## Checks

| check  |      made | excused |
|---|---:|---:|
| no gap |        12 |       3 |

## Runs in which two features met

A cell is empty if they can't.

| | 1 | 2 | 3 |
|---|---:|---:|---:|
| 1 CDC | | 2 | |
| 2 loads | 2 | | 0 |
| 3 undo | | 0 | |

## Faults

| what | times |
|---|---:|
| Kill | 3 |
| Partition | 4 |

## Reached

| what | times |
|---|---:|
| calls | 2000 |
| writes | 900 |
";
        assert_eq!(sweep.page("2026-01-31 12:00 UTC, commit 1234567"), expected);
    }
}
