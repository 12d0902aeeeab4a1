//! Limits the memory that all requests and their results take together. Without a limit, many large requests at the
//! same time could use up the memory of the node (`docs/design/hazards.md#h23`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::error::Failure;
use rqlite_storage::command::BODY_MAX;

/// Maximum memory for requests, and for the results of those that go through the log, in bytes. It is enough for a
/// request with the largest body, which takes three times its size, and some small ones.
pub const BYTES_MAX: usize = 3 * BODY_MAX + (64 << 20);

/// The limit of one node, and how much is free.
pub struct Memory {
    limit: usize,
    free: Arc<AtomicUsize>,
}

/// Reserved memory. It is free again when this value is dropped.
pub struct Reservation {
    free: Arc<AtomicUsize>,
    bytes: usize,
}

impl Memory {
    /// Allows `bytes` to be reserved at the same time.
    pub fn new(bytes: usize) -> Self {
        Self { limit: bytes, free: Arc::new(AtomicUsize::new(bytes)) }
    }

    /// Returns a reservation of zero bytes, for a new request.
    pub(crate) fn reservation(&self) -> Reservation {
        Reservation { free: self.free.clone(), bytes: 0 }
    }

    /// Returns a reservation of `bytes`, or fails like [`Memory::add`].
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, Failure> {
        let mut held = self.reservation();
        self.add(&mut held, bytes)?;
        Ok(held)
    }

    /// Reserves a quarter of the limit, for work whose need isn't known in advance. Also returns the number of bytes.
    pub(crate) fn quarter(&self) -> Result<(Reservation, usize), Failure> {
        let bytes = self.limit / 4;
        Ok((self.reserve(bytes)?, bytes))
    }

    /// Adds `bytes` to a reservation, or fails at once. It never waits, because requests that already hold memory could
    /// deadlock.
    ///
    /// Errors: [`Failure::TooLarge`] if this request alone would exceed the limit; [`Failure::TooBusy`] if too little
    ///         memory is free now.
    pub(crate) fn add(&self, held: &mut Reservation, bytes: usize) -> Result<(), Failure> {
        if held.bytes + bytes > self.limit {
            return Err(Failure::TooLarge);
        }
        let taken = self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes));
        taken.map_err(|_| Failure::TooBusy)?;
        held.bytes += bytes;
        Ok(())
    }

    /// Makes a reservation at least `bytes` large.
    pub(crate) fn grow(&self, held: &mut Reservation, bytes: usize) -> Result<(), Failure> {
        self.add(held, bytes.saturating_sub(held.bytes))
    }

    /// Reserves `bytes` that are in memory already, so it can't fail. If less is free, it takes all that is free, and
    /// other requests are refused until the memory is released.
    pub(crate) fn reserve_allocated(&self, bytes: usize) -> Reservation {
        let mut held = self.reservation();
        let free =
            self.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |free| Some(free.saturating_sub(bytes)));
        held.bytes = bytes.min(free.expect("the closure always returns a value"));
        held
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
        memory.add(&mut first, 4).unwrap();
        memory.add(&mut first, 4).unwrap();
        let mut second = memory.reservation();
        assert!(matches!(memory.add(&mut second, 3), Err(Failure::TooBusy)));
        let allocated = memory.reserve_allocated(100);
        assert!(matches!(memory.add(&mut second, 1), Err(Failure::TooBusy)));
        drop((first, allocated));
        memory.grow(&mut second, 10).unwrap();
        memory.grow(&mut second, 5).unwrap();
        assert_eq!(second.bytes, 10);
        drop(second);
        assert_eq!(memory.quarter().unwrap().1, 2);
        let mut second = memory.reservation();
        memory.grow(&mut second, 10).unwrap();
        assert!(matches!(memory.add(&mut second, 1), Err(Failure::TooLarge)));
    }
}
