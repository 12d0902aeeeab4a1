//! Reports renames and the writes to virtual tables (`src/stand-ins/sqlite/watch.c`).

use std::ffi::{CStr, c_char, c_int, c_void};

use rusqlite::{Connection, ffi};

unsafe extern "C" {
    fn rqlite_watch(db: *mut ffi::sqlite3, hook: Option<VirtualHook>) -> c_int;
    fn rqlite_column_name(table: *const c_void, n: c_int) -> *const c_char;
}

/// Called after a write to a virtual table. `context` is that of the preupdate hook. The `arguments` are those of the
/// module's `xUpdate`, which has returned `rowid`.
pub type VirtualHook = unsafe extern "C" fn(
    context: *mut c_void,
    name: *const c_char,
    table: *const c_void,
    count: c_int,
    arguments: *const *mut ffi::sqlite3_value,
    rowid: i64,
);

/// While there is a `hook`, the preupdate hook of `connection` also sees how `ALTER TABLE` updates `sqlite_schema`. That
/// holds for statements that are prepared from now on. Returns false if SQLite lacks the memory.
///
/// # Safety
/// `hook` must accept the context of the connection's preupdate hook.
pub unsafe fn set(connection: &Connection, hook: Option<VirtualHook>) -> bool {
    // SAFETY: the connection is open.
    unsafe { rqlite_watch(connection.handle(), hook) == ffi::SQLITE_OK }
}

/// Returns the name of the column `n`.
///
/// # Safety
/// Must be called within a [`VirtualHook`], with its `table` and a column for which it has got a value.
pub unsafe fn column_name(table: *const c_void, n: c_int) -> String {
    // SAFETY: see above. The name is copied before the hook returns.
    unsafe { CStr::from_ptr(rqlite_column_name(table, n)).to_string_lossy().into_owned() }
}
