//! Limits the memory that all requests and their results take together. Without a limit, many large requests at the
//! same time could use up the memory of the node (`docs/design/hazards.md#h23`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::responses::error::Failure;
use rqlite_db::command::BODY_MAX;

/// Maximum memory, in bytes, for all requests and for the results of the requests that go through the log. It is enough
/// for one request with the largest allowed body, which takes three times the body's size, and for some small requests.
pub const BYTES_MAX: usize = 3 * BODY_MAX + (64 << 20);

/// `NODE_BYTES` is the memory that even the smallest node needs for its code and its caches. `BYTES_MIN` is the minimum
/// that a node leaves to requests.
const NODE_BYTES: u64 = 48 << 20;
const BYTES_MIN: u64 = 16 << 20;

/// Number of additional copies of a statement that exist while the statement runs: it is parsed, decoded, bound, and
/// made into a row. These copies are reserved only for the largest statement of a request, because the statements run
/// one after the other.
pub(crate) const RUNNING_COPIES: usize = 4;

/// A node's memory limit for requests, and how much of that memory is free.
pub struct Memory {
    limit: usize,
    /// Memory beyond `limit` that the node could also afford for requests. Only running statements use it.
    spare: usize,
    free: Arc<AtomicUsize>,
}

/// Reserved memory. It is free again when this value is dropped.
pub struct Reservation {
    limit: usize,
    free: Arc<AtomicUsize>,
    bytes: usize,
}

impl Memory {
    /// Allows `bytes` to be reserved at the same time.
    pub fn new(bytes: usize) -> Self {
        Self { limit: bytes, spare: 0, free: Arc::new(AtomicUsize::new(bytes)) }
    }

    /// Returns the memory for the requests of a node that may use `memory` bytes in all.
    pub fn of_node(memory: u64) -> Self {
        let available = (memory / 3 * 2).min(memory.saturating_sub(NODE_BYTES)).max(BYTES_MIN);
        let available = usize::try_from(available).unwrap_or(usize::MAX);
        let limit = available.min(BYTES_MAX);
        Self { spare: available - limit, ..Self::new(limit) }
    }

    /// Adds to `held` the memory for running a request's largest statement. `bytes` is the size of that statement, and
    /// `preparing` is the memory that SQLite's parser needs. The node's spare memory is used first, so that on a large
    /// node even the largest allowed body can consist of a single statement.
    pub(crate) fn add_for_running(
        &self,
        held: &mut Reservation,
        bytes: usize,
        preparing: usize,
    ) -> Result<(), Failure> {
        held.add((RUNNING_COPIES * bytes + preparing).saturating_sub(self.spare))
    }

    /// Whether a request that needs `bytes` would be refused even if it were alone.
    pub(crate) fn is_too_large(&self, bytes: usize) -> bool {
        bytes > self.limit
    }

    /// Returns the answer to the request with `held` if the operating system has no memory for it. A retry makes sense
    /// only if other requests hold some.
    pub(crate) fn shortage(&self, held: &Reservation) -> Failure {
        let is_alone = self.free.load(Ordering::Relaxed) + held.bytes == self.limit;
        if is_alone { Failure::TooLarge } else { Failure::TooBusy }
    }

    /// Returns a reservation of zero bytes, for a new request.
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation { limit: self.limit, free: self.free.clone(), bytes: 0 }
    }

    /// Returns a reservation of `bytes`, or fails like [`Reservation::add`].
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, Failure> {
        let mut held = self.reservation();
        held.add(bytes)?;
        Ok(held)
    }

    /// Reserves a quarter of the limit, for work whose memory use isn't known in advance. Also returns the number of
    /// reserved bytes.
    pub(crate) fn quarter(&self) -> Result<(Reservation, usize), Failure> {
        let bytes = self.limit / 4;
        Ok((self.reserve(bytes)?, bytes))
    }

    /// Makes a reservation at least `bytes` large.
    pub(crate) fn grow(&self, held: &mut Reservation, bytes: usize) -> Result<(), Failure> {
        held.add(bytes.saturating_sub(held.bytes))
    }

    /// Reserves `bytes` that are already allocated, and therefore never fails. If less memory is free, the reservation
    /// takes all that is free, and other requests are refused until the memory is released.
    pub(crate) fn reserve_allocated(&self, bytes: usize) -> Reservation {
        let mut held = self.reservation();
        let free =
            self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| Some(free.saturating_sub(bytes)));
        held.bytes = bytes.min(free.expect("the closure always returns a value"));
        held
    }
}

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes` to the reservation, or fails at once. It never waits, because requests that already hold memory
    /// could deadlock.
    ///
    /// Errors: [`Failure::TooLarge`] if this request alone would exceed the limit; [`Failure::TooBusy`] if too little
    ///         memory is free now.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), Failure> {
        if self.bytes + bytes > self.limit {
            return Err(Failure::TooLarge);
        }
        let taken = self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes));
        taken.map_err(|_| Failure::TooBusy)?;
        self.bytes += bytes;
        Ok(())
    }
}

/// A body, and the memory that is reserved until it has been sent.
pub(crate) struct HeldBody {
    pub bytes: Bytes,
    pub _held: Reservation,
}

impl AsRef<[u8]> for HeldBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.free.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_reservations_free_their_memory() {
        let memory = Memory::new(10);
        let mut first = memory.reservation();
        first.add(4).unwrap();
        first.add(4).unwrap();
        let mut second = memory.reservation();
        assert!(matches!(second.add(3), Err(Failure::TooBusy)));
        let allocated = memory.reserve_allocated(100);
        assert!(matches!(second.add(1), Err(Failure::TooBusy)));
        drop((first, allocated));
        memory.grow(&mut second, 10).unwrap();
        memory.grow(&mut second, 5).unwrap();
        assert_eq!(second.bytes, 10);
        drop(second);
        assert_eq!(memory.quarter().unwrap().1, 2);
        let mut second = memory.reservation();
        memory.grow(&mut second, 10).unwrap();
        assert!(matches!(second.add(1), Err(Failure::TooLarge)));
    }
}
