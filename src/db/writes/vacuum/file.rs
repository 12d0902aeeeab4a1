//! Reads and writes the pages of the database in the open transaction, and decodes the numbers in them.

use std::collections::BTreeMap;

use rusqlite::PAGE_BYTES_MAX;

use crate::binding::connection::Connection;
use crate::binding::fault::Fault;
use crate::files::main_file;

/// Offsets in the file's header: the number of pages, the first trunk of the freelist (followed by the number of free
/// pages), and the schema version.
pub(crate) const PAGES: usize = 28;
pub(crate) const FREE: usize = 32;
pub(crate) const SCHEMA_VERSION: usize = 40;
/// More offsets in the header: the largest root page, which is 0 except in auto-vacuum mode, and the number of reserved
/// bytes in each page.
const LARGEST_ROOT: usize = 52;
const RESERVED: usize = 20;

/// Why a part of a VACUUM has ended early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The database can't be vacuumed in parts, because it is in auto-vacuum mode or damaged. Every node comes to the
    /// same result.
    Unfit,
    /// The proof has failed: the part would corrupt the database, because of a bug or of damage that it hasn't noticed.
    /// The string says what is wrong.
    Disproved(&'static str),
    Fault(Fault),
}

/// The pages that were read or written, by number. For a written page, the value is its original content.
pub(crate) type Touched = BTreeMap<u32, Option<Vec<u8>>>;

/// The database file.
pub(crate) struct File<'a> {
    connection: &'a Connection,
    buffer: Box<[u8; PAGE_BYTES_MAX]>,
    /// Number of bytes of a page, and how many of them SQLite uses.
    pub page_size: usize,
    pub usable: usize,
    pub count: u32,
    /// Number of the lock-byte page, in which SQLite stores no data.
    pub locked: u32,
    pub is_changed: bool,
    /// Number of reads that are still allowed. A part reads an inner page once for each leaf below it, and other pages
    /// a few times. Many more reads would mean that pages refer to each other in a cycle.
    reads_left: u64,
    touched: Touched,
}

impl<'a> File<'a> {
    /// Begins to read in the open transaction of `connection`.
    pub(crate) fn open(connection: &'a Connection) -> Result<Self, Stop> {
        let count = connection.pragma("page_count").map_err(fault)?.unwrap_or_default() as u32;
        let mut file = Self {
            connection,
            buffer: Box::new([0; PAGE_BYTES_MAX]),
            page_size: 0,
            usable: 0,
            count,
            locked: 0,
            is_changed: false,
            reads_left: 32 * u64::from(count) + 1_000,
            touched: Touched::new(),
        };
        let first = file.read(1)?;
        file.page_size = main_file::page_size(&first);
        file.usable = first.len() - usize::from(first[RESERVED]);
        file.locked = rusqlite::locked_page(&connection.raw);
        if number(&first, LARGEST_ROOT)? == 0 { Ok(file) } else { Err(Stop::Unfit) }
    }

    pub(crate) fn read(&mut self, page: u32) -> Result<Vec<u8>, Stop> {
        self.fetch(page).map(<[u8]>::to_vec)
    }

    /// Reads the number at the beginning of a page.
    pub(crate) fn read_number(&mut self, page: u32) -> Result<u32, Stop> {
        number(self.fetch(page)?, 0)
    }

    fn fetch(&mut self, page: u32) -> Result<&[u8], Stop> {
        self.reads_left = self.reads_left.checked_sub(1).ok_or(Stop::Unfit)?;
        if page == 0 || page > self.count || page == self.locked {
            return Err(Stop::Unfit);
        }
        self.touched.entry(page).or_default();
        let size = rusqlite::read_page(&self.connection.raw, page, &mut self.buffer).map_err(fault)?;
        if size == 0 { Err(Stop::Unfit) } else { Ok(&self.buffer[..size]) }
    }

    /// Writes a page without keeping its original content for the proof. This is for the freelist, which the proof
    /// doesn't read, and which may be too long to keep in memory.
    pub(crate) fn write_untracked(&mut self, page: u32, content: &[u8]) -> Result<(), Stop> {
        self.is_changed = true;
        rusqlite::write_page(&self.connection.raw, page, content).map_err(fault)
    }

    /// Writes a page, and keeps its earlier content for the proof.
    pub(crate) fn write(&mut self, page: u32, content: &[u8]) -> Result<(), Stop> {
        if self.touched.get(&page).is_none_or(Option::is_none) {
            let original = self.uncounted(|file| file.read(page))?;
            self.touched.insert(page, Some(original));
        }
        self.write_untracked(page, content)
    }

    /// Returns the pages that were touched since the last call.
    pub(crate) fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    /// Runs `work` without counting its reads. Every version of the server must reach the limit on reads at the same
    /// point, so the reads of checks such as the proof must not count.
    pub(crate) fn uncounted<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let left = std::mem::replace(&mut self.reads_left, u64::MAX);
        let result = work(self);
        self.reads_left = left;
        result
    }

    /// Shortens the file to `count` pages. Nothing can be read or written after this.
    pub(crate) fn cut(&mut self, count: u32) {
        rusqlite::cut_pages(&self.connection.raw, count);
        self.count = count;
    }

    /// Returns the number of pages that the file would have after removing `free` free pages.
    pub(crate) fn end_without(&self, free: u32) -> u32 {
        let used = self.count - u32::from(self.count >= self.locked);
        end_of(used.saturating_sub(free), self.locked)
    }
}

/// Returns the number of the last page of a file that has `used` pages and no free ones. The lock-byte page `locked`
/// adds one page if the file reaches that far.
pub(crate) fn end_of(used: u32, locked: u32) -> u32 {
    used + u32::from(used >= locked)
}

fn fault(error: impl Into<crate::SqlError>) -> Stop {
    Stop::Fault(Fault::of(error))
}

/// Reads a big-endian number of four bytes.
pub(crate) fn number(page: &[u8], at: usize) -> Result<u32, Stop> {
    let bytes = page.get(at..at.saturating_add(4)).ok_or(Stop::Unfit)?;
    Ok(u32::from_be_bytes(bytes.try_into().expect("four bytes")))
}

/// Reads a big-endian number of two bytes.
pub(crate) fn short(page: &[u8], at: usize) -> Result<usize, Stop> {
    let bytes = page.get(at..at.saturating_add(2)).ok_or(Stop::Unfit)?;
    Ok(usize::from(u16::from_be_bytes(bytes.try_into().expect("two bytes"))))
}

/// Reads one of SQLite's varints, which have one to nine bytes. Also returns the offset after it.
pub(crate) fn varint(page: &[u8], at: usize) -> Result<(u64, usize), Stop> {
    let mut value = 0;
    for n in 0..9 {
        let byte = *page.get(at + n).ok_or(Stop::Unfit)?;
        if n == 8 {
            return Ok(((value << 8) | u64::from(byte), at + 9));
        }
        value = (value << 7) | u64::from(byte & 127);
        if byte < 128 {
            return Ok((value, at + n + 1));
        }
    }
    unreachable!("the ninth byte is the last one")
}

/// Writes `bytes` at `at`.
pub(crate) fn set(page: &mut [u8], at: usize, bytes: &[u8]) -> Result<(), Stop> {
    page.get_mut(at..at.saturating_add(bytes.len())).ok_or(Stop::Unfit)?.copy_from_slice(bytes);
    Ok(())
}
