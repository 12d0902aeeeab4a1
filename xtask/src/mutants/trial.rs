//! `cargo xtask mutants [NAME...]`: switches on one bug at a time, and runs the checks that must fail with it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use anyhow::{Context, ensure};

use super::mutant::{self, Check, Suite};
use super::programs::Programs;

struct Trial {
    programs: Programs,
    /// Whether somebody has asked for these very bugs.
    is_named: bool,
    /// Seeds that have been run without any bug.
    healthy: Mutex<BTreeSet<u64>>,
}

pub fn run(root: &Path, words: &[String]) -> anyhow::Result<()> {
    let mutants = mutant::read(root)?;
    let wanted = mutant::select(&mutants, words)?;
    let all = wanted.iter().flat_map(|&mutant| mutant.checks.iter().map(move |check| (mutant, check)));
    let (open, mut checks): (Vec<_>, Vec<_>) = all.partition(|(_, check)| matches!(check, Check::Open(_)));
    if words.is_empty() {
        open.iter().for_each(|(mutant, _)| println!("{:<44} open", mutant.name));
    } else {
        checks.extend(open);
    }
    let suites = checks.iter().map(|(_, check)| check.suite()).collect();
    let programs = crate::test::prepare(|| Programs::build(root, &mutants, &suites))?;
    let trial = Trial { programs, is_named: !words.is_empty(), healthy: Mutex::default() };

    // What takes longest comes first, so that no core is idle at the end.
    checks.sort_by_key(|(_, check)| (*check.suite() != Suite::Real, !matches!(check, Check::Seeds { .. })));
    let total = checks.len();
    let (left, survivors) = (Mutex::new(checks.into_iter()), Mutex::new(Vec::new()));
    let work = || -> anyhow::Result<()> {
        loop {
            let next = left.lock().expect("no check panics").next();
            let Some((mutant, check)) = next else {
                return Ok(());
            };
            let started = Instant::now();
            let caught = trial.check(mutant.number, check).with_context(|| mutant.name.clone())?;
            if caught.is_none() {
                survivors.lock().expect("no check panics").push(mutant.name.clone());
            }
            let (name, check, seconds) = (&mutant.name, check.to_string(), started.elapsed().as_secs());
            let verdict = caught.map_or("SURVIVED".into(), |how| format!("caught: {how}"));
            println!("{name:<44} {check:<28} {seconds:>4} s  {verdict}");
        }
    };
    thread::scope(|scope| {
        // With a bug, many tests of the real program only wait until they give up.
        let workers: Vec<_> = (0..2 * thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no check panics"))
    })?;
    let survivors = survivors.into_inner()?;
    ensure!(survivors.is_empty(), "checks passed although a bug was there: {}", survivors.join(", "));
    println!("{total} checks have caught their bugs, and none has missed one");
    Ok(())
}

impl Trial {
    /// Runs a check with the bug `number`. Returns what failed, or `None` if nothing did.
    fn check(&self, number: u32, check: &Check) -> anyhow::Result<Option<String>> {
        let run = |number: u32, arguments: &[&str]| {
            anyhow::Ok(self.programs.command(check.suite(), number)?.args(arguments).output()?)
        };
        let (count, first) = match check {
            Check::Seeds { count, first } => (*count, *first),
            Check::Open(count) => (*count, 0),
            Check::Tests { suite, filter } => {
                let ran = run(number, &[filter])?;
                ensure!(!text(&ran).contains("running 0 tests"), "there is no such test: {filter}");
                if ran.status.success() {
                    return Ok(None);
                }
                // A test of the simulation does the same here as in `cargo xtask test`. But that may not have run since a bug and its test
                // were written.
                if self.is_named || *suite != Suite::Simulated {
                    ensure!(run(0, &[filter])?.status.success(), "{filter} fails without the bug too");
                }
                return Ok(Some(failures(&text(&ran))));
            }
        };
        for seed in (first..count).chain(0..first) {
            if let Some(verdict) = self.programs.run_seed(seed, &[number])? {
                if self.healthy.lock().expect("no check panics").insert(seed) {
                    ensure!(self.programs.run_seed(seed, &[])?.is_none(), "seed {seed} fails without the bug too");
                }
                let replay = format!("PLANTED={number} target/mutants/target/debug/sim --seed {seed} --trace FILE");
                return Ok(Some(format!("{verdict:.400}\n    replay: {replay}")));
            }
        }
        Ok(None)
    }
}

/// Returns the names of the failed tests, and in which case the first of them failed.
fn failures(output: &str) -> String {
    let tests: BTreeSet<&str> = output
        .lines()
        .filter_map(|line| line.strip_prefix("---- ").and_then(|line| line.strip_suffix(" stdout ----")))
        .map(|name| name.rsplit("::").next().unwrap_or(name))
        .collect();
    let case = output.lines().find(|line| line.starts_with("── ") || line.contains("minimal failing input"));
    let names: Vec<&str> = tests.into_iter().collect();
    match case {
        Some(case) => format!("{} ({})", names.join(", "), case.trim_start_matches("── ")),
        None => names.join(", "),
    }
}

fn text(output: &Output) -> String {
    format!("{}\n{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}
