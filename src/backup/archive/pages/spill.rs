//! Keeps the pages of an image on the disk, for a query that reads much of the database in random order. The cache in
//! memory would evict each page before it is read again.

use std::path::PathBuf;
use std::sync::Arc;

use rqlite_base::world::{Disk, File, Open};
use rqlite_db::page_set::PageSet;
use rqlite_db::temporary::TemporaryFile;

/// A spill file takes at most `BYTES_MAX`, and at most the free space at its creation divided by `FREE_PART`.
const BYTES_MAX: u64 = 4 << 30;
const FREE_PART: u64 = 10;

/// A sparse file with each page at its offset in the database. A failed write is no error: the file just takes no more
/// pages.
pub(super) struct Spill {
    file: Box<dyn File>,
    pages: PageSet,
    /// Bytes that it may still take.
    room: u64,
    _temporary: TemporaryFile,
}

impl Spill {
    pub(super) fn create(disk: &Arc<dyn Disk>, path: PathBuf) -> Option<Self> {
        let temporary = TemporaryFile::new(disk.clone(), path);
        let file = disk.open(temporary.path(), Open::CreateNew).ok()?;
        let room = BYTES_MAX.min(disk.free_space(temporary.path()).ok()? / FREE_PART);
        Some(Self { file, pages: PageSet::default(), room, _temporary: temporary })
    }

    pub(super) fn has_room(&self) -> bool {
        self.room > 0
    }

    pub(super) fn has(&self, number: u32) -> bool {
        self.pages.contains(number)
    }

    /// Adds a page. Returns whether that has succeeded.
    pub(super) fn add(&mut self, number: u32, page: &[u8]) -> bool {
        let size = page.len() as u64;
        let is_added = self.room >= size && self.file.write_at(page, u64::from(number) * size).is_ok();
        self.room = if is_added { self.room - size } else { 0 };
        self.pages.extend(is_added.then_some(number));
        is_added
    }

    /// Reads a page, and returns whether the file has it. The caller verifies the page's hash.
    pub(super) fn read(&self, number: u32, out: &mut [u8]) -> bool {
        self.has(number) && self.file.read_at(out, u64::from(number) * out.len() as u64).is_ok()
    }
}
