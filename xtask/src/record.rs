//! Reads and writes the file `.ci/passed`, which records on which commit and day each slice last passed, and how
//! the last sweep of the simulation went.

use std::fmt::{self, Display};
use std::fs;
use std::ops::Range;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, bail};

use crate::step::{ROOT, output};

const FILE: &str = ".ci/passed";

const HEAD: &str = "\
# When each slice last passed. `cargo xtask ci` writes this file; commit it.
# The columns: slice, commit (with + if the checkout changed during the run), day in UTC, minutes of its random steps.
";

/// Begins the line about the last sweep.
const SWEEP: &str = "last sweep: ";

#[derive(Default)]
pub struct Record {
    /// The last pass of each slice, in the order in which they passed.
    passes: Vec<Pass>,
    /// Describes the last sweep of new seeds. A sweep that has failed is noted too, so that a later one that passes by
    /// chance can't hide the failure from the history of the file.
    sweep: Option<String>,
}

pub struct Pass {
    pub slice: String,
    pub commit: String,
    /// For example `2026-12-31`.
    pub day: String,
    /// `None` if the slice has no random steps.
    pub minutes: Option<f64>,
}

/// The state of the checkout. Changes to `.ci/passed` itself are ignored.
#[derive(PartialEq)]
pub struct Tree {
    commit: String,
    is_clean: bool,
}

impl Record {
    pub fn read() -> anyhow::Result<Self> {
        fs::read_to_string(format!("{ROOT}/{FILE}")).context(FILE)?.parse().context(FILE)
    }

    pub fn write(&self) -> anyhow::Result<()> {
        fs::write(format!("{ROOT}/{FILE}"), self.to_string()).context(FILE)
    }

    pub fn of(&self, slice: &str) -> Option<&Pass> {
        self.passes.iter().find(|pass| pass.slice == slice)
    }

    pub fn add(&mut self, pass: Pass) {
        self.passes.retain(|earlier| earlier.slice != pass.slice);
        self.passes.push(pass);
    }

    /// Returns the first of these slices that has never passed, or else the one whose pass is the oldest.
    pub fn oldest<'a>(&self, slices: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        slices.min_by_key(|slice| {
            let line = self.passes.iter().position(|pass| pass.slice == *slice);
            line.map(|line| (&self.passes[line].day, line))
        })
    }
}

impl FromStr for Record {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut record = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
            if let Some(sweep) = line.strip_prefix(SWEEP) {
                record.sweep = Some(sweep.into());
                continue;
            }
            let [slice, commit, day, minutes] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                bail!("this line doesn't have four columns: {line}");
            };
            let minutes = (minutes != "-").then(|| minutes.parse()).transpose().with_context(|| line.to_string())?;
            record.add(Pass { slice: slice.into(), commit: commit.into(), day: day.into(), minutes });
        }
        Ok(record)
    }
}

impl Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HEAD)?;
        for Pass { slice, commit, day, minutes } in &self.passes {
            let minutes = minutes.map_or("-".into(), |minutes| minutes.to_string());
            writeln!(f, "{slice:<17} {commit:<8} {day} {minutes}")?;
        }
        self.sweep.iter().try_for_each(|sweep| writeln!(f, "\n{SWEEP}{sweep}"))
    }
}

impl Pass {
    pub fn described(&self) -> String {
        let time = self.minutes.map(|minutes| format!(", {minutes} min")).unwrap_or_default();
        format!("{} on {}{time}", self.commit, self.day)
    }
}

impl Tree {
    pub fn now() -> anyhow::Result<Self> {
        let commit = output(Command::new("git").args(["rev-parse", "--short=7", "HEAD"]))?;
        let changes = output(Command::new("git").args(["status", "--porcelain", "--", ".", &format!(":!{FILE}")]))?;
        Ok(Self { commit, is_clean: changes.is_empty() })
    }

    /// Returns the commit to record for a run that began with this tree and ended with `after`, or `None` if the run
    /// began with uncommitted changes.
    ///
    /// A `+` is appended if the checkout changed during the run. Each step builds the files as they are when it starts,
    /// so a later step may have tested something other than the commit.
    pub fn tested_commit(&self, after: &Self) -> Option<String> {
        self.is_clean.then(|| format!("{}{}", self.commit, if self == after { "" } else { "+" }))
    }
}

/// Notes that `seeds` were run on `commit`, and how many of them have failed.
pub fn note_sweep(commit: &str, seeds: &Range<u64>, failures: usize) -> anyhow::Result<()> {
    let count = seeds.end - seeds.start;
    let sweep = format!("{commit} on {}, seeds {seeds:?}, {failures} of {count} failed", today()?);
    Record { sweep: Some(sweep), ..Record::read()? }.write()
}

pub fn today() -> anyhow::Result<String> {
    output(Command::new("date").args(["-u", "+%F"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(slice: &str, day: &str, minutes: Option<f64>) -> Pass {
        Pass { slice: slice.into(), commit: "1234567".into(), day: day.into(), minutes }
    }

    #[test]
    fn the_committed_record_is_as_it_would_be_written() {
        assert_eq!(Record::read().unwrap().to_string(), fs::read_to_string(format!("{ROOT}/{FILE}")).unwrap());
    }

    #[test]
    fn a_pass_replaces_the_earlier_one() {
        let mut record =
            Record { passes: vec![pass("a", "2026-01-01", Some(20.0)), pass("b", "2026-01-02", None)], sweep: None };
        record.add(pass("a", "2026-01-03", Some(0.5)));
        let read: Record = record.to_string().parse().unwrap();
        let described: Vec<_> = read.passes.iter().map(Pass::described).collect();
        assert_eq!(described, ["1234567 on 2026-01-02", "1234567 on 2026-01-03, 0.5 min"]);
    }

    #[test]
    fn the_last_sweep_stays_when_a_slice_passes() {
        let sweep = "last sweep: 1234567 on 2026-01-01, seeds 5..9, 1 of 4 failed\n";
        let mut record: Record = sweep.parse().unwrap();
        record.add(pass("a", "2026-01-03", None));
        assert!(record.to_string().ends_with(sweep));
    }

    #[test]
    fn a_damaged_record_is_an_error() {
        assert!("<<<<<<< HEAD".parse::<Record>().is_err());
        assert!("a 1234567 2026-01-01 long".parse::<Record>().is_err());
    }

    #[test]
    fn slices_rotate_also_on_one_day() {
        let mut record =
            Record { passes: vec![pass("a", "2026-02-01", None), pass("c", "2026-01-31", None)], sweep: None };
        let mut order = String::new();
        for _ in 0..8 {
            let oldest = record.oldest(["a", "b", "c", "d"].into_iter()).unwrap();
            record.add(pass(oldest, "2026-02-01", None));
            order += oldest;
        }
        assert_eq!(order, "bdcabdca");
    }

    #[test]
    fn only_a_commit_is_recorded() {
        let tree = |commit: &str, is_clean| Tree { commit: commit.into(), is_clean };
        assert_eq!(tree("a", true).tested_commit(&tree("a", true)).unwrap(), "a");
        assert_eq!(tree("a", true).tested_commit(&tree("a", false)).unwrap(), "a+");
        assert_eq!(tree("a", true).tested_commit(&tree("b", true)).unwrap(), "a+");
        assert_eq!(tree("a", false).tested_commit(&tree("b", true)), None);
    }
}
