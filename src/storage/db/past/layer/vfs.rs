//! The VFS for layers. It passes everything on to the disk's own VFS, except reads of pages that a layer doesn't have.
//!
//! Like the production VFS (`db/vfs`), it lets the other VFS open the file, and then replaces some of the file's methods.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::ffi;

use super::Layer;
use crate::db::fault;
use crate::db::pinned_file::{VFS_BASE, register_vfs};
use crate::db::sql_error::explain_read_error;

/// The layers, by the name of the other VFS and their path. SQLite only passes on a name.
type Layers = BTreeMap<(Vec<u8>, Vec<u8>), Weak<Layer>>;
static LAYERS: Mutex<Layers> = Mutex::new(BTreeMap::new());

/// The methods of an open layer. The file's `pMethods` points to the first field.
#[repr(C)]
struct OpenLayer {
    methods: ffi::sqlite3_io_methods,
    base: *const ffi::sqlite3_io_methods,
    layer: Arc<Layer>,
}

/// Lets the VFS over the one named `base` open `path` as `layer`.
pub(super) fn announce(base: &str, path: &Path, layer: &Arc<Layer>) {
    let mut layers = LAYERS.lock();
    layers.retain(|_, layer| layer.strong_count() > 0);
    layers.insert((base.into(), path.as_os_str().as_encoded_bytes().into()), Arc::downgrade(layer));
}

/// Registers a VFS over the one named `base`, unless that was done before. Returns its name.
pub(super) fn register(base: &str) -> &'static str {
    static REGISTERED: Mutex<BTreeMap<String, &'static str>> = Mutex::new(BTreeMap::new());
    REGISTERED.lock().entry(base.into()).or_insert_with(|| {
        let c_string = |text: String| CString::new(text).expect("the name of a VFS contains no zero byte");
        let name: &'static CStr = Box::leak(c_string(format!("layers over {base}")).into_boxed_c_str());
        let base = c_string(base.into());
        // SAFETY: the name is valid, and a registered VFS stays where it is.
        let found = unsafe { ffi::sqlite3_vfs_find(base.as_ptr()).as_ref() }.expect("a disk's VFS is registered");
        register_vfs(ffi::sqlite3_vfs {
            iVersion: 2,
            szOsFile: found.szOsFile,
            mxPathname: found.mxPathname,
            zName: name.as_ptr(),
            // That VFS may be unregistered later, so only its name is kept.
            pAppData: base.into_raw().cast(),
            xOpen: Some(open),
            xDelete: Some(delete),
            xAccess: Some(access),
            xCurrentTime: Some(crate::db::vfs::current_time),
            xCurrentTimeInt64: Some(current_time_int64),
            // Its `xFullPathname` leaves a path as it was announced.
            ..VFS_BASE
        });
        name.to_str().expect("it was made of a text")
    })
}

/// Returns the VFS below `vfs`.
///
/// # Safety
/// [`register`] has registered `vfs`.
unsafe fn below(vfs: *mut ffi::sqlite3_vfs) -> *mut ffi::sqlite3_vfs {
    // SAFETY: `pAppData` is a name that is never freed.
    let base = unsafe { ffi::sqlite3_vfs_find((*vfs).pAppData.cast()) };
    assert!(!base.is_null(), "a VFS stays registered while connections use it");
    base
}

unsafe extern "C" fn delete(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, syncs: c_int) -> c_int {
    // SAFETY: this calls the other VFS's method with SQLite's own arguments. The same is true below.
    unsafe {
        let base = below(vfs);
        (*base).xDelete.expect("every VFS has it")(base, name, syncs)
    }
}

unsafe extern "C" fn access(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, flags: c_int, out: *mut c_int) -> c_int {
    // SAFETY: as in `delete`.
    unsafe {
        let base = below(vfs);
        (*base).xAccess.expect("every VFS has it")(base, name, flags, out)
    }
}

unsafe extern "C" fn current_time_int64(vfs: *mut ffi::sqlite3_vfs, out: *mut i64) -> c_int {
    // SAFETY: as in `delete`.
    unsafe {
        let base = below(vfs);
        (*base).xCurrentTimeInt64.expect("a disk's VFS has it")(base, out)
    }
}

unsafe extern "C" fn open(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: as in `delete`. After a success, `pMethods` points to a table that outlives the file.
    unsafe {
        let base = below(vfs);
        let code = (*base).xOpen.expect("every VFS has it")(base, name, file, flags, out_flags);
        if code != ffi::SQLITE_OK || name.is_null() || flags & ffi::SQLITE_OPEN_MAIN_DB == 0 {
            return code;
        }
        let key = [(*vfs).pAppData.cast_const().cast(), name].map(|text| CStr::from_ptr(text).to_bytes().to_vec());
        let layer = LAYERS.lock().get(&key.into()).and_then(Weak::upgrade);
        if let Some(layer) = layer {
            let base = (*file).pMethods;
            let methods = ffi::sqlite3_io_methods {
                xClose: Some(close),
                xRead: Some(read),
                xWrite: Some(write),
                xTruncate: Some(truncate),
                xSync: Some(sync),
                xFileSize: Some(file_size),
                // Memory that is mapped would show the holes.
                iVersion: (*base).iVersion.min(2),
                ..*base
            };
            (*file).pMethods = Box::into_raw(Box::new(OpenLayer { methods, base, layer })).cast();
        }
        code
    }
}

/// Runs `call` with the layer of `file`, and with the other VFS's methods. These find their own table in the file meanwhile.
///
/// # Safety
/// [`open`] has opened `file` as a layer, and no other thread uses it.
unsafe fn with_base<R>(file: *mut ffi::sqlite3_file, call: impl FnOnce(&Layer, &ffi::sqlite3_io_methods) -> R) -> R {
    // SAFETY: the caller's promise.
    unsafe {
        let ours = (*file).pMethods;
        let OpenLayer { base, layer, .. } = &*ours.cast::<OpenLayer>();
        (*file).pMethods = *base;
        let result = call(layer, &**base);
        (*file).pMethods = ours;
        result
    }
}

unsafe extern "C" fn close(file: *mut ffi::sqlite3_file) -> c_int {
    // SAFETY: `open` has leaked the box, and SQLite closes a file once.
    unsafe {
        let ours = Box::from_raw((*file).pMethods.cast::<OpenLayer>().cast_mut());
        (*file).pMethods = ours.base;
        (*ours.base).xClose.expect("every VFS has it")(file)
    }
}

unsafe extern "C" fn read(file: *mut ffi::sqlite3_file, out: *mut c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes an open file, and a buffer of `length` bytes. Parts of it go to the other VFS.
    unsafe {
        let mut rest = std::slice::from_raw_parts_mut(out.cast::<u8>(), length as usize);
        let mut offset = offset as u64;
        with_base(file, |layer, base| {
            while !rest.is_empty() {
                let (is_own, length) = layer.extent(offset, rest.len());
                let part = rest.split_off_mut(..length).expect("an extent is no longer than asked for");
                let code = if is_own {
                    base.xRead.expect("every VFS has it")(
                        file,
                        part.as_mut_ptr().cast(),
                        length as c_int,
                        offset as i64,
                    )
                } else {
                    layer.read_image(part, offset).map_or_else(|error| layer.failed(&error), |()| ffi::SQLITE_OK)
                };
                if code != ffi::SQLITE_OK {
                    rest.fill(0);
                    return code;
                }
                offset += length as u64;
            }
            ffi::SQLITE_OK
        })
    }
}

unsafe extern "C" fn write(file: *mut ffi::sqlite3_file, bytes: *const c_void, length: c_int, offset: i64) -> c_int {
    // SAFETY: as in `delete`.
    unsafe {
        with_base(file, |layer, base| {
            let size = layer.image.page_size() as i64;
            assert!(i64::from(length) == size && offset % size == 0, "SQLite writes whole pages to a database");
            layer.own.lock().written.insert((offset / size) as u32 + 1);
            base.xWrite.expect("every VFS has it")(file, bytes, length, offset)
        })
    }
}

unsafe extern "C" fn truncate(file: *mut ffi::sqlite3_file, size: i64) -> c_int {
    // SAFETY: as in `delete`.
    unsafe {
        with_base(file, |layer, base| {
            let after = &mut layer.own.lock().after;
            *after = (*after).min((size / layer.image.page_size() as i64) as u32);
            base.xTruncate.expect("every VFS has it")(file, size)
        })
    }
}

/// A layer doesn't outlive its process.
unsafe extern "C" fn sync(_: *mut ffi::sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut ffi::sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: as in `delete`.
    unsafe { with_base(file, |_, base| base.xFileSize.expect("every VFS has it")(file, out)) }
}

impl Layer {
    /// Returns whether the byte at `offset` comes from the file on the disk, and for how many of the next `length` that is the same.
    fn extent(&self, offset: u64, length: usize) -> (bool, usize) {
        let size = self.image.page_size() as u64;
        let own = self.own.lock();
        let is_own = |at: u64| at / size >= u64::from(own.after) || own.written.contains((at / size) as u32 + 1);
        let end = offset + length as u64;
        let mut pages = ((offset / size + 1) * size..end).step_by(size as usize);
        (is_own(offset), (pages.find(|at| is_own(*at) != is_own(offset)).unwrap_or(end) - offset) as usize)
    }

    fn read_image(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        let size = self.image.page_size();
        let (first, within) = ((offset / size as u64) as u32 + 1, (offset % size as u64) as usize);
        if within == 0 && out.len().is_multiple_of(size) {
            return self.image.read(first, out);
        }
        let mut pages = vec![0; (within + out.len()).next_multiple_of(size)];
        self.image.read(first, &mut pages)?;
        out.copy_from_slice(&pages[within..within + out.len()]);
        Ok(())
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
