//! Decides how many bytes a transfer of many objects has in flight.
//!
//! A distant store needs many requests at once to fill the link, and a slow link or a slow processor needs few. The
//! duration of a request tells which is the case. While it stays near the shortest one so far, nothing queues, and the
//! window grows. Once requests only wait for each other, it shrinks again.

use std::time::Duration;

use rqlite_base::world::World;

const BYTES_MIN: u64 = 16 << 20;
const BYTES_MAX: u64 = 256 << 20;

/// The window takes at most one part in this many of the memory.
const MEMORY_PART: u64 = 16;

/// The duration of a smaller request says little about the link.
const MEASURED_BYTES_MIN: u64 = 1 << 20;

pub(crate) struct Window {
    pub bytes: u64,
    most: u64,
    /// Of the fastest request so far.
    seconds_per_byte: f64,
}

impl Window {
    pub(crate) fn new(world: &World) -> Self {
        Self::within(world.host.memory())
    }

    fn within(memory: u64) -> Self {
        Self {
            bytes: BYTES_MIN,
            most: (memory / MEMORY_PART).clamp(BYTES_MIN, BYTES_MAX),
            seconds_per_byte: f64::INFINITY,
        }
    }

    /// Notes that an object of this `size` was in flight for the time `took`.
    pub(crate) fn note(&mut self, size: u64, took: Duration) {
        if size < MEASURED_BYTES_MIN {
            return;
        }
        let seconds_per_byte = took.as_secs_f64() / size as f64;
        self.seconds_per_byte = self.seconds_per_byte.min(seconds_per_byte);
        let queues = seconds_per_byte > 1.5 * self.seconds_per_byte;
        let bytes = if queues { self.bytes.saturating_sub(size / 2) } else { self.bytes + size };
        self.bytes = bytes.clamp(BYTES_MIN, self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the window in MiB after many objects, if one alone takes `latency` seconds and the link has `mib` MiB/s.
    fn settled(latency: f64, mib: f64, memory: u64) -> u64 {
        let mut window = Window::within(memory);
        for _ in 0..500 {
            window.note(4 << 20, Duration::from_secs_f64(latency.max((window.bytes >> 20) as f64 / mib)));
        }
        window.bytes >> 20
    }

    #[test]
    fn the_window_fills_the_link_within_the_memory() {
        assert!((100..160).contains(&settled(0.1, 1000.0, u64::MAX)));
        assert!((16..32).contains(&settled(0.1, 1.0, u64::MAX)));
        assert_eq!(settled(0.1, 1000.0, 512 << 20), 32);
    }
}
