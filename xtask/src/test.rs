//! `cargo xtask test`: installs the few small packages that the tests need, runs tests, and reports their times.
//!
//! ```text
//! cargo xtask test              the fast tests, and this commit's share of the slow ones
//! cargo xtask test --all        all tests that aren't ignored
//! cargo xtask test --measure    the same, one program at a time, for `cargo xtask slow-tests`
//! cargo xtask test ARGUMENTS    all tests that `cargo test --workspace ARGUMENTS` would run
//! ```

pub mod programs;
pub mod schedule;
pub mod share;
pub mod times;

use std::process::Command;
use std::{fs, thread};

use anyhow::{Context, ensure};

use crate::cache;
use crate::packages::{install, install_missing, succeeds, unpack};
use schedule::{OnFailure, Order};
use times::Times;

/// Programs that the tests run, and their Debian packages. All of them together must install in seconds: a test that
/// needs more belongs in a slice, and its installer in [`crate::clients`] or [`crate::servers`].
const PROGRAMS: [(&str, &str); 8] = [
    ("sqlite3", "sqlite3"),
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("xz", "xz-utils"),
    ("ip", "iproute2"),
    ("wget", "wget"),
    ("hostname", "hostname"),
    ("python3", "python3"),
];

/// The only argument for cargo that can't select tests.
const NO_FAIL_FAST: &str = "--no-fail-fast";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    /// Leaves most of the slow tests to other commits.
    Share,
    /// Runs all tests that the arguments select.
    All,
    /// Runs all tests in such a way that their times are comparable.
    Measure,
}

/// Installs what is missing, then runs the tests.
pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    if let [first, rest @ ..] = arguments
        && first == programs::AS_RUNNER
    {
        return programs::record_command(rest);
    }
    let (mode, arguments) = parse(arguments)?;
    let on_failure = if arguments.contains(&NO_FAIL_FAST) { OnFailure::Continue } else { OnFailure::Stop };
    // `by_cargo` is an error in two cases: something doesn't compile (then `programs` is empty), or a doc test has
    // failed.
    let (by_cargo, mut programs) = prepare(|| programs::collect(&arguments))?;
    if programs.is_empty() || (by_cargo.is_err() && on_failure == OnFailure::Stop) {
        return by_cargo;
    }
    programs.retain(|program| !program.is_filtered_out());
    ensure!(!programs.is_empty(), "no test fits {}; doc tests need --doc", arguments.join(" "));
    let left_out = if mode == Mode::Share { share::restrict(&mut programs)? } else { 0 };

    let (order, file) =
        if mode == Mode::Measure { (Order::OneByOne, times::MEASURED) } else { (Order::Parallel, times::LAST) };
    let outcome = schedule::run(&programs, order, on_failure);
    let reported = report(&outcome.times, file);
    if left_out > 0 {
        eprintln!("── {left_out} slow tests were left to other commits; `cargo xtask test --all` runs all tests");
    }
    outcome.result.and(by_cargo).and(reported)
}

/// Returns the mode, and the arguments for `cargo test`.
fn parse(arguments: &[String]) -> anyhow::Result<(Mode, Vec<&str>)> {
    let (ours, for_cargo): (Vec<&str>, Vec<&str>) =
        arguments.iter().map(String::as_str).partition(|argument| matches!(*argument, "--all" | "--measure"));
    let selects_tests = for_cargo.iter().any(|argument| *argument != NO_FAIL_FAST);
    if ours.contains(&"--measure") {
        ensure!(!selects_tests, "--measure runs all tests, and takes no arguments for cargo");
        return Ok((Mode::Measure, vec![NO_FAIL_FAST]));
    }
    let mode = if selects_tests || ours.contains(&"--all") { Mode::All } else { Mode::Share };
    Ok((mode, for_cargo))
}

/// Prints the slowest tests, and writes the times of all to `file` in the target directory.
fn report(times: &Times, file: &str) -> anyhow::Result<()> {
    if times.0.is_empty() {
        return Ok(());
    }
    let path = cache::target().join(file);
    let lines = times.to_string();
    fs::write(&path, &lines).with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!("── the slowest tests, in seconds; all {} are in {}", times.0.len(), fs::canonicalize(path)?.display());
    for line in lines.lines().take(10) {
        eprintln!("{line}");
    }
    Ok(())
}

/// Installs what the tests need, while `build` builds them.
pub fn prepare<T>(build: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    // Downloading needs hardly any CPU time, so the tests are built at the same time.
    thread::scope(|scope| {
        let installed = scope.spawn(install_all);
        let built = build();
        installed.join().expect("it doesn't panic").and(built)
    })
}

/// Installs what the tests need. What only ignored tests need is not installed.
pub fn install_all() -> anyhow::Result<()> {
    install_missing(&PROGRAMS)?;
    // Only the system's own Python finds Debian's modules.
    if !succeeds(Command::new("/usr/bin/python3").args(["-c", "import yaml"])) {
        install(&["python3-yaml"]).context("the tests need python3-yaml: install it, then run this again")?;
    }
    unpack("age", "usr/bin/age")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_left_out_only_if_no_argument_selects_any() {
        check("", Some((Mode::Share, "")));
        check("--no-fail-fast", Some((Mode::Share, "--no-fail-fast")));
        check("--all --no-fail-fast", Some((Mode::All, "--no-fail-fast")));
        check("s03_", Some((Mode::All, "s03_")));
        check("--test guides", Some((Mode::All, "--test guides")));
        check("--measure", Some((Mode::Measure, "--no-fail-fast")));
        check("--measure s03_", None);

        #[track_caller]
        fn check(line: &str, want: Option<(Mode, &str)>) {
            let arguments: Vec<String> = line.split_whitespace().map(String::from).collect();
            let want = want.map(|(mode, for_cargo)| (mode, for_cargo.split_whitespace().collect::<Vec<_>>()));
            assert_eq!(parse(&arguments).ok(), want);
        }
    }
}
