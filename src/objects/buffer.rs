//! Collects the bytes of an upload until there are enough for a part.

use std::collections::VecDeque;

use bytes::Bytes;
use object_store::PutPayload;

/// Smallest size of a part, except for the last one. S3 wants at least 5 MiB.
const PART_BYTES_MIN: u64 = 8 << 20;

/// Largest number of parts to plan for. S3 allows 10,000, but a margin is needed because gzip makes incompressible data
/// a little larger.
const PARTS_MAX: u64 = 9_000;

pub(crate) const PARTS_IN_FLIGHT: usize = 2;

/// Returns the size of the parts of an object that has at most `size` bytes.
pub(crate) fn part_bytes(size: u64) -> usize {
    PART_BYTES_MIN.max((size / PARTS_MAX).next_multiple_of(1 << 20)) as usize
}

/// Bytes that haven't been sent yet. They are never copied.
#[derive(Default)]
pub(crate) struct Buffer {
    pieces: VecDeque<Bytes>,
    length: usize,
}

impl Buffer {
    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.length += bytes.len();
            self.pieces.push_back(bytes);
        }
    }

    /// Returns all bytes, and keeps them for another attempt.
    pub(crate) fn all(&self) -> PutPayload {
        self.pieces.iter().cloned().collect()
    }

    /// Takes the first `length` bytes.
    pub(crate) fn take(&mut self, length: usize) -> PutPayload {
        let mut payload = Vec::new();
        let mut left = length;
        while left > 0 {
            let mut bytes = self.pieces.pop_front().expect("`length` bytes are waiting");
            if bytes.len() > left {
                self.pieces.push_front(bytes.split_off(left));
            }
            left -= bytes.len();
            payload.push(bytes);
        }
        self.length -= length;
        payload.into_iter().collect()
    }
}
