//! A *layer* is a sparse database file on the disk that contains only the pages that SQLite has written to it. All
//! other pages are read from an [`Image`].
//!
//! To SQLite a layer is an ordinary database with a WAL, which several connections may open.

use std::ffi::c_int;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::ffi;

use super::{Image, read_bytes};
use crate::binding::fault;
use crate::binding::sql_error::explain_read_error;
use crate::files::page_set::PageSet;

/// Tracks which pages of a layer are read from its file, and which from its image.
pub(crate) struct Layer {
    pub image: Arc<dyn Image>,
    own: Mutex<OwnPages>,
    /// Why the image could not be read, the first time that happened.
    failure: Mutex<Option<String>>,
}

/// The pages that come from the file on the disk.
struct OwnPages {
    written: PageSet,
    /// All pages after this one come from the file too. It starts as the image's page count, and decreases if the file
    /// is truncated.
    after: u32,
}

impl Layer {
    pub(crate) fn new(image: Arc<dyn Image>) -> Self {
        let own = Mutex::new(OwnPages { written: PageSet::default(), after: image.page_count() });
        Self { image, own, failure: Mutex::new(None) }
    }

    /// Returns why a page could not be read, if one couldn't.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Returns the pages that may differ from those of the image.
    pub(crate) fn own_pages(&self) -> PageSet {
        let own = self.own.lock();
        own.written.iter().chain(own.after.saturating_add(1)..=self.image.page_count()).collect()
    }

    /// Fills `out` with the bytes from `offset` on, and returns SQLite's code. `read_own` does the same for the file on
    /// the disk.
    pub(super) fn read(
        &self,
        mut out: &mut [u8],
        mut offset: u64,
        mut read_own: impl FnMut(&mut [u8], u64) -> c_int,
    ) -> c_int {
        while !out.is_empty() {
            let (is_own, length) = self.extent(offset, out.len());
            let part = out.split_off_mut(..length).expect("an extent is no longer than asked for");
            let code = if is_own {
                read_own(part, offset)
            } else {
                self.read_image(part, offset).map_or_else(|error| self.failed(&error), |()| ffi::SQLITE_OK)
            };
            if code != ffi::SQLITE_OK {
                out.fill(0);
                return code;
            }
            offset += length as u64;
        }
        ffi::SQLITE_OK
    }

    /// Notes that SQLite writes `length` bytes at `offset` to the file on the disk.
    pub(crate) fn note_write(&self, length: usize, offset: u64) {
        let size = self.image.page_size();
        assert!(length == size && offset.is_multiple_of(size as u64), "SQLite writes whole pages to a database");
        self.own.lock().written.insert((offset / size as u64) as u32 + 1);
    }

    /// Notes that SQLite truncates the file on the disk to `size` bytes.
    pub(crate) fn note_truncation(&self, size: u64) {
        let after = &mut self.own.lock().after;
        *after = (*after).min((size / self.image.page_size() as u64) as u32);
    }

    /// Returns whether the byte at `offset` comes from the file on the disk, and how many of the next `length` bytes
    /// come from the same source.
    pub(crate) fn extent(&self, offset: u64, length: usize) -> (bool, usize) {
        let size = self.image.page_size() as u64;
        let own = self.own.lock();
        let is_own = |at: u64| at / size >= u64::from(own.after) || own.written.contains((at / size) as u32 + 1);
        let end = offset + length as u64;
        let mut pages = ((offset / size + 1) * size..end).step_by(size as usize);
        (is_own(offset), (pages.find(|at| is_own(*at) != is_own(offset)).unwrap_or(end) - offset) as usize)
    }

    fn read_image(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        let size = self.image.page_size();
        if offset.is_multiple_of(size as u64) && out.len().is_multiple_of(size) {
            // Read all pages with one call, so that an image in an object store can fetch adjacent pages together.
            return self.image.read((offset / size as u64) as u32 + 1, out);
        }
        read_bytes(out, offset, size, |number, page| self.image.read(number, page))
    }

    /// Notes why the image can't be read. Returns the code for SQLite.
    fn failed(&self, error: &io::Error) -> c_int {
        let why = format!("cannot read the database as it was: {error}");
        fault::record(|| why.clone());
        self.failure.lock().get_or_insert_with(|| why.clone());
        explain_read_error(why);
        ffi::SQLITE_IOERR_READ
    }
}
