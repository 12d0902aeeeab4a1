//! The production VFS (SQLite's interface to the operating system): a thin layer over SQLite's own `unix-excl`.
//!
//! This layer takes time and randomness from the log entry that is being applied, keeps temporary files in the data
//! directory, records every failed call, and lets [`checksums`] verify the pages of the node's database.
//!
//! There are two reasons for `unix-excl` as the base VFS. It keeps the WAL index in memory instead of in a `-shm` file,
//! which makes reads 2.2 and writes 1.5 times as fast. It also locks out other processes. SQLite enables this behaviour
//! by comparing the VFS's name with `unix-excl`, so this layer is registered under the same name, as the default VFS.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::fault;
use crate::integrity::checksums;
use crate::semantics::entry;
use crate::semantics::growth::{self, Kind};

const NAME: &std::ffi::CStr = c"unix-excl";

/// The Unix epoch in milliseconds on SQLite's time scale, which begins at noon on November 24, 4714 BC.
pub const JULIAN_EPOCH_MS: i64 = 210_866_760_000_000;

/// A long checkpoint, and a transaction that writes much to the WAL, sync their file each time they have written this
/// many bytes. Otherwise the final fsync would flush gigabytes at once, and the fsyncs of the Raft log would have to
/// wait for it. After a VACUUM of 2 GB, that wait would be a second.
const SYNC_BYTES: usize = 16 << 20;

static BASE: OnceLock<Base> = OnceLock::new();

thread_local! {
    /// Number of bytes that this thread has written since its last sync or commit.
    static WRITTEN: Cell<usize> = const { Cell::new(0) };
}

struct Base {
    vfs: ffi::sqlite3_vfs,
    temporary: Vec<u8>,
    next_temporary: AtomicU64,
    /// One wrapper for each combination of a method table of the base VFS and a kind of file.
    methods: Mutex<Vec<&'static Wrapped>>,
}

// SAFETY: the VFS struct is only read, and SQLite calls its methods from any thread.
unsafe impl Send for Base {}
unsafe impl Sync for Base {}

/// Our method table for a file, and the table of the base VFS that it calls. The file's `pMethods` points to the first
/// field.
#[repr(C)]
struct Wrapped {
    methods: ffi::sqlite3_io_methods,
    base: *const ffi::sqlite3_io_methods,
    /// `None`: the growth of these files isn't counted.
    kind: Option<Kind>,
}

// SAFETY: immutable once built; `base` points at a static table of SQLite.
unsafe impl Send for Wrapped {}
unsafe impl Sync for Wrapped {}

/// Registers the VFS. `temporary` is the directory for SQLite's temporary files.
pub(crate) fn register(temporary: &Path) {
    // SAFETY: SQLite is initialised; the found VFS is static, and so is the copy that is registered.
    unsafe {
        let found = ffi::sqlite3_vfs_find(NAME.as_ptr());
        assert!(!found.is_null(), "SQLite is built with its unix VFS");
        let base = BASE.get_or_init(|| Base {
            vfs: std::ptr::read(found),
            temporary: temporary.as_os_str().as_encoded_bytes().to_vec(),
            next_temporary: AtomicU64::new(0),
            methods: Mutex::new(Vec::new()),
        });
        // `pAppData` is kept, because the unix VFS stores its locking style there.
        let mut shim = Box::new(std::ptr::read(&base.vfs));
        shim.pNext = std::ptr::null_mut();
        shim.zName = NAME.as_ptr();
        shim.xOpen = Some(open);
        shim.xRandomness = Some(randomness);
        shim.xCurrentTime = Some(current_time);
        shim.xCurrentTimeInt64 = Some(current_time_int64);
        assert_eq!(ffi::sqlite3_vfs_register(Box::into_raw(shim), 1), ffi::SQLITE_OK);
    }
}

fn base() -> &'static Base {
    BASE.get().expect("the base VFS is saved before ours is registered")
}

unsafe extern "C" fn current_time_int64(vfs: *mut ffi::sqlite3_vfs, out: *mut i64) -> c_int {
    match entry::now_ms() {
        Some(now) => {
            // SAFETY: SQLite passes an output pointer.
            unsafe { *out = JULIAN_EPOCH_MS + now };
            ffi::SQLITE_OK
        }
        // SAFETY: the base method with SQLite's own arguments.
        None => unsafe { base().vfs.xCurrentTimeInt64.expect("unix has it")(vfs, out) },
    }
}

/// Converts the answer of `xCurrentTimeInt64`, which `vfs` must have, to days.
pub(crate) unsafe extern "C" fn current_time(vfs: *mut ffi::sqlite3_vfs, out: *mut f64) -> c_int {
    let mut ms = 0;
    // SAFETY: SQLite passes the VFS. `ms` and `out` are both valid to write to.
    unsafe {
        let code = (*vfs).xCurrentTimeInt64.expect("our VFSs have it")(vfs, &mut ms);
        *out = ms as f64 / 86_400_000.0;
        code
    }
}

unsafe extern "C" fn randomness(vfs: *mut ffi::sqlite3_vfs, length: c_int, out: *mut c_char) -> c_int {
    // SAFETY: SQLite passes a buffer of `length` bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize) };
    if entry::fill(bytes) {
        return length;
    }
    // SAFETY: the base method with SQLite's own arguments.
    unsafe { base().vfs.xRandomness.expect("unix has it")(vfs, length, out) }
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let base = base();
    // SQLite passes no name for a temporary file. Naming the file here puts it into the data directory, and keeps
    // SQLite from drawing random numbers for the name. Such draws would shift the entry's random numbers differently on
    // each node, because how often a statement needs temporary files depends on the node's cache. The file is unlinked
    // as soon as it is open.
    let temporary = name.is_null().then(|| {
        let mut path = base.temporary.clone();
        path.extend_from_slice(format!("/sqlite-{}", base.next_temporary.fetch_add(1, Ordering::Relaxed)).as_bytes());
        // The unix VFS looks for URI parameters after the first zero byte.
        path.extend_from_slice(b"\0\0");
        path
    });
    let path = temporary.as_ref().map_or(name, |path| path.as_ptr().cast());
    // SAFETY: the base method with SQLite's arguments, or with a path that outlives the call.
    let code = unsafe { base.vfs.xOpen.expect("unix has it")(vfs, path, file, flags, out_flags) };
    if code != ffi::SQLITE_OK {
        failed("open", code);
        return code;
    }
    let kind = match temporary {
        Some(_) => Some(Kind::Temporary),
        None => (flags & ffi::SQLITE_OPEN_WAL != 0).then_some(Kind::Wal),
    };
    // SAFETY: the base opened the file, so `pMethods` points at one of its static tables.
    unsafe {
        (*file).pMethods = &wrapper((*file).pMethods, kind).methods;
        checksums::vfs::attach(vfs, name, file, flags);
    }
    code
}

/// Returns our method table for files of this kind whose table in the base VFS is `methods`.
fn wrapper(methods: *const ffi::sqlite3_io_methods, kind: Option<Kind>) -> &'static Wrapped {
    let mut known = base().methods.lock();
    if let Some(wrapped) = known.iter().find(|wrapped| std::ptr::eq(wrapped.base, methods) && wrapped.kind == kind) {
        return wrapped;
    }
    // SAFETY: a static table of SQLite.
    let mut copy = unsafe { std::ptr::read(methods) };
    copy.xRead = Some(read);
    copy.xWrite = Some(write);
    copy.xTruncate = Some(truncate);
    copy.xSync = Some(sync);
    copy.xFileSize = Some(file_size);
    if kind == Some(Kind::Temporary) {
        copy.xClose = Some(close_temporary);
    }
    let wrapped: &'static Wrapped = Box::leak(Box::new(Wrapped { methods: copy, base: methods, kind }));
    known.push(wrapped);
    wrapped
}

/// Returns our method table of `file`.
unsafe fn wrapped(file: *mut ffi::sqlite3_file) -> &'static Wrapped {
    // SAFETY: only files opened by `open` have our methods, and their table is the first field of a `Wrapped`.
    unsafe { &*(*file).pMethods.cast::<Wrapped>() }
}

/// Returns the base VFS's method table of `file`.
unsafe fn base_of(file: *mut ffi::sqlite3_file) -> &'static ffi::sqlite3_io_methods {
    // SAFETY: as in `wrapped`; it points at a static table.
    unsafe { &*wrapped(file).base }
}

fn failed(call: &str, code: c_int) {
    if code != ffi::SQLITE_OK && code != ffi::SQLITE_IOERR_SHORT_READ {
        fault::record(|| format!("cannot {call} a database file: {}", rusqlite::ffi::code_to_str(code)));
    }
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, buffer: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: this calls the base VFS's method with SQLite's own arguments. The same is true below.
    let code = unsafe { base_of(file).xRead.expect("unix has it")(file, buffer, length, offset) };
    failed("read", code);
    code
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, buffer: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: as in `read`; the buffer has `length` bytes.
    let (kind, bytes) =
        unsafe { (wrapped(file).kind, std::slice::from_raw_parts(buffer.cast::<u8>(), length as usize)) };
    if kind.is_some_and(|kind| !growth::admit(kind, file.addr(), bytes, offset)) {
        // The entry's limit on disk space is the same on every node, so this isn't a fault.
        return ffi::SQLITE_FULL;
    }
    // SAFETY: as in `read`.
    let code = unsafe { base_of(file).xWrite.expect("unix has it")(file, buffer, length, offset) };
    failed("write", code);
    if code != ffi::SQLITE_OK || kind == Some(Kind::Temporary) {
        return code;
    }
    let written = WRITTEN.get() + bytes.len();
    // The header of a frame says whether the frame ends a transaction. The count restarts there, so short transactions
    // never cause a sync.
    let ends = kind == Some(Kind::Wal) && bytes.len() == growth::FRAME_HEADER && bytes[4..8] != [0; 4];
    WRITTEN.set(if ends || written >= SYNC_BYTES { 0 } else { written });
    if written < SYNC_BYTES || ends {
        return code;
    }
    // SAFETY: as in `read`.
    unsafe { sync(file, ffi::SQLITE_SYNC_NORMAL) }
}

unsafe extern "C" fn close_temporary(file: *mut ffi::sqlite3_file) -> c_int {
    growth::close(file.addr());
    // SAFETY: as in `read`.
    unsafe { base_of(file).xClose.expect("unix has it")(file) }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `read`.
    let code = unsafe { base_of(file).xTruncate.expect("unix has it")(file, size) };
    failed("truncate", code);
    code
}

unsafe extern "C" fn sync(file: *mut ffi::sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as in `read`.
    let code = unsafe { base_of(file).xSync.expect("unix has it")(file, flags) };
    failed("sync", code);
    code
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: as in `read`.
    let code = unsafe { base_of(file).xFileSize.expect("unix has it")(file, out) };
    failed("get the size of", code);
    code
}
