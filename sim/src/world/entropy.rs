//! Simulated randomness: each process of each node has its own stream.
//!
//! Fault model: none. Code that takes its randomness from elsewhere is caught by [`super::libc`].

use parking_lot::Mutex;
use rqlite::world::Entropy;

use crate::random::Random;

/// Randomness for one process.
pub struct SimEntropy(Mutex<Random>);

impl SimEntropy {
    pub fn new(random: Random) -> Self {
        Self(Mutex::new(random))
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill(bytes);
    }
}

/// Randomness from the system, with which a run can't be repeated. A test uses it to show that the seed makes runs
/// repeatable.
pub struct Unseeded;

impl Entropy for Unseeded {
    fn fill(&self, bytes: &mut [u8]) {
        super::libc::unseeded(bytes);
    }
}
