//! Counts memory that grows in small pieces, such as a transaction's statements, against the node's memory for reads.

use std::sync::Arc;

use crate::reads::read_memory::{Held, Refusal, Share};

/// The first bytes of a ledger need no reservation. Most ledgers never exceed this amount.
const FREE: usize = 8 << 10;

/// Memory is reserved in blocks of at least this many bytes.
const BLOCK: usize = 64 << 10;

/// A count of bytes in use, and the [reservation](crate::reads::read_memory) that covers them. Dropping the ledger
/// releases the reservation.
pub struct Ledger {
    held: Held,
    used: usize,
}

impl Ledger {
    pub fn new(share: &Arc<Share>) -> Self {
        Self { held: Held::nothing(share), used: 0 }
    }

    /// Adds `bytes` before they are allocated.
    pub fn add(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.raise_to(self.used + bytes)
    }

    /// Adds `bytes` that are already allocated, and so can't be refused. If they can't be reserved, the next
    /// [`Ledger::add`] fails instead.
    pub fn add_allocated(&mut self, bytes: usize) {
        if self.add(bytes).is_err() {
            self.used += bytes;
        }
    }

    /// Raises the total to `bytes`. Does nothing if the total is already higher.
    pub(crate) fn raise_to(&mut self, bytes: usize) -> Result<(), Refusal> {
        let missing = bytes.saturating_sub(FREE + self.held.bytes());
        if missing > 0 {
            self.held.grow(missing.max(BLOCK))?;
        }
        self.used = self.used.max(bytes);
        Ok(())
    }

    /// Subtracts `bytes` that were added.
    pub fn remove(&mut self, bytes: usize) {
        self.used -= bytes;
        self.held.shrink_to(self.used.saturating_sub(FREE).next_multiple_of(BLOCK));
    }

    pub fn used(&self) -> usize {
        self.used
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reads::read_memory::{Limits, ReadMemory};

    #[test]
    fn small_pieces_add_up() {
        let memory = ReadMemory::new(Limits { together: 1 << 20, alone: 1 << 20 }, &rqlite_os::world().host);
        let mut one = Ledger::new(&memory.share());
        let mut other = Ledger::new(&memory.share());
        let pieces = std::iter::repeat_with(|| one.add(100)).take_while(Result::is_ok).count();
        assert_eq!(pieces, ((1 << 20) + FREE) / 100);
        assert_eq!((other.add(FREE), other.add(1)), (Ok(()), Err(Refusal::Busy)));
        other.add_allocated(1);
        assert_eq!(other.add(0), Err(Refusal::Busy));
        one.remove(one.used() / 2);
        assert_eq!(other.add(400 << 10), Ok(()));
    }
}
