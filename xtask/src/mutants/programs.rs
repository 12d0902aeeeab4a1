//! Builds the tests and the simulation with all bugs in them, in `target/mutants`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::mutant::{Check, Mutant, Suite};
use super::tree::Tree;
use crate::sim::child;
use crate::step::plain_cargo;

/// Several times as long as the slowest seed takes without a bug.
const SEED_TIME_MAX: Duration = Duration::from_secs(120);

pub struct Programs {
    /// The copy of the checkout.
    tree: PathBuf,
    tests: BTreeMap<Suite, PathBuf>,
    /// It is built with [`Suite::Simulated`].
    simulation: Option<PathBuf>,
}

impl Programs {
    /// Builds these `suites`, with all `mutants`.
    pub fn build(root: &Path, mutants: &[Mutant], suites: &BTreeSet<&Suite>) -> anyhow::Result<Self> {
        let (tree, target) = (root.join("target/mutants/tree"), root.join("target/mutants/target"));
        let mut planted = Tree::planted(root, mutants)?;
        name_unit_tests(&mut planted, mutants)?;
        planted.write(&tree)?;
        // The tests look there for the programs that they need.
        std::os::unix::fs::symlink(root.join("target"), tree.join("target"))?;
        adopt_dependencies(&root.join("target/debug"), &target)?;

        // Build the whole workspace, as `cargo test --workspace` does. For a single package, the dependencies would
        // have other features, and would be built again.
        let mut cargo = plain_cargo();
        cargo.args(["test", "--no-run", "--quiet", "--workspace", "--message-format", "json-render-diagnostics"]);
        let targets: BTreeSet<String> = suites.iter().map(|suite| suite.target()).collect();
        cargo.args(targets.iter().flat_map(|target| ["--test", target]));
        let built = cargo.current_dir(&tree).env("CARGO_TARGET_DIR", &target).stderr(Stdio::inherit()).output()?;
        ensure!(built.status.success(), "the tree with the bugs doesn't build");

        let artifacts = built.stdout.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        let artifacts: Vec<Value> = artifacts.collect();
        let program = |package: PathBuf, name: &str, is_test: bool| {
            let manifest = tree.join(package).join("Cargo.toml");
            let is_wanted = |artifact: &&Value| {
                artifact["manifest_path"].as_str().map(Path::new) == Some(&manifest)
                    && artifact["target"]["name"] == name
                    && artifact["profile"]["test"] == is_test
            };
            artifacts.iter().filter(is_wanted).find_map(|artifact| artifact["executable"].as_str().map(PathBuf::from))
        };
        let tests = suites.iter().map(|&suite| {
            let name = suite.target();
            let tests = program(suite.package(), &name, true).with_context(|| format!("{name} was not built"))?;
            Ok((suite.clone(), tests))
        });
        let tests = tests.collect::<anyhow::Result<_>>()?;
        let simulation = program(Suite::Simulated.package(), "sim", false);
        Ok(Self { tree, tests, simulation })
    }

    /// Runs a seed with these bugs switched on. Returns the verdict if it fails. A run that doesn't end fails too.
    pub fn run_seed(&self, seed: u64, bugs: &[u32]) -> anyhow::Result<Option<String>> {
        let mut command = Command::new(self.simulation.as_ref().context("the simulation was not built")?);
        let bugs: Vec<String> = bugs.iter().map(u32::to_string).collect();
        command.env("PLANTED", bugs.join(",")).args(["--seed", &seed.to_string()]);
        Ok(match child::wait_for(command, SEED_TIME_MAX) {
            Ok(ended) if ended.status.success() => None,
            Ok(ended) => Some(
                ended.verdict().filter(|line| line.contains("FAILED")).map_or(ended.status.to_string(), String::from),
            ),
            Err(error) => Some(error.to_string()),
        })
    }

    /// Returns the program with the tests of `suite`, with the bug `number` switched on. No bug has the number 0.
    pub fn command(&self, suite: &Suite, number: u32) -> anyhow::Result<Command> {
        let mut command = Command::new(self.tests.get(suite).context("the program was not built")?);
        command.current_dir(self.tree.join(suite.package()));
        command.env("RUST_BACKTRACE", "0").env("PLANTED", number.to_string());
        Ok(command)
    }
}

/// Makes the unit tests of a crate a target that `--test` can name. `--lib` would build those of all crates.
fn name_unit_tests(tree: &mut Tree, mutants: &[Mutant]) -> anyhow::Result<()> {
    let suites = mutants.iter().flat_map(|mutant| &mutant.checks).map(Check::suite);
    for suite in suites.filter(|suite| matches!(suite, Suite::Unit(_))).collect::<BTreeSet<_>>() {
        let target = format!("\n[[test]]\nname = \"{}\"\npath = \"{}\"\n", suite.target(), suite.source());
        tree.append(suite.package().join("Cargo.toml"), &target)?;
    }
    Ok(())
}

/// Begins a new `target` with what the checkout has `built`. That contains the same dependencies, which take longest to build.
fn adopt_dependencies(built: &Path, target: &Path) -> anyhow::Result<()> {
    if target.exists() || !built.exists() {
        return Ok(());
    }
    let adopted = target.join("debug");
    fs::create_dir_all(&adopted)?;
    // Links are enough for libraries, because a build replaces them and never changes them. It does change the output of build
    // scripts, and the files by which cargo knows what is up to date.
    for (how, folder) in [("-al", "deps"), ("-a", "build"), ("-a", ".fingerprint")] {
        let copied = Command::new("cp").arg(how).arg(built.join(folder)).arg(&adopted).status()?;
        ensure!(copied.success(), "cp: {copied}");
    }
    // Cargo can't tell the server's crates from those with bugs, and may find them up to date.
    for entry in fs::read_dir(adopted.join(".fingerprint"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("rqlite-") {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
