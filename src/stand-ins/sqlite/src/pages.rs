//! Reads the pages of a database directly from its WAL and its main file (`src/stand-ins/sqlite/pages.c`).

use std::ffi::{c_int, c_uint};

use rusqlite::{Connection, Error, Result, ffi};

/// The file control with which `PRAGMA journal_mode` asks a VFS whether the database behind a file is in WAL mode. Its
/// argument points to an `int`.
pub const FCNTL_HAS_WAL: c_int = 0x7271_0001;

/// The file control that asks a VFS at which size an in-memory journal moves to a temporary file. Its argument points
/// to a `c_int` for the number of bytes. If the VFS doesn't answer, the journal stays in memory.
pub const FCNTL_JOURNAL_MEMORY: c_int = 0x7271_0002;

unsafe extern "C" {
    fn rqlite_pages_begin(db: *mut ffi::sqlite3, state: *mut State, changed: *mut c_int) -> c_int;
    fn rqlite_pages_end(db: *mut ffi::sqlite3);
    fn rqlite_pages_find(db: *mut ffi::sqlite3, n: c_uint, frame: *mut c_uint) -> c_int;
    fn rqlite_pages_read(db: *mut ffi::sqlite3, n: c_uint, frame: c_uint, out: *mut u8) -> c_int;
    fn rqlite_pages_in_frame(db: *mut ffi::sqlite3, frame: c_uint) -> c_uint;
}

/// The state of the database that a read transaction sees.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Changes whenever SQLite starts the WAL again from its beginning.
    pub salt: u32,
    /// Number of frames in the WAL.
    pub frames: u32,
    pub page_count: u32,
    pub page_size: u32,
}

/// Reads pages in read transactions. Like any reader of SQLite, it keeps checkpoints from overwriting what it sees.
pub struct PageReader {
    connection: Connection,
    /// `None`: no transaction is open.
    state: Option<State>,
    has_changed: bool,
}

impl PageReader {
    /// Takes ownership of a connection, which must not run statements afterwards.
    pub fn new(connection: Connection) -> Result<Self> {
        // This opens the WAL and finds the page size. Unlike a query, it doesn't load the schema.
        connection.execute_batch("PRAGMA schema_version")?;
        Ok(Self { connection, state: None, has_changed: false })
    }

    /// Ends the open transaction, if there is one, and begins a new one.
    pub fn begin(&mut self) -> Result<State> {
        let mut state = State::default();
        let mut changed = 0;
        self.state = None;
        // SAFETY: the connection is open, and the outputs are our own variables.
        let code = unsafe { rqlite_pages_begin(self.connection.handle(), &mut state, &mut changed) };
        self.has_changed |= changed != 0;
        check(code).map(|()| *self.state.insert(state))
    }

    /// Ends the open transaction, if there is one.
    pub fn end(&mut self) {
        self.state = None;
        // SAFETY: the connection is open.
        unsafe { rqlite_pages_end(self.connection.handle()) };
    }

    /// Whether the database has changed between two consecutive transactions, at any time since the last call.
    pub fn take_has_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns the frame of the WAL from which `page` is read, or 0 if it is read from the main file.
    pub fn frame_of(&self, page: u32) -> Result<u32> {
        assert!(self.state.is_some() && page > 0, "pages are read in a transaction, and counted from 1");
        let mut frame = 0;
        // SAFETY: the connection is open, and has a read transaction.
        check(unsafe { rqlite_pages_find(self.connection.handle(), page, &mut frame) }).map(|()| frame)
    }

    /// Copies `page` to `out`, which must have the size of a page.
    pub fn read(&self, page: u32, out: &mut [u8]) -> Result<()> {
        let frame = self.frame_of(page)?;
        assert_eq!(self.state.map(|state| state.page_size as usize), Some(out.len()), "the buffer holds one page");
        // SAFETY: the frame belongs to the open transaction, and `out` has room for a page.
        check(unsafe { rqlite_pages_read(self.connection.handle(), page, frame, out.as_mut_ptr()) })
    }

    /// Returns the page that a frame of the WAL holds. Frames are counted from 1. `None`: the transaction sees no such
    /// frame.
    pub fn page_in_frame(&self, frame: u32) -> Option<u32> {
        self.state?;
        // SAFETY: the connection is open, and the callee checks the frame.
        Some(unsafe { rqlite_pages_in_frame(self.connection.handle(), frame) }).filter(|page| *page > 0)
    }
}

impl Drop for PageReader {
    fn drop(&mut self) {
        self.end();
    }
}

fn check(code: c_int) -> Result<()> {
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}
