//! `cargo xtask mutants`: checks that the tests find bugs. Each `sim/mutants/NN-name.patch` adds one bug, and names the
//! checks that must fail with it ([`mutant`]).
//!
//! ```text
//! cargo xtask mutants [NAME...]    runs the checks of all bugs, or of those with these numbers, or with these words in their names
//! cargo xtask mutants --check      only finds out whether the bugs apply and compile, and their tests exist
//! cargo xtask mutants --seeds [NAME...]  finds out which bugs random seeds find, and notes a seed in each patch
//! cargo xtask mutants --carry      rewrites the patches that no longer apply, after a change of the code
//! ```
//!
//! A single copy of the tree, under `target/mutants/`, contains all bugs, so it is built only once. All bugs are off,
//! and `PLANTED=NN` switches one on. `PLANTED=NN,MM` switches on several, so that one run of all tests shows which new
//! bugs they find.

mod carry;
mod compile;
mod merge;
pub mod mutant;
pub mod patch;
mod programs;
mod survey;
mod test_names;
mod tree;
mod trial;

use std::path::Path;

use anyhow::{Context, bail};

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("xtask has a parent")?;
    match arguments {
        [flag] if flag == "--check" => compile::run(root),
        [flag] if flag == "--carry" => carry::run(root),
        [flag, words @ ..] if flag == "--seeds" => survey::run(root, words),
        words if words.iter().all(|word| !word.starts_with("--")) => trial::run(root, words),
        _ => bail!("usage: cargo xtask mutants [NAME...] | --seeds [NAME...] | --check | --carry"),
    }
}
