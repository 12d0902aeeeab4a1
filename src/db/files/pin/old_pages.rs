//! The pages of one pinned state that checkpoints have overwritten since, in a temporary file.
//!
//! ```text
//! for each page of the database: slot u32 | CRC32C u32        then the slots, each with one page
//! ```
//!
//! The index is in the file, so the memory is one bit for each page, however many of them change.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::files::page_set::PageSet;
use crate::files::temporary::TemporaryFile;
use rqlite_base::world::{Disk, File, Open};

const ENTRY_BYTES: u64 = 8;

pub(super) struct OldPages {
    pub pages: PageSet,
    slots: u32,
    page_count: u32,
    file: Box<dyn File>,
    _temporary: TemporaryFile,
}

impl OldPages {
    /// Creates the file for a database of `page_count` pages.
    pub(super) fn create(disk: &Arc<dyn Disk>, path: PathBuf, page_count: u32) -> io::Result<Self> {
        let temporary = TemporaryFile::new(disk.clone(), path);
        let file = disk.open(temporary.path(), Open::Create)?;
        Ok(Self { pages: PageSet::default(), slots: 0, page_count, file, _temporary: temporary })
    }

    pub(super) fn add(&mut self, number: u32, page: &[u8]) -> io::Result<()> {
        self.file.write_at(page, self.offset(self.slots, page.len()))?;
        let entry = [self.slots, crc32c::crc32c(page)].map(u32::to_le_bytes);
        self.file.write_at(entry.as_flattened(), u64::from(number - 1) * ENTRY_BYTES)?;
        self.slots += 1;
        self.pages.insert(number);
        Ok(())
    }

    /// Reads one of [`OldPages::pages`].
    pub(super) fn read(&self, number: u32, page: &mut [u8]) -> io::Result<()> {
        let mut entry = [[0; 4]; 2];
        self.file.read_at(entry.as_flattened_mut(), u64::from(number - 1) * ENTRY_BYTES)?;
        let [slot, checksum] = entry.map(u32::from_le_bytes);
        self.file.read_at(page, self.offset(slot, page.len()))?;
        if crc32c::crc32c(page) == checksum {
            Ok(())
        } else {
            Err(io::Error::other(format!("the saved copy of page {number} is damaged")))
        }
    }

    fn offset(&self, slot: u32, page_size: usize) -> u64 {
        let page_size = page_size as u64;
        (u64::from(self.page_count) * ENTRY_BYTES).next_multiple_of(page_size) + u64::from(slot) * page_size
    }
}
