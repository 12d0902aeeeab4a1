//! An approximate set of tables in one machine word, like a Bloom filter. It may seem to contain a table that was never
//! added, but it never lacks a table that was.

use std::ops::BitOrAssign;

/// A set of tables. A hash of a table's name selects its bit, so several tables can share one bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableSet(pub(crate) u64);

impl TableSet {
    pub const ALL: Self = Self(u64::MAX);

    /// The number of bits.
    pub const GROUPS: usize = u64::BITS as usize;

    pub fn of(table: &str) -> Self {
        let hash = table.bytes().fold(0, |hash, byte| crc32c::crc32c_append(hash, &[byte.to_ascii_lowercase()]));
        Self::of_group(hash as usize % Self::GROUPS)
    }

    /// Returns the set of all tables that have the bit with this number.
    pub fn of_group(group: usize) -> Self {
        Self(1 << group)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn may_contain(self, table: &str) -> bool {
        self.overlaps(Self::of(table))
    }
}

impl BitOrAssign for TableSet {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}
