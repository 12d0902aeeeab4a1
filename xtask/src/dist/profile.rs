//! Records which parts of the server run how often, so that the compiler can optimise for that (PGO).
//!
//! A first build of the server counts its branches while the benchmark's load runs (`benches/speed/training.rs`).

use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};

use crate::step::cargo_with;
use crate::test::{install, is_installed};

const DIRECTORY: &str = "target/profile";

/// Records a profile for this `target`. Returns the value of cargo's `--config` with which a build uses it.
///
/// The compiler finds functions in the profile by their symbols. So that build must have the same features and the same
/// `variables` for cargo's profile as this one.
pub fn record(target: &str, variables: &[(&str, &str)]) -> anyhow::Result<String> {
    let merger = merger()?;
    let counting = with_flag("-Cprofile-generate");
    cargo_with(variables, &["build", "--release", "--bin", "rqlited", "--target", target, "--config", &counting])?;

    let directory = path::absolute(DIRECTORY)?;
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let counts = directory.join("counts").display().to_string();
    let (program, files) = (format!("target/{target}/release/rqlited"), format!("{counts}/%p.profraw"));
    // As a test, the load needs no release build of its own.
    let train = ["test", "--workspace", "--bench", "speed", "--", "--train"];
    cargo_with(&[("RQLITED", &program), ("LLVM_PROFILE_FILE", &files)], &train)?;

    let profile = directory.join("rqlited.profdata");
    let merged = Command::new(&merger).arg("merge").arg("-o").arg(&profile).arg(&counts).status();
    ensure!(merged.with_context(|| merger.display().to_string())?.success(), "cannot make a profile of {counts}");
    Ok(with_flag(&format!("-Cprofile-use={}", profile.display())))
}

/// Returns a value for `--config` that adds a flag to those of `.cargo/config.toml`. RUSTFLAGS would replace them.
fn with_flag(flag: &str) -> String {
    format!("build.rustflags=[{}]", serde_json::Value::from(flag))
}

/// Returns an `llvm-profdata` of the compiler's version of LLVM: rustup's if it is there, or else Debian's.
fn merger() -> anyhow::Result<PathBuf> {
    let libraries = rustc(&["--print", "target-libdir"])?;
    let of_rustup = Path::new(libraries.trim()).with_file_name("bin").join("llvm-profdata");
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
    let output = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into())).args(arguments).output();
    Ok(String::from_utf8(output.context("rustc didn't start")?.stdout)?)
}
