//! Coverage guidance: chooses seeds whose runs are likely to reach rare pairs of a fault and an event.
//!
//! The options of a run follow from its seed, and cost nothing to look at. So the guide looks at the *traits* of several new seeds, such
//! as `read-replica` or `FullDisk`, and takes the one whose traits have paid best so far. A pair that `n` runs have reached is worth `1/n`
//! to each of them, so a trait pays less the longer it is preferred. A chosen seed is a seed like any other, and is repeated the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of seeds of which one is chosen.
pub const CANDIDATES: u64 = 16;
/// Each trait begins as if it had been in this many average runs, and missing from as many. So no single run decides.
const AVERAGE_RUNS: f64 = 3.0;

/// What a passed run has reached, and what it has cost.
pub struct Coverage {
    pub seed: u64,
    pub traits: Vec<String>,
    pub pairs: Vec<String>,
    pub took: Duration,
}

/// What the runs so far have reached.
#[derive(Default)]
pub struct Guide {
    runs: Vec<Coverage>,
    /// How many runs have reached each pair.
    reached: BTreeMap<String, u32>,
}

/// What some runs are worth together, and what they have cost.
#[derive(Clone, Copy, Default)]
struct Yield {
    worth: f64,
    seconds: f64,
}

impl Guide {
    pub fn learn(&mut self, run: Coverage) {
        run.pairs.iter().for_each(|pair| *self.reached.entry(pair.clone()).or_default() += 1);
        self.runs.push(run);
    }

    /// Number of different pairs that were reached.
    pub fn pairs(&self) -> usize {
        self.reached.len()
    }

    /// Gets the traits of some seeds, and returns the position of the most promising one.
    pub fn choose(&self, candidates: &[Vec<String>]) -> usize {
        let weights = self.weights();
        let promise = |at: &usize| candidates[*at].iter().filter_map(|name| weights.get(name.as_str())).sum::<f64>();
        (0..candidates.len()).max_by(|a, b| promise(a).total_cmp(&promise(b))).unwrap_or_default()
    }

    /// Returns for each trait how much more a second was worth with it than without it, as a logarithm.
    fn weights(&self) -> BTreeMap<&str, f64> {
        let (mut all, mut with) = (Yield::default(), BTreeMap::<&str, Yield>::new());
        for run in &self.runs {
            let worth: f64 = run.pairs.iter().map(|pair| 1.0 / f64::from(self.reached[pair])).sum();
            let add = |sum: &mut Yield| {
                sum.worth += worth;
                sum.seconds += run.took.as_secs_f64();
            };
            add(&mut all);
            run.traits.iter().for_each(|name| add(with.entry(name).or_default()));
        }
        let share = AVERAGE_RUNS / self.runs.len() as f64;
        let rate = |worth: f64, seconds: f64| (worth + share * all.worth) / (seconds + share * all.seconds);
        let weight =
            |Yield { worth, seconds }| (rate(worth, seconds) / rate(all.worth - worth, all.seconds - seconds)).ln();
        with.into_iter().map(|(name, sum)| (name, weight(sum))).collect()
    }

    /// Returns up to `most` seeds that reach many pairs together: each one adds the most for its time to those before it.
    pub fn best(&self, most: usize) -> Vec<u64> {
        let mut covered = BTreeSet::<&String>::new();
        let next = || {
            let new = |run: &Coverage| run.pairs.iter().filter(|pair| !covered.contains(pair)).count();
            let rates = self.runs.iter().map(|run| (run, new(run) as f64 / run.took.as_secs_f64()));
            let (run, _) = rates.filter(|(_, rate)| *rate > 0.0).max_by(|a, b| a.1.total_cmp(&b.1))?;
            covered.extend(&run.pairs);
            Some(run.seed)
        };
        std::iter::from_fn(next).take(most).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    fn learn(guide: &mut Guide, traits: &str, pairs: &str, seconds: u64) {
        let (seed, took) = (guide.runs.len() as u64, Duration::from_secs(seconds));
        guide.learn(Coverage { seed, traits: words(traits), pairs: words(pairs), took });
    }

    #[test]
    fn a_trait_is_preferred_as_long_as_its_pairs_are_rare() {
        let (mut guide, candidates) = (Guide::default(), [words("tls loads"), words("tls history"), words("tls")]);
        (0..4).for_each(|_| learn(&mut guide, "tls loads", "a b", 1));
        learn(&mut guide, "tls history", "c d", 1);
        assert_eq!(guide.choose(&candidates), 1);
        (0..20).for_each(|_| learn(&mut guide, "tls history", "c d", 1));
        assert_eq!(guide.choose(&candidates), 0);
    }

    #[test]
    fn a_trait_that_only_takes_time_is_avoided() {
        let mut guide = Guide::default();
        learn(&mut guide, "filler", "a b", 10);
        learn(&mut guide, "", "c d", 1);
        assert_eq!(guide.choose(&[words(""), words("filler")]), 0);
    }

    #[test]
    fn the_best_seeds_complement_each_other() {
        let mut guide = Guide::default();
        for (pairs, seconds) in [("a b c", 1), ("a b c d", 1), ("e", 1), ("d", 1), ("a b c d e", 9)] {
            learn(&mut guide, "", pairs, seconds);
        }
        assert_eq!((guide.best(1), guide.best(4), guide.pairs()), (vec![1], vec![1, 2], 5));
    }
}
