//! `cargo xtask bench speed`: compares rqlited with a minimal server, the baseline ([`baseline`]).
//!
//! The two servers are measured alternately, in the same run. The result is the ratio of their rates, because absolute
//! rates vary too much with the state of the machine. The server's CPU time for each response is also shown, because it
//! is less noisy. For both servers, the client shares the machine's cores with the server.

mod alone;
mod archive;
mod attestation;
pub mod baseline;
pub mod client;
mod cluster;
mod distance;
mod recent_past;
pub mod server;
mod tls;
mod training;

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use anyhow::ensure;
use harness::node::Node;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::Options;
use crate::table::{Ratio, median};
use client::Request;

/// The ratio that a server should reach if another build of it is the baseline (`--against`).
const REGRESSION_RATIO_MIN: f64 = 0.95;

const MANY: usize = 64;

/// A comparison of rqlited with the baseline.
#[derive(Clone)]
struct Comparison {
    name: &'static str,
    /// The request to rqlited.
    ours: Request,
    /// The request to the baseline.
    theirs: Request,
    connections: usize,
    /// The ratio that rqlited should reach.
    target: f64,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let directory = scratch(&options.directory)?;
    let runtime = Runtime::new()?;
    let directory = directory.path();
    let chosen = comparisons().into_iter().filter(|comparison| options.is_chosen(comparison.name));
    if let Some(program) = &options.against {
        let mut other = server::prepare(&directory.join("other"), &[]);
        other.program.clone_from(program);
        other.start();
        server::create(&other);
        let chosen = chosen.map(|comparison| Comparison {
            theirs: comparison.ours.clone(),
            target: REGRESSION_RATIO_MIN,
            ..comparison
        });
        ensure!(
            chosen.clone().next().is_some(),
            "--only chooses none of the lines that have a server as their baseline"
        );
        runtime.block_on(compare(directory, chosen, &other, options.rounds));
        return Ok(());
    }
    attestation::run(&directory.join("attestation"), options);
    runtime.block_on(cluster::run(directory, options));
    runtime.block_on(alone::run(&directory.join("alone"), options));
    runtime.block_on(tls::run(&directory.join("tls"), options));
    runtime.block_on(archive::run(&directory.join("history"), options));
    runtime.block_on(recent_past::run(&directory.join("recent"), options));

    let mut baseline = server::prepare(&directory.join("floor"), &[baseline::FLAG]);
    baseline.program = env::current_exe()?;
    baseline.start();
    runtime.block_on(compare(directory, chosen, &baseline, options.rounds));
    Ok(())
}

/// Runs the training workload for profile-guided optimisation ([`training`]).
pub fn train(directory: &Path) -> anyhow::Result<()> {
    Runtime::new()?.block_on(training::run(scratch(directory)?.path()));
    Ok(())
}

/// Creates a temporary directory inside `directory`. The system's temporary directory isn't used, because it may be in
/// memory, where an fsync costs nothing.
pub fn scratch(directory: &Path) -> anyhow::Result<TempDir> {
    fs::create_dir_all(directory)?;
    Ok(tempfile::tempdir_in(directory)?)
}

/// Starts a node, and compares it with `baseline`, whose table is empty.
async fn compare(directory: &Path, chosen: impl Iterator<Item = Comparison>, baseline: &Node, rounds: usize) {
    let ours = server::start(&directory.join("node"), &[]);
    server::create(&ours);
    for server in [baseline, &ours] {
        let insert = Request::post("/db/execute", inserts(100));
        client::rate(server.http(), 1, &insert, Duration::from_nanos(1)).await;
    }
    for comparison in chosen {
        comparison.run(&ours, baseline, rounds).await;
    }
}

fn comparisons() -> Vec<Comparison> {
    let hello = Request::get("/hello");
    let write = write();
    let batch = Request::post("/db/execute", inserts(100));
    let compare = |name, ours: &Request, theirs: &Request, connections, target| Comparison {
        name,
        ours: ours.clone(),
        theirs: theirs.clone(),
        connections,
        target,
    };
    vec![
        compare("write, 1 connection", &write, &write, 1, 0.60),
        compare("write, 64 connections", &write, &write, MANY, 0.55),
        compare("batches of 100", &batch, &batch, MANY, 0.60),
        compare("read none", &read("none"), &read("none"), MANY, 0.70),
        compare("read weak", &read("weak"), &read("none"), MANY, 0.70),
        compare("read linearizable", &read("linearizable"), &read("none"), MANY, 0.50),
        compare("read strong / write", &read("strong"), &write, MANY, 0.60),
        compare("queued write / empty", &Request::post("/db/execute?queue", inserts(1)), &hello, MANY, 0.80),
    ]
}

/// Returns a request that reads one row at this consistency level.
pub fn read(level: &str) -> Request {
    Request::get(&format!("/db/query?level={level}&q=SELECT%20*%20FROM%20foo%20WHERE%20id=1"))
}

/// Returns a request that inserts one row.
pub fn write() -> Request {
    Request::post("/db/execute", inserts(1))
}

fn verdict(is_reached: bool) -> &'static str {
    if is_reached { "ok" } else { "MISSED" }
}

fn inserts(count: usize) -> String {
    serde_json::to_string(&vec!["INSERT INTO foo(name) VALUES('fiona')"; count]).unwrap()
}

impl Comparison {
    async fn run(&self, ours: &Node, baseline: &Node, count: usize) {
        let mut rounds = Vec::new();
        let mut cpu = [Vec::new(), Vec::new()];
        for _ in 0..count {
            let theirs = server::measure(baseline, self.connections, &self.theirs, &mut cpu[1]).await;
            let ours = server::measure(ours, self.connections, &self.ours, &mut cpu[0]).await;
            rounds.push((ours, theirs));
        }
        let Ratio { ratio, ours, theirs, min, max } = Ratio::of(rounds);
        let [our_cpu, their_cpu] = cpu.map(median);
        println!(
            "{:<24} {ours:>8.0}/s {our_cpu:>5.0} us   baseline {theirs:>8.0}/s {their_cpu:>5.0} us   ratio {ratio:.2} ({min:.2}..{max:.2}), \
             at least {:.2}  {}",
            self.name,
            self.target,
            verdict(ratio >= self.target),
        );
    }
}
