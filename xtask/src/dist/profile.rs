//! Records the profile for profile-guided optimisation (PGO) of the server.
//!
//! An instrumented build of the server counts its branches under the training workload
//! (`xtask/bench/src/training.rs`). The instrumented build must use the same cargo profile as the final build,
//! including LTO, because the symbol names depend on these settings.

use std::collections::HashSet;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};

use super::{CARGO_PROFILE, program};
use crate::packages::{install, is_installed};
use crate::step::{cargo, output, run_shown};

const DIRECTORY: &str = "target/profile";

/// A recorded profile.
pub struct Profile {
    file: PathBuf,
    /// The program `llvm-profdata`.
    profdata: PathBuf,
}

impl Profile {
    /// Returns the value of cargo's `--config` with which a build uses this profile.
    pub fn config(&self) -> String {
        with_flag(&format!("-Cprofile-use={}", self.file.display()))
    }

    /// Fails unless most functions of the server's own code in `program` are in the profile.
    ///
    /// The compiler looks up functions in the profile by their symbols, which change with features and with cargo's
    /// settings. It doesn't warn about functions that it can't find, so a mismatch would go unnoticed.
    pub fn check(&self, program: &str) -> anyhow::Result<()> {
        let recorded = output(Command::new(&self.profdata).args(["show", "--all-functions"]).arg(&self.file))?;
        let recorded = own_symbols(&recorded);
        let built = output(Command::new("nm").arg(program))?;
        let built = own_symbols(&built);
        let known = built.intersection(&recorded).count();
        eprintln!("── {known} of {} functions are in the profile", built.len());
        ensure!(2 * known > built.len(), "the profile doesn't fit {program}: the two builds differ in their symbols");
        Ok(())
    }
}

/// Returns the symbols of the crates `rqlite` and `rqlite_*` that occur in `text`, without the suffixes that the
/// optimiser adds.
fn own_symbols(text: &str) -> HashSet<&str> {
    // A symbol begins with the length and the name of its crate.
    let is_own = |word: &&str| {
        word.strip_prefix("_ZN").is_some_and(|rest| rest.trim_start_matches(char::is_numeric).starts_with("rqlite"))
    };
    let symbols = text.split([' ', '\n', ';', ':']).filter(is_own);
    symbols.filter_map(|symbol| symbol.split(".llvm.").next()).collect()
}

/// Records a profile for this `target`. `target/release/bench` must have been built.
pub fn record(target: &str) -> anyhow::Result<Profile> {
    let profdata = profdata()?;
    let instrumented = with_flag("-Cprofile-generate");
    cargo(&["build", "--profile", CARGO_PROFILE, "--bin", "rqlited", "--target", target, "--config", &instrumented])?;

    let directory = path::absolute(DIRECTORY)?;
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let counts = directory.join("counts").display().to_string();
    let mut train = Command::new("target/release/bench");
    train.arg("--train").env("RQLITED", path::absolute(program(target, "rqlited"))?);
    run_shown("bench --train", train.env("LLVM_PROFILE_FILE", format!("{counts}/%p.profraw")))?;

    let file = directory.join("rqlited.profdata");
    output(Command::new(&profdata).arg("merge").arg("-o").arg(&file).arg(&counts))?;
    Ok(Profile { file, profdata })
}

/// Returns a value for `--config` that adds a flag to those of `.cargo/config.toml`. RUSTFLAGS would replace them.
fn with_flag(flag: &str) -> String {
    format!("build.rustflags=[{}]", serde_json::Value::from(flag))
}

/// Returns an `llvm-profdata` of the compiler's version of LLVM: rustup's if it is there, or else Debian's.
fn profdata() -> anyhow::Result<PathBuf> {
    let libraries = rustc(&["--print", "target-libdir"])?;
    let of_rustup = Path::new(&libraries).with_file_name("bin").join("llvm-profdata");
    if of_rustup.exists() {
        return Ok(of_rustup);
    }
    let about = rustc(&["--version", "--verbose"])?;
    let version = about.lines().find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next());
    let version = version.context("rustc doesn't tell its version of LLVM")?;
    let program = format!("llvm-profdata-{version}");
    if !is_installed(&program) {
        install(&[&format!("llvm-{version}")])
            .with_context(|| format!("packages need {program}, or `rustup component add llvm-tools`"))?;
    }
    Ok(program.into())
}

fn rustc(arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into())).args(arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_symbols_of_all_own_crates_count() {
        let text =
            "0a t _ZN6rqlite4node3runE\n  unit;_ZN11rqlite_raft3logE.llvm.12:\n0b T _ZN5tokio6rqliteE\n0c T main";
        assert_eq!(own_symbols(text), ["_ZN6rqlite4node3runE", "_ZN11rqlite_raft3logE"].into());
    }
}
