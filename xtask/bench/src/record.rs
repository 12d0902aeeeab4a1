//! The file format for the counts of `cargo xtask bench counts`, and the comparison of new counts with the recorded
//! ones.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, ensure};

/// How far a count may differ from the recorded one. A decrease fails too: if the lower count weren't recorded, a later
/// increase could go unnoticed.
const CHANGE_PERCENT_MAX: f64 = 5.0;

const RECORD: &str = "run `cargo xtask bench counts --record`, and commit the file";

/// The counts of one program.
#[derive(Debug, PartialEq)]
pub struct Record {
    /// Operating system, architecture and compiler, such as `linux amd64 rust1.95.0`.
    pub build: String,
    /// Each count with its name, such as `instructions per read`.
    pub counts: Vec<(String, f64)>,
}

impl Record {
    /// Fails unless these counts are close to the `recorded` ones, and are from the same kind of build.
    pub fn check(&self, recorded: &Record) -> anyhow::Result<()> {
        ensure!(
            self.build == recorded.build,
            "the recorded counts are for {}, and can't be compared with those for {}; to get counts for this build, check \
             out a commit that is known to be good, {RECORD}",
            recorded.build,
            self.build,
        );
        let mut failures = Vec::new();
        for (name, count) in &self.counts {
            let Some((_, before)) = recorded.counts.iter().find(|(other, _)| other == name) else {
                failures.push(format!("{name} aren't recorded: {RECORD}"));
                continue;
            };
            let percent = (count - before) * 100.0 / before;
            let change = format!("by {:.1} %, from {before:.1} to {count:.1}", percent.abs());
            if percent > CHANGE_PERCENT_MAX {
                failures.push(format!("{name} rose {change}; if that is intended, {RECORD}"));
            } else if percent < -CHANGE_PERCENT_MAX {
                failures.push(format!("{name} fell {change}; to keep the gain, {RECORD}"));
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }
}

impl fmt::Display for Record {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        writeln!(out, "# The counts of a plain release build. `cargo xtask bench counts --record` writes this file.")?;
        writeln!(out, "build: {}", self.build)?;
        self.counts.iter().try_for_each(|(name, count)| writeln!(out, "{name}: {count:.1}"))
    }
}

impl FromStr for Record {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let build = lines.next().and_then(|line| line.strip_prefix("build: ")).context("the build isn't named")?;
        let count = |line: &str| {
            let (name, count) = line.split_once(": ")?;
            let count = count.parse::<f64>().ok().filter(|count| count.is_finite() && *count > 0.0)?;
            Some((name.to_string(), count))
        };
        let counts = lines.map(|line| count(line).with_context(|| format!("{line:?} has no count above zero")));
        Ok(Self { build: build.into(), counts: counts.collect::<anyhow::Result<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(build: &str, instructions: f64, allocations: f64) -> Record {
        let counts = [("instructions per read", instructions), ("allocations per read", allocations)];
        Record { build: build.into(), counts: counts.map(|(name, count)| (name.into(), count)).into() }
    }

    #[test]
    fn a_change_of_more_than_five_percent_fails_and_is_named() {
        check(1000.0, 20.0, &[]);
        check(1050.0, 19.0, &[]);
        check(1051.0, 20.0, &["instructions per read rose by 5.1 %, from 1000.0 to 1051.0"]);
        check(1000.0, 18.9, &["allocations per read fell by 5.5 %, from 20.0 to 18.9"]);
        check(500.0, 22.0, &["instructions per read fell by 50.0 %", "allocations per read rose by 10.0 %"]);

        #[track_caller]
        fn check(instructions: f64, allocations: f64, want: &[&str]) {
            let outcome = record("a", instructions, allocations).check(&record("a", 1000.0, 20.0));
            let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
            assert_eq!(error.lines().count(), want.len(), "{error}");
            for (line, want) in error.lines().zip(want) {
                assert!(line.starts_with(want) && line.contains("--record"), "{line}");
            }
        }
    }

    #[test]
    fn counts_that_cant_be_compared_fail() {
        let now = record("linux arm64 rust1.95.0", 1000.0, 20.0);
        let error = |recorded| now.check(&recorded).unwrap_err().to_string();
        for build in ["linux amd64 rust1.95.0", "linux arm64 rust1.96.0"] {
            assert!(error(record(build, 1000.0, 20.0)).starts_with(&format!("the recorded counts are for {build},")));
        }
        let empty = Record { build: now.build.clone(), counts: Vec::new() };
        assert!(error(empty).starts_with("instructions per read aren't recorded"));
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let written = record("linux amd64 rust1.95.0", 63_312.5, 20.1);
        assert_eq!(written.to_string().parse::<Record>().unwrap(), written);
    }

    #[test]
    fn a_damaged_record_is_refused() {
        for text in ["", "reads: 1", "build: a\nreads", "build: a\nreads: 0", "build: a\nreads: inf"] {
            assert!(text.parse::<Record>().is_err(), "{text}");
        }
    }
}
