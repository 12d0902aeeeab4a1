//! `cargo xtask fuzz [--minutes N] [TARGET...]`: looks for inputs that make a parser panic, hang, or take much memory.
//! Without a TARGET, all of them run, one after the other.
//!
//! An input that makes a parser fail is stored in `fixtures/fuzz/TARGET`, where a test runs it again.
//! Inputs that only reach new code are kept in `target/fuzz/TARGET`, for the next time.

use std::fs;
use std::path::Path;

use anyhow::Context;

use crate::tool;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// How long each target runs without `--minutes`.
const MINUTES: u64 = 10;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let (minutes, names) = match arguments {
        [flag, minutes, names @ ..] if flag == "--minutes" => (minutes.parse().context("--minutes")?, names),
        names => (MINUTES, names),
    };
    let names = if names.is_empty() { targets()? } else { names.to_vec() };
    names.iter().try_for_each(|name| fuzz(name, minutes))
}

fn targets() -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(Path::new(ROOT).join("fixtures/fuzz"))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn fuzz(name: &str, minutes: u64) -> anyhow::Result<()> {
    let (found, known) = (format!("target/fuzz/{name}"), format!("fixtures/fuzz/{name}"));
    fs::create_dir_all(Path::new(ROOT).join(&found))?;
    // Sanitizers need a nightly toolchain. They look for errors in unsafe code, which this project has little of.
    let build =
        ["run", "--sanitizer=none", "--no-cfg-fuzzing", "--features=libfuzzer", "--target-dir=target/fuzz/build"];
    let limits = ["-timeout=10", "-rss_limit_mb=2048", "-print_final_stats=1"];
    let (time, failures) = (format!("-max_total_time={}", minutes * 60), format!("-artifact_prefix={known}/"));
    let inputs = ["fuzz", &found, &known, "--", &time, &failures];
    // Linking with LTO takes longer than all of the fuzzing.
    let environment = [("FUZZ_TARGET", name), ("CARGO_PROFILE_RELEASE_LTO", "off")];
    tool::run("fuzz", "0.13.2", &[&build[..], &inputs, &limits].concat(), &environment)
}
