//! Runs programs from crates.io for other verbs, and installs them into `target/tools`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::step::cargo;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools");

/// Runs `cargo NAME ARGUMENTS...` at the root of the workspace, with this `version` of the program `cargo-NAME`, and
/// with these variables in the environment.
pub fn run(name: &str, version: &str, arguments: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<()> {
    run_verb(name, version, name, arguments, variables)
}

/// Does the same as [`run`], for a program that has other verbs than its name.
pub fn run_verb(
    name: &str,
    version: &str,
    verb: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> anyhow::Result<()> {
    let program = Path::new(DIRECTORY).join("bin").join(format!("cargo-{name}"));
    // Does nothing if it is there already.
    cargo(&["install", "--quiet", "--locked", "--root", DIRECTORY, &format!("cargo-{name}@{version}")])?;
    let shown = format!("cargo-{name} {verb} {}", arguments.join(" "));
    eprintln!("── {shown}");
    let mut command = Command::new(program);
    command.envs(variables.iter().copied());
    let status = command.arg(verb).args(arguments).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).status();
    ensure!(status.with_context(|| format!("{shown} didn't start"))?.success(), "{shown} failed");
    Ok(())
}
