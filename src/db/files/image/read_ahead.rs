//! Decides when a scan of a database reads a whole block instead of a page.
//!
//! `quick_check` visits the leaves of a b-tree backwards, which defeats the read-ahead of the operating system. If the
//! file isn't cached, each page then costs a wait for the disk. But reading a block for every page would be worse for
//! an index whose pages are scattered. So a block is read only where reads have just been dense, in either direction.

use std::collections::VecDeque;
use std::io;

/// A multiple of every page size.
const BLOCK_BYTES: usize = 512 << 10;

/// Reads are dense in a block once they add up to this many bytes.
const DENSE_BYTES: usize = BLOCK_BYTES / 4;

/// Number of blocks that are remembered. A scan also visits interior pages and overflow pages in other blocks.
const BLOCKS_MAX: usize = 4;

/// The blocks that were used last, the newest first.
#[derive(Default)]
pub(super) struct ReadAhead(VecDeque<Block>);

#[derive(Default)]
struct Block {
    number: u64,
    used_bytes: usize,
    /// Empty until the block is read.
    content: Vec<u8>,
}

impl ReadAhead {
    /// Fills `page` with the bytes at `offset`. `read` fills a buffer from the file.
    pub(super) fn read(
        &mut self,
        page: &mut [u8],
        offset: u64,
        read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let number = offset / BLOCK_BYTES as u64;
        let is_dense = self.0.iter().any(|block| block.number.abs_diff(number) <= 1 && block.used_bytes >= DENSE_BYTES);
        let known = self.0.iter().position(|block| block.number == number).and_then(|at| self.0.remove(at));
        let mut block = known.unwrap_or(Block { number, ..Block::default() });
        self.0.truncate(BLOCKS_MAX - 1);
        if is_dense && block.content.is_empty() {
            block.content = vec![0; BLOCK_BYTES];
            read(&mut block.content, number * BLOCK_BYTES as u64)?;
        }
        let within = (offset % BLOCK_BYTES as u64) as usize;
        match block.content.get(within..within + page.len()) {
            Some(content) => page.copy_from_slice(content),
            None => read(page, offset)?,
        }
        block.used_bytes += page.len();
        self.0.push_front(block);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the number of reads from the file for these pages, and how many pages they have fetched.
    fn cost(pages: impl Iterator<Item = u64>) -> (usize, usize) {
        let cost = Cell::new((0, 0));
        let read = |out: &mut [u8], offset: u64| {
            cost.update(|(reads, pages)| (reads + 1, pages + out.len() / 4096));
            (offset / 4096..).zip(out.chunks_mut(4096)).for_each(|(number, page)| page.fill(number as u8));
            Ok(())
        };
        let mut ahead = ReadAhead::default();
        for number in pages {
            let mut page = [0; 4096];
            ahead.read(&mut page, number * 4096, read).unwrap();
            assert_eq!(page, [number as u8; 4096]);
        }
        cost.get()
    }

    #[test]
    fn dense_scans_read_blocks_and_others_read_pages() {
        assert_eq!(cost(0..12_800), (132, 12_832));
        assert_eq!(cost((0..12_800).rev()), (132, 12_832));
        assert_eq!(cost((0..12_800).step_by(20)), (640, 640));
        assert_eq!(cost((0..1000).map(|n| n * 7919 % 12_800)), (1000, 1000));
    }
}
