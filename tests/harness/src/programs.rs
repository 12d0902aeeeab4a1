//! Finds the programs: ours, and others that are installed.

use std::env;
use std::path::{self, PathBuf};
use std::process::Command;

/// The server that the variable `RQLITED` names, or else the one that cargo has built.
pub fn rqlited() -> PathBuf {
    ours("rqlited")
}

/// The shell that the variable `RQLITE` names, or else the one that cargo has built.
pub fn rqlite() -> PathBuf {
    ours("rqlite")
}

/// The program `name`, which has to be installed.
#[track_caller]
pub fn program(name: &str) -> Command {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|directory| directory.join(name).is_file());
    assert!(is_installed, "this test needs {name}: install it, or run `cargo xtask test`, which does");
    Command::new(name)
}

fn ours(name: &str) -> PathBuf {
    let variables = [name.to_uppercase(), format!("CARGO_BIN_EXE_{name}")];
    if let Some(named) = variables.iter().filter_map(env::var_os).find(|named| !named.is_empty()) {
        // The path must be absolute, because tests run programs in other working directories.
        return path::absolute(named).unwrap();
    }
    // Cargo puts all programs of a profile into one directory, and the tests into `deps` below it.
    let mut directory = env::current_exe().unwrap();
    directory.pop();
    if directory.ends_with("deps") {
        directory.pop();
    }
    directory.join(name)
}
