//! `cargo xtask mutants --seeds [NAME...]`: finds out which planted bugs random seeds find, and rewrites the `check: seeds` lines.
//!
//! Trying each bug with each seed would take days. So a seed runs with many bugs at once, and only if it fails, with fewer and fewer of
//! them. A bug counts as found if the seed fails with it alone, and passes without it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::thread;

use anyhow::ensure;

use super::mutant::{self, Mutant, Suite};
use super::programs::Programs;

/// Two cores run so many seeds in five to eight minutes.
const SEEDS: u64 = 80;

pub fn run(root: &Path, words: &[String]) -> anyhow::Result<()> {
    let mutants = mutant::read(root)?;
    let wanted: BTreeMap<u32, &Mutant> =
        mutant::select(&mutants, words)?.into_iter().map(|mutant| (mutant.number, mutant)).collect();
    let programs = Programs::build(root, &mutants, &[&Suite::Simulated].into())?;
    let (seeds, left) = (Mutex::new(0..SEEDS), Mutex::new(wanted.clone()));
    let work = || -> anyhow::Result<()> {
        while let Some(seed) = { seeds.lock().expect("no run panics").next() } {
            let unfound = |bugs: &[u32]| {
                let left = left.lock().expect("no run panics");
                bugs.iter().copied().filter(|bug| left.contains_key(bug)).collect()
            };
            let mut is_healthy = false;
            let run = |bugs: &[u32]| programs.run_seed(seed, bugs);
            search(&wanted.keys().copied().collect::<Vec<_>>(), &unfound, &run, &mut |bug, verdict| {
                ensure!(is_healthy || run(&[])?.is_none(), "seed {seed} fails without a bug");
                is_healthy = true;
                let Some(mutant) = left.lock().expect("no run panics").remove(&bug) else { return Ok(()) };
                println!("{:<56} {verdict:.140}", mutant.name);
                note(mutant, seed)
            })?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no run panics"))
    })?;
    let left = left.into_inner().expect("no run panics");
    println!("the first {SEEDS} seeds find {} of {} bugs", wanted.len() - left.len(), wanted.len());
    let lost: Vec<&str> =
        left.values().filter(|mutant| mutant.seed().is_some()).map(|mutant| mutant.name.as_str()).collect();
    ensure!(lost.is_empty(), "these name seeds, but none was found; try each by its name: {}", lost.join(", "));
    Ok(())
}

/// Calls `found` for each of the `bugs` with which `run` fails. `unfound` leaves out those that were found meanwhile.
fn search(
    bugs: &[u32],
    unfound: &impl Fn(&[u32]) -> Vec<u32>,
    run: &impl Fn(&[u32]) -> anyhow::Result<Option<String>>,
    found: &mut impl FnMut(u32, String) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let bugs = unfound(bugs);
    let Some(verdict) = (if bugs.is_empty() { None } else { run(&bugs)? }) else { return Ok(false) };
    split(&bugs, Some(verdict), unfound, run, found)?;
    Ok(true)
}

/// Does the same for bugs that fail together. If the first half of them passes, the second one needn't be tried as a whole.
fn split(
    bugs: &[u32],
    verdict: Option<String>,
    unfound: &impl Fn(&[u32]) -> Vec<u32>,
    run: &impl Fn(&[u32]) -> anyhow::Result<Option<String>>,
    found: &mut impl FnMut(u32, String) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    match (bugs, verdict) {
        ([bug], Some(verdict)) => found(*bug, verdict),
        ([_], None) => search(bugs, unfound, run, found).map(drop),
        _ => {
            let (first, second) = bugs.split_at(bugs.len() / 2);
            match search(first, unfound, run, found)? {
                true => search(second, unfound, run, found).map(drop),
                false => split(second, None, unfound, run, found),
            }
        }
    }
}

/// Makes the patch name `seed`.
fn note(mutant: &Mutant, seed: u64) -> anyhow::Result<()> {
    let text = fs::read_to_string(&mutant.file)?;
    let (head, rest) = text.split_at(text.find("\ncheck: ").map_or(0, |at| at + 1));
    let is_replaced = |line: &&str| line.starts_with("check: seeds ") || line.starts_with("check: open ");
    let rest: String = rest.split_inclusive('\n').filter(|line| !is_replaced(line)).collect();
    Ok(fs::write(&mutant.file, format!("{head}check: seeds {SEEDS} from {seed}\n{rest}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bugs_that_fail_alone_are_found() {
        let fails = |bugs: &[u32]| bugs.contains(&3) || bugs.contains(&12) || bugs.contains(&5) && bugs.contains(&6);
        let (all, mut found): (Vec<u32>, _) = ((0..13).collect(), Vec::new());
        let mut note = |bug, _| {
            found.push(bug);
            Ok(())
        };
        search(&all, &<[u32]>::to_vec, &|bugs| Ok(fails(bugs).then(String::new)), &mut note).unwrap();
        assert_eq!(found, [3, 12]);
    }
}
