//! Runs programs from crates.io for other verbs, and installs them into `target/tools`.

use crate::step::{cargo_with, plain, run_shown};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/tools");

/// Runs `cargo NAME ARGUMENTS...` at the root of the workspace, with this `version` of the program `cargo-NAME`, and
/// with these variables in the environment.
pub fn run(name: &str, version: &str, arguments: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<()> {
    run_verb(name, version, name, arguments, variables)
}

/// Does the same as [`run`], for a program whose subcommand `verb` differs from its name.
pub fn run_verb(
    name: &str,
    version: &str,
    verb: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> anyhow::Result<()> {
    install(name, version)?;
    let mut command = plain(format!("{DIRECTORY}/bin/cargo-{name}"));
    command.envs(variables.iter().copied()).arg(verb).args(arguments);
    run_shown(&format!("cargo-{name} {verb} {}", arguments.join(" ")), &mut command)
}

/// Installs a program, unless it is there already. It is built without optimisation, because optimising would take far
/// longer than the program ever runs.
pub fn install(name: &str, version: &str) -> anyhow::Result<()> {
    let package = format!("cargo-{name}@{version}");
    let build = format!("{DIRECTORY}/build");
    cargo_with(
        &[("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")],
        &["install", "--quiet", "--locked", "--debug", "--root", DIRECTORY, "--target-dir", &build, &package],
    )
}
