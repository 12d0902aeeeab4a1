//! Runs one seed of the simulation. `cargo xtask sim` runs many.
//!
//! Exit code 1 means that the seed failed; the last line says why. Exit code 2 means that the run couldn't do what the
//! arguments asked for, for example because it has no such part.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use clap::Parser;
use mimalloc::MiMalloc;
use rqlite::world::Event;
use sim::features;
use sim::plan::options::Options;
use sim::plan::scenarios::{self, Scenario};
use sim::random::Random;
use sim::reached;
use sim::run::{self, Manner, Report};
use sim::world::disk::Error;

// Every write makes hundreds of small allocations, so a fast allocator shortens the runs.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Runs one seed of the simulation.
#[derive(Parser)]
struct Arguments {
    /// Decides everything that happens
    #[arg(long)]
    seed: u64,
    /// Write all events to this file, and print a hash of them
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Take randomness from the system, so that no two runs are the same
    #[arg(long)]
    no_entropy: bool,
    /// Play a scenario of `sim/src/plan/scenarios` instead of what the seed would do
    #[arg(long, value_name = "NAME", value_parser = scenario)]
    scenario: Option<&'static Scenario>,
    /// Make a short run in which this change of the disk fails, and nothing else. Without K, only count the changes
    #[arg(long, value_name = "K", conflicts_with = "scenario")]
    fail_at: Option<Option<u64>>,
    /// How that change fails: io, space or power
    #[arg(long, requires = "fail_at", default_value = "io", value_parser = error)]
    error: Error,
    /// Leave out a part of the run, such as `loads` or `n1-fault-3`; can be repeated. Each run prints its parts
    #[arg(long, value_name = "PART")]
    without: Vec<String>,
    /// Keep the faults, but vary the timing of clients, nodes and network
    #[arg(long, value_name = "N", default_value_t = 0)]
    luck: u64,
}

fn scenario(name: &str) -> Result<&'static Scenario, String> {
    scenarios::find(name).ok_or_else(|| "there is no such scenario".into())
}

fn error(name: &str) -> Result<Error, String> {
    match name {
        "io" => Ok(Error::Io),
        "space" => Ok(Error::NoSpace),
        "power" => Ok(Error::PowerCut),
        _ => Err("it is io, space or power".into()),
    }
}

fn main() -> ExitCode {
    play(&Arguments::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

fn play(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let seed = arguments.seed;
    let mut options = match (arguments.fail_at, arguments.scenario) {
        (Some(nth), _) => Options::failing_at(seed, nth.unwrap_or(u32::MAX.into()), arguments.error),
        (None, Some(scenario)) => Options::directed(seed, scenario),
        (None, None) => Options::draw(seed),
    };
    let faults = arguments.without.iter().filter(|part| part.contains("-fault-"));
    let parts = options.parts();
    for part in &arguments.without {
        ensure!(
            parts.contains(&&**part) || part.contains("-fault-"),
            "this run has no {part}, but {}",
            parts.join(", ")
        );
        options.leave_out(part);
    }
    if arguments.luck > 0 {
        options.seed = Random::new(seed).fork("luck").fork(&arguments.luck.to_string()).next();
    }
    println!("{options:#?}");
    let report = run::run(&options, &Manner { trace: arguments.trace.as_deref(), is_seeded: !arguments.no_entropy })?;
    // Check the arguments only against a run that passed. A failed run may have ended before it reached the fault or
    // the disk change that they name.
    if report.failure.is_none() {
        let unmet: Vec<_> = faults.filter(|fault| !report.parts.contains(fault)).collect();
        ensure!(unmet.is_empty(), "this run has no {unmet:?}");
        let is_met = arguments.fail_at.flatten().is_none_or(|nth| nth < report.changes);
        ensure!(is_met, "nothing has failed, because this run has only {} changes", report.changes);
    }
    Ok(print(seed, &options, &report))
}

/// Prints the results, which `xtask` reads. The last line is the verdict.
fn print(seed: u64, options: &Options, report: &Report) -> ExitCode {
    let reached = &report.reached;
    report.parts.iter().filter(|part| !options.left_out.contains(*part)).for_each(|part| println!("part {part}"));
    for event in reached::required() {
        println!("reached {} {event}", reached.count(event));
    }
    for (check, tally) in reached.checks() {
        println!("check {} {} {check}", tally.made, tally.excused);
    }
    let mut faults = BTreeMap::<&str, u64>::new();
    reached.faults().for_each(|kind| *faults.entry(kind).or_default() += 1);
    for (kind, times) in faults {
        println!("fault {times} {kind}");
    }
    for (one, other, have_met) in features::pairs(options, reached) {
        println!("pair {} {one} + {other}", u8::from(have_met));
    }
    let seconds = report.simulated.as_secs();
    println!("simulated {seconds}");
    println!("changes {}", report.changes);
    if let Some(digest) = report.digest {
        println!("trace {:016x} {} lines", digest.hash, digest.lines);
    }
    let summary = format!(
        "{seconds} s, {} writes, {} reads, {} backups, {} loads, {} faults, {} stops",
        reached.count(Event::Write),
        reached.count(Event::Read),
        reached.count(Event::Backup),
        reached.count(Event::Load),
        reached.faults().len(),
        reached.count(Event::Stop)
    );
    match &report.failure {
        None => {
            println!("seed {seed} ok: {summary}");
            ExitCode::SUCCESS
        }
        Some(failure) => {
            // The verdict must be a single line, but SQLite's messages can have several.
            let failure = failure.replace('\n', " ");
            println!("seed {seed} FAILED: {failure} ({summary})");
            ExitCode::FAILURE
        }
    }
}
