//! The operating system behind [`World`]. Only this crate of the server may call the standard library and tokio for
//! files, the network, time, randomness and threads.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod allocator;
mod arguments;
mod disk;
mod host;
pub mod journals;
mod lanes;
mod memory;
mod net;
mod pace;
mod profile;
mod serial_queues;
pub mod test_host;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use allocator::ProfiledAllocator;
pub use arguments::show_arguments;
pub use host::{end_now, keep_files_private, raise_descriptors};
pub use lanes::runtime;

use parking_lot::Mutex;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use rqlite_base::world::{Chaos, Clock, Entropy, UnixTime, World};

/// Returns the world of a production node.
pub fn world() -> World {
    World {
        clock: Arc::new(SystemClock),
        net: Arc::<net::Tcp>::default(),
        disk: Arc::new(disk::FileSystem),
        entropy: Arc::new(SystemEntropy::new()),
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

    fn utc_offset(&self, time: UnixTime) -> i32 {
        time.to_date_time().with_timezone(&chrono::Local).offset().local_minus_utc()
    }
}

/// A cryptographic generator, seeded by the operating system. Each write and each request of a stream needs random
/// bytes, and asking the system for them would cost a system call each time.
struct SystemEntropy(Mutex<ChaCha20Rng>);

impl SystemEntropy {
    fn new() -> Self {
        let mut key = [0; 32];
        getrandom::fill(&mut key).expect("the operating system has no randomness");
        Self(Mutex::new(ChaCha20Rng::from_seed(key)))
    }
}

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }
}

struct NoChaos;

impl Chaos for NoChaos {
    fn should_inject(&self, _name: &'static str) -> bool {
        false
    }
}
