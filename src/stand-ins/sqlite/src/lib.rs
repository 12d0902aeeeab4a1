//! rusqlite, with a SQLite that computes the same results on every machine.
//!
//! rusqlite brings its own copy of SQLite, whose options come from environment variables and whose mathematical
//! functions come from the C library. This crate patches that source (`src/stand-ins/sqlite/changes.rs`), adds C code
//! that uses SQLite's private structures, and compiles it with fixed options (`src/stand-ins/sqlite/sqlite.c`) and with
//! mathematical functions in Rust (`math`). `docs/design/sqlite.md` lists each change. All crates of the workspace
//! depend on this one under the name `rusqlite`, so no program links the unpatched copy.

mod math;
pub mod pages;
pub mod rowids;
pub mod scans;
pub mod shadows;
pub mod statements;
pub mod watch;

use std::ffi::{CStr, c_char, c_int, c_uint};

pub use rusqlite::*;

unsafe extern "C" {
    /// In `src/stand-ins/sqlite/sqlite.c`.
    fn rqlite_set_changes(db: *mut ffi::sqlite3, changes: i64, total: i64);
    fn rqlite_result_blob_to_fill(context: *mut ffi::sqlite3_context, length: c_int) -> *mut u8;
    fn rqlite_next_auto_vacuum(db: *mut ffi::sqlite3) -> c_int;
    fn rqlite_set_next_auto_vacuum(db: *mut ffi::sqlite3, mode: c_int);
    fn rqlite_changed_column(db: *mut ffi::sqlite3, n: c_int, is_virtual: *mut c_int) -> *const c_char;
    fn rqlite_read_page(db: *mut ffi::sqlite3, n: c_uint, out: *mut u8, size: *mut c_int) -> c_int;
    fn rqlite_locked_page(db: *mut ffi::sqlite3) -> c_uint;
    fn rqlite_write_page(db: *mut ffi::sqlite3, n: c_uint, data: *const u8, length: c_uint) -> c_int;
    fn rqlite_cut_pages(db: *mut ffi::sqlite3, pages: c_uint);
    fn rqlite_is_connecting(db: *mut ffi::sqlite3) -> c_int;
    /// In `src/stand-ins/sqlite/switches.c`.
    fn rqlite_set_switch(db: *mut ffi::sqlite3, bit: c_int, is_on: c_int) -> c_int;
    fn rqlite_has_switch(db: *mut ffi::sqlite3, bit: c_int) -> c_int;
    /// In `src/stand-ins/sqlite/added.c`.
    fn rqlite_has_function(db: *mut ffi::sqlite3, name: *const c_char, arguments: c_int) -> c_int;
    fn rqlite_mark_as_added(db: *mut ffi::sqlite3, name: *const c_char, arguments: c_int);
    /// In `src/stand-ins/sqlite/schema.c`.
    fn rqlite_settle_schema(db: *mut ffi::sqlite3, is_disordered: c_int) -> c_int;
    fn rqlite_describe_schema(db: *mut ffi::sqlite3) -> *mut c_char;
}

/// Sets what SQL's `changes()` and `total_changes()` return.
pub fn set_changes(connection: &Connection, changes: i64, total: i64) {
    // SAFETY: the connection is open.
    unsafe { rqlite_set_changes(connection.handle(), changes, total) }
}

/// Makes the result of an SQL function a blob of `length` bytes in SQLite's own memory, and lets `fill` write them.
/// Returns false, and sets the function's error, if SQLite's allocator refuses the memory.
///
/// # Safety
///
/// `context` must belong to the running function, and `length` must be from 0 to the connection's
/// `SQLITE_LIMIT_LENGTH`.
pub unsafe fn result_blob_with(
    context: *mut ffi::sqlite3_context,
    length: c_int,
    fill: impl FnOnce(&mut [u8]),
) -> bool {
    // SAFETY: see above. The callee returns NULL, or `length` initialised bytes that nothing else uses until the
    // function returns.
    unsafe {
        let bytes = rqlite_result_blob_to_fill(context, length);
        if !bytes.is_null() {
            fill(std::slice::from_raw_parts_mut(bytes, length as usize));
        }
        !bytes.is_null()
    }
}

/// Behaviour that can be turned on for each connection (`src/stand-ins/sqlite/switches.c`). All switches are off on a
/// new connection.
#[derive(Clone, Copy, Debug)]
pub enum Switch {
    /// `DROP TABLE` leaves the rows of other tables alone, although foreign keys are enforced. A rename under
    /// `legacy_alter_table` leaves their definitions alone too.
    DropSparesChildren = 1,
    /// The rollback of a savepoint or a statement doesn't restore the content of free pages, as in an unchanged SQLite.
    LeavesFreePages = 2,
    /// `secure_delete` fills a page with zeros when it is freed, as in an unchanged SQLite, and not when it is used
    /// again.
    ClearsFreedPages = 4,
    /// The planner compares the values of parameters with the samples in `sqlite_stat4`, as in an unchanged SQLite.
    SamplesParameters = 8,
    /// The functions of `src/stand-ins/sqlite/added.c` don't exist.
    LacksAddedFunctions = 16,
    /// `PRAGMA table_list` and [`changed_columns`] know only the shadow tables that a module declares.
    OnlyDeclaredShadows = 32,
    /// The work within a function isn't charged (`src/stand-ins/sqlite/work.c`).
    WorksForFree = 64,
    /// A page that has listed free pages isn't filled with zeros when it is reused.
    KeepsReusedTrunks = 128,
    /// `PRAGMA secure_delete` sets and returns [`Switch::Erases`], and leaves SQLite's own flag alone.
    PragmaSetsErasure = 256,
    /// A page is filled with zeros when it is freed, because the running request has asked for that.
    Erases = 512,
    /// The same, whatever the running request has asked for.
    ErasesForCluster = 1024,
    /// A DELETE of all rows takes one step although a preupdate hook is set, which sees none of these rows.
    ClearsUnreported = 2048,
}

/// Lets `create` define an added function (`src/stand-ins/sqlite/added.c`), unless an extension has defined it.
pub fn add_function(
    connection: &Connection,
    name: &CStr,
    arguments: c_int,
    create: impl FnOnce(&CStr, c_int) -> Result<()>,
) -> Result<()> {
    // SAFETY: the connection is open, and the name ends with a zero byte.
    unsafe {
        if rqlite_has_function(connection.handle(), name.as_ptr(), arguments) == 0 {
            create(name, arguments)?;
            rqlite_mark_as_added(connection.handle(), name.as_ptr(), arguments);
        }
    }
    Ok(())
}

/// Sets a switch. Statements that are already prepared may keep the old behaviour.
pub fn set_switch(connection: &Connection, switch: Switch, is_on: bool) -> Result<()> {
    // SAFETY: the connection is open.
    let code = unsafe { rqlite_set_switch(connection.handle(), switch as c_int, is_on.into()) };
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}

pub fn has_switch(connection: &Connection, switch: Switch) -> bool {
    // SAFETY: the connection is open.
    unsafe { rqlite_has_switch(connection.handle(), switch as c_int) != 0 }
}

/// Returns the value of the connection's last `PRAGMA auto_vacuum`, which the next `VACUUM` gives the database.
pub fn next_auto_vacuum(connection: &Connection) -> Option<u32> {
    // SAFETY: the connection is open.
    unsafe { rqlite_next_auto_vacuum(connection.handle()) }.try_into().ok()
}

/// Sets what [`next_auto_vacuum`] returns. Unlike the pragma, this never changes the database.
pub fn set_next_auto_vacuum(connection: &Connection, mode: Option<u32>) {
    // SAFETY: the connection is open.
    unsafe { rqlite_set_next_auto_vacuum(connection.handle(), mode.map_or(-1, |mode| mode as c_int)) }
}

/// Whether a virtual table is being connected, which happens at its first use on a connection. Statements that are
/// prepared during that time belong to the virtual table, and not to the client.
///
/// # Safety
///
/// `db` must be an open connection that no other thread uses.
pub unsafe fn is_connecting(db: *mut ffi::sqlite3) -> bool {
    // SAFETY: see above.
    unsafe { rqlite_is_connecting(db) != 0 }
}

/// Size of SQLite's largest pages, in bytes.
pub const PAGE_BYTES_MAX: usize = 65_536;

/// Copies the page `number` of the main database, counted from 1, to `page`. Returns the page size, or 0 if there is no
/// such page. A read transaction must be open.
pub fn read_page(connection: &Connection, number: u32, page: &mut [u8; PAGE_BYTES_MAX]) -> Result<usize> {
    let mut size = 0;
    // SAFETY: the connection is open, and no page is larger than `page`.
    let code = unsafe { rqlite_read_page(connection.handle(), number, page.as_mut_ptr(), &mut size) };
    if code == ffi::SQLITE_OK { Ok(size as usize) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}

/// Returns the number of the lock-byte page, which SQLite uses for file locks. SQLite never stores data in it, even if
/// the database extends beyond it.
pub fn locked_page(connection: &Connection) -> u32 {
    // SAFETY: the connection is open.
    unsafe { rqlite_locked_page(connection.handle()) }
}

/// Replaces the content of the page `number` of the main database. `page` has the size of its pages. A write
/// transaction must be open. SQLite doesn't check what the page contains.
pub fn write_page(connection: &Connection, number: u32, page: &[u8]) -> Result<()> {
    // SAFETY: the connection is open, and the callee checks the length.
    let code = unsafe { rqlite_write_page(connection.handle(), number, page.as_ptr(), page.len() as c_uint) };
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}

/// Truncates the main database to `pages` pages when the open write transaction is committed. [`write_page`] must have
/// put this number into the header of the file.
pub fn cut_pages(connection: &Connection, pages: u32) {
    // SAFETY: the connection is open.
    unsafe { rqlite_cut_pages(connection.handle(), pages) }
}

/// Returns the columns of the table whose row changes: each name, and whether it is a virtual generated column. Returns
/// no columns for a shadow table, in which a virtual table keeps its data.
///
/// # Safety
/// Must be called while SQLite reports a change on `db` to a preupdate hook.
pub unsafe fn changed_columns(db: *mut ffi::sqlite3) -> impl Iterator<Item = (String, bool)> {
    (0..).map_while(move |n| {
        let mut is_virtual = 0;
        // SAFETY: the caller guarantees that `db` is open. The name is copied before the hook returns.
        unsafe {
            let name = rqlite_changed_column(db, n, &mut is_virtual);
            (!name.is_null()).then(|| (CStr::from_ptr(name).to_string_lossy().into_owned(), is_virtual != 0))
        }
    })
}

/// Makes the schema in memory the same as if it had just been read from the file, but without reading it. Returns false
/// if that isn't possible, and the schema has to be read.
///
/// `src/stand-ins/sqlite/schema.c` says after which schema changes this may be used. `is_disordered` must be true if
/// the changes may have dropped a table or a view, or have created `sqlite_sequence` or a virtual table.
pub fn settle_schema(connection: &Connection, is_disordered: bool) -> bool {
    // SAFETY: the connection is open.
    unsafe { rqlite_settle_schema(connection.handle(), is_disordered.into()) != 0 }
}

/// Describes everything in the schema in memory that results depend on. For tests.
pub fn describe_schema(connection: &Connection) -> String {
    // SAFETY: the connection is open. The text is copied before it is freed.
    unsafe {
        let text = rqlite_describe_schema(connection.handle());
        assert!(!text.is_null(), "there is memory for the text");
        let copy = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::sqlite3_free(text.cast());
        copy
    }
}
