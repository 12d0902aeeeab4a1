//! Runs a cargo command for a verb. Shows the command, and how long it took.

use std::{env, process::Command, time::Instant};

use anyhow::{Context, bail};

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

    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let status = plain_cargo().envs(variables.iter().copied()).args(arguments).current_dir(root).status();
    let status = status.with_context(|| format!("{shown} didn't start"))?;
    if !status.success() {
        bail!("{shown}: {status}");
    }
    eprintln!("── {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}
