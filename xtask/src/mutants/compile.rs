//! `cargo xtask mutants --check`: fails if a patch doesn't apply, if the code with the bugs doesn't compile, or if a test that a
//! patch names is gone. It runs no test.
//!
//! It uses the checkout's own `target`, so it checks no dependency again after `cargo clippy --workspace --all-targets`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::ensure;

use super::mutant::{self, Check, Mutant};
use super::test_names;
use super::tree::Tree;
use crate::step::plain_cargo;

pub fn run(root: &Path) -> anyhow::Result<()> {
    let mutants = mutant::read(root)?;
    let mut tree = Tree::planted(root, &mutants)?;
    let unknown = unknown_tests(&tree, &mutants);
    ensure!(unknown.is_empty(), "there are no such tests:\n{}", unknown.join("\n"));

    // This script only compiles SQLite, and nothing is linked here.
    tree.replace("src/sqlite/build.rs".into(), "fn main() {}\n".into());
    let copy = root.join("target/mutants/checked");
    tree.write(&copy)?;
    let mut cargo = plain_cargo();
    // With examples, dependencies have the features that they have with all targets.
    cargo.args(["check", "--quiet", "--workspace", "--lib", "--examples"]);
    // Cargo would take the copy's packages for those of the checkout, because their paths in the workspace are the same. But it keeps
    // apart what is compiled through a wrapper, as it does for clippy. `env` is a wrapper that changes nothing.
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "env").env("CARGO_TARGET_DIR", root.join("target"));
    let checked = cargo.current_dir(&copy).output()?;
    let errors = String::from_utf8_lossy(&checked.stderr);
    ensure!(checked.status.success(), "{errors}\nthe code with the bugs doesn't compile; it is in {}", copy.display());
    println!("{} planted bugs apply and compile", mutants.len());
    Ok(())
}

/// Returns the checks whose filter matches no test.
fn unknown_tests(tree: &Tree, mutants: &[Mutant]) -> Vec<String> {
    let (mut names, mut unknown) = (BTreeMap::new(), Vec::new());
    for mutant in mutants {
        for check in &mutant.checks {
            let Check::Tests { suite, filter } = check else {
                continue;
            };
            let names = names.entry(suite).or_insert_with(|| test_names::of(tree, suite));
            if !names.iter().any(|name| name.contains(filter)) {
                unknown.push(format!("{}: check: {check}", mutant.name));
            }
        }
    }
    unknown
}
