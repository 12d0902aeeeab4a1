//! `cargo xtask bench [--size 256m] [--rounds 5] [NAME...]`: compares the speed of rqlited with what the machine can
//! do.
//!
//! Each comparison has a baseline, such as `cp`. In each round both are measured in turn, and our time is divided by
//! the baseline's. A line shows the median of these ratios, the smallest, the largest, and the bound. Machines are
//! noisy, so bounds are printed but not enforced. The times only show the order of magnitude. `speed` also draws the plot
//! in the README.

mod backup;
mod large;
mod node;
mod past;
mod table;

use std::path::Path;

use anyhow::{Context, ensure};

/// Name, description and function of a benchmark.
type Bench = (&'static str, &'static str, fn(&Options) -> anyhow::Result<()>);

const BENCHES: &[Bench] = &[
    ("backup", "backups, loads and dumps compared with cp, sync and the sqlite3 shell; their memory", backup::run),
    (LARGE, "everything that happens to a large database, beside steady writes; only if it is named", large::run),
    ("past", "a query of an earlier moment of a large database, and taking back a write", past::run),
    ("speed", "requests per second compared with a server that has the same libraries, but no Raft", |_| {
        let plot = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/speed.svg");
        crate::step::cargo(&["bench", "--package", "rqlite", "--bench", "speed", "--", "--plot", plot])
    }),
];

/// This benchmark takes half an hour and 40 GB, so it only runs if it is named.
const LARGE: &str = "large";

/// Options of the command line.
pub struct Options {
    /// Size of the database in bytes.
    pub size: Option<u64>,
    pub rounds: usize,
    /// Directory for the benchmark's files. It is removed before and after.
    pub directory: std::path::PathBuf,
}

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("xtask has a parent")?;
    let mut options = Options { size: None, rounds: 5, directory: root.join("target/bench") };
    let mut names = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.as_str() {
            "--size" => options.size = Some(size(rest.next().context("--size BYTES")?)?),
            "--rounds" => options.rounds = rest.next().context("--rounds N")?.parse()?,
            name => names.push(name),
        }
    }
    ensure!(options.rounds > 0, "--rounds 0 measures nothing");
    for name in &names {
        ensure!(BENCHES.iter().any(|(known, _, _)| known == name), "no such bench: {name}");
    }
    // With the benchmark, libraries have the features that `cargo bench` asks for. So nothing is built twice.
    crate::step::cargo(&["build", "--release", "--package", "rqlite", "--bins", "--bench", "speed"])?;
    for (name, what, bench) in BENCHES {
        if names.contains(name) || names.is_empty() && *name != LARGE {
            println!("{name}: {what}");
            bench(&options).with_context(|| format!("bench {name}"))?;
        }
    }
    Ok(())
}

/// Parses a size: `256m`, `1g`, or a number of bytes.
fn size(text: &str) -> anyhow::Result<u64> {
    let (number, shift) = match text.to_ascii_lowercase() {
        text if text.ends_with('m') => (text[..text.len() - 1].to_owned(), 20),
        text if text.ends_with('g') => (text[..text.len() - 1].to_owned(), 30),
        text => (text, 0),
    };
    Ok(number.parse::<u64>().with_context(|| format!("--size {text}"))? << shift)
}
