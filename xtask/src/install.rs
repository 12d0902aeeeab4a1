//! `cargo xtask install`: installs the programs as a user or a packager does, and compares them with a build in the
//! checkout.
//!
//! `cargo install` doesn't read `.cargo/config.toml`, and packagers set their own flags for the C compiler. Such a
//! build must still compute the same SQL results, otherwise its nodes couldn't share a cluster with nodes of other
//! builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use harness::node::{self, Node};

use crate::step::{ROOT, build_release, plain_cargo, run_to};

/// Flags that packagers commonly set, and flags that would change SQL results if SQLite were compiled with them.
const CFLAGS: &str = "-O2 -g -march=native -fstack-protector-strong -ffast-math -funsigned-char";

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    let root = fs::canonicalize(ROOT)?;
    let directory = tempfile::tempdir()?;
    let installed = install(&root, directory.path())?;

    eprintln!("── the README's example, with the installed programs");
    try_readme(&root, &installed, &directory.path().join("readme"))?;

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

/// Runs the README's commands in `directory`, as a reader would copy them. The `cargo` commands are skipped.
fn try_readme(root: &Path, programs: &Path, directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory.join("target"))?;
    std::os::unix::fs::symlink(programs, directory.join("target/release"))?;
    std::os::unix::fs::symlink(root.join("fixtures"), directory.join("fixtures"))?;
    let readme = fs::read_to_string(root.join("README.md"))?;
    let blocks = readme.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let commands = blocks.flat_map(str::lines).filter(|line| !line.starts_with("cargo "));
    // The trap kills the background processes that a failed script would leave running.
    let start = "set -euo pipefail\ntrap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\n";
    let script = commands.fold(start.to_string(), |script, line| script + line + "\n");
    let ran = Command::new("timeout").args(["-k", "10", "300", "bash", "-c", &script]).current_dir(directory).output();
    let ran = ran.context("bash didn't start")?;
    let printed = [ran.stdout, ran.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    ensure!(ran.status.success(), "the README's example failed: {printed}");
    Ok(())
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
