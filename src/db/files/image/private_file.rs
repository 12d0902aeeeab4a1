//! A *private file* presents an [`Image`] as a database file that only one connection has open. Pages that SQLite
//! writes are stored separately, and don't change the image.
//!
//! To SQLite the file looks like a database without a WAL. Since no other connection has it open, SQLite never waits
//! for a lock, and blocks no other connection. SQLite still calls the VFS to take locks, and the file uses these calls
//! as signals:
//!
//! - The read lock marks the beginning and the end of a transaction. The file of a reader takes a new snapshot for each
//!   transaction.
//! - The write lock shows exactly which statements of an overlay need the leader's write lock.

use std::ffi::c_int;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use rusqlite::ffi;

use super::written_pages::WrittenPages;
use super::{Image, read_bytes};
use crate::SqlError;
use crate::binding::sql_error::explain_read_error;
use crate::files::main_file::{COUNTERS, FORMAT_VERSIONS};
use crate::reads::read_memory::Share;
use crate::reads::read_snapshot::SnapshotSource;
use crate::transactions::scratch::Scratch;

/// Where the header of a database has its number of pages.
const PAGE_COUNT: Range<usize> = 28..32;

/// The format versions in the header of a database in WAL mode, and of one with a rollback journal.
const WAL_FORMAT: [u8; 2] = [2, 2];
const JOURNAL_FORMAT: [u8; 2] = [1, 1];

/// The content of a private file.
#[derive(Default)]
pub(crate) struct PrivateFile {
    /// `None`: the image has been released, or there hasn't been one yet.
    image: Option<Arc<dyn Image>>,
    /// If this is set, each transaction gets a new snapshot as its image.
    follows: Option<Arc<SnapshotSource>>,
    /// Whether the current snapshot is held, so that the following transactions share it instead of taking new ones.
    is_held: bool,
    /// SQLite sees this number as the file's change counter, and empties its page cache whenever it changes.
    version: u32,
    /// The first page of this version, with its adapted header. It is cached because SQLite reads it at the beginning
    /// of each transaction.
    first_page: Option<Box<[u8]>>,
    hides_wal: bool,
    page_size: usize,
    /// Number of pages of the file, and the last page that may still be read from the image. Truncation lowers both.
    page_count: u32,
    image_count: u32,
    /// `None`: SQLite may not write.
    written: Option<WrittenPages>,
    /// Whether SQLite has asked for the write lock, and was refused.
    pub wants_to_write: bool,
}

impl PrivateFile {
    /// Returns a file that shows `image`.
    pub(crate) fn of(image: Arc<dyn Image>) -> Self {
        let mut file = Self::default();
        file.show(image, true);
        file
    }

    /// Returns a file in which each transaction sees the newest state of the database.
    pub(crate) fn following(source: Arc<SnapshotSource>) -> Self {
        Self { follows: Some(source), ..Self::default() }
    }

    /// Switches to a new snapshot, and discards the written pages. SQLite must have no transaction open on the file.
    pub(crate) fn take_snapshot(&mut self, source: &Arc<SnapshotSource>) -> Result<(), SqlError> {
        self.release();
        let snapshot = source.take()?;
        // When SQLite writes, it raises the change counter itself, and caches the written pages. Its cache is therefore
        // only known to be valid if the snapshot is unchanged and writes weren't allowed.
        let has_changed = snapshot.has_changed || self.written.is_some();
        self.show(Arc::new(snapshot), has_changed);
        Ok(())
    }

    /// Takes a snapshot, and lets the following transactions of a file that [follows](PrivateFile::following) the
    /// database all see it.
    pub(crate) fn hold_snapshot(&mut self) -> Result<(), SqlError> {
        let source = self.follows.clone().expect("only a file that follows the database takes snapshots by itself");
        self.take_snapshot(&source)?;
        self.is_held = true;
        Ok(())
    }

    /// Ends [`PrivateFile::hold_snapshot`]. SQLite must have no transaction open on the file.
    pub(crate) fn let_go(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.release();
        }
    }

    fn show(&mut self, image: Arc<dyn Image>, has_changed: bool) {
        if has_changed {
            self.version = self.version.wrapping_add(1);
            self.first_page = None;
        }
        self.page_size = image.page_size();
        self.page_count = image.page_count();
        self.image_count = image.page_count();
        self.image = Some(image);
        self.written = None;
        self.wants_to_write = false;
    }

    /// Drops the image.
    pub(crate) fn release(&mut self) {
        self.image = None;
    }

    /// Lets SQLite write until the next snapshot is taken. The written pages take space from `memory` and from
    /// `scratch`.
    pub(crate) fn allow_writes(&mut self, memory: &Arc<Share>, scratch: &Arc<Scratch>) {
        self.written.get_or_insert_with(|| WrittenPages::new(memory, scratch));
    }

    /// Discards the written pages, and makes further writes fail. The file must not be used afterwards.
    pub(crate) fn forbid_writes(&mut self) {
        self.written = None;
    }

    pub(crate) fn has_written(&self) -> bool {
        self.written.as_ref().is_some_and(|written| !written.is_empty())
    }

    /// Whether the image is that of a database in WAL mode.
    pub(super) fn hides_wal(&self) -> bool {
        self.hides_wal
    }

    // The following methods are those of the VFS. They return SQLite's codes.

    pub(super) fn begin_read(&mut self) -> c_int {
        let Some(source) = self.follows.clone().filter(|_| !self.is_held) else { return ffi::SQLITE_OK };
        self.take_snapshot(&source).map_or_else(|error| error.code, |()| ffi::SQLITE_OK)
    }

    pub(super) fn end_read(&mut self) {
        if self.follows.is_some() && !self.is_held {
            self.release();
        }
    }

    pub(super) fn begin_write(&mut self) -> c_int {
        if self.written.is_some() {
            return ffi::SQLITE_OK;
        }
        self.wants_to_write = true;
        ffi::SQLITE_BUSY
    }

    pub(super) fn size(&self) -> u64 {
        u64::from(self.page_count) * self.page_size as u64
    }

    pub(super) fn read(&mut self, out: &mut [u8], offset: u64) -> c_int {
        let within_file = self.size().saturating_sub(offset).min(out.len() as u64) as usize;
        let (found, missing) = out.split_at_mut(within_file);
        missing.fill(0);
        let part = offset as usize..offset as usize + found.len();
        if let Some(header) = self.first_page.as_ref().filter(|_| !self.has_written()).and_then(|page| page.get(part)) {
            found.copy_from_slice(header);
        } else if let Err(error) =
            read_bytes(found, offset, self.page_size, |number, page| self.read_page(number, page))
        {
            return code_of(&error);
        }
        if missing.is_empty() { ffi::SQLITE_OK } else { ffi::SQLITE_IOERR_SHORT_READ }
    }

    fn read_page(&mut self, number: u32, page: &mut [u8]) -> io::Result<()> {
        if let Some(written) = &self.written
            && written.read(number, page)?
        {
            return Ok(());
        }
        if number > self.image_count {
            page.fill(0);
        } else {
            self.image.as_ref().ok_or_else(|| io::Error::other("the snapshot was released"))?.read(number, page)?;
            if number == 1 {
                self.adapt_header(page);
                self.first_page = Some((*page).into());
            }
        }
        Ok(())
    }

    /// Rewrites the header in the image's first page, so that it describes this file.
    fn adapt_header(&mut self, page: &mut [u8]) {
        // Hide WAL mode, because otherwise SQLite would open a WAL.
        self.hides_wal = page[FORMAT_VERSIONS] == WAL_FORMAT;
        if self.hides_wal {
            page[FORMAT_VERSIONS].copy_from_slice(&JOURNAL_FORMAT);
        }
        // SQLite trusts the page count in the header only if both counters are equal. The lines below make them equal,
        // so a page count that wasn't valid has to be corrected first.
        let [counter, valid_for] = COUNTERS;
        if page[counter.clone()] != page[valid_for.clone()] {
            page[PAGE_COUNT].copy_from_slice(&self.image_count.to_be_bytes());
        }
        page[counter].copy_from_slice(&self.version.to_be_bytes());
        page[valid_for].copy_from_slice(&self.version.to_be_bytes());
    }

    pub(super) fn write(&mut self, page: &[u8], offset: u64) -> c_int {
        let Some(written) = &mut self.written else { return ffi::SQLITE_READONLY };
        assert!(
            page.len() == self.page_size && offset.is_multiple_of(self.page_size as u64),
            "SQLite writes whole pages to a database"
        );
        let number = (offset / self.page_size as u64) as u32 + 1;
        match written.write(number, page) {
            Ok(()) => {
                self.page_count = self.page_count.max(number);
                ffi::SQLITE_OK
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                ffi::SQLITE_FULL
            }
            Err(_) => ffi::SQLITE_IOERR_WRITE,
        }
    }

    pub(super) fn truncate(&mut self, size: u64) -> c_int {
        self.page_count = (size / self.page_size as u64) as u32;
        self.image_count = self.image_count.min(self.page_count);
        self.written.iter_mut().for_each(|written| written.truncate(self.page_count));
        ffi::SQLITE_OK
    }
}

/// Returns SQLite's code for a page that can't be read. An error of SQLite keeps its code.
fn code_of(error: &io::Error) -> c_int {
    if let Some(error) = error.get_ref().and_then(|cause| cause.downcast_ref::<SqlError>()) {
        return error.code;
    }
    explain_read_error(error.to_string());
    ffi::SQLITE_IOERR_READ
}
