//! Page checksums: each page that is read from the main file or from the WAL is verified before anybody sees it
//! (`docs/design/attestation.md`).
//!
//! The checksums are kept apart from the pages, so that the database stays an ordinary SQLite file. That also reveals a write which the
//! disk has lost or has put in the wrong place, whose page would pass a checksum inside itself.
//!
//! - [`vfs`] passes all of SQLite's reads and writes of the two files through this module, whichever connection makes them.
//! - [`table`] keeps the checksums of the main file in `db/N.sqlite-sums`. That file is synced whenever the main file is, so a checkpoint
//!   that is complete has both, and one that a crash interrupts writes both again.
//! - [`frames`] keeps those of the WAL in memory. A start discards the WAL, or verifies it in another way.
//! - [`scrub`] reads the whole main file.

mod frames;
mod scrub;
mod table;
pub mod vfs;

use std::cell::Cell;
use std::ffi::c_int;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::damage::{Damage, DamageReport};
use super::fault;
use super::paths::Paths;
use super::sql_error::explain_read_error;
use super::state::proto;
use frames::Frames;
use rqlite_base::world::{Disk, Open};
pub use scrub::{Scrub, Scrubbed};
use table::Table;

/// The value of [`Checksums::covered`] once every page has a checksum, however much the file grows.
pub(super) const ALL_PAGES: u32 = u32::MAX;

/// Size of the header at the beginning of a database.
const HEADER_BYTES: u64 = 100;

thread_local! {
    /// The generation of the database in which this thread has met damage.
    static MET: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The checksums of one generation of the database.
pub(super) struct Checksums {
    generation: u64,
    page_size: usize,
    algorithm: Algorithm,
    table: Table,
    frames: Mutex<Frames>,
    /// Held while a page of the main file and its checksum disagree, because one of them is being written.
    changing: Mutex<()>,
    /// The pages up to this one have checksums. Data of an earlier release begins with none, and gets them as it is read in order.
    covered: AtomicU32,
    /// The same for the checksums that would survive a power failure.
    durable: AtomicU32,
    report: DamageReport,
}

/// CRC32C, shifted so that a page of zeros has the checksum 0. A hole in the main file, such as the page that SQLite reserves for its
/// locks, then matches a hole in the file of checksums.
#[derive(Clone, Copy)]
struct Algorithm {
    crc_of_zeros: u32,
}

impl Algorithm {
    fn new(page_size: usize) -> Self {
        Self { crc_of_zeros: crc32c::crc32c(&vec![0; page_size]) }
    }

    fn checksum(self, page: &[u8]) -> u32 {
        crc32c::crc32c(page) ^ self.crc_of_zeros
    }

    /// If the checksums differ in a single bit, it is the stored one that has changed: a CRC32C can't change so little unless three or
    /// more bits of the page do, and then only by a chance of 1 in 134 million. A sound page must not be given up for that.
    fn matches(self, page: &[u8], stored: u32) -> bool {
        (self.checksum(page) ^ stored).count_ones() <= 1
    }
}

impl Checksums {
    /// Opens the checksums that `stored` describes, and creates their file if it is missing. From now on, they verify every connection
    /// that opens the database of this `generation`.
    pub(super) fn open(
        disk: &dyn Disk,
        paths: &Paths,
        generation: u64,
        stored: proto::Checksums,
        report: &DamageReport,
    ) -> io::Result<Arc<Self>> {
        let page_size = stored.page_size as usize;
        let table = Table::new(disk.open(&paths.checksums(generation), Open::Create)?);
        table.truncate(stored.covered_pages)?;
        let checksums = Arc::new(Self {
            generation,
            page_size,
            algorithm: Algorithm::new(page_size),
            table,
            frames: Mutex::default(),
            changing: Mutex::new(()),
            covered: stored.covered_pages.into(),
            durable: stored.covered_pages.into(),
            report: report.clone(),
        });
        vfs::announce(disk.sqlite_vfs(), &paths.main(generation), &checksums)?;
        Ok(checksums)
    }

    /// Returns what `db.state` may say about the checksums now.
    pub(super) fn stored(&self) -> proto::Checksums {
        proto::Checksums {
            page_size: self.page_size as u32,
            covered_pages: self.durable.load(Ordering::Acquire),
            damaged_page: self.report.of(self.generation).and_then(|damage| damage.page).unwrap_or(0),
        }
    }

    /// Whether every page has a checksum.
    pub(super) fn is_complete(&self) -> bool {
        self.covered.load(Ordering::Acquire) == ALL_PAGES
    }

    /// Whether their file has them all too.
    pub(super) fn is_durable(&self) -> bool {
        self.durable.load(Ordering::Acquire) == ALL_PAGES
    }

    /// Makes the checksums of the main file durable. Only one thread at a time may call this, because the operating system reports a
    /// failed write only to one of them.
    pub(super) fn sync(&self) -> io::Result<()> {
        let covered = self.covered.load(Ordering::Acquire);
        self.table.sync()?;
        self.durable.store(covered, Ordering::Release);
        Ok(())
    }

    /// Whether a read of this thread has met damage in these files since [`forget_met_damage`].
    pub(super) fn has_met_damage(&self) -> bool {
        MET.get() == Some(self.generation)
    }

    /// Reports `damage` to the node, and returns the code with which the read fails that has met it.
    fn fail(&self, damage: Damage) -> c_int {
        // The text begins as SQLite's own one for a damaged file, which clients may look for.
        let text = format!("database disk image is malformed: {}", damage.text);
        fault::record(|| text.clone());
        explain_read_error(text);
        MET.set(Some(self.generation));
        self.report.note(self.generation, damage);
        ffi::SQLITE_IOERR_DATA
    }

    // The following methods stand between SQLite and the VFS of the disk, whose methods they get as closures. They return SQLite's codes.

    fn read_main(&self, out: &mut [u8], offset: u64, read: impl Fn(&mut [u8], u64) -> c_int) -> c_int {
        let (page_size, end) = (self.page_size as u64, offset + out.len() as u64);
        if end <= HEADER_BYTES {
            // SQLite guesses the page size from the header before it opens the WAL, when the first page may still be half written by a
            // checkpoint that has crashed. It reads the whole page before it uses anything else.
            return read(out, offset);
        }
        let (before, first) = ((offset % page_size) as usize, (offset / page_size) as u32 + 1);
        if before == 0 && end.is_multiple_of(page_size) {
            return self.read_pages(out, first, &read);
        }
        let mut pages = vec![0; (before + out.len()).next_multiple_of(self.page_size)];
        let code = match self.read_pages(&mut pages, first, &read) {
            // The file may end within the last page, but after the bytes that are wanted.
            ffi::SQLITE_IOERR_SHORT_READ => read(out, offset),
            code => code,
        };
        out.copy_from_slice(&pages[before..][..out.len()]);
        code
    }

    /// Fills `out` with whole pages from `first` on, and verifies them.
    fn read_pages(&self, out: &mut [u8], first: u32, read: &impl Fn(&mut [u8], u64) -> c_int) -> c_int {
        let count = (out.len() / self.page_size) as u32;
        let extends = |covered: u32| covered != ALL_PAGES && (first..first + count).contains(&(covered + 1));
        // Mostly no lock is needed. But a mismatch only counts if no checkpoint can have been writing the page at that moment.
        let mut lock = extends(self.covered.load(Ordering::Acquire)).then(|| self.changing.lock());
        loop {
            let covered = self.covered.load(Ordering::Acquire);
            let code = read(out, u64::from(first - 1) * self.page_size as u64);
            if ![ffi::SQLITE_OK, ffi::SQLITE_IOERR_SHORT_READ].contains(&code) {
                return code;
            }
            match self.first_mismatch(out, first, covered) {
                Err(error) => return table_failed(&error, ffi::SQLITE_IOERR_READ),
                Ok(Some(_)) if lock.is_none() => lock = Some(self.changing.lock()),
                Ok(Some(page)) => return self.fail(Damage::in_main_file(self.generation, page)),
                Ok(None) => {
                    if lock.is_some() && extends(covered) {
                        let new = &out[(covered + 1 - first) as usize * self.page_size..];
                        self.cover(new, covered, code == ffi::SQLITE_IOERR_SHORT_READ);
                    }
                    return code;
                }
            }
        }
    }

    fn first_mismatch(&self, pages: &[u8], first: u32, covered: u32) -> io::Result<Option<u32>> {
        for (number, page) in (first..=covered).zip(pages.chunks_exact(self.page_size)) {
            if !self.algorithm.matches(page, self.table.get(number)?) {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Computes the first checksums of the `pages` after the page `covered`. `is_end`: the file has no further ones.
    fn cover(&self, pages: &[u8], covered: u32, is_end: bool) {
        let mut numbered = (covered + 1..).zip(pages.chunks_exact(self.page_size));
        // A full disk must not fail the read. The next scrub tries again.
        if numbered.try_for_each(|(number, page)| self.table.set(number, self.algorithm.checksum(page))).is_ok() {
            let last = covered + (pages.len() / self.page_size) as u32;
            self.covered.store(if is_end { ALL_PAGES } else { last }, Ordering::Release);
        }
    }

    fn write_main(&self, page: &[u8], offset: u64, write: impl FnOnce() -> c_int) -> c_int {
        let page_size = self.page_size as u64;
        assert!(page.len() == self.page_size && offset.is_multiple_of(page_size), "SQLite writes whole pages");
        let checksum = self.algorithm.checksum(page);
        self.change_main(write, || self.table.set((offset / page_size) as u32 + 1, checksum))
    }

    fn truncate_main(&self, bytes: u64, truncate: impl FnOnce() -> c_int) -> c_int {
        self.change_main(truncate, || self.table.truncate((bytes / self.page_size as u64) as u32))
    }

    fn change_main(&self, file: impl FnOnce() -> c_int, table: impl FnOnce() -> io::Result<()>) -> c_int {
        let _changing = self.changing.lock();
        match file() {
            ffi::SQLITE_OK => {
                table().map_or_else(|error| table_failed(&error, ffi::SQLITE_IOERR_WRITE), |()| ffi::SQLITE_OK)
            }
            code => code,
        }
    }

    fn sync_main(&self, sync: impl FnOnce() -> c_int) -> c_int {
        match sync() {
            ffi::SQLITE_OK => {
                self.sync().map_or_else(|error| table_failed(&error, ffi::SQLITE_IOERR_FSYNC), |()| ffi::SQLITE_OK)
            }
            code => code,
        }
    }
}

/// Begins a piece of work, after which [`Checksums::has_met_damage`] tells whether damage may be the reason why it has failed.
pub fn forget_met_damage() {
    MET.set(None);
}

/// Verifies `pages`, from the page `first` on, of a main file that was replaced. `path` is where its checksums have been moved. Returns
/// true if there are none.
pub(super) fn matches_file(
    disk: &dyn Disk,
    path: &Path,
    page_size: usize,
    first: u32,
    pages: &[u8],
) -> io::Result<bool> {
    let file = match disk.open(path, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        file => file?,
    };
    let algorithm = Algorithm::new(page_size);
    let stored = table::read(&*file, first, pages.len() / page_size)?;
    Ok(pages.chunks_exact(page_size).zip(stored).all(|(page, stored)| algorithm.matches(page, stored)))
}

fn table_failed(error: &io::Error, code: c_int) -> c_int {
    fault::record(|| format!("cannot use the checksums of the database: {error}"));
    code
}

#[cfg(test)]
mod tests;
