//! Lets SQLite read a pinned file, as it was when the pin was taken.
//!
//! ```text
//! SQL dump ─► SQLite ─► this VFS ─► pin ─┬─► the main file
//!                                        └─► a copy in tmp/, once a checkpoint needs the main file
//! ```
//!
//! A dump reads the database with SQL, and takes as long as its client does. If SQLite had the main file open, it would keep
//! checkpoints waiting (`docs/design/hazards.md#h15`), and a copy for each dump would take the disk space of a whole database.
//! So SQLite asks the pin for each page, and doesn't notice where the page comes from.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::Path;
use std::sync::{Arc, Once};

use rusqlite::ffi;

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::pin::FilePin;

/// Name of the VFS, and of its only file.
const NAME: &CStr = c"lease";

static REGISTERED: Once = Once::new();

thread_local! {
    /// The pin whose file this thread is opening. SQLite only passes on a name.
    static OPENING: RefCell<Option<Arc<FilePin>>> = const { RefCell::new(None) };
}

/// What SQLite allocates for an open file: its method table, and our part.
#[repr(C)]
struct OpenFile {
    base: ffi::sqlite3_file,
    /// A reference that the file owns.
    pin: *const FilePin,
}

/// Opens the database that `pin` holds, for reading. All of it is available until the connection is closed.
pub(super) fn open(pin: &Arc<FilePin>) -> Result<Connection, SqlError> {
    let name = NAME.to_str().expect("it is ASCII");
    REGISTERED.call_once(|| register_vfs(ffi::sqlite3_vfs { zName: NAME.as_ptr(), ..VFS_BASE }));
    pin.read_in_any_order();
    OPENING.set(Some(pin.clone()));
    let connection = Connection::open(Path::new(name), name, Role::Reader);
    OPENING.take();
    let connection = connection?;
    // This VFS has no temporary files. Only the names of all tables are sorted.
    connection.run("PRAGMA temp_store=MEMORY")?;
    Ok(connection)
}

/// Registers a VFS for as long as the process runs.
pub(super) fn register_vfs(vfs: ffi::sqlite3_vfs) {
    // SAFETY: the struct is valid, and is never freed or moved.
    let code = unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0) };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite refused the VFS");
}

/// A VFS without a directory, and without a name yet. Overlays use it as a template.
pub(super) const VFS_BASE: ffi::sqlite3_vfs = ffi::sqlite3_vfs {
    iVersion: 1,
    szOsFile: size_of::<OpenFile>() as c_int,
    mxPathname: 64,
    pNext: std::ptr::null_mut(),
    zName: std::ptr::null(),
    pAppData: std::ptr::null_mut(),
    xOpen: Some(open_file),
    xDelete: Some(delete),
    xAccess: Some(access),
    xFullPathname: Some(full_pathname),
    xDlOpen: None,
    xDlError: None,
    xDlSym: None,
    xDlClose: None,
    xRandomness: Some(randomness),
    xSleep: Some(sleep),
    xCurrentTime: Some(current_time),
    xGetLastError: None,
    xCurrentTimeInt64: None,
    xSetSystemCall: None,
    xGetSystemCall: None,
    xNextSystemCall: None,
};

pub(super) static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(nothing),
    xFileSize: Some(file_size),
    xLock: Some(nothing),
    xUnlock: Some(nothing),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: None,
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn open_file(
    _vfs: *mut ffi::sqlite3_vfs,
    _name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let pin = if flags & ffi::SQLITE_OPEN_MAIN_DB == 0 { None } else { OPENING.take() };
    // SAFETY: SQLite passes room for an `OpenFile`, as `szOsFile` says, and a pointer for the flags or NULL.
    unsafe {
        let Some(pin) = pin else {
            (*file).pMethods = std::ptr::null();
            return ffi::SQLITE_CANTOPEN;
        };
        file.cast::<OpenFile>()
            .write(OpenFile { base: ffi::sqlite3_file { pMethods: &METHODS }, pin: Arc::into_raw(pin) });
        if !out_flags.is_null() {
            *out_flags = ffi::SQLITE_OPEN_READONLY | ffi::SQLITE_OPEN_MAIN_DB;
        }
    }
    ffi::SQLITE_OK
}

/// Returns the pin of an open file.
///
/// # Safety
/// `file` was opened by [`open_file`] and not closed yet.
unsafe fn pin_of<'a>(file: *mut ffi::sqlite3_file) -> &'a FilePin {
    // SAFETY: the file owns a reference.
    unsafe { &*(*file.cast::<OpenFile>()).pin }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open_file` has made the pointer from an `Arc`. SQLite closes a file once.
    unsafe { drop(Arc::from_raw((*file.cast::<OpenFile>()).pin)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of `length` bytes.
    let (pin, buffer) = unsafe { (pin_of(file), std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize)) };
    let there = pin.size.saturating_sub(offset as u64).min(buffer.len() as u64) as usize;
    let (found, missing) = buffer.split_at_mut(there);
    missing.fill(0);
    match pin.read_at(found, offset as u64) {
        Err(_) => ffi::SQLITE_IOERR_READ,
        Ok(()) if missing.is_empty() => ffi::SQLITE_OK,
        Ok(()) => ffi::SQLITE_IOERR_SHORT_READ,
    }
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and an output pointer.
    unsafe { *out = pin_of(file).size as i64 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn write(_: *mut ffi::sqlite3_file, _: *const c_void, _: c_int, _: i64) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn truncate(_: *mut ffi::sqlite3_file, _: i64) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn nothing(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn check_reserved_lock(_: *mut ffi::sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes an output pointer.
    unsafe { *out = 0 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_control(_: *mut ffi::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

/// With this, SQLite looks neither for a journal nor for a WAL.
unsafe extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_IMMUTABLE
}

unsafe extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn access(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes an output pointer.
    unsafe { *out = 0 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn full_pathname(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    length: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a text that ends with a zero byte, and room for `length` bytes.
    let (name, out) = unsafe {
        (CStr::from_ptr(name).to_bytes_with_nul(), std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize))
    };
    let Some(out) = out.get_mut(..name.len()) else { return ffi::SQLITE_CANTOPEN };
    out.copy_from_slice(name);
    ffi::SQLITE_OK
}

// SQLite asks the default VFS for randomness. The time isn't part of a dump.

unsafe extern "C" fn randomness(_: *mut ffi::sqlite3_vfs, _: c_int, _: *mut c_char) -> c_int {
    0
}

unsafe extern "C" fn sleep(_: *mut ffi::sqlite3_vfs, _: c_int) -> c_int {
    0
}

unsafe extern "C" fn current_time(_: *mut ffi::sqlite3_vfs, out: *mut f64) -> c_int {
    // SAFETY: SQLite passes an output pointer.
    unsafe { *out = 0.0 };
    ffi::SQLITE_OK
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use crate::db::dump::Dump;
    use crate::db::pin::Pins;
    use crate::db::query::Progress;
    use crate::db::testing::{self, VFS};
    use rqlite_os as os;

    fn dump(connection: Connection, in_the_middle: impl FnOnce()) -> String {
        let mut dump = Dump::new(connection, &[]).unwrap();
        let mut out = Vec::new();
        let mut then = Some(in_the_middle);
        loop {
            let enough = out.len() + 1000;
            if dump.advance(&mut out, enough).unwrap() == Progress::Finished {
                return String::from_utf8(out).unwrap();
            }
            then.take().into_iter().for_each(|then| then());
        }
    }

    #[test]
    fn a_dump_goes_on_from_a_copy() {
        let directory = tempfile::tempdir().unwrap();
        testing::initialize();
        let path = directory.path().join("a.sqlite");
        let connection = Connection::open(&path, VFS, Role::Writer).unwrap();
        connection
            .run(
                "CREATE TABLE t(id INTEGER PRIMARY KEY, x); CREATE INDEX i ON t(x); \
                 INSERT INTO t(x) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) \
                 SELECT hex(randomblob(50)) FROM n; PRAGMA wal_checkpoint(TRUNCATE)",
            )
            .unwrap();
        let want = dump(Connection::open(&path, VFS, Role::Reader).unwrap(), || {});

        let pins = Pins::default();
        let disk = os::world().disk;
        let pin = pins.take(&path, VFS).unwrap();
        let pinned = open(&pin).unwrap();
        let found = dump(pinned, || {
            assert!(pins.any_reads_main_file());
            pins.spool(&disk, directory.path());
            assert!(!pins.any_reads_main_file());
            connection.run("DELETE FROM t; PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        });
        assert_eq!(found, want);
        assert!(directory.path().join("lease-0").exists());
        drop(pin);
        assert!(!directory.path().join("lease-0").exists(), "the copy stays");
    }
}
