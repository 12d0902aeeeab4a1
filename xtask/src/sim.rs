//! `cargo xtask sim`: runs seeds of the simulation in child processes, and reports the results.
//!
//! A *sweep* runs a range of seeds. Unless `--seed` or `--seeds` names them, these are seeds that no earlier sweep has
//! run: a seed that has passed once finds nothing new until the code changes.
//!
//! The simulation counts the rare events in each run. It also counts how often each check was made, and how often it was
//! excused. A long sweep fails if an expected event never happened, or if a check was mostly excused; a short sweep only
//! reports that it is too short to check this. With `--minutes`, the results are also written to a report.
//!
//! `--promises` runs a few seeds, and shows how often they have checked the four promises that the design is built on.
//! For each promise, one of these seeds fails if the promise's planted bug is switched on.
//!
//! After a sweep, the first failed seed is shrunk to the smallest run that fails in the same way (`shrink`).
//!
//! `--every-operation` repeats a short run of one seed, and makes a different one of its disk-changing operations fail
//! each time. An operation can fail in three ways, so there are three runs for each operation.
//!
//! Each simulation has its own process, because SQLite's list of VFSs and tokio's task numbers are global to the
//! process. With `--twice`, each seed runs in two processes, which must write the same trace, byte for byte. If they
//! don't, both traces are written to `target/sim/`, and the first line that differs is shown.

pub mod child;
mod options;
mod shrink;
mod story;

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};

use crate::cache;
use crate::record::{self, Tree};
use crate::report::{self, Counts, Coverage, Failure, Sweep};
use crate::step::{ROOT, cargo, cargo_for_tests, run_to};
use child::Ended;
use options::{ERRORS, Options, PROMISES, Variation};

/// Minimum number of lines in a trace. Comparing two shorter traces would prove nothing.
const TRACE_LINES_MIN: u64 = 10_000;
/// The table of the checks is printed after every so many runs, because a sweep that is interrupted prints no summary.
const TABLE_INTERVAL: u64 = 100;
/// Time limit for shrinking the first failed seed of a sweep.
const SHRINK_TIME: Duration = Duration::from_secs(180);

/// Runs what the arguments ask for. Returns false if a seed failed, or if a long sweep didn't reach everything.
pub fn run(arguments: &[String]) -> anyhow::Result<bool> {
    let mut options = options::parse(arguments)?;
    let tree = options.is_recorded.then(Tree::now).transpose()?;
    let binary = if options.is_long() { build_optimised()? } else { build_in(Path::new(ROOT), &cache::target())? };
    if let Variation::Operations(seed) = options.variation {
        let ran = run_once(&binary, seed, &["--fail-at".into()], None)?;
        let changes = ran.changes.context("the simulation didn't say how often it changed the disk")?;
        println!("{changes} operations, {} runs", changes * ERRORS.len() as u64);
        options.seeds = 0..changes * ERRORS.len() as u64;
    }
    let version = report::version();
    let path = match (&options.report, options.time) {
        (None, Some(_)) if options.variation == Variation::Seeds => Some(directory(&binary)?.join("report.md")),
        (path, _) => path.clone(),
    };
    // Open the file before the sweep: after an hour it would be too late to find out that the report can't be written.
    let file = path.as_ref().map(File::create).transpose().context("cannot write the report")?;

    // Run a copy of the binary, so that a rebuild during the sweep doesn't change the code that the remaining seeds
    // run.
    remove_abandoned_copies(&directory(&binary)?)?;
    let running = directory(&binary)?.join(format!("running-{}", std::process::id()));
    std::fs::copy(&binary, &running)?;
    // Later changes of the checkout don't affect the copy.
    let commit = tree.map(|before| anyhow::Ok(before.tested_commit(&Tree::now()?))).transpose()?;
    if options.variation == Variation::Seeds {
        let end = if options.time.is_some() { String::new() } else { options.seeds.end.to_string() };
        println!("the seeds are {}..{end}; the seconds in their lines are simulated", options.seeds.start);
    }
    let mut sweep = sweep(&options, &binary, &running)?;
    match commit {
        Some(Some(commit)) => record::note_sweep(&commit, &sweep.seeds, sweep.failed.len())?,
        Some(None) => println!("the sweep is not recorded: there were uncommitted changes when it began"),
        None => {}
    }
    if options.variation == Variation::Seeds {
        println!("{}", sweep.table_of_checks());
    }
    if let Some(Failure { seed, extra, .. }) = sweep.failed.first() {
        sweep.smallest = shrink::shrink(&binary, &running, &directory(&binary)?, *seed, extra, SHRINK_TIME);
        println!("{}", sweep.smallest.as_deref().unwrap_or("the first failed seed can't be shrunk"));
    }
    std::fs::remove_file(&running)?;
    for Failure { replay, .. } in &sweep.failed {
        println!("replay: {replay}");
    }
    if let Variation::Promises(seeds) = options.variation {
        return Ok(show_promises(&sweep, seeds));
    }
    for (what, times) in &sweep.reached {
        println!("{times:>9} {what}");
    }
    println!("{}", sweep.summary());
    if let (Some(mut file), Some(path)) = (file, path) {
        file.write_all(sweep.page(&version).as_bytes())?;
        println!("report: {}", path.display());
    }
    if options.variation != Variation::Seeds {
        return Ok(sweep.failed.is_empty());
    }
    let coverage = sweep.coverage();
    println!("to repeat this sweep: cargo xtask sim --seeds {:?}", sweep.seeds);
    println!("{coverage}");
    let excused = sweep.mostly_excused();
    if !excused.is_empty() {
        println!("checks FAILED: mostly excused: {}", excused.join("; "));
    }
    Ok(sweep.failed.is_empty() && excused.is_empty() && !matches!(coverage, Coverage::Missed(_)))
}

/// Removes the copies of the binary that interrupted sweeps have left.
fn remove_abandoned_copies(directory: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)?.flatten() {
        let process = entry.file_name().to_str().and_then(|name| name.strip_prefix("running-")?.parse::<u32>().ok());
        if process.is_some_and(|process| !Path::new(&format!("/proc/{process}")).exists()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Prints how often each promise was checked. Returns true if every promise was checked and no run failed.
fn show_promises(sweep: &Sweep, seeds: [u64; 8]) -> bool {
    let mut are_checked = true;
    for ((promise, bug), seed) in PROMISES.into_iter().zip(seeds) {
        let times = sweep.reached.get(&format!("promises: {promise}")).copied().unwrap_or_default();
        println!("checked {times:>5} times: {promise}; to see seed {seed} fail with a bug: cargo xtask mutants {bug}");
        are_checked &= times > 0;
    }
    println!("{}", sweep.summary());
    sweep.failed.is_empty() && are_checked
}

/// Runs all seeds, or as many as the time allows, on all cores.
fn sweep(options: &Options, binary: &Path, running: &Path) -> anyhow::Result<Sweep> {
    let started = Instant::now();
    let state = Mutex::new((Sweep::default(), options.seeds.clone()));
    let work = || -> anyhow::Result<()> {
        while options.time.is_none_or(|time| started.elapsed() < time) {
            let Some(number) = state.lock().expect("no thread panics").1.next() else { break };
            let (seed, extra) = options.variation.arguments(number);
            let result =
                if options.is_twice { run_twice(running, seed) } else { run_once(running, seed, &extra, None) };
            let (sweep, _) = &mut *state.lock().expect("no thread panics");
            match result {
                Ok(ran) => {
                    if extra.is_empty() {
                        println!("{}", ran.verdict);
                    }
                    sweep.passed += 1;
                    sweep.simulated += ran.simulated;
                    report::add(&mut sweep.faults, ran.faults);
                    report::add(&mut sweep.reached, ran.reached);
                    report::add(&mut sweep.pairs, ran.pairs);
                    report::add(&mut sweep.made, ran.made);
                    report::add(&mut sweep.excused, ran.excused);
                    if extra.is_empty() && sweep.passed.is_multiple_of(TABLE_INTERVAL) {
                        println!("after {} runs that have passed:\n{}", sweep.passed, sweep.table_of_checks());
                    }
                }
                Err(why) => {
                    println!("{why:#}");
                    let arguments: String = extra.iter().map(|argument| format!(" {argument}")).collect();
                    let replay = format!("{} --seed {seed}{arguments} --trace FILE", binary.display());
                    // A sweep that is interrupted prints no summary.
                    println!("replay: {replay}");
                    let verdict = why.to_string().lines().next().unwrap_or_default().to_string();
                    sweep.failed.push(Failure { verdict, replay, seed, extra });
                }
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no thread panics"))
    })?;
    let (sweep, left) = state.into_inner().expect("no thread panics");
    Ok(Sweep { seeds: options.seeds.start..left.start, took: started.elapsed(), ..sweep })
}

/// Builds the simulation of the workspace at `root` in the directory `target`, and returns the path of its binary.
pub fn build_in(root: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    let mut cargo = cargo_for_tests("build");
    // `--test` makes cargo enable the same features as `cargo test --workspace`. Otherwise it would build everything a
    // second time, with other features.
    cargo.args(["--quiet", "--bin", "sim", "--test", "options"]);
    cargo.current_dir(root).env("CARGO_TARGET_DIR", target);
    cache::around(target, || run_to("build the simulation", &mut cargo))?;
    Ok(std::fs::canonicalize(target)?.join("debug/sim"))
}

/// Builds the simulation with the profile `sweep`, and returns the path of its binary. A seed gives the same run as in
/// the tests' build.
fn build_optimised() -> anyhow::Result<PathBuf> {
    cargo(&["build", "--profile", "sweep", "--package", "sim", "--features", "simulation", "--bin", "sim"])?;
    Ok(std::fs::canonicalize(cache::target())?.join("sweep/sim"))
}

/// Returns the directory for traces and the report: `target/sim`.
fn directory(binary: &Path) -> anyhow::Result<PathBuf> {
    let directory = binary.ancestors().nth(2).context("the binary is in a directory of target")?.join("sim");
    std::fs::create_dir_all(&directory)?;
    Ok(directory)
}

/// Results that a child has printed at its end.
struct RunResult {
    /// The line with the hash of the trace.
    digest: String,
    verdict: String,
    /// Number of operations that changed the disk.
    changes: Option<u64>,
    simulated: Duration,
    faults: Counts,
    reached: Counts,
    pairs: Counts,
    made: Counts,
    excused: Counts,
}

fn run_once(binary: &Path, seed: u64, extra: &[String], trace: Option<&Path>) -> anyhow::Result<RunResult> {
    let mut arguments = vec!["--seed".to_string(), seed.to_string()];
    arguments.extend_from_slice(extra);
    arguments.extend(trace.map(|trace| format!("--trace={}", trace.display())));
    let ended = child::run(binary, &arguments).map_err(|error| anyhow!("seed {seed} FAILED: {error:#}"))?;
    let verdict = ended.verdict().unwrap_or_default().to_string();
    let Ended { status, lines, errors } = ended;
    if !status.success() {
        let verdict = if verdict.contains("FAILED") { verdict } else { format!("seed {seed} FAILED: {status}") };
        bail!("{}", format!("{verdict}\n  {}", errors.join("\n  ")).trim_end());
    }
    let find = |start: &str| lines.iter().rev().find_map(|line| line.strip_prefix(start)).map(str::to_string);
    let changes = find("changes ").and_then(|changes| changes.parse().ok());
    let seconds = find("simulated ").context("the simulation didn't say how much time it simulated")?.parse()?;
    let counts = |start: &str| {
        let counts = lines.iter().filter_map(|line| line.strip_prefix(start)?.split_once(' '));
        counts.map(|(times, what)| Ok((what.to_string(), times.parse()?))).collect::<anyhow::Result<Counts>>()
    };
    let (mut made, mut excused) = (Counts::new(), Counts::new());
    for line in lines.iter().filter_map(|line| line.strip_prefix("check ")) {
        let [times_made, times_excused, check] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            bail!("the simulation's line `check {line}` lacks a part");
        };
        made.insert(check.into(), times_made.parse()?);
        excused.insert(check.into(), times_excused.parse()?);
    }
    Ok(RunResult {
        digest: find("trace ").unwrap_or_default(),
        verdict,
        changes,
        simulated: Duration::from_secs(seconds),
        faults: counts("fault ")?,
        reached: counts("reached ")?,
        pairs: counts("pair ")?,
        made,
        excused,
    })
}

fn run_twice(binary: &Path, seed: u64) -> anyhow::Result<RunResult> {
    let trace = Some(Path::new("/dev/null"));
    let first = run_once(binary, seed, &[], trace)?;
    let second = run_once(binary, seed, &[], trace)?;
    if first.digest != second.digest {
        bail!(
            "seed {seed} FAILED: two runs differ: {}, {}\n{}",
            first.digest,
            second.digest,
            difference(binary, seed)?
        );
    }
    let lines: u64 = first.digest.split(' ').nth(1).and_then(|lines| lines.parse().ok()).unwrap_or_default();
    ensure!(lines >= TRACE_LINES_MIN, "seed {seed} FAILED: only {lines} lines of trace were compared");
    Ok(RunResult { verdict: format!("{} twice: trace {}", first.verdict, first.digest), ..first })
}

/// Runs the seed twice more, writes both traces, and returns the first line in which they differ.
fn difference(binary: &Path, seed: u64) -> anyhow::Result<String> {
    let directory = directory(binary)?;
    let paths = ["a", "b"].map(|name| directory.join(format!("seed-{seed}-{name}.trace")));
    for path in &paths {
        run_once(binary, seed, &[], Some(path))?;
    }
    let [a, b] = [BufReader::new(File::open(&paths[0])?), BufReader::new(File::open(&paths[1])?)];
    for (number, (a, b)) in a.lines().zip(b.lines()).enumerate() {
        let a = a?;
        let b = b?;
        if a != b {
            let [path_a, path_b] = paths.map(|path| path.display().to_string());
            return Ok(format!("line {}:\n  {a}\n  {b}\nin {path_a}, {path_b}", number + 1));
        }
    }
    Ok("the traces that were written have no different line, but one may be longer".into())
}
