//! Hands out the seeds of a sweep.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, ensure};

use super::child;
use super::guide::{CANDIDATES, Guide};

/// Number of seeds that a report proposes for the corpus.
pub const CORPUS_SEEDS: usize = 20;

/// The seeds that haven't been run yet.
#[derive(Clone, Default)]
pub struct Seeds {
    /// These come first.
    pub known: VecDeque<u64>,
    pub rest: Range<u64>,
    /// Whether only those of the rest are run that the guide chooses.
    pub is_guided: bool,
}

impl Seeds {
    /// Returns the next seed. `binary` is the simulation.
    pub fn next(&mut self, guide: &Guide, binary: &Path) -> anyhow::Result<Option<u64>> {
        if let Some(seed) = self.known.pop_front() {
            return Ok(Some(seed));
        }
        if !self.is_guided || self.rest.is_empty() {
            return Ok(self.rest.next());
        }
        let (first, count) = (self.rest.start, CANDIDATES.min(self.rest.end - self.rest.start));
        self.rest.start += count;
        let output = child::run(binary, &[format!("--seed={first}"), format!("--traits={count}")])?;
        ensure!(
            output.status.success(),
            "the simulation doesn't tell the traits of seeds: {}",
            output.errors.join("\n")
        );
        let candidates: Vec<_> = output.lines.iter().map(|line| traits(line)).collect();
        Ok(Some(first + guide.choose(&candidates) as u64))
    }

    /// Says which of these seeds were run, if those in `left` weren't.
    pub fn described(&self, left: &Self) -> String {
        let range = self.rest.start..left.rest.start;
        match (self.is_guided, self.known.is_empty()) {
            (true, _) => format!("the corpus, and one of every {CANDIDATES} seeds in {range:?}"),
            (false, true) => format!("`--seeds {range:?}`"),
            (false, false) => format!("`--corpus --seeds {range:?}`"),
        }
    }
}

/// Splits a line with the traits of a seed.
pub fn traits(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

/// Returns the seeds that are known to reach many pairs together.
pub fn corpus() -> anyhow::Result<VecDeque<u64>> {
    let lines = include_str!("../../../sim/corpus.txt").lines().filter(|line| !line.starts_with('#'));
    let seeds = lines.flat_map(str::split_whitespace);
    seeds.map(|seed| seed.parse().with_context(|| format!("sim/corpus.txt: {seed} is not a seed"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corpus_comes_before_the_other_seeds() {
        let known = corpus().unwrap();
        assert_eq!(known.len(), CORPUS_SEEDS);
        let mut seeds = Seeds { known: known.clone(), rest: 5..7, is_guided: false };
        let all = std::iter::from_fn(|| seeds.next(&Guide::default(), Path::new("unused")).unwrap());
        assert_eq!(all.collect::<Vec<_>>(), known.into_iter().chain([5, 6]).collect::<Vec<_>>());
    }
}
