//! Switches on one bug at a time, and runs seeds until one finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::mutant::Mutant;
use crate::sim::child;

/// Number of seeds within which each bug must be found.
const SEEDS_MAX: u64 = 200;
/// Several times as long as the slowest seed takes without a bug.
const SEED_TIME_MAX: Duration = Duration::from_secs(120);

/// The seed that is tried first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The seed that is noted in the patch. This finds the bug at once, unless a change of the code has altered that
    /// seed's run.
    NotedSeed,
    /// Seed 0. The first seed that finds the bug is then noted in the patch.
    Zero,
}

/// Fails unless each of the `mutants` is found by one of the first [`SEEDS_MAX`] seeds. `program` is the simulation that
/// contains them.
pub fn run(program: &Path, mutants: &[&Mutant], start: Start) -> anyhow::Result<()> {
    let trial = Trial { program, start, healthy: Mutex::default() };
    let left = Mutex::new(mutants.iter());
    let work = || -> anyhow::Result<Vec<&str>> {
        let mut survivors = Vec::new();
        while let Some(mutant) = { left.lock().expect("no run panics").next() } {
            let started = Instant::now();
            let verdict = trial.search(mutant).with_context(|| mutant.name.clone())?;
            survivors.extend(verdict.is_none().then_some(mutant.name.as_str()));
            let name = &mutant.name;
            let seconds = started.elapsed().as_secs();
            println!("{name:<56} {seconds:>4} s  {:.160}", verdict.as_deref().unwrap_or("SURVIVED"));
        }
        Ok(survivors)
    };
    let survivors = thread::scope(|scope| {
        let workers: Vec<_> = (0..thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().expect("no run panics")).collect::<anyhow::Result<Vec<_>>>()
    })?;
    let survivors = survivors.concat();
    ensure!(survivors.is_empty(), "none of the first {SEEDS_MAX} seeds finds {}", survivors.join(", "));
    println!(
        "seeds have found all {} bugs; to repeat one: PLANTED=NUMBER {} --seed SEED",
        mutants.len(),
        program.display()
    );
    Ok(())
}

struct Trial<'a> {
    program: &'a Path,
    start: Start,
    /// For each seed that has passed without meeting a bug, the numbers of the bugs whose places its run has come by.
    healthy: Mutex<BTreeMap<u64, BTreeSet<u32>>>,
}

impl Trial<'_> {
    /// Tries seeds until the check that the bug's patch names fails, and returns that run's verdict. A seed in which a
    /// different check fails first doesn't count.
    fn search(&self, mutant: &Mutant) -> anyhow::Result<Option<String>> {
        let first = if self.start == Start::Zero { 0 } else { mutant.seed };
        for seed in [first].into_iter().chain((0..SEEDS_MAX).filter(|seed| *seed != first)) {
            // A bug can't change a run that never comes by its place.
            let is_met = self.healthy.lock().expect("no run panics").get(&seed).map(|met| met.contains(&mutant.number));
            if is_met == Some(false) {
                continue;
            }
            let Some(verdict) = self.failure(seed, Some(mutant)).filter(|verdict| mutant.is_found_in(verdict)) else {
                continue;
            };
            if is_met.is_none() {
                ensure!(self.failure(seed, None).is_none(), "seed {seed} fails without the bug too");
            }
            if self.start == Start::Zero {
                mutant.note(seed)?;
            }
            return Ok(Some(verdict));
        }
        Ok(None)
    }

    /// Runs a seed. Returns why it has failed, if it has. A run that doesn't end fails too.
    fn failure(&self, seed: u64, bug: Option<&Mutant>) -> Option<String> {
        let mut command = Command::new(self.program);
        command.args(["--seed", &seed.to_string()]).env("RUST_BACKTRACE", "0");
        command.env("PLANTED", bug.map_or(String::new(), |bug| bug.number.to_string()));
        match child::wait_for(command, SEED_TIME_MAX) {
            Ok(ended) if ended.status.success() => {
                let number = |line: &String| line.strip_prefix("met bug ")?.parse::<u32>().ok();
                let met: BTreeSet<u32> = ended.errors.iter().filter_map(number).collect();
                if bug.is_none_or(|bug| !met.contains(&bug.number)) {
                    self.healthy.lock().expect("no run panics").insert(seed, met);
                }
                None
            }
            Ok(ended) => Some(ended.verdict().map_or(ended.status.to_string(), String::from)),
            Err(error) => Some(error.to_string()),
        }
    }
}
