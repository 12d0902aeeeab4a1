//! A page of a b-tree, and the cells in it.
//!
//! ```text
//! leaf:   header | cell pointers | free space | cells          a cell is a row, or an entry of an index
//! inner:  the same, with the rightmost child in the header     a cell is a child's page number and a divider
//! ```
//!
//! A *divider* separates a child from the next one. In a table it is a rowid. In an index it is an entry of the index,
//! which isn't repeated in a leaf.

use std::ops::Range;

use super::file::{File, Stop, number, set, short, varint};

/// Maximum depth of a b-tree, as in SQLite.
pub(crate) const DEPTH_MAX: usize = 20;

/// Bytes before the b-tree's header in the first page.
const FILE_HEADER: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) is_leaf: bool,
    /// If false, the b-tree is an index or a table `WITHOUT ROWID`.
    pub(crate) is_table: bool,
}

impl Kind {
    fn of(byte: u8) -> Result<Self, Stop> {
        let (is_leaf, is_table) = match byte {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
            _ => return Err(Stop::Unfit),
        };
        Ok(Self { is_leaf, is_table })
    }

    fn byte(self) -> u8 {
        match (self.is_leaf, self.is_table) {
            (false, false) => 2,
            (false, true) => 5,
            (true, false) => 10,
            (true, true) => 13,
        }
    }

    /// Length of the header.
    pub(crate) fn header(self) -> usize {
        if self.is_leaf { 8 } else { 12 }
    }
}

/// A cell, as offsets in its page.
pub(crate) struct Cell {
    pub range: Range<usize>,
    /// If part of the payload is in overflow pages: the offset at which the number of the first overflow page is
    /// stored.
    pub(crate) overflow: Option<usize>,
}

pub(crate) struct Node {
    pub page: u32,
    pub bytes: Vec<u8>,
    pub kind: Kind,
    /// Number of cells.
    pub cells: usize,
    usable: usize,
    /// Offset of the b-tree header in the page.
    header: usize,
}

impl Node {
    pub(crate) fn read(file: &mut File<'_>, page: u32) -> Result<Self, Stop> {
        Self::of(page, file.read(page)?, file.usable)
    }

    pub(crate) fn of(page: u32, bytes: Vec<u8>, usable: usize) -> Result<Self, Stop> {
        let header = if page == 1 { FILE_HEADER } else { 0 };
        let kind = Kind::of(bytes[header])?;
        let cells = short(&bytes, header + 3)?;
        Ok(Self { page, bytes, kind, cells, usable, header })
    }

    pub(crate) fn save(&self, file: &mut File<'_>) -> Result<(), Stop> {
        file.write(self.page, &self.bytes)
    }

    /// Number of children of an inner page.
    pub(crate) fn children(&self) -> usize {
        self.cells + 1
    }

    pub(crate) fn child(&self, n: usize) -> Result<u32, Stop> {
        number(&self.bytes, self.child_offset(n)?)
    }

    pub(crate) fn set_child(&mut self, n: usize, page: u32) -> Result<(), Stop> {
        let at = self.child_offset(n)?;
        set(&mut self.bytes, at, &page.to_be_bytes())
    }

    fn child_offset(&self, n: usize) -> Result<usize, Stop> {
        if n < self.cells { self.start(n) } else { Ok(self.header + 8) }
    }

    fn start(&self, n: usize) -> Result<usize, Stop> {
        short(&self.bytes, self.header + self.kind.header() + 2 * n)
    }

    /// Returns the rowid in cell `n` of a table's page: the range of its bytes, and its value.
    pub(crate) fn key(&self, n: usize) -> Result<(Range<usize>, u64), Stop> {
        let start = self.start(n)?;
        let at = if self.kind.is_leaf { varint(&self.bytes, start)?.1 } else { start + 4 };
        let (key, end) = varint(&self.bytes, at)?;
        Ok((at..end, key))
    }

    pub(crate) fn cell(&self, n: usize) -> Result<Cell, Stop> {
        let start = self.start(n)?;
        let at = if self.kind.is_leaf { start } else { start + 4 };
        let (length, mut at) = varint(&self.bytes, at)?;
        if self.kind.is_table {
            if !self.kind.is_leaf {
                return Ok(Cell { range: start..at, overflow: None });
            }
            at = varint(&self.bytes, at)?.1;
        }
        let (here, has_overflow) = self.length_here(length);
        let overflow = has_overflow.then_some(at + here);
        let range = start..at + here + if has_overflow { 4 } else { 0 };
        if range.end <= self.usable { Ok(Cell { range, overflow }) } else { Err(Stop::Unfit) }
    }

    /// Returns how many bytes of a payload of `length` bytes are stored in the cell, and whether the rest is in
    /// overflow pages.
    ///
    /// Source: <https://sqlite.org/fileformat2.html#cell_payload_overflow_pages>.
    fn length_here(&self, length: u64) -> (usize, bool) {
        let share = |part: usize| (self.usable - 12) * part / 255 - 23;
        let max = if self.kind.is_table { self.usable - 35 } else { share(64) };
        if length <= max as u64 {
            return (length as usize, false);
        }
        let least = share(32);
        let rest = ((length - least as u64) % (self.usable as u64 - 4)) as usize;
        (if least + rest <= max { least + rest } else { least }, true)
    }

    /// Returns the divider between child `n` of an inner page and the next child.
    pub(crate) fn divider(&self, n: usize) -> Result<&[u8], Stop> {
        let range = self.cell(n)?.range;
        Ok(&self.bytes[range.start + 4..range.end])
    }

    /// Returns the number of bytes available for cells, including the two-byte pointer that each cell needs.
    pub(crate) fn capacity(&self) -> usize {
        self.usable - self.header - self.kind.header()
    }

    /// Builds new content for this page, with the given `kind`, `cells` and `right` child. Returns `None` if the cells
    /// don't fit.
    pub(crate) fn with<'a>(
        &self,
        kind: Kind,
        cells: impl Iterator<Item = &'a [u8]>,
        right: Option<u32>,
    ) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.bytes.len()];
        bytes[..self.header].copy_from_slice(&self.bytes[..self.header]);
        let mut pointer = self.header + kind.header();
        let mut top = self.usable;
        let mut count = 0_u16;
        for cell in cells {
            // SQLite gives each cell at least four bytes, so that its space can later become a free block.
            top = top.checked_sub(cell.len().max(4))?;
            if top < pointer + 2 {
                return None;
            }
            bytes[top..top + cell.len()].copy_from_slice(cell);
            bytes[pointer..pointer + 2].copy_from_slice(&(top as u16).to_be_bytes());
            pointer += 2;
            count += 1;
        }
        bytes[self.header] = kind.byte();
        bytes[self.header + 3..self.header + 5].copy_from_slice(&count.to_be_bytes());
        // 0 stands for 65,536.
        bytes[self.header + 5..self.header + 7].copy_from_slice(&(top as u16).to_be_bytes());
        if let Some(right) = right {
            bytes[self.header + 8..self.header + 12].copy_from_slice(&right.to_be_bytes());
        }
        Some(bytes)
    }
}
