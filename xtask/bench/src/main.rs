//! `cargo xtask bench [--size 256m] [--rounds 5] [NAME...]`: compares the speed of rqlited with what the machine can
//! do.
//!
//! Most benchmarks measure rqlited and a baseline in turn, such as PostgreSQL or the `sqlite3` shell, and show the median
//! of the ratios, the smallest, the largest, and the bound that the ratio should keep. Timings are noisy, so the bounds
//! are printed but not enforced, and absolute times only show the order of magnitude. `apps` also draws
//! `docs/speed.svg`. [`counts`] is different: it counts instructions and allocations instead of measuring time, and
//! enforces its bounds.
//!
//! The variable `RQLITED` names the server to measure; the default is the one from the same build. `apps` and `speed`
//! have two more options: `--only PART` runs the lines whose names contain `PART`, and can be repeated; `--against
//! SERVER` takes another `rqlited` as the baseline. With `--train`, nothing is measured: the server only gets the
//! workload with which `cargo xtask dist` trains profile-guided optimisation.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod apps;
mod client;
mod counts;
mod distance;
mod measure;
mod node;
mod postgres;
mod recovery;
mod requests;
mod server;
mod speed;
mod tables;
mod training;

use std::fs;
use std::path::{self, Path, PathBuf};

use anyhow::{Context, ensure};

/// The same allocator as in rqlited. This program is also the baseline server of `speed`, and the comparison should be
/// fair.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The root of the workspace.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Name, description and function of a benchmark.
type Bench = (&'static str, &'static str, fn(&Options) -> anyhow::Result<()>);

const BENCHES: &[Bench] = &[
    ("apps", "transactions and joins, compared with PostgreSQL and stock SQLite", apps::run),
    (COUNTS, "instructions and allocations of typical requests; only if it is named", counts::run),
    (
        "distance",
        "failover and latency of three nodes at several round trips, with default flags and TLS",
        distance::run,
    ),
    (
        RECOVERY,
        "what the maintenance, backup and recovery of a large database cost; only if it is named",
        recovery::run,
    ),
    ("speed", "requests per second compared with a server that has the same libraries, but no Raft", speed::run),
    ("tables", "processor time of an import and an export of a million rows, compared with sqlite3", tables::run),
];

/// This benchmark fails unless the build is of the same kind as the one whose counts were recorded, so it only runs if
/// it is named.
const COUNTS: &str = "counts";

/// This benchmark takes minutes and several times the size of its database, so it only runs if it is named.
const RECOVERY: &str = "recovery";

/// Options of the command line.
pub struct Options {
    /// Size of the database of `recovery`, in bytes.
    pub size: Option<u64>,
    pub rounds: usize,
    /// An empty directory for the benchmark's files. It isn't in the system's temporary directory, which may be in
    /// memory, where an fsync costs nothing.
    pub directory: PathBuf,
    /// The values of `--only`. A line is measured if its name contains one of them, or if the list is empty.
    pub only: Vec<String>,
    /// Another server, which takes the place of the baseline.
    pub against: Option<PathBuf>,
    /// Whether `counts` records its counts instead of checking them.
    pub should_record: bool,
}

impl Options {
    fn is_chosen(&self, line: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| line.contains(part.as_str()))
    }
}

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let directory = Path::new(ROOT).canonicalize()?.join("target/bench");
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // The baseline is started with the flags of a node.
        [.., "-http-addr", address, "-raft-addr", _, speed::baseline::FLAG, data] => {
            speed::baseline::serve(address, Path::new(data))
        }
        ["--train"] => in_empty(&directory, || training::run(&directory)),
        _ => run(&arguments, directory),
    }
}

fn run(arguments: &[String], directory: PathBuf) -> anyhow::Result<()> {
    let mut options =
        Options { size: None, rounds: 5, directory, only: Vec::new(), against: None, should_record: false };
    let mut names = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match argument.as_str() {
            "--size" => options.size = Some(size(rest.next().context("--size BYTES")?)?),
            "--rounds" => options.rounds = rest.next().context("--rounds N")?.parse()?,
            "--only" => options.only.push(rest.next().context("--only PART")?.clone()),
            "--against" => options.against = Some(path::absolute(rest.next().context("--against SERVER")?)?),
            "--record" => options.should_record = true,
            name => names.push(name),
        }
    }
    ensure!(options.rounds > 0, "--rounds 0 measures nothing");
    for name in &names {
        ensure!(BENCHES.iter().any(|(known, _, _)| known == name), "no such bench: {name}");
    }
    let chooses = !options.only.is_empty() || options.against.is_some();
    ensure!(
        !chooses || names == ["apps"] || names == ["speed"],
        "--only and --against belong to the benches apps and speed"
    );
    ensure!(!options.should_record || names == [COUNTS], "--record belongs to the bench counts");
    for (name, what, bench) in BENCHES {
        if names.contains(name) || names.is_empty() && ![COUNTS, RECOVERY].contains(name) {
            println!("{name}: {what}");
            in_empty(&options.directory, || bench(&options)).with_context(|| format!("bench {name}"))?;
        }
    }
    Ok(())
}

/// Runs `work` with `directory` empty before, and removed afterwards.
fn in_empty(directory: &Path, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let _ = fs::remove_dir_all(directory);
    fs::create_dir_all(directory)?;
    let outcome = work();
    let _ = fs::remove_dir_all(directory);
    outcome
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
