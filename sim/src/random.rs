//! The random numbers of a seed.
//!
//! They come from SplitMix64. The algorithm is implemented here, so that updating a dependency can never change the run
//! that a seed gives.

use std::ops::Range;
use std::time::Duration;

/// A stream of random numbers that depends only on its seed.
#[derive(Clone, Debug, Default)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a separate stream for `label`. Drawing from one of the two doesn't affect the other, so a new draw in
    /// one part of the simulation changes nothing in the other parts.
    pub fn fork(&self, label: &str) -> Self {
        let mut state = self.0 ^ 0x243f_6a88_85a3_08d3;
        for byte in label.bytes() {
            state = Self(state ^ u64::from(byte)).next();
        }
        Self(state)
    }

    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `end`; 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end.max(1)
    }

    /// A number from `start` to `end - 1`.
    pub fn between(&mut self, start: u64, end: u64) -> u64 {
        start + self.below(end - start)
    }

    /// Returns true `part` times out of `whole`, on average.
    pub fn chance(&mut self, part: u64, whole: u64) -> bool {
        self.below(whole) < part
    }

    pub fn one_of<T: Copy, const N: usize>(&mut self, items: [T; N]) -> T {
        items[self.below(N as u64) as usize]
    }

    /// One of `items`. The second number is the item's weight.
    pub fn weighted<T: Copy>(&mut self, items: &[(T, u64)]) -> T {
        let mut drawn = self.below(items.iter().map(|(_, weight)| weight).sum());
        for (item, weight) in items {
            match drawn.checked_sub(*weight) {
                Some(rest) => drawn = rest,
                None => return *item,
            }
        }
        unreachable!("a number below the sum of all weights chooses an item")
    }

    /// Draws the period of an outage. It begins within half a minute from `now`, and lasts for up to half a minute. In
    /// two of three cases there is no outage, and the range is empty.
    pub fn outage(&mut self, now: Duration) -> Range<Duration> {
        let [begins, lasts] = [(); 2].map(|()| Duration::from_millis(self.between(3_000, 30_000)));
        now + begins..now + begins + if self.chance(1, 3) { lasts } else { Duration::ZERO }
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last as u64 + 1) as usize);
        }
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            let drawn = self.next().to_le_bytes();
            chunk.copy_from_slice(&drawn[..chunk.len()]);
        }
    }
}
