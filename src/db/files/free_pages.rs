//! Keeps deleted rows out of backups. A page that becomes free keeps its content in the node's file, because writing it
//! would make `DROP TABLE` as slow as writing the table. Whoever copies the file for a backup erases that content.
//!
//! Source: <https://sqlite.org/fileformat2.html#the_freelist>.

use std::io;
use std::path::Path;

use super::page_set::PageSet;
use super::pin::{FilePin, PIECE};
use crate::writes::vacuum::file::FREE;
use rqlite_base::world::lanes::check_cancelled;
use rqlite_base::world::{Disk, Open};

/// The first format version in which base backups have empty free pages. A standby begins with a base backup, so the
/// comparison of the nodes' files has to ignore that content from the same version on.
pub const FORMAT_VERSION: u32 = 10;

/// The free pages of a database file.
#[derive(Default)]
pub struct FreePages {
    /// All of them, counted from 1.
    pub all: PageSet,
    /// Those that list others.
    trunks: PageSet,
    page_size: usize,
}

impl FreePages {
    /// Reads the freelist, and leaves the pin at its beginning. Nothing else may have been read from the pin, unless it
    /// keeps all pages. A list that is inconsistent could name pages with rows, so it counts as empty.
    pub fn of(pin: &FilePin) -> io::Result<Self> {
        pin.read_in_any_order();
        let read = |number: u32, page: &mut [u8]| pin.read_at(page, u64::from(number - 1) * pin.page_size as u64);
        let found = Self::read(pin.page_size, pin.size.checked_div(pin.page_size as u64).unwrap_or(0) as u32, read);
        pin.rewind();
        Ok(found?.unwrap_or_default())
    }

    /// Reads the freelist of a file with so many `pages`, by their numbers. Returns `None` if it is inconsistent.
    pub(crate) fn read<E>(
        page_size: usize,
        pages: u32,
        mut read: impl FnMut(u32, &mut [u8]) -> Result<(), E>,
    ) -> Result<Option<Self>, E> {
        let mut free = Self { page_size, ..Self::default() };
        if pages == 0 {
            return Ok(None);
        }
        let possible = 2..=pages;
        let mut page = vec![0; page_size];
        read(1, &mut page)?;
        let (mut trunk, count) = (number(&page, FREE), number(&page, FREE + 4));
        while trunk != 0 {
            if !possible.contains(&trunk) || !free.all.insert(trunk) {
                return Ok(None);
            }
            free.trunks.insert(trunk);
            read(trunk, &mut page)?;
            let Some(leaves) = page.get(8..list_end(&page)) else { return Ok(None) };
            if !leaves
                .chunks(4)
                .map(|leaf| number(leaf, 0))
                .all(|leaf| possible.contains(&leaf) && free.all.insert(leaf))
            {
                return Ok(None);
            }
            trunk = number(&page, 0);
        }
        Ok((free.all.len() == count as usize).then_some(free))
    }

    /// Fills the free ones among the `pages` at `offset` of the file with zeros, except for the freelist itself.
    pub fn erase(&self, pages: &mut [u8], offset: u64) {
        if self.page_size == 0 {
            return;
        }
        let first = (offset / self.page_size as u64) as u32 + 1;
        for (page, number) in pages.chunks_mut(self.page_size).zip(first..).filter(|(_, it)| self.all.contains(*it)) {
            let kept = if self.trunks.contains(number) { list_end(page) } else { 0 };
            page[kept..].fill(0);
        }
    }
}

impl FilePin {
    /// Copies the file to `path`, with zeros in its free pages. To be called on a lane.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let file = disk.open(path, Open::CreateNew)?;
        let free = FreePages::of(self)?;
        let mut length = 0;
        loop {
            check_cancelled()?;
            let mut piece = self.read(PIECE)?;
            free.erase(&mut piece, length);
            if piece.is_empty() {
                return Ok(());
            }
            file.write_at(&piece, length)?;
            // This starts the write-back of each piece. Otherwise the disk would have to write the whole file at once
            // when it is synced, and the fsyncs of other writes would wait for that.
            file.begin_write(length, piece.len() as u64);
            length += piece.len() as u64;
        }
    }
}

/// Returns the offset at which the list in a `trunk` ends.
fn list_end(trunk: &[u8]) -> usize {
    8 + 4 * number(trunk, 4) as usize
}

fn number(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(*bytes[at..].first_chunk().expect("a page is longer"))
}
