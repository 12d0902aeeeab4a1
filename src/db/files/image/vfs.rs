//! The VFS (SQLite's interface to the operating system) that presents images as database files.
//!
//! It wraps the VFS of a disk, its *base*, which provides the time and all ordinary files, such as those for sorting.
//! Only the main database of a connection is special:
//!
//! - A [`PrivateFile`] has no file on the disk, and handles all calls itself.
//! - A [`Layer`] is opened by the base. This VFS then replaces the methods that concern the content of the file.
//!
//! A connection to a private file must not find the WAL that lies beside the real file of the same name. The VFS is
//! therefore registered twice for each base, once for each form. The registration for private files reports that no
//! file exists.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use rusqlite::ffi;
use rusqlite::pages::{FCNTL_HAS_WAL, FCNTL_JOURNAL_MEMORY};

use super::layer::Layer;
use super::private_file::PrivateFile;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::semantics::authorizer::Role;

/// Size in bytes at which a journal of a private file moves from memory to a temporary file. A connection has two
/// journals: one for its transaction, and one for statements and savepoints.
const JOURNAL_MEMORY: c_int = 256 << 10;

/// The layers, by the name of their base VFS and their path. A global map is needed because SQLite passes only the
/// file's name to the VFS when it opens a file.
type Layers = BTreeMap<(Vec<u8>, Vec<u8>), Weak<Layer>>;
static LAYERS: Mutex<Layers> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The private file that this thread is opening.
    static OPENING: Cell<Option<Arc<Mutex<PrivateFile>>>> = const { Cell::new(None) };
}

/// What a registration opens as a main database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    PrivateFiles,
    Layers,
}

/// What `pAppData` points to.
struct Registration {
    /// The base may be unregistered later, so only its name is kept.
    base: CString,
    form: Form,
}

/// An open main database. The file's `pMethods` points to the first field.
#[repr(C)]
struct OpenFile {
    methods: ffi::sqlite3_io_methods,
    content: Content,
}

enum Content {
    Private(Arc<Mutex<PrivateFile>>),
    /// A layer, and the methods that the base has for its file on the disk.
    Layer(Arc<Layer>, *const ffi::sqlite3_io_methods),
}

/// Opens a connection to `file`. `path` is only the name under which SQLite knows the file; nothing is opened there.
/// `base` is the VFS of the node's disk.
pub(crate) fn open_private(
    file: Arc<Mutex<PrivateFile>>,
    path: &Path,
    base: &str,
    role: Role,
) -> Result<Connection, SqlError> {
    with_private(file, base, |vfs| Connection::open(path, vfs, role))
}

/// Calls `open` with the name of a VFS whose next main database is `file`.
pub(super) fn with_private<T>(file: Arc<Mutex<PrivateFile>>, base: &str, open: impl FnOnce(&str) -> T) -> T {
    OPENING.set(Some(file));
    let connection = open(register(base, Form::PrivateFiles));
    OPENING.take();
    connection
}

/// Returns the name of the VFS that opens the layers that were announced for `base`, and all other files as `base`
/// does.
pub(crate) fn for_layers(base: &str) -> &'static str {
    register(base, Form::Layers)
}

/// Registers `layer`, so that the VFS of [`for_layers`] opens `path` as that layer.
pub(crate) fn announce_layer(base: &str, path: &Path, layer: &Arc<Layer>) {
    let mut layers = LAYERS.lock();
    layers.retain(|_, layer| layer.strong_count() > 0);
    layers.insert((base.into(), path.as_os_str().as_encoded_bytes().into()), Arc::downgrade(layer));
}

/// Registers the VFS over the one named `base` for as long as the process runs, unless that was done before. Returns
/// its name.
fn register(base: &str, form: Form) -> &'static str {
    static REGISTERED: Mutex<BTreeMap<(String, Form), &'static str>> = Mutex::new(BTreeMap::new());
    REGISTERED.lock().entry((base.into(), form)).or_insert_with(|| {
        let c_string = |text: String| CString::new(text).expect("the name of a VFS contains no zero byte");
        let name: &'static CStr = Box::leak(c_string(format!("{form:?} over {base}")).into_boxed_c_str());
        let base = c_string(base.into());
        // SAFETY: the name is valid, and a registered VFS stays where it is.
        let found = unsafe { ffi::sqlite3_vfs_find(base.as_ptr()).as_ref() }.expect("a disk's VFS is registered");
        let vfs = ffi::sqlite3_vfs {
            iVersion: 2,
            szOsFile: found.szOsFile,
            mxPathname: found.mxPathname,
            pNext: std::ptr::null_mut(),
            zName: name.as_ptr(),
            pAppData: Box::into_raw(Box::new(Registration { base, form })).cast(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_pathname),
            // Each connection loads the extensions through its VFS. These methods of SQLite's own VFS don't use their
            // first argument.
            xDlOpen: found.xDlOpen,
            xDlError: found.xDlError,
            xDlSym: found.xDlSym,
            xDlClose: found.xDlClose,
            xRandomness: Some(randomness),
            xSleep: Some(sleep),
            xCurrentTime: Some(crate::binding::vfs::current_time),
            xGetLastError: None,
            xCurrentTimeInt64: Some(current_time_int64),
            xSetSystemCall: None,
            xGetSystemCall: None,
            xNextSystemCall: None,
        };
        // SAFETY: the struct is valid, and is never freed or moved.
        let code = unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 0) };
        assert_eq!(code, ffi::SQLITE_OK, "SQLite refused the VFS");
        name.to_str().expect("it was made of a text")
    })
}

/// # Safety
/// [`register`] has registered `vfs`.
unsafe fn registration(vfs: *mut ffi::sqlite3_vfs) -> &'static Registration {
    // SAFETY: `pAppData` is never freed.
    unsafe { &*(*vfs).pAppData.cast() }
}

/// # Safety
/// [`register`] has registered `vfs`.
unsafe fn base_of(vfs: *mut ffi::sqlite3_vfs) -> *mut ffi::sqlite3_vfs {
    // SAFETY: the caller's promise.
    let base = unsafe { ffi::sqlite3_vfs_find(registration(vfs).base.as_ptr()) };
    assert!(!base.is_null(), "a VFS stays registered while connections use it");
    base
}

unsafe extern "C" fn delete(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, syncs: c_int) -> c_int {
    // SAFETY: this calls the base's method with SQLite's own arguments. The same is true below.
    unsafe {
        if registration(vfs).form == Form::PrivateFiles {
            // SQLite deletes a journal by its name if the journal has moved from memory to a file. That temporary file
            // has no name, and is already gone.
            return ffi::SQLITE_OK;
        }
        let base = base_of(vfs);
        (*base).xDelete.expect("every VFS has it")(base, name, syncs)
    }
}

unsafe extern "C" fn access(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, flags: c_int, out: *mut c_int) -> c_int {
    // SAFETY: as in `delete`, and `out` is an output pointer.
    unsafe {
        if registration(vfs).form == Form::PrivateFiles {
            *out = 0;
            return ffi::SQLITE_OK;
        }
        let base = base_of(vfs);
        (*base).xAccess.expect("every VFS has it")(base, name, flags, out)
    }
}

unsafe extern "C" fn current_time_int64(vfs: *mut ffi::sqlite3_vfs, out: *mut i64) -> c_int {
    // SAFETY: as in `delete`.
    unsafe {
        let base = base_of(vfs);
        (*base).xCurrentTimeInt64.expect("a disk's VFS has it")(base, out)
    }
}

/// Leaves a path as it is, so that a layer is found under the path with which it was announced.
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

/// Does nothing, because SQLite asks only the default VFS for randomness.
unsafe extern "C" fn randomness(_: *mut ffi::sqlite3_vfs, _: c_int, _: *mut c_char) -> c_int {
    0
}

/// Does nothing, because no connection of this VFS waits for a lock.
unsafe extern "C" fn sleep(_: *mut ffi::sqlite3_vfs, _: c_int) -> c_int {
    0
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let is_main = !name.is_null() && flags & ffi::SQLITE_OPEN_MAIN_DB != 0;
    // SAFETY: as in `delete`. SQLite passes room for a file of the base, and a pointer for the flags or NULL. After the
    // base has opened the file, `pMethods` points to a table that outlives it.
    unsafe {
        let Registration { base: base_name, form } = registration(vfs);
        let (content, inherited) = if is_main && *form == Form::PrivateFiles {
            (*file).pMethods = std::ptr::null();
            let Some(private) = OPENING.take() else { return ffi::SQLITE_CANTOPEN };
            if !out_flags.is_null() {
                *out_flags = flags;
            }
            (Content::Private(private), PRIVATE_METHODS)
        } else {
            let base = base_of(vfs);
            let code = (*base).xOpen.expect("every VFS has it")(base, name, file, flags, out_flags);
            if code != ffi::SQLITE_OK || !is_main {
                return code;
            }
            let key = (base_name.to_bytes().to_vec(), CStr::from_ptr(name).to_bytes().to_vec());
            let Some(layer) = LAYERS.lock().get(&key).and_then(Weak::upgrade) else { return code };
            (Content::Layer(layer, (*file).pMethods), *(*file).pMethods)
        };
        let methods = ffi::sqlite3_io_methods {
            // Version 3 would let SQLite map the file into memory, where it would see a layer's holes instead of the
            // image's pages.
            iVersion: inherited.iVersion.min(2),
            xClose: Some(close),
            xRead: Some(read),
            xWrite: Some(write),
            xTruncate: Some(truncate),
            xSync: Some(sync),
            xFileSize: Some(file_size),
            ..inherited
        };
        (*file).pMethods = Box::into_raw(Box::new(OpenFile { methods, content })).cast();
        ffi::SQLITE_OK
    }
}

/// Runs `private` or `layer`, depending on the form of `file`. `layer` also gets the methods of the base. During that
/// call, the file's `pMethods` points to their original table again, because they expect to find it there.
///
/// # Safety
/// [`open`] has given `file` our methods, and no other thread uses it.
unsafe fn dispatch<A>(
    file: *mut ffi::sqlite3_file,
    argument: A,
    private: impl FnOnce(&mut PrivateFile, A) -> c_int,
    layer: impl FnOnce(&Layer, &ffi::sqlite3_io_methods, A) -> c_int,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        let ours = (*file).pMethods;
        match &(*ours.cast::<OpenFile>()).content {
            Content::Private(content) => private(&mut content.lock(), argument),
            Content::Layer(content, base) => {
                (*file).pMethods = *base;
                let code = layer(content, &**base, argument);
                (*file).pMethods = ours;
                code
            }
        }
    }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open` has leaked the box, and SQLite closes a file once.
    unsafe {
        let ours = Box::from_raw((*file).pMethods.cast::<OpenFile>().cast_mut());
        let Content::Layer(_, base) = ours.content else { return ffi::SQLITE_OK };
        (*file).pMethods = base;
        (*base).xClose.expect("every VFS has it")(file)
    }
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of `length` bytes. Parts of it go to the base.
    unsafe {
        dispatch(
            file,
            std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize),
            |private, out| private.read(out, offset as u64),
            |layer, base, out| {
                let read = base.xRead.expect("every VFS has it");
                layer.read(out, offset as u64, |part, at| {
                    read(file, part.as_mut_ptr().cast(), part.len() as c_int, at as i64)
                })
            },
        )
    }
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        dispatch(
            file,
            std::slice::from_raw_parts(bytes.cast::<u8>(), length as usize),
            |private, page| private.write(page, offset as u64),
            |layer, base, page| {
                layer.note_write(page.len(), offset as u64);
                base.xWrite.expect("every VFS has it")(file, bytes, length, offset)
            },
        )
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `read`.
    unsafe {
        dispatch(file, size as u64, PrivateFile::truncate, |layer, base, bytes| {
            layer.note_truncation(bytes);
            base.xTruncate.expect("every VFS has it")(file, size)
        })
    }
}

/// Does nothing. Neither a private file nor a layer outlives its process, so neither has to be durable.
unsafe extern "C" fn sync(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: SQLite passes an open file, and an output pointer.
    unsafe {
        dispatch(
            file,
            out,
            |private, out| {
                *out = private.size() as i64;
                ffi::SQLITE_OK
            },
            |_, base, out| base.xFileSize.expect("every VFS has it")(file, out),
        )
    }
}

/// The methods that a private file has in place of those that a layer inherits from the base. [`open`] adds the others.
const PRIVATE_METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: None,
    xRead: None,
    xWrite: None,
    xTruncate: None,
    xSync: None,
    xFileSize: None,
    xLock: Some(lock),
    xUnlock: Some(unlock),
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

/// # Safety
/// [`open`] has opened `file` as a private file, and it isn't closed yet.
unsafe fn private<'a>(file: *mut ffi::sqlite3_file) -> MutexGuard<'a, PrivateFile> {
    // SAFETY: the caller's promise.
    match unsafe { &(*(*file).pMethods.cast::<OpenFile>()).content } {
        Content::Private(private) => private.lock(),
        Content::Layer(..) => unreachable!("a layer has the methods of the base"),
    }
}

unsafe extern "C" fn lock(file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    // SAFETY: only private files have this method. The same is true below.
    let mut private = unsafe { private(file) };
    if level == ffi::SQLITE_LOCK_SHARED { private.begin_read() } else { private.begin_write() }
}

unsafe extern "C" fn unlock(file: *mut ffi::sqlite3_file, level: c_int) -> c_int {
    if level == ffi::SQLITE_LOCK_NONE {
        // SAFETY: as in `lock`.
        unsafe { private(file) }.end_read();
    }
    ffi::SQLITE_OK
}

unsafe extern "C" fn check_reserved_lock(_: *mut ffi::sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: SQLite passes an output pointer.
    unsafe { *out = 0 };
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_control(file: *mut ffi::sqlite3_file, operation: c_int, argument: *mut c_void) -> c_int {
    // SAFETY: as in `lock`. The argument points to a value of the operation's type.
    unsafe {
        match operation {
            FCNTL_HAS_WAL => *argument.cast::<c_int>() = private(file).hides_wal().into(),
            FCNTL_JOURNAL_MEMORY => *argument.cast::<c_int>() = JOURNAL_MEMORY,
            // Without an answer, `PRAGMA mmap_size` would return no row.
            ffi::SQLITE_FCNTL_MMAP_SIZE => *argument.cast::<i64>() = 0,
            _ => return ffi::SQLITE_NOTFOUND,
        }
    }
    ffi::SQLITE_OK
}

/// Reports powersafe overwrite, so that SQLite journals single pages instead of whole sectors.
unsafe extern "C" fn device_characteristics(_: *mut ffi::sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
