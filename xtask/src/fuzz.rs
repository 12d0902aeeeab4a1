//! `cargo xtask fuzz [--minutes N] [TARGET...]`: looks for inputs that make a parser panic, hang, or use too much
//! memory. Without a TARGET, all targets run, one after the other.
//!
//! An input that makes a parser fail is stored in `fixtures/fuzz/TARGET`, where a test replays it. Inputs that only
//! reach new code are kept in `target/fuzz/TARGET`, as the corpus for the next run.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::step::{ROOT, run_all};
use crate::tool;

/// How long each target runs without `--minutes`.
const MINUTES: u64 = 10;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let (minutes, names) = match arguments {
        [flag, minutes, names @ ..] if flag == "--minutes" => (minutes.parse().context("--minutes")?, names),
        names => (MINUTES, names),
    };
    let names = if names.is_empty() { targets()? } else { names.to_vec() };
    run_each(&names, Duration::from_secs(minutes * 60))
}

/// Divides `time` among all targets.
pub fn run_all_within(time: Duration) -> anyhow::Result<()> {
    let names = targets()?;
    run_each(&names, time.checked_div(names.len().try_into()?).context("there are no targets")?)
}

fn run_each(names: &[String], time: Duration) -> anyhow::Result<()> {
    // Build first, so that a build error is reported once rather than for each target.
    cargo_fuzz("build", &[], &[])?;
    run_all(names.iter().map(|name| (format!("fuzz {name}"), move || fuzz(name, time))))
}

fn targets() -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(Path::new(ROOT).join("fixtures/fuzz"))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn fuzz(name: &str, time: Duration) -> anyhow::Result<()> {
    let found = format!("target/fuzz/{name}");
    let known = format!("fixtures/fuzz/{name}");
    fs::create_dir_all(Path::new(ROOT).join(&found))?;
    let limits = ["-timeout=10", "-rss_limit_mb=2048", "-print_final_stats=1"];
    // For libFuzzer, 0 seconds mean no limit.
    let time = format!("-max_total_time={}", time.as_secs().max(1));
    let failures = format!("-artifact_prefix={known}/");
    let inputs: &[&str] = &[&found, &known, "--", &time, &failures];
    cargo_fuzz("run", &[inputs, &limits].concat(), &[("FUZZ_TARGET", name)])
}

fn cargo_fuzz(verb: &str, arguments: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<()> {
    let build = [
        verb,
        "--fuzz-dir=tests/fuzz",
        "--target-dir=target/fuzz/build",
        "--features=libfuzzer",
        "--no-cfg-fuzzing",
        // Sanitizers need a nightly toolchain. They look for errors in unsafe code, which this project has little of.
        "--sanitizer=none",
        // The development profile optimises too. A release build would take longer than all of the fuzzing.
        "--dev",
        "fuzz",
    ];
    let cheap = [("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")];
    tool::run("fuzz", "0.13.2", &[&build, arguments].concat(), &[&cheap, variables].concat())
}
