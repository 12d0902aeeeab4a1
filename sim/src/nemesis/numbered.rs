//! Gives each fault a number, and its own stream of random numbers. A fault therefore stays the same when other faults
//! are left out to shrink a run ([`crate::plan::parts`]).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::plan::options::Options;
use crate::random::Random;

/// The faults of one machine, or of the network.
pub struct Numbered {
    owner: String,
    random: Random,
    last: u64,
    left_out: BTreeSet<String>,
    /// Names of the faults so far, including those that were left out.
    pub names: Vec<String>,
}

impl Numbered {
    pub fn new(owner: &str, options: &Options) -> Self {
        let random = Random::new(options.fault_seed).fork("nemesis").fork(owner);
        Self { owner: owner.into(), random, last: 0, left_out: options.left_out.clone(), names: Vec::new() }
    }

    /// Advances to the next fault. Returns whether the run leaves that fault out.
    pub fn is_next_left_out(&mut self) -> bool {
        self.last += 1;
        let name = format!("{}-fault-{}", self.owner, self.last);
        let is_left_out = self.left_out.contains(&name);
        self.names.push(name);
        is_left_out
    }

    /// The random numbers for the present fault, and for what follows until the next one.
    pub fn random(&self) -> Random {
        self.random.fork(&self.last.to_string())
    }

    /// Time from the end of the present fault to the next one, with these limits in milliseconds.
    pub fn gap(&self, (shortest, longest): (u64, u64)) -> Duration {
        Duration::from_millis(self.random().fork("gap").between(shortest, longest))
    }
}
