//! Lets SQLite read a leased file, as it was when the lease was taken.
//!
//! ```text
//! SQL dump ─► SQLite ─► this VFS ─► lease ─┬─► the main file
//!                                         └─► a copy in tmp/, once a checkpoint needs the main file
//! ```
//!
//! A dump reads the database with SQL, and takes as long as its client does. If SQLite had the main file open, it would keep
//! checkpoints waiting (`docs/design/hazards.md#h15`), and a copy for each dump would take the disk space of a whole database.
//! So SQLite asks the lease for each page, and doesn't notice where the page comes from.

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::Path;
use std::sync::{Arc, Once};

use rusqlite::ffi;

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::lease::Lease;

/// Name of the VFS, and of its only file.
const NAME: &CStr = c"lease";

static REGISTERED: Once = Once::new();

thread_local! {
    /// The lease whose file this thread is opening. SQLite only passes on a name.
    static OPENING: RefCell<Option<Arc<Lease>>> = const { RefCell::new(None) };
}

/// What SQLite allocates for an open file: its method table, and our part.
#[repr(C)]
struct OpenFile {
    base: ffi::sqlite3_file,
    /// A reference that the file owns.
    lease: *const Lease,
}

/// Opens the database that `lease` holds, for reading. All of it is available until the connection is closed.
pub(super) fn open(lease: &Arc<Lease>) -> Result<Connection, SqlError> {
    REGISTERED.call_once(register);
    lease.read_in_any_order();
    OPENING.set(Some(lease.clone()));
    let name = NAME.to_str().expect("it is ASCII");
    let opened = Connection::open(Path::new(name), name, Role::Reader);
    OPENING.take();
    let connection = opened?;
    // This VFS has no temporary files. Only the names of all tables are sorted.
    connection.run("PRAGMA temp_store=MEMORY")?;
    Ok(connection)
}

/// Adds the database that `lease` holds to `connection` under the name `schema`, for reading.
pub(super) fn attach(connection: &Connection, lease: &Arc<Lease>, schema: &str) -> Result<(), SqlError> {
    REGISTERED.call_once(register);
    lease.read_in_any_order();
    OPENING.set(Some(lease.clone()));
    let attached = connection.run(&format!("ATTACH 'file:lease?vfs=lease' AS {schema}"));
    OPENING.take();
    attached
}

fn register() {
    let vfs = Box::new(ffi::sqlite3_vfs {
        iVersion: 1,
        szOsFile: size_of::<OpenFile>() as c_int,
        mxPathname: 64,
        pNext: std::ptr::null_mut(),
        zName: NAME.as_ptr(),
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
    });
    // SAFETY: the struct is valid, and stays where it is for as long as the process runs.
    let code = unsafe { ffi::sqlite3_vfs_register(Box::into_raw(vfs), 0) };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite refused the VFS");
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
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
    let lease = if flags & ffi::SQLITE_OPEN_MAIN_DB == 0 { None } else { OPENING.take() };
    // SAFETY: SQLite passes room for an `OpenFile`, as `szOsFile` says, and a place for the flags or NULL.
    unsafe {
        let Some(lease) = lease else {
            (*file).pMethods = std::ptr::null();
            return ffi::SQLITE_CANTOPEN;
        };
        file.cast::<OpenFile>()
            .write(OpenFile { base: ffi::sqlite3_file { pMethods: &METHODS }, lease: Arc::into_raw(lease) });
        if !out_flags.is_null() {
            *out_flags = ffi::SQLITE_OPEN_READONLY | ffi::SQLITE_OPEN_MAIN_DB;
        }
    }
    ffi::SQLITE_OK
}

/// Returns the lease of an open file.
///
/// # Safety
/// `file` was opened by [`open_file`] and not closed yet.
unsafe fn lease<'a>(file: *mut ffi::sqlite3_file) -> &'a Lease {
    // SAFETY: the file owns a reference.
    unsafe { &*(*file.cast::<OpenFile>()).lease }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open_file` has made the pointer from an `Arc`. SQLite closes a file once.
    unsafe { drop(Arc::from_raw((*file.cast::<OpenFile>()).lease)) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of `length` bytes.
    let (lease, buffer) = unsafe { (lease(file), std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize)) };
    let there = lease.size.saturating_sub(offset as u64).min(buffer.len() as u64) as usize;
    let (found, missing) = buffer.split_at_mut(there);
    missing.fill(0);
    match lease.read_at(found, offset as u64) {
        Err(_) => ffi::SQLITE_IOERR_READ,
        Ok(()) if missing.is_empty() => ffi::SQLITE_OK,
        Ok(()) => ffi::SQLITE_IOERR_SHORT_READ,
    }
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a place for the answer.
    unsafe { *out = lease(file).size as i64 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn write(_: *mut ffi::sqlite3_file, _: *const c_void, _: c_int, _: i64) -> c_int {
    ffi::SQLITE_READONLY
}

unsafe extern "C" fn truncate(_: *mut ffi::sqlite3_file, _: i64) -> c_int {
    ffi::SQLITE_READONLY
}

pub(super) unsafe extern "C" fn nothing(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

pub(super) unsafe extern "C" fn check_reserved_lock(_: *mut ffi::sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *out = 0 };
    ffi::SQLITE_OK
}

pub(super) unsafe extern "C" fn file_control(_: *mut ffi::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

/// With this, SQLite looks neither for a journal nor for a WAL.
unsafe extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_IMMUTABLE
}

pub(super) unsafe extern "C" fn delete(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    ffi::SQLITE_READONLY
}

pub(super) unsafe extern "C" fn access(_: *mut ffi::sqlite3_vfs, _: *const c_char, _: c_int, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *out = 0 };
    ffi::SQLITE_OK
}

pub(super) unsafe extern "C" fn full_pathname(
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

pub(super) unsafe extern "C" fn randomness(_: *mut ffi::sqlite3_vfs, _: c_int, _: *mut c_char) -> c_int {
    0
}

pub(super) unsafe extern "C" fn sleep(_: *mut ffi::sqlite3_vfs, _: c_int) -> c_int {
    0
}

unsafe extern "C" fn current_time(_: *mut ffi::sqlite3_vfs, out: *mut f64) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { *out = 0.0 };
    ffi::SQLITE_OK
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use crate::db::dump::Dump;
    use crate::db::lease::Leases;
    use crate::db::query::Progress;
    use crate::db::testing::{self, VFS};
    use rqlite_os as os;

    fn dump(connection: Connection, in_the_middle: impl FnOnce()) -> String {
        let mut dump = Dump::new(connection, &[]).unwrap();
        let (mut out, mut then) = (Vec::new(), Some(in_the_middle));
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

        let (leases, disk) = (Leases::default(), os::world().disk);
        let lease = leases.take(&path, VFS).unwrap();
        let leased = open(&lease).unwrap();
        let found = dump(leased, || {
            assert!(leases.any_reads_main_file());
            leases.spool(&disk, directory.path());
            assert!(!leases.any_reads_main_file());
            connection.run("DELETE FROM t; PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        });
        assert_eq!(found, want);
        assert!(directory.path().join("lease-0").exists());
        drop(lease);
        assert!(!directory.path().join("lease-0").exists(), "the copy stays");
    }
}
