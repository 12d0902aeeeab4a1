//! `cargo xtask install`: installs the programs as a user or a packager does, and compares them with a build in the
//! checkout.
//!
//! `cargo install` doesn't read `.cargo/config.toml`, and packagers set their own flags for the C compiler. Such a
//! build must still compute the same SQL results, otherwise its nodes couldn't share a cluster with nodes of other
//! builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use harness::node::{self, Node};

use crate::step::{ROOT, build_release, cargo_for_tests, plain_cargo, run_to};

/// Flags that packagers commonly set, and flags that would change SQL results if SQLite were compiled with them.
const CFLAGS: &str = "-O2 -g -march=native -fstack-protector-strong -ffast-math -funsigned-char";

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    let root = fs::canonicalize(ROOT)?;
    let directory = tempfile::tempdir()?;
    let installed = install(&root, directory.path())?;

    eprintln!("── the README's example, with the installed programs");
    try_readme(&installed)?;

    let [ours, theirs] = [("checkout", build_release()?), ("installed", installed)].map(|(name, programs)| {
        let fingerprint = fingerprint(&programs.join("rqlited"), &directory.path().join(name));
        eprintln!("{name:>9}: {fingerprint}");
        fingerprint
    });
    ensure!(ours == theirs, "the installed program has another fingerprint");
    Ok(())
}

/// Installs the last commit from a clone, and returns the folder with the programs.
fn install(root: &Path, directory: &Path) -> anyhow::Result<PathBuf> {
    let clone = directory.join("clone");
    run_to("clone the repository", Command::new("git").args(["clone", "--quiet"]).args([root, &clone]))?;

    let url = format!("file://{}", clone.display());
    eprintln!("── CFLAGS='{CFLAGS}' cargo install --locked --git {url} rqlite");
    // Run cargo outside the checkout, because it reads the settings of all folders above the current one.
    let mut install = plain_cargo();
    install.args(["install", "--quiet", "--locked", "--git", &url, "rqlite", "--root"]).arg(directory);
    install.current_dir(directory).env("CFLAGS", CFLAGS).env_remove("RUSTFLAGS");
    run_to("install the programs", &mut install)?;
    Ok(directory.join("bin"))
}

/// Runs the test of the README's commands with the programs in the folder `programs`.
fn try_readme(programs: &Path) -> anyhow::Result<()> {
    let mut cargo = cargo_for_tests("test");
    cargo.args(["--test", "guides", "--", "--exact", "readme", "--include-ignored"]).current_dir(ROOT);
    cargo.env("RQLITED", programs.join("rqlited")).env("RQLITE", programs.join("rqlite"));
    run_to("run the README's example", &mut cargo)
}

/// Returns the fingerprint of a server's SQLite.
fn fingerprint(program: &Path, directory: &Path) -> String {
    fs::create_dir_all(directory).expect("the folder can be made");
    let mut node = Node::new(directory, &[]);
    node.program = program.into();
    node.start();
    let fingerprint = |node: &Node| {
        let status = node::try_get(&node.agent(), &node.url("/status")).expect("the node answers").json();
        status["store"]["sqlite3"]["engine"].as_str().expect("the status has the fingerprint").to_string()
    };
    // The node is ready shortly before its cluster has a fingerprint.
    node.wait_until(|node| !fingerprint(node).is_empty());
    fingerprint(&node)
}
