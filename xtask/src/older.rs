//! Builds `rqlited` as it was in an older commit, beside the current one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::step::{ROOT, cargo_for_tests, output, plain_cargo, run_to};

/// Settings that switch optimisation off. An older server handles only a few thousand requests, so optimising it would
/// take longer than it saves. They modify the release profile rather than the development profile, because the release
/// profile has no debug assertions, and few per-package optimisation settings.
const UNOPTIMISED: [(&str, &str); 4] = [
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_DEBUG", "false"),
    ("CARGO_INCREMENTAL", "0"),
];

/// An older version of the server.
pub struct Older {
    /// The short name of its commit.
    pub commit: String,
    pub program: PathBuf,
}

/// Returns the server of `commit`. The first call builds it, which takes some minutes, and keeps it in
/// `target/upgrade/COMMIT`. All commits share the dependencies in `target/upgrade/build`.
pub fn build(commit: &str) -> anyhow::Result<Older> {
    let root = fs::canonicalize(ROOT)?;
    let commit = output(Command::new("git").args(["rev-parse", "--short=7", &format!("{commit}^{{commit}}")]))?;
    let directory = root.join("target/upgrade").join(&commit);
    let program = directory.join("rqlited");
    if program.exists() {
        return Ok(Older { commit, program });
    }
    let source = directory.join("source");
    let target = directory.with_file_name("build");
    // An earlier build may have been interrupted.
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    fs::create_dir_all(&source)?;
    unpack(&root, &commit, &source)?;

    eprintln!("── building rqlited of {commit}");
    let mut cargo = plain_cargo();
    cargo.args(["build", "--release", "--package", "rqlite", "--bin", "rqlited"]).envs(UNOPTIMISED);
    cargo.arg("--manifest-path").arg(source.join("Cargo.toml"));
    // Run cargo in `/`. It reads the settings of all directories above the current one, so inside the checkout it would
    // also apply the current commit's settings.
    cargo.arg("--config").arg(source.join(".cargo/config.toml")).current_dir("/");
    cargo.arg("--target-dir").arg(&target).env("RQLITE_COMMIT", &commit);
    run_to(&format!("build {commit}"), &mut cargo)?;

    fs::copy(target.join("release/rqlited"), directory.join("rqlited.new"))?;
    fs::rename(directory.join("rqlited.new"), &program)?;
    fs::remove_dir_all(source)?;
    Ok(Older { commit, program })
}

/// Returns the current server, and builds it if necessary.
pub fn current() -> anyhow::Result<PathBuf> {
    // Naming a test makes cargo enable the same features as for `cargo xtask test`, and so reuse that build. Otherwise
    // it would build everything again, with fewer features.
    let mut cargo = cargo_for_tests("build");
    run_to("build rqlited", cargo.args(["--bin", "rqlited", "--test", "guides"]).current_dir(ROOT))?;
    Ok(fs::canonicalize(ROOT)?.join("target/debug/rqlited"))
}

/// Writes the files of `commit` to `source`.
fn unpack(root: &Path, commit: &str, source: &Path) -> anyhow::Result<()> {
    let mut archive = Command::new("git");
    let mut archive = archive.args(["archive", commit]).current_dir(root).stdout(Stdio::piped()).spawn()?;
    let files = archive.stdout.take().context("the output is piped")?;
    // `--touch` gives the files the current time. If they kept the commit's time, cargo would consider its build of
    // another commit up to date.
    let unpacked = Command::new("tar").args(["-x", "--touch"]).current_dir(source).stdin(files).status()?;
    ensure!(archive.wait()?.success() && unpacked.success(), "cannot unpack {commit}");
    Ok(())
}
