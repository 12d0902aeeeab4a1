//! Runs commands for a verb. Cargo commands are printed, together with the time that they took.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, ensure};

/// The root of the workspace.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns cargo as if it was called from a shell.
pub fn plain_cargo() -> Command {
    plain(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Returns `cargo VERB --workspace`, for the build that the tests and the simulation share.
pub fn cargo_for_tests(verb: &str) -> Command {
    let wrapper = serde_json::json!(concat!(env!("CARGO_MANIFEST_DIR"), "/rustc-for-tests"));
    let mut cargo = plain_cargo();
    cargo.args([verb, "--workspace", "--config", &format!("build.rustc-workspace-wrapper={wrapper}")]);
    cargo
}

/// Returns a command without the environment variables that `cargo run` sets for xtask. If a child cargo inherited
/// these variables, it would rebuild other packages.
pub fn plain(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // This comes from `.cargo/config.toml`, which mustn't apply to builds of other commits or of other people's code.
    command.env_remove("LIBSQLITE3_FLAGS");
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|of_us| name.to_string_lossy().starts_with(of_us)) {
            command.env_remove(name);
        }
    }
    command
}

/// Builds the release profile as the README does, and returns the directory with its programs.
pub fn build_release() -> anyhow::Result<PathBuf> {
    cargo(&["build", "--release"])?;
    Ok(fs::canonicalize(ROOT)?.join("target/release"))
}

/// Runs `cargo ARGUMENTS...` at the root of the workspace.
pub fn cargo(arguments: &[&str]) -> anyhow::Result<()> {
    cargo_with(&[], arguments)
}

/// Does the same as [`cargo`], with these variables in the environment.
pub fn cargo_with(variables: &[(&str, &str)], arguments: &[&str]) -> anyhow::Result<()> {
    run_shown(&format!("cargo {}", arguments.join(" ")), plain_cargo().envs(variables.iter().copied()).args(arguments))
}

/// Runs a command at the root of the workspace. `shown` is the command's name in messages.
pub fn run_shown(shown: &str, command: &mut Command) -> anyhow::Result<()> {
    eprintln!("── {shown}");
    let started = Instant::now();

    let status = command.current_dir(ROOT).status().with_context(|| format!("{shown} didn't start"))?;
    ensure!(status.success(), "{shown}: {status}");
    eprintln!("── {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Runs a command without changing its directory. If it fails, the error reads "cannot `what`".
pub fn run_to(what: &str, command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().with_context(|| format!("{} didn't start", command.get_program().display()))?;
    ensure!(status.success(), "cannot {what}: {status}");
    Ok(())
}

/// Runs a command at the root of the workspace. Returns what it has printed, without white space around it.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.current_dir(ROOT).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("{command:?} didn't start"))?;
    ensure!(output.status.success(), "{command:?}: {}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim().into())
}

/// Runs all steps, even after one has failed, and then prints the outcome of each. Each step is paired with its name.
pub fn run_all(steps: impl IntoIterator<Item = (String, impl FnOnce() -> anyhow::Result<()>)>) -> anyhow::Result<()> {
    let mut report = String::new();
    let mut failed = Vec::new();
    for (name, step) in steps {
        eprintln!("══ {name}");
        let started = Instant::now();
        let ended = step();
        let took = minutes(started.elapsed());
        match ended {
            Ok(()) => report += &format!("══ ok     {took:>9}  {name}\n"),
            Err(error) => {
                eprintln!("══ {name} failed: {error:#}");
                report += &format!("══ FAILED {took:>9}  {name}: {error:#}\n");
                failed.push(name);
            }
        }
    }
    eprint!("{report}");
    ensure!(failed.is_empty(), "failed: {}", failed.join("; "));
    Ok(())
}

/// Returns a time such as `12:05 min`.
pub fn minutes(time: Duration) -> String {
    format!("{}:{:02} min", time.as_secs() / 60, time.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_failed_step_hides_no_other() {
        let ran = &RefCell::new(String::new());
        let steps = ["a", "b", "c", "d"].map(|name| {
            (name.to_string(), move || {
                ran.borrow_mut().push_str(name);
                ensure!(name == "b" || name == "d", "it is broken");
                Ok(())
            })
        });
        assert_eq!(run_all(steps).unwrap_err().to_string(), "failed: a; c");
        assert_eq!(*ran.borrow(), "abcd");
    }
}
