//! Builds `rqlited` as it was in an older commit, beside the current one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::step::{output, plain_cargo};

/// The root of the workspace.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// An older version of the server.
pub struct Older {
    /// The short name of its commit.
    pub commit: String,
    pub program: PathBuf,
}

/// Returns the server of `commit`. The first call builds it in `target/upgrade/COMMIT`, which takes some minutes. Only
/// the program stays there.
pub fn build(commit: &str) -> anyhow::Result<Older> {
    let root = fs::canonicalize(ROOT)?;
    let commit = output(Command::new("git").args(["rev-parse", "--short=7", &format!("{commit}^{{commit}}")]))?;
    let directory = root.join("target/upgrade").join(&commit);
    let program = directory.join("rqlited");
    if program.exists() {
        return Ok(Older { commit, program });
    }
    let (source, target) = (directory.join("source"), directory.join("target"));
    // An earlier build may have been interrupted.
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    fs::create_dir_all(&source)?;
    unpack(&root, &commit, &source)?;
    if !target.exists() {
        seed(&root.join("target/debug"), &target.join("debug"))?;
    }

    eprintln!("── building rqlited of {commit}");
    let mut cargo = plain_cargo();
    cargo.args(["build", "--package", "rqlite", "--bin", "rqlited", "--manifest-path"]).arg(source.join("Cargo.toml"));
    // Cargo would also read the settings of all directories above the current one, and so those of this commit.
    cargo.arg("--config").arg(source.join(".cargo/config.toml")).current_dir("/");
    cargo.arg("--target-dir").arg(&target).env("RQLITE_COMMIT", &commit);
    ensure!(cargo.status().context("cargo didn't start")?.success(), "cannot build {commit}");

    fs::copy(target.join("debug/rqlited"), directory.join("rqlited.new"))?;
    fs::rename(directory.join("rqlited.new"), &program)?;
    fs::remove_dir_all(source)?;
    fs::remove_dir_all(target)?;
    Ok(Older { commit, program })
}

/// Returns the current server, and builds it if necessary.
pub fn current() -> anyhow::Result<PathBuf> {
    // With a test, cargo uses what it has built for all tests. Otherwise it would build everything again, with fewer features.
    crate::step::cargo(&["build", "--workspace", "--bin", "rqlited", "--test", "guides"])?;
    let program = fs::canonicalize(ROOT)?.join("target/debug/rqlited");
    Ok(program)
}

/// Writes the files of `commit` to `source`.
fn unpack(root: &Path, commit: &str, source: &Path) -> anyhow::Result<()> {
    let mut archive = Command::new("git");
    let mut archive = archive.args(["archive", commit]).current_dir(root).stdout(Stdio::piped()).spawn()?;
    let files = archive.stdout.take().context("the output is piped")?;
    let unpacked = Command::new("tar").arg("-x").current_dir(source).stdin(files).status()?;
    ensure!(archive.wait()?.success() && unpacked.success(), "cannot unpack {commit}");
    Ok(())
}

/// Copies the dependencies that cargo has built, so that it doesn't build those again that the older commit shares. Cargo
/// looks at the times of the files, so they stay.
fn seed(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copy = |files: &[PathBuf], to: &Path| -> anyhow::Result<()> {
        fs::create_dir_all(to)?;
        let copied = Command::new("cp").arg("-a").args(files).arg(to).status()?;
        ensure!(copied.success(), "cannot copy what is in {}", from.display());
        Ok(())
    };
    let files = fs::read_dir(from.join("deps"))?.map(|file| Ok(file?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    // Programs and tests are large, and nothing depends on them.
    let libraries: Vec<PathBuf> = files.into_iter().filter(|file| file.extension().is_some()).collect();
    copy(&libraries, &to.join("deps"))?;
    copy(&[from.join("build"), from.join(".fingerprint")], to)
}
