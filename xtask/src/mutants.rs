//! `cargo xtask mutants`: checks that the simulation can find bugs. Each `sim/mutants/NN-name.patch` plants one known
//! bug (a *mutant*), which random seeds must find ([`mutant`]).
//!
//! ```text
//! cargo xtask mutants [NAME...]           tries all bugs, or those with these numbers or these words in their names
//! cargo xtask mutants --seeds [NAME...]   does the same, but starts at seed 0, and writes the first seed that finds
//!                                         each bug into the bug's patch
//! ```
//!
//! All bugs are planted in a single copy of the checkout, under `target/mutants/`, so the simulation is built only
//! once. The bugs are off by default, and the environment variable `PLANTED=NN` switches one on.

pub mod mutant;
mod tree;
mod trial;

use std::fs;

use anyhow::ensure;

use crate::step::ROOT;
use trial::Start;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let (start, words) = match arguments {
        [flag, words @ ..] if flag == "--seeds" => (Start::Zero, words),
        words => (Start::NotedSeed, words),
    };
    ensure!(words.iter().all(|word| !word.starts_with('-')), "usage: cargo xtask mutants [--seeds] [NAME...]");
    let root = fs::canonicalize(ROOT)?;
    let mutants = mutant::read(&root)?;
    let wanted = mutant::select(&mutants, words)?;
    trial::run(&tree::build(&root, &mutants)?, &wanted, start)
}
