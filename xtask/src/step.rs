//! Runs commands for a verb. Those of cargo are shown, with how long they took.

use std::env;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, bail, ensure};

/// The root of the workspace.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns cargo as if it was called from a shell. Without this, the variables that `cargo run` sets for this program
/// would make cargo build other packages again.
pub fn plain_cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|of_us| name.to_string_lossy().starts_with(of_us)) {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs `cargo ARGUMENTS...` at the root of the workspace.
pub fn cargo(arguments: &[&str]) -> anyhow::Result<()> {
    cargo_with(&[], arguments)
}

/// Does the same as [`cargo`], with these variables in the environment.
pub fn cargo_with(variables: &[(&str, &str)], arguments: &[&str]) -> anyhow::Result<()> {
    let shown = format!("cargo {}", arguments.join(" "));
    eprintln!("── {shown}");
    let started = Instant::now();

    let status = plain_cargo().envs(variables.iter().copied()).args(arguments).current_dir(ROOT).status();
    let status = status.with_context(|| format!("{shown} didn't start"))?;
    if !status.success() {
        bail!("{shown}: {status}");
    }
    eprintln!("── {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Runs a command at the root of the workspace. Returns what it has printed, without white space around it.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.current_dir(ROOT).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("{command:?} didn't start"))?;
    ensure!(output.status.success(), "{command:?}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim().into())
}
