//! Runs one step of a slice. All steps share two builds: that of `cargo xtask test`, and `cargo build --release`.

use std::ffi::OsString;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};

use super::slices::{Length, Server, Work};
use super::{own_code, time_box};
use crate::step::{build_release, cargo, cargo_with};
use crate::test::programs::{self, Program};
use crate::test::schedule::{self, OnFailure, Order};
use crate::{fuzz, test};

/// Each day has its own range of seeds, so that a run on a later day tries new seeds instead of repeating the same
/// ones.
const SEEDS_PER_DAY: u64 = 100_000;

/// Does the work. `time` is zero unless the step is a random one.
pub fn run(work: &Work, time: Duration) -> anyhow::Result<()> {
    match *work {
        // The verb runs in a separate process, so that a panic ends only this step.
        Work::Xtask(arguments) if time.is_zero() => cargo(&[&["xtask"], arguments].concat()),
        Work::Xtask(arguments) => {
            let minutes = (time.as_secs_f64() / 60.0).to_string();
            cargo(&[&["xtask"], arguments, &["--minutes", &minutes]].concat())
        }
        Work::Tests(filters, server, length) => run_tests(filters, server, length, time),
        Work::Fuzz => fuzz::run_all_within(time),
        Work::OwnCode => own_code::check(&build_release()?),
        Work::Counts => {
            let server = build_release()?.join("rqlited");
            cargo_with(&[("RQLITED", &server.to_string_lossy())], &["xtask", "bench", "counts"])
        }
    }
}

fn run_tests(filters: &[&str], server: Server, length: Length, time: Duration) -> anyhow::Result<()> {
    let variables = variables_for(server)?;
    let (built, programs) = test::prepare(|| programs::collect(&["--tests"]))?;
    built?;
    let listed = programs.into_iter().map(|program| Ok((program.tests()?, program))).collect::<anyhow::Result<_>>()?;
    let mut programs = select(listed, filters)?;
    for program in &mut programs {
        program.environment.retain(|name, _| name != "RQLITED" && name != "RQLITE" && name != "OTHER_RQLITED");
        program.environment.extend(variables.iter().cloned());
    }
    let run_all = |programs: &[Program]| schedule::run(programs, Order::Parallel, OnFailure::Continue).result;
    let mut run_with = |name: &str, value: String| {
        eprintln!("── {name}={value}");
        for program in &mut programs {
            program.environment.insert(name.into(), (&value).into());
        }
        run_all(&programs).with_context(|| format!("with {name}={value}"))
    };
    let (name, batch_min) = match length {
        Length::Fixed => return run_all(&programs),
        Length::Seconds(name) => return run_with(name, time.as_secs().max(1).to_string()),
        Length::Seeds(name) => (name, 1),
        Length::Samples(name, batch_min) => (name, batch_min),
    };
    let first = UNIX_EPOCH.elapsed()?.as_secs() / 86_400 * SEEDS_PER_DAY;
    let passed = time_box::fill(time, first, batch_min, |seeds| {
        let started = Instant::now();
        run_with(name, format!("{seeds:?}")).map(|()| started.elapsed())
    })?;
    eprintln!("── {} seeds passed: {passed:?}", passed.end - passed.start);
    Ok(())
}

/// Builds the programs that the tests are to start, and returns the environment variables that point the tests to them.
fn variables_for(server: Server) -> anyhow::Result<Vec<(OsString, OsString)>> {
    let variables: &[_] = match server {
        Server::Development => return Ok(Vec::new()),
        Server::Release => &[("RQLITED", "rqlited"), ("RQLITE", "rqlite")],
        Server::Both => &[("OTHER_RQLITED", "rqlited")],
    };
    let release = build_release()?;
    Ok(variables.iter().map(|(name, program)| (name.into(), release.join(program).into())).collect())
}

/// Selects the test programs in `listed` that have a test which matches a filter, and sets their arguments to run
/// exactly the matching tests. `listed` pairs the names of a program's tests with the program.
fn select(listed: Vec<(Vec<String>, Program)>, filters: &[&str]) -> anyhow::Result<Vec<Program>> {
    let mut selected = Vec::new();
    let mut unmatched = filters.to_vec();
    for (mut tests, mut program) in listed {
        tests.retain(|test| {
            let name = format!("{}::{test}", program.name());
            unmatched.retain(|filter| !name.contains(filter));
            filters.iter().any(|filter| name.contains(filter))
        });
        if !tests.is_empty() {
            program.arguments = vec!["--include-ignored".into(), "--exact".into()];
            program.arguments.extend(tests.into_iter().map(OsString::from));
            selected.push(program);
        }
    }
    ensure!(unmatched.is_empty(), "no test matches {}", unmatched.join(" or "));
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    fn selected(filters: &[&str]) -> anyhow::Result<Vec<String>> {
        let listed = [("rqlite", "it", ["log::a", "past::b"]), ("sim", "it", ["log::c", "past::d"])];
        let listed =
            listed.map(|(package, name, tests)| (tests.map(String::from).into(), Program::fake(package, name)));
        let shown =
            |program: &Program| format!("{} {}", program.name(), program.arguments.join(OsStr::new(" ")).display());
        Ok(select(listed.into(), filters)?.iter().map(shown).collect())
    }

    #[test]
    fn filters_select_tests_of_any_program() {
        assert_eq!(selected(&["sim::it::"]).unwrap(), ["sim::it --include-ignored --exact log::c past::d"]);
        assert_eq!(
            selected(&["log::"]).unwrap(),
            ["rqlite::it --include-ignored --exact log::a", "sim::it --include-ignored --exact log::c"]
        );
    }

    #[test]
    fn a_filter_without_a_test_is_a_failure() {
        assert_eq!(selected(&["log::", "renamed"]).unwrap_err().to_string(), "no test matches renamed");
    }
}
