//! Asks cargo which test programs it would run, and how.
//!
//! Cargo runs test programs one after the other, but we want to run them in parallel. For this, xtask sets itself as
//! cargo's `runner`. As the runner, it doesn't run the test program, but only records the command with its directory
//! and environment. That way cargo still interprets its own arguments, and still runs the doc tests.

use std::collections::BTreeMap;
use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::json;

use crate::cache;
use crate::step::{cargo_for_tests, run_shown};

/// The first argument of `cargo xtask test` when cargo calls it as its runner.
pub const AS_RUNNER: &str = "--as-runner";

/// A test program, as cargo would start it.
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<OsString>,
    pub directory: PathBuf,
    pub environment: BTreeMap<OsString, OsString>,
}

impl Program {
    /// Returns `PACKAGE::PROGRAM`.
    pub fn name(&self) -> String {
        let package = self.environment.get(OsStr::new("CARGO_PKG_NAME")).cloned().unwrap_or_default();
        let file = self.path.file_name().unwrap_or_default().to_string_lossy();
        format!("{}::{}", package.display(), file.rsplit_once('-').map_or(&*file, |(name, _hash)| name))
    }

    /// Returns the command that starts the program, without its arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.directory).env_clear().envs(&self.environment);
        command
    }

    /// Returns the names of all its tests.
    pub fn tests(&self) -> anyhow::Result<Vec<String>> {
        let listed = self.command().args(["--list", "--format=terse"]).output()?;
        ensure!(listed.status.success(), "{} doesn't list its tests: {}", self.name(), listed.status);
        let lines = String::from_utf8(listed.stdout)?;
        Ok(lines.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
    }

    /// Whether the filters in the program's arguments exclude all of its tests.
    pub fn is_filtered_out(&self) -> bool {
        let listed = || self.command().args(&self.arguments).args(["--list", "--format=terse"]).output();
        !self.arguments.is_empty() && listed().is_ok_and(|listed| listed.status.success() && listed.stdout.is_empty())
    }

    #[cfg(test)]
    pub fn fake(package: &str, name: &str) -> Self {
        let environment = [("CARGO_PKG_NAME".into(), package.into())].into();
        Self { path: format!("deps/{name}-0123").into(), arguments: Vec::new(), directory: "/".into(), environment }
    }
}

/// Runs `cargo test --workspace ARGUMENTS` with the recording runner. Returns cargo's result, and the recorded test
/// programs, which the caller still has to run.
pub fn collect(arguments: &[&str]) -> anyhow::Result<(anyhow::Result<()>, Vec<Program>)> {
    let records = tempfile::NamedTempFile::new()?;
    // Not `current_exe`: once cargo has rebuilt xtask, that path names a deleted file.
    let this = path::absolute(env::args_os().next().context("this program has no name")?)?;
    let runner = format!("target.'cfg(all())'.runner={}", json!([this, "test", AS_RUNNER, records.path()]));
    let mut cargo = cargo_for_tests("test");
    cargo.args(["--config", &runner]).args(arguments);
    let shown = format!("cargo test --workspace {}", arguments.join(" "));
    let ended = cache::around(&cache::target(), || run_shown(&shown, &mut cargo));

    let mut programs = Vec::new();
    for line in fs::read_to_string(records.path())?.lines() {
        let (path, arguments, directory, environment): (_, _, _, Vec<_>) = serde_json::from_str(line)?;
        programs.push(Program { path, arguments, directory, environment: environment.into_iter().collect() });
    }
    Ok((ended, programs))
}

/// Acts as cargo's runner. `arguments` are the file to which the command is appended, the test program, and the
/// program's arguments.
pub fn record_command(arguments: &[String]) -> anyhow::Result<()> {
    let [records, program, arguments @ ..] = arguments else { bail!("only cargo uses {AS_RUNNER}") };
    // A doc test must run now: its program is in a temporary directory, which rustdoc removes afterwards.
    if !Path::new(program).parent().is_some_and(|directory| directory.ends_with("deps")) {
        return Err(Command::new(program).args(arguments).exec()).context(program.clone());
    }
    let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
    let environment: Vec<_> = env::vars_os().collect();
    let line = serde_json::to_string(&(path::absolute(program)?, arguments, env::current_dir()?, environment))?;
    Ok(writeln!(File::options().append(true).open(records)?, "{line}")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_without_a_test_of_that_name_is_filtered_out() {
        let this = |filter: &str| Program {
            path: env::current_exe().unwrap(),
            arguments: vec![filter.into()],
            ..Program::fake("xtask", "xtask")
        };
        assert!(this("no_such_test").is_filtered_out() && !this("is_filtered_out").is_filtered_out());
    }
}
