//! Intercepts SQLite's reads and writes of a node's database files, to maintain and verify their checksums.
//!
//! The VFS of each disk calls [`attach`] for every file that it opens. No connection can therefore read the database
//! without verification, or write to it without updating the checksums, no matter how the connection was opened. All
//! other files keep their original methods.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int, c_void};
use std::io;
use std::path::Path;
use std::slice;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::Checksums;

/// The checksums of each main file, by the name of its VFS and its full path. A global map is needed because SQLite
/// passes only the file's name to the VFS when it opens a file.
type Announced = BTreeMap<(CString, CString), Weak<Checksums>>;
static ANNOUNCED: Mutex<Announced> = Mutex::new(BTreeMap::new());

/// An open main file or WAL. The file's `pMethods` points to the first field.
#[repr(C)]
struct OpenFile {
    methods: ffi::sqlite3_io_methods,
    /// The methods that the VFS of the disk has given the file.
    base: *const ffi::sqlite3_io_methods,
    checksums: Arc<Checksums>,
    is_wal: bool,
}

/// Registers `checksums` for the main file at `path` and its WAL, so that [`attach`] finds them. The registration lasts
/// until the checksums are dropped.
pub(super) fn announce(vfs: &str, path: &Path, checksums: &Arc<Checksums>) -> io::Result<()> {
    let name = CString::new(vfs)?;
    let path = CString::new(path.as_os_str().as_encoded_bytes())?;
    // SQLite opens the file by its full path, in which symbolic links are resolved.
    // SAFETY: a registered VFS stays where it is, both texts end with a zero byte, and `full` has the length that is
    // passed.
    let (code, full) = unsafe {
        let vfs = ffi::sqlite3_vfs_find(name.as_ptr());
        assert!(!vfs.is_null(), "a disk's VFS is registered");
        let mut full = vec![0_u8; (*vfs).mxPathname as usize + 1];
        let resolve = (*vfs).xFullPathname.expect("every VFS has it");
        (resolve(vfs, path.as_ptr(), full.len() as c_int, full.as_mut_ptr().cast()), full)
    };
    if code & 0xff != ffi::SQLITE_OK {
        return Err(io::Error::other(ffi::code_to_str(code)));
    }
    let full = CStr::from_bytes_until_nul(&full).map_err(io::Error::other)?;
    let mut announced = ANNOUNCED.lock();
    announced.retain(|_, checksums| checksums.strong_count() > 0);
    announced.insert((name, full.into()), Arc::downgrade(checksums));
    Ok(())
}

/// Gives `file` methods that keep and verify checksums, if it is the main file or the WAL of a node's database.
///
/// # Safety
/// The arguments are those of a call to `xOpen` of `vfs`, which has just succeeded.
pub unsafe fn attach(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
) {
    if name.is_null() || flags & (ffi::SQLITE_OPEN_MAIN_DB | ffi::SQLITE_OPEN_WAL) == 0 {
        return;
    }
    // SAFETY: SQLite knows the database for the name of each main file and WAL. The file is open, so `pMethods` points
    // to a table that outlives it.
    unsafe {
        let key = (CStr::from_ptr((*vfs).zName).into(), CStr::from_ptr(ffi::sqlite3_filename_database(name)).into());
        let Some(checksums) = ANNOUNCED.lock().get(&key).and_then(Weak::upgrade) else { return };
        let base = (*file).pMethods;
        let methods = ffi::sqlite3_io_methods {
            // Version 3 maps the file into memory, where its pages would be read unverified.
            iVersion: (*base).iVersion.min(2),
            xClose: Some(close),
            xRead: Some(read),
            xWrite: Some(write),
            xTruncate: Some(truncate),
            xSync: Some(sync),
            xFileSize: Some(file_size),
            ..*base
        };
        let is_wal = flags & ffi::SQLITE_OPEN_WAL != 0;
        (*file).pMethods = Box::into_raw(Box::new(OpenFile { methods, base, checksums, is_wal })).cast();
    }
}

/// Runs `work` with the methods of the disk's VFS. During the call, the file's `pMethods` points to their original
/// table again, because they expect to find it there.
///
/// # Safety
/// [`attach`] has given `file` our methods, and no other thread uses it.
unsafe fn with_base(
    file: *mut ffi::sqlite3_file,
    work: impl FnOnce(&OpenFile, &ffi::sqlite3_io_methods) -> c_int,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        let ours = (*file).pMethods;
        let open = &*ours.cast::<OpenFile>();
        (*file).pMethods = open.base;
        let code = work(open, &*open.base);
        (*file).pMethods = ours;
        code
    }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `attach` has leaked the box, and SQLite closes a file once.
    unsafe {
        let open = Box::from_raw((*file).pMethods.cast::<OpenFile>().cast_mut());
        (*file).pMethods = open.base;
        (*open.base).xClose.expect("every VFS has it")(file)
    }
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of `length` bytes. The base gets that buffer, or one of ours
    // with its length.
    unsafe {
        let out = slice::from_raw_parts_mut(out.cast::<u8>(), length as usize);
        let offset = offset as u64;
        with_base(file, |open, base| {
            let read = |out: &mut [u8], offset: u64| {
                base.xRead.expect("every VFS has it")(file, out.as_mut_ptr().cast(), out.len() as c_int, offset as i64)
            };
            if !open.is_wal {
                return open.checksums.read_main(out, offset, read);
            }
            match read(out, offset) {
                code @ (ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ) => {
                    match open.checksums.verify_in_wal(out, offset) {
                        ffi::SQLITE_OK => code,
                        damaged => damaged,
                    }
                }
                failed => failed,
            }
        })
    }
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, buffer: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        let bytes = slice::from_raw_parts(buffer.cast::<u8>(), length as usize);
        with_base(file, |open, base| {
            let write = || base.xWrite.expect("every VFS has it")(file, buffer, length, offset);
            if !open.is_wal {
                return open.checksums.write_main(bytes, offset as u64, write);
            }
            let code = write();
            if code == ffi::SQLITE_OK {
                open.checksums.note_in_wal(bytes, offset as u64);
            }
            code
        })
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    // SAFETY: this calls the base's method with SQLite's own arguments. The same is true below.
    unsafe {
        with_base(file, |open, base| {
            let truncate = || base.xTruncate.expect("every VFS has it")(file, size);
            if open.is_wal { truncate() } else { open.checksums.truncate_main(size as u64, truncate) }
        })
    }
}

unsafe extern "C" fn sync(file: *mut ffi::sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: as in `truncate`.
    unsafe {
        with_base(file, |open, base| {
            let sync = || base.xSync.expect("every VFS has it")(file, flags);
            if open.is_wal { sync() } else { open.checksums.sync_main(sync) }
        })
    }
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: as in `truncate`.
    unsafe { with_base(file, |_, base| base.xFileSize.expect("every VFS has it")(file, out)) }
}
