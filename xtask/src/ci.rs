//! `cargo xtask ci`: runs the checks that take too long to run for every change.
//!
//! The checks are divided into *slices*: named groups of steps that can run on their own (`xtask/src/ci/slices.rs`). A
//! *random step* tries random inputs or seeds for a given time, rather than doing a fixed amount of work.
//!
//! ```text
//! cargo xtask ci                 lists the slices, and when each one last passed
//! cargo xtask ci SLICE...        runs the named slices
//! cargo xtask ci --oldest        runs the slice that has gone longest without passing
//! cargo xtask ci --all           runs all slices
//!                --minutes N     the total time for the random steps of each slice
//! ```
//!
//! After a step or a slice has failed, the remaining steps and slices still run.

mod own_code;
mod slices;
mod steps;
mod time_box;

use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::record::{self, Pass, Record, Tree};
use crate::step::run_all;
use slices::{SLICES, Slice};

struct Options {
    slices: Vec<&'static Slice>,
    minutes: Option<f64>,
}

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let record = Record::read()?;
    if arguments.is_empty() {
        list(&record);
        return Ok(());
    }
    let Options { slices, minutes } = parse(arguments, &record)?;
    run_all(slices.into_iter().map(|slice| (format!("slice {}", slice.name), move || run_slice(slice, minutes))))
}

fn list(record: &Record) {
    for slice in SLICES {
        let passed = record.of(slice.name).map_or("never passed".into(), Pass::described);
        println!("{:<17} {passed:<34} {}", slice.name, slice.about);
    }
}

fn parse(arguments: &[String], record: &Record) -> anyhow::Result<Options> {
    let find = |name: &str| {
        let found = SLICES.iter().find(|slice| slice.name == name);
        found.with_context(|| format!("there is no slice {name}; `cargo xtask ci` lists them"))
    };
    let mut options = Options { slices: Vec::new(), minutes: None };
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.as_str() {
            "--all" => options.slices.extend(SLICES),
            "--oldest" => {
                let oldest = record.oldest(SLICES.iter().map(|slice| slice.name)).expect("there are slices");
                options.slices.push(find(oldest)?);
            }
            "--minutes" => match rest.next().and_then(|minutes| minutes.parse::<f64>().ok()) {
                Some(minutes) if minutes > 0.0 && minutes.is_finite() => options.minutes = Some(minutes),
                _ => bail!("--minutes needs a number above 0"),
            },
            name => options.slices.push(find(name)?),
        }
    }
    ensure!(!options.slices.is_empty(), "name a slice, or give --oldest or --all");
    Ok(options)
}

fn run_slice(slice: &Slice, minutes: Option<f64>) -> anyhow::Result<()> {
    let before = Tree::now()?;
    let usual: u32 = slice.steps.iter().map(|step| step.minutes).sum();
    let minutes = (usual > 0).then(|| minutes.unwrap_or(usual.into()));
    run_all(slice.steps.iter().map(|step| {
        let time = minutes.map_or(Duration::ZERO, |minutes| time_box::share(minutes, step.minutes, usual));
        (format!("{}: {}", slice.name, step.name), move || steps::run(&step.work, time))
    }))?;

    let Some(commit) = before.tested_commit(&Tree::now()?) else {
        eprintln!("── {} is not recorded: there were uncommitted changes when it began", slice.name);
        return Ok(());
    };
    // Read the record again, because another process may have added a pass while this slice ran.
    let mut record = Record::read()?;
    record.add(Pass { slice: slice.name.into(), commit, day: record::today()?, minutes });
    record.write()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<(Vec<&'static str>, Option<f64>), String> {
        let arguments: Vec<String> = line.split(' ').map(String::from).collect();
        let record = "seeds 1234567 2026-01-01 20".parse().unwrap();
        let options = parse(&arguments, &record).map_err(|error| error.to_string())?;
        Ok((options.slices.iter().map(|slice| slice.name).collect(), options.minutes))
    }

    #[test]
    fn arguments_choose_slices_and_their_time() {
        assert_eq!(parsed("fuzz --minutes 0.5 seeds"), Ok((vec!["fuzz", "seeds"], Some(0.5))));
        assert_eq!(parsed("--oldest"), Ok((vec!["planted-bugs"], None)));
        assert_eq!(parsed("--all").unwrap().0.len(), SLICES.len());
    }

    #[test]
    fn wrong_arguments_are_refused_before_anything_runs() {
        assert!(parsed("seeds sedes").unwrap_err().contains("no slice sedes"));
        assert!(parsed("--minutes 2").unwrap_err().contains("name a slice"));
        for line in ["seeds --minutes", "seeds --minutes 0", "seeds --minutes -1", "seeds --minutes inf"] {
            assert!(parsed(line).unwrap_err().contains("above 0"), "{line}");
        }
    }
}
