//! Builds the simulation with all bugs in it, from a copy of the checkout in `target/mutants`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::mutant::{Mutant, SWITCH};
use crate::sim;
use crate::step::output;

/// Returns the path of the program.
pub fn build(root: &Path, mutants: &[Mutant]) -> anyhow::Result<PathBuf> {
    let directory = root.join("target/mutants");
    let copy = directory.join("tree");
    fs::create_dir_all(&copy)?;
    let planted = plant(root, mutants)?;
    // The copy has its own git index, so git rewrites only the files that have changed since the last run, and cargo
    // doesn't rebuild the rest.
    let mut git = git(&directory.join("index"));
    output(git.arg("--work-tree").arg(&copy).args(["read-tree", "-u", "--reset", &planted]))?;
    sim::build_in(&copy, &directory.join("target"))
}

/// Returns the id of a git tree that has the files of the checkout, including uncommitted ones, with all bugs applied.
fn plant(root: &Path, mutants: &[Mutant]) -> anyhow::Result<String> {
    let scratch = tempfile::tempdir()?;
    let index = scratch.path().join("index");
    output(git(&index).args(["read-tree", "HEAD"]))?;
    output(git(&index).args(["add", "--all"]))?;
    // The copy is inside the checkout, so cargo already applies the checkout's `.cargo/config.toml` to it. A second
    // such file would add the flags twice.
    output(git(&index).args(["rm", "--cached", "--force", "--quiet", "-r", ".cargo"]))?;
    for patch in [&root.join(SWITCH)].into_iter().chain(mutants.iter().map(|mutant| &mutant.file)) {
        // A three-way merge is needed only if the lines around a patch have changed. Git prints a message for every
        // such merge, so a plain apply is tried first.
        let applies = git(&index).args(["apply", "--cached"]).arg(patch).current_dir(root).output()?.status.success();
        if !applies {
            let merged = output(git(&index).args(["apply", "--cached", "--3way"]).arg(patch));
            merged
                .with_context(|| format!("{} doesn't fit the code any more; plant its bug again", patch.display()))?;
        }
    }
    output(git(&index).arg("write-tree"))
}

/// Returns a git command that uses the index file `index`, so that the checkout's own index isn't changed.
fn git(index: &Path) -> Command {
    let mut git = Command::new("git");
    git.env("GIT_INDEX_FILE", index);
    git
}
