//! The file that SQLite has open in an overlay ([`super::overlay`]): the pages that the overlay has written, and for all others
//! those of a [snapshot](super::read_snapshot).
//!
//! ```text
//! SQLite ─► this VFS ─┬─► pages that the overlay has written, in memory
//!                     └─► a read snapshot ─► WAL, main file
//! ```
//!
//! To SQLite it looks like a database without a WAL that nobody else has open. So it never waits for a lock, and nobody waits for
//! it. SQLite still asks for the lock before it writes, which shows exactly which statements need the write lock. Files for sorting are ordinary temporary ones.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int, c_void};
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rusqlite::ffi;

use super::authorizer::Role;
use super::connection::Connection;
use super::ledger::Ledger;
use super::main_file::{COUNTERS, FORMAT_VERSIONS};
use super::pinned_file::{self, VFS_BASE, register_vfs};
use super::read_memory::{Refusal, Share};
use super::read_snapshot::{ReadSnapshot, ReadSnapshots};
use super::vfs::{self, JULIAN_EPOCH_MS};
use super::{SqlError, entry};

/// Limit on the bytes of pages that an overlay writes.
const WRITTEN_MAX: usize = 64 << 20;

/// Where the first page has the number of pages.
const PAGE_COUNT: std::ops::Range<usize> = 28..32;

thread_local! {
    /// The pages of the file that this thread is opening. SQLite only passes on a name.
    static OPENING: Cell<Option<Arc<Mutex<Pages>>>> = const { Cell::new(None) };
}

/// The pages of an overlay.
pub(super) struct Pages {
    snapshot: Arc<Mutex<ReadSnapshot>>,
    /// How many snapshots were taken. SQLite sees it as the file's change counter, and so empties its cache for each one.
    version: u32,
    page_size: usize,
    /// Number of pages of the overlay, and how many of them may still come from the snapshot.
    count: u32,
    pinned: u32,
    written: BTreeMap<u32, Box<[u8]>>,
    /// Memory for `written`.
    ledger: Ledger,
    /// Why there was no memory for a page.
    pub refusal: Option<Refusal>,
    pub may_write: bool,
    /// SQLite wanted to write, but wasn't allowed to.
    pub wants_to_write: bool,
}

/// What SQLite allocates for an open file: its method table, and our part.
#[repr(C)]
struct OpenFile {
    base: ffi::sqlite3_file,
    /// The file owns this reference.
    pages: *const Mutex<Pages>,
}

impl Pages {
    /// Returns pages that show nothing before [`Pages::begin`].
    pub(crate) fn new(snapshot: Arc<Mutex<ReadSnapshot>>, memory: &Arc<Share>) -> Self {
        Self {
            snapshot,
            version: 0,
            page_size: 0,
            count: 0,
            pinned: 0,
            written: BTreeMap::new(),
            ledger: Ledger::new(memory),
            refusal: None,
            may_write: false,
            wants_to_write: false,
        }
    }

    /// Shows the current state of the database. SQLite must have no transaction open on the file.
    pub(crate) fn begin(&mut self, snapshots: &ReadSnapshots, memory: &Arc<Share>) -> Result<(), SqlError> {
        let (count, page_size) = snapshots.take(&self.snapshot, memory)?;
        let version = self.version.wrapping_add(1);
        *self = Self { version, page_size, count, pinned: count, ..Self::new(self.snapshot.clone(), memory) };
        Ok(())
    }

    /// Gives up the snapshot.
    pub(crate) fn end(&self) {
        self.snapshot.lock().release();
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshot.lock().is_taken()
    }

    pub(crate) fn has_written(&self) -> bool {
        !self.written.is_empty()
    }

    fn size(&self) -> u64 {
        u64::from(self.count) * self.page_size as u64
    }

    /// Fills `out` with the bytes from `offset` on. Returns how many of them are within the file; `None` if they can't be read.
    fn read(&self, out: &mut [u8], offset: u64) -> Option<usize> {
        let there = self.size().saturating_sub(offset).min(out.len() as u64) as usize;
        let mut done = 0;
        while done < there {
            let at = offset + done as u64;
            let number = (at / self.page_size as u64) as u32 + 1;
            let within = (at % self.page_size as u64) as usize;
            let length = (self.page_size - within).min(there - done);
            self.read_page(number, within, &mut out[done..done + length])?;
            done += length;
        }
        out[there..].fill(0);
        Some(there)
    }

    /// Fills `out` with the bytes of a page from `within` on.
    fn read_page(&self, number: u32, within: usize, out: &mut [u8]) -> Option<()> {
        let part = within..within + out.len();
        if let Some(page) = self.written.get(&number) {
            out.copy_from_slice(&page[part]);
        } else if number > self.pinned {
            out.fill(0);
        } else {
            let mut snapshot = self.snapshot.lock();
            let page = snapshot.read(number)?;
            if number == 1 {
                // Otherwise SQLite would look for a WAL.
                page[FORMAT_VERSIONS].fill(1);
                COUNTERS
                    .into_iter()
                    .for_each(|counter| page[counter][..4].copy_from_slice(&self.version.to_be_bytes()));
                page[PAGE_COUNT].copy_from_slice(&self.pinned.to_be_bytes());
            }
            out.copy_from_slice(&page[part]);
        }
        Some(())
    }

    /// Stores a page. Returns false if there is no memory for it.
    fn write(&mut self, bytes: &[u8], offset: u64) -> bool {
        assert!(
            bytes.len() == self.page_size && offset.is_multiple_of(self.page_size as u64),
            "SQLite writes whole pages to a database"
        );
        let number = (offset / self.page_size as u64) as u32 + 1;
        if let Some(page) = self.written.get_mut(&number) {
            page.copy_from_slice(bytes);
            return true;
        }
        if (self.written.len() + 1) * self.page_size > WRITTEN_MAX {
            return false;
        }
        // Within a statement, the journal grows by as much.
        if let Err(refusal) = self.ledger.raise_to(2 * (self.written.len() + 1) * self.page_size) {
            self.refusal = Some(refusal);
            return false;
        }
        self.written.insert(number, bytes.into());
        self.count = self.count.max(number);
        true
    }

    fn truncate(&mut self, size: u64) {
        self.count = (size / self.page_size as u64) as u32;
        self.pinned = self.pinned.min(self.count);
        self.written.split_off(&(self.count + 1));
    }
}

/// Opens the file with `pages`. Temporary files go through the VFS named `vfs`.
pub(super) fn open(pages: Arc<Mutex<Pages>>, vfs: &str) -> Result<Connection, SqlError> {
    let name = register(vfs)?;
    OPENING.set(Some(pages));
    let connection = Connection::open(Path::new("view"), name, Role::Overlay);
    OPENING.take();
    connection
}

/// Registers a VFS whose temporary files go through the one named `vfs`, unless that was done before. Returns its name.
fn register(vfs: &str) -> Result<&'static str, SqlError> {
    /// Maps the name of the VFS for temporary files to the name of ours.
    static REGISTERED: Mutex<BTreeMap<String, &'static str>> = Mutex::new(BTreeMap::new());
    let mut registered = REGISTERED.lock();
    if let Some(name) = registered.get(vfs) {
        return Ok(name);
    }
    let temporary_vfs = CString::new(vfs).expect("the name of a VFS contains no zero byte");
    // SAFETY: the name is valid.
    let base = unsafe { ffi::sqlite3_vfs_find(temporary_vfs.as_ptr()) };
    if base.is_null() {
        return Err(SqlError::generic(format!("no such vfs: {vfs}")));
    }
    let name: &'static CStr = Box::leak(CString::new(format!("view of {vfs}")).expect("as above").into_boxed_c_str());
    register_vfs(ffi::sqlite3_vfs {
        iVersion: 2,
        // SAFETY: it was just found.
        szOsFile: unsafe { (*base).szOsFile }.max(size_of::<OpenFile>() as c_int),
        zName: name.as_ptr(),
        // That VFS may be unregistered later, so only its name is kept.
        pAppData: temporary_vfs.into_raw().cast(),
        xOpen: Some(open_file),
        xCurrentTime: Some(vfs::current_time),
        xCurrentTimeInt64: Some(current_time_int64),
        ..VFS_BASE
    });
    let name = name.to_str().expect("it was made of a text");
    registered.insert(vfs.into(), name);
    Ok(name)
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xDeviceCharacteristics: Some(device_characteristics),
    ..pinned_file::METHODS
};

unsafe extern "C" fn open_file(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes our VFS, room for as large a file as `szOsFile` says, and a pointer for the flags or NULL. The found
    // VFS is registered, and has got no file yet.
    unsafe {
        if flags & ffi::SQLITE_OPEN_MAIN_DB == 0 {
            let base = ffi::sqlite3_vfs_find((*vfs).pAppData.cast());
            let open = base.as_ref().and_then(|base| base.xOpen);
            (*file).pMethods = std::ptr::null();
            return open.map_or(ffi::SQLITE_CANTOPEN, |open| open(base, name, file, flags, out_flags));
        }
        let Some(pages) = OPENING.take() else {
            (*file).pMethods = std::ptr::null();
            return ffi::SQLITE_CANTOPEN;
        };
        let base = ffi::sqlite3_file { pMethods: &METHODS };
        file.cast::<OpenFile>().write(OpenFile { base, pages: Arc::into_raw(pages) });
        if !out_flags.is_null() {
            *out_flags = flags;
        }
    }
    ffi::SQLITE_OK
}

/// Returns the pages of an open file.
///
/// # Safety
/// `file` was opened by [`open_file`] and not closed yet.
unsafe fn pages<'a>(file: *mut ffi::sqlite3_file) -> MutexGuard<'a, Pages> {
    // SAFETY: the file owns them.
    unsafe { &*(*file.cast::<OpenFile>()).pages }.lock()
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open_file` has made the pointer from an `Arc`. SQLite closes a file once.
    unsafe { drop(Arc::from_raw((*file.cast::<OpenFile>()).pages)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file that no other thread uses, and a buffer of `length` bytes.
    let (pages, buffer) = unsafe { (pages(file), std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize)) };
    match pages.read(buffer, offset as u64) {
        None => ffi::SQLITE_IOERR_READ,
        Some(there) if there == buffer.len() => ffi::SQLITE_OK,
        Some(_) => ffi::SQLITE_IOERR_SHORT_READ,
    }
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: as in `read`.
    let (mut pages, bytes) = unsafe { (pages(file), std::slice::from_raw_parts(bytes.cast::<u8>(), length as usize)) };
    if pages.write(bytes, offset as u64) { ffi::SQLITE_OK } else { ffi::SQLITE_FULL }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `read`.
    unsafe { pages(file) }.truncate(size as u64);
    ffi::SQLITE_OK
}

unsafe extern "C" fn lock(file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    // SAFETY: as in `read`.
    let mut pages = unsafe { pages(file) };
    if level < ffi::SQLITE_LOCK_RESERVED || pages.may_write {
        return ffi::SQLITE_OK;
    }
    pages.wants_to_write = true;
    ffi::SQLITE_BUSY
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: as in `read`, and an output pointer.
    unsafe { *out = pages(file).size() as i64 };
    ffi::SQLITE_OK
}

/// With this, SQLite journals single pages instead of whole sectors.
unsafe extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

unsafe extern "C" fn current_time_int64(_: *mut ffi::sqlite3_vfs, out: *mut i64) -> c_int {
    // SAFETY: SQLite passes an output pointer. The session sets the time that a step sees.
    unsafe { *out = JULIAN_EPOCH_MS + entry::now_ms().unwrap_or_default() };
    ffi::SQLITE_OK
}
