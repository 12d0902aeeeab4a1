//! The time of each test: how test programs report it, and the files that keep it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;

/// The file in the target directory that has the times of the last run.
pub const LAST: &str = "test-times";

/// The file in the target directory that has the times of the last `cargo xtask test --measure`. Other runs leave it
/// alone.
pub const MEASURED: &str = "test-times-measured";

/// The wall time of tests, by `PACKAGE::PROGRAM::TEST`.
#[derive(Clone, Default)]
pub struct Times(pub BTreeMap<String, Duration>);

/// Makes the test program of `command` print the time of each test, for [`Times::add_reported`].
pub fn request(command: &mut Command) {
    // The option isn't stable yet. With this variable, a program that stable Rust has built accepts it anyway.
    command.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "1");
}

impl Times {
    /// Adds the times in the `output` of a test program, which has lines such as `test NAME ... ok <0.012s>`.
    pub fn add_reported(&mut self, program: &str, output: &str) {
        // What a test prints can come between its name and its time.
        let mut named = None;
        for line in output.lines() {
            if let Some((test, _)) = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) {
                named = Some(test.trim_end_matches(" - should panic"));
            }
            if let Some(time) = line.strip_suffix("s>").and_then(|rest| seconds(rest.rsplit_once(" <")?.1))
                && let Some(test) = named.take()
            {
                self.0.insert(format!("{program}::{test}"), time);
            }
        }
    }

    pub fn slowest_first(&self) -> Vec<(&str, Duration)> {
        let mut tests: Vec<_> = self.0.iter().map(|(test, time)| (test.as_str(), *time)).collect();
        tests.sort_by_key(|(_, time)| Reverse(*time));
        tests
    }

    pub fn total(&self) -> Duration {
        self.0.values().sum()
    }
}

/// Writes a line for each test, with its seconds and its name. The slowest test comes first.
impl Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.slowest_first().into_iter().try_for_each(|(test, time)| writeln!(f, "{:8.3}  {test}", time.as_secs_f64()))
    }
}

impl FromStr for Times {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut times = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let columns = line.split_once(' ').and_then(|(time, test)| Some((seconds(time)?, test.trim())));
            let (time, test) = columns.with_context(|| format!("this line lacks the seconds or the test: {line}"))?;
            times.0.insert(test.into(), time);
        }
        Ok(times)
    }
}

/// Parses a number of seconds, which may have a fraction.
pub fn seconds(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(text.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    #[test]
    fn times_are_found_among_other_output() {
        let output = "running 5 tests\n\
                      test a::passes ... ok <0.250s>\n\
                      test a::waits has been running for over 60 seconds\n\
                      test a::is_ignored ... ignored, slow\n\
                      test a::panics - should panic ... ok <0.001s>\n\
                      test a::prints ... a line\n\
                      ok <2.000s>\n\
                      test a::waits ... FAILED <61.500s>\n\
                      the message of a failure <9.000s>\n";
        let mut times = Times::default();
        times.add_reported("it", output);
        let file =
            "  61.500  it::a::waits\n   2.000  it::a::prints\n   0.250  it::a::passes\n   0.001  it::a::panics\n";
        assert_eq!(times.to_string(), file);
        assert_eq!(file.parse::<Times>().unwrap().0, times.0);
    }

    /// A new version of Rust may change the option or its output.
    #[test]
    fn a_real_test_program_reports_its_times() {
        let mut this = Command::new(env::current_exe().unwrap());
        request(&mut this);
        let output = this.arg("times_are_found_among_other_output").output().unwrap();
        let mut times = Times::default();
        times.add_reported("xtask", &String::from_utf8_lossy(&output.stdout));
        assert_eq!(times.0.len(), 1, "{output:?}");
    }
}
