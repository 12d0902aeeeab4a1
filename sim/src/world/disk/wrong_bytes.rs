//! The corrupt bytes that the node sees in one file, in place of the correct ones.

use std::collections::BTreeMap;

/// The wrong bytes of one file, by their offset.
#[derive(Clone, Default)]
pub struct Rot(BTreeMap<u64, u8>);

impl Rot {
    /// Changes `bytes`, which were read at `offset`, into what the node sees.
    pub fn corrupt(&self, bytes: &mut [u8], offset: u64) {
        for (at, byte) in self.0.range(offset..offset + bytes.len() as u64) {
            bytes[(at - offset) as usize] = *byte;
        }
    }

    /// Forgets the wrong bytes from `start` up to `end`, because they were overwritten or cut off.
    pub fn clear(&mut self, start: u64, end: u64) {
        self.0.retain(|at, _| !(start..end).contains(at));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn put(&mut self, bytes: &[u8], offset: u64) {
        self.0.extend((offset..).zip(bytes.iter().copied()));
    }
}
