//! Spreads the slow tests over commits, and writes their list: `cargo xtask slow-tests SECONDS SHARES`.
//!
//! The file `.ci/slow-tests` names the slow tests, and says into how many *shares* they are divided. The hash of a
//! commit chooses the share that it runs. A test that isn't in the file runs for every commit.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::{self, Display};
use std::num::NonZeroU32;
use std::process::Command;
use std::str::FromStr;
use std::{fs, thread};

use anyhow::{Context, bail};

use super::programs::Program;
use super::times::{self, Times};
use crate::cache;
use crate::step::{ROOT, minutes, output};

const FILE: &str = ".ci/slow-tests";

const HEAD: &str = "\
# The slow tests, with their seconds. A commit runs one share of them, and every test that isn't listed here.
# `cargo xtask slow-tests` writes this file; commit it. CONTRIBUTING.md says how.
";

/// Begins the line with the number of shares.
const SHARES: &str = "shares: ";

struct SlowTests {
    shares: NonZeroU32,
    times: Times,
}

/// Makes the programs skip the slow tests that the current commit leaves to others. Returns how many tests these are.
/// The programs must have no filters.
pub fn restrict(programs: &mut [Program]) -> anyhow::Result<usize> {
    // Without git, there are no other commits that would run the rest.
    let Some(commit) = current_commit() else { return Ok(0) };
    let left_out = SlowTests::read()?.left_out(commit);
    let mut count = 0;
    for program in programs {
        let mut tests = program.tests()?;
        tests.retain(|test| left_out.contains(&format!("{}::{test}", program.name())));
        count += tests.len();
        program.arguments.push("--exact".into());
        program.arguments.extend(tests.iter().map(|test| OsString::from(format!("--skip={test}"))));
    }
    Ok(count)
}

/// Returns the beginning of the commit's hash.
fn current_commit() -> Option<u32> {
    let hash = output(Command::new("git").args(["rev-parse", "HEAD"])).ok()?;
    u32::from_str_radix(hash.get(..8)?, 16).ok()
}

/// Rewrites the list from the measured times, and prints how long the tests of a commit will take. It runs no test.
pub fn record(arguments: &[String]) -> anyhow::Result<()> {
    let [seconds, shares] = arguments else { bail!("usage: cargo xtask slow-tests SECONDS SHARES") };
    let slow_min = times::seconds(seconds).context("SECONDS must be a number, such as 2.5")?;
    let shares: NonZeroU32 = shares.parse().context("SHARES must be a whole number above 0")?;
    let path = cache::target().join(times::MEASURED);
    let measured = fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}, which `cargo xtask test --measure` writes", path.display()))?;
    let (slow, fast) = measured.parse::<Times>()?.0.into_iter().partition(|(_, time)| *time >= slow_min);
    let (slow, fast) = (Times(slow), Times(fast));

    let cores = u32::try_from(thread::available_parallelism()?.get())?;
    let wall_time = |times: &Times| times.total() / cores;
    let of_commit = wall_time(&fast) + wall_time(&slow) / shares.get();
    println!("{} fast tests take {} on {cores} cores", fast.0.len(), minutes(wall_time(&fast)));
    println!("{} slow tests take {}", slow.0.len(), minutes(wall_time(&slow)));
    println!("the fast tests and one of {shares} shares take about {}", minutes(of_commit));
    fs::write(format!("{ROOT}/{FILE}"), SlowTests { shares, times: slow }.to_string()).context(FILE)
}

impl SlowTests {
    fn read() -> anyhow::Result<Self> {
        fs::read_to_string(format!("{ROOT}/{FILE}")).context(FILE)?.parse().context(FILE)
    }

    /// Returns the tests that aren't in the share of this commit.
    fn left_out(&self, commit: u32) -> BTreeSet<String> {
        let mut shares = vec![Times::default(); self.shares.get() as usize];
        // Each test joins the share that is shortest so far, so that all shares take about the same time.
        for (test, time) in self.times.slowest_first() {
            let shortest = shares.iter_mut().min_by_key(|share| share.total()).expect("there is a share");
            shortest.0.insert(test.into(), time);
        }
        shares.remove((commit % self.shares.get()) as usize);
        shares.into_iter().flat_map(|share| share.0.into_keys()).collect()
    }
}

impl FromStr for SlowTests {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut lines = text.lines().filter(|line| !line.starts_with('#'));
        let shares = lines.next().and_then(|line| line.strip_prefix(SHARES)?.parse().ok());
        let shares = shares.context("it doesn't begin with the number of shares")?;
        Ok(Self { shares, times: lines.collect::<Vec<_>>().join("\n").parse()? })
    }
}

impl Display for SlowTests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HEAD}{SHARES}{}\n{}", self.shares, self.times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slow_test_is_in_one_share_and_the_shares_are_even() {
        let slow: SlowTests = "shares: 3\n9 a\n5 b\n4 c\n4 d\n4 e\n1 f\n".parse().unwrap();
        let share = |commit: u32| {
            let left_out = slow.left_out(commit);
            slow.times.0.keys().filter(|test| !left_out.contains(*test)).cloned().collect::<String>()
        };
        assert_eq!([0, 1, 2, 3, u32::MAX - 1].map(share), ["a", "be", "cdf", "a", "cdf"]);
    }

    #[test]
    fn the_committed_list_is_valid_and_a_damaged_one_is_an_error() {
        let committed = SlowTests::read().unwrap();
        assert_eq!(committed.to_string().parse::<SlowTests>().unwrap().left_out(0), committed.left_out(0));
        for damaged in ["9 a\n", "shares: 0\n", "shares: 2\n<<<<<<< HEAD\n", "shares: 2\n9\n"] {
            assert!(damaged.parse::<SlowTests>().is_err(), "{damaged}");
        }
    }
}
