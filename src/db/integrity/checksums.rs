//! Page checksums: each page that is read from the main file or from the WAL is verified before SQLite sees it
//! (`docs/design/attestation.md`).
//!
//! The checksums are stored apart from the pages, so that the database stays an ordinary SQLite file. Separate storage
//! also detects a write that the disk has lost or has put in the wrong place. A checksum inside the page couldn't,
//! because the outdated or misplaced page would match its own checksum.
//!
//! - [`vfs`] passes all of SQLite's reads and writes of the two files through this module, whichever connection makes
//!   them.
//! - [`table`] keeps the checksums of the main file in `db/N.sqlite-sums`. That file is synced whenever the main file
//!   is. After a complete checkpoint both files are therefore durable, and a checkpoint that a crash interrupts writes
//!   both again.
//! - [`frames`] keeps the checksums of the WAL in memory only. Startup either discards the WAL, or verifies it by
//!   SQLite's own frame checksums.
//! - [`incoming`] computes the checksums of a file that is to become the main file.
//! - [`scrub`] reads and verifies the whole main file.

mod frames;
pub mod incoming;
mod scrub;
mod table;
pub mod vfs;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::c_int;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::damage::{Damage, DamageReport};
use crate::binding::fault;
use crate::binding::sql_error::explain_read_error;
use crate::files::paths::Paths;
use crate::files::state::proto;
use frames::Frames;
use rqlite_base::world::{Disk, Open};
pub use scrub::{Scrub, Scrubbed};
use table::Table;

/// The value of [`Checksums::covered`] once every page has a checksum, however much the file grows.
pub(crate) const ALL_PAGES: u32 = u32::MAX;

/// Size of the header at the beginning of a database.
const HEADER_BYTES: u64 = 100;

thread_local! {
    /// The generation of the database in which this thread has detected damage, if it has.
    static MET: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The checksums of one generation of the database.
pub(crate) struct Checksums {
    generation: u64,
    page_size: usize,
    algorithm: Algorithm,
    table: Table,
    frames: Mutex<Frames>,
    /// Held while a page of the main file and its checksum disagree, because one of them is being written.
    changing: Mutex<()>,
    /// The pages that a checkpoint has failed to write. They may be half written, which is no damage: readers get them
    /// from the WAL, until a checkpoint has written them again.
    unfinished: Mutex<BTreeSet<u32>>,
    /// The pages up to this page number have checksums. A database from an earlier release starts without any, and gets
    /// them as its pages are read in order.
    covered: AtomicU32,
    /// Like `covered`, but counts only the checksums that are synced, and would survive a power failure.
    durable: AtomicU32,
    report: DamageReport,
}

/// CRC32C, XORed with a constant so that a page of zeros has the checksum 0. A hole in the main file, such as the page
/// that SQLite reserves for its locks, then matches a hole in the file of checksums.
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

    /// Whether `page` matches the `stored` checksum. A difference of a single bit is tolerated, because it means that
    /// the stored checksum was damaged and not the page. A CRC32C can't change by only one bit unless three or more
    /// bits of the page change, and even then the chance is 1 in 134 million. An intact page must not be declared
    /// damaged because of a flipped bit in its checksum.
    fn matches(self, page: &[u8], stored: u32) -> bool {
        (self.checksum(page) ^ stored).count_ones() <= 1
    }
}

impl Checksums {
    /// Opens the checksums that `stored` describes, and creates their file if it is missing. From now on, the reads of
    /// every connection that opens the database of this `generation` are verified.
    pub(crate) fn open(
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
            unfinished: Mutex::default(),
            covered: stored.covered_pages.into(),
            durable: stored.covered_pages.into(),
            report: report.clone(),
        });
        vfs::announce(disk.sqlite_vfs(), &paths.main(generation), &checksums)?;
        Ok(checksums)
    }

    /// Returns the description of the checksums for `db.state`. It covers only the checksums that are durable.
    pub(crate) fn stored(&self) -> proto::Checksums {
        proto::Checksums {
            page_size: self.page_size as u32,
            covered_pages: self.durable.load(Ordering::Acquire),
            damaged_page: self.report.of(self.generation).and_then(|damage| damage.page).unwrap_or(0),
        }
    }

    /// Whether every page has a checksum.
    pub(crate) fn is_complete(&self) -> bool {
        self.covered.load(Ordering::Acquire) == ALL_PAGES
    }

    /// Whether every page has a checksum that is synced to disk.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable.load(Ordering::Acquire) == ALL_PAGES
    }

    /// Makes the checksums of the main file durable. Only one thread at a time may call this. The operating system
    /// reports a failed write to only one caller of fsync, so a second caller would wrongly take the checksums for
    /// durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let covered = self.covered.load(Ordering::Acquire);
        self.table.sync()?;
        self.durable.store(covered, Ordering::Release);
        Ok(())
    }

    /// Whether a read on this thread has detected damage in this generation's files since [`forget_met_damage`].
    pub(crate) fn has_met_damage(&self) -> bool {
        MET.get() == Some(self.generation)
    }

    /// Reports `damage` to the node. Returns the SQLite error code for the read that has detected it.
    fn fail(&self, damage: Damage) -> c_int {
        // The message begins like SQLite's own message for a damaged file, because clients may search for that.
        let text = format!("database disk image is malformed: {}", damage.text);
        fault::record(|| text.clone());
        explain_read_error(text);
        MET.set(Some(self.generation));
        self.report.note(self.generation, damage);
        ffi::SQLITE_IOERR_DATA
    }

    // The following methods sit between SQLite and the disk's VFS. Each gets the underlying VFS method as a closure,
    // and returns an SQLite result code.

    fn read_main(&self, out: &mut [u8], offset: u64, read: impl Fn(&mut [u8], u64) -> c_int) -> c_int {
        let page_size = self.page_size as u64;
        let end = offset + out.len() as u64;
        if end <= HEADER_BYTES {
            // This read isn't verified. SQLite reads the header to guess the page size before it opens the WAL, and at
            // that time the first page may still be half written by a checkpoint that has crashed. SQLite reads the
            // whole page before it uses anything else from the header.
            return read(out, offset);
        }
        let before = (offset % page_size) as usize;
        let first = (offset / page_size) as u32 + 1;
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
        // Most reads need no lock. But a checkpoint may be writing the page at this moment, so that the page and its
        // checksum briefly disagree. A mismatch therefore counts only if it occurs again under the lock.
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
            if !self.algorithm.matches(page, self.table.get(number)?) && !self.unfinished.lock().contains(&number) {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Computes and stores checksums for `pages`, which have none yet, and which directly follow the page `covered`.
    /// `is_end` says that the file has no further pages.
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
        let number = (offset / page_size) as u32 + 1;
        let _changing = self.changing.lock();
        let code = Self::change_main(write, || self.table.set(number, checksum));
        if code == ffi::SQLITE_OK {
            self.unfinished.lock().remove(&number);
        } else {
            self.unfinished.lock().insert(number);
        }
        code
    }

    fn truncate_main(&self, bytes: u64, truncate: impl FnOnce() -> c_int) -> c_int {
        let _changing = self.changing.lock();
        Self::change_main(truncate, || self.table.truncate((bytes / self.page_size as u64) as u32))
    }

    fn change_main(file: impl FnOnce() -> c_int, table: impl FnOnce() -> io::Result<()>) -> c_int {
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

/// Clears this thread's record of detected damage. Call this before an operation. If the operation then fails,
/// [`Checksums::has_met_damage`] tells whether damage may be the reason.
pub fn forget_met_damage() {
    MET.set(None);
}

/// Verifies `pages` of an old main file that was replaced. `first` is the number of the first of these pages, and
/// `path` is the place to which the file's checksums were moved. Also returns true if the file has no checksums.
pub(crate) fn matches_file(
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
