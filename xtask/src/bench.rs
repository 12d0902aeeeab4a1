//! `cargo xtask bench`: builds the server and the benchmarks (`xtask/bench`), and runs the benchmarks.

use std::env;

use anyhow::Context;

use crate::packages::{install, is_installed};
use crate::step::cargo;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    if arguments.iter().any(|name| name == "counts") && !is_installed("valgrind") {
        install(&["valgrind"]).context("the bench counts needs valgrind: install it, then run this again")?;
    }
    if env::var_os("RQLITED").is_none() {
        // The same build as in the README.
        cargo(&["build", "--release"])?;
    }
    let mut run = vec!["run", "--release", "--package", "bench", "--"];
    run.extend(arguments.iter().map(String::as_str));
    cargo(&run)
}
