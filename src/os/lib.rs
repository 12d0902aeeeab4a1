//! The operating system behind [`World`]. Only this crate of the server may call the standard library and tokio for
//! files, the network, time, randomness and threads.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod allocator;
mod arguments;
mod disk;
mod host;
mod lanes;
mod memory;
mod net;
mod pace;
mod profile;
mod serial_queues;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use allocator::ProfiledAllocator;
pub use arguments::show_arguments;
pub use host::{end_now, keep_files_private, raise_descriptors};
pub use lanes::runtime;

use rqlite_base::world::{Chaos, Clock, Entropy, World};

/// Returns the world of a production node.
pub fn world() -> World {
    World {
        clock: Arc::new(SystemClock),
        net: Arc::<net::Tcp>::default(),
        disk: Arc::new(disk::FileSystem),
        entropy: Arc::new(SystemEntropy),
        lanes: Arc::new(lanes::Threads::new()),
        host: Arc::new(host::Machine),
        chaos: Arc::new(NoChaos),
    }
}

struct SystemClock;

impl Clock for SystemClock {
    fn unix_now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the operating system has no randomness");
    }
}

struct NoChaos;

impl Chaos for NoChaos {
    fn should_inject(&self, _name: &'static str) -> bool {
        false
    }
}
