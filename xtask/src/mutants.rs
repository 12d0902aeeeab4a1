//! `cargo xtask mutants`: measures the simulation. Each `sim/mutants/NN-name.patch` plants one bug, which random seeds must find
//! ([`mutant`]).
//!
//! ```text
//! cargo xtask mutants [NAME...]           tries all bugs, or those with these numbers, or with these words in their names
//! cargo xtask mutants --seeds [NAME...]   does the same from seed 0 on, and notes the first seed that finds each bug in its patch
//! ```
//!
//! A single copy of the checkout, under `target/mutants/`, contains all bugs, so it is built only once. All bugs are off, and
//! `PLANTED=NN` switches one on.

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
