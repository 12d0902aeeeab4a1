//! The error of an SQL statement.

use std::cell::RefCell;
use std::ffi::{CStr, c_int};

use rusqlite::ffi;

thread_local! {
    /// Why this thread's latest read of a page has failed. It is stored here because a VFS can pass only an error code
    /// to SQLite.
    static EXPLANATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Called when a read of a page is about to fail. The resulting error gets the message `why`, instead of "disk I/O
/// error".
pub(crate) fn explain_read_error(why: String) {
    EXPLANATION.set(Some(why));
}

/// Removes and returns the message from [`explain_read_error`], if `code` is an I/O error.
pub(crate) fn take_explanation(code: c_int) -> Option<String> {
    if code & 0xff == ffi::SQLITE_IOERR { EXPLANATION.take() } else { None }
}

/// The extended code that rqlite gives to `SQLITE_FULL` if the cause is AUTOINCREMENT.
const FULL_AUTOINCREMENT: i32 = 5_394_701;

/// Why a statement failed: SQLite's extended code, and the text for the client.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    pub code: i32,
    pub message: String,
    /// Whether SQLite itself reports this error. Otherwise this server has only chosen the code that fits best.
    pub is_from_sqlite: bool,
}

impl SqlError {
    /// Returns the error for a pragma that would end with its request before any statement has used it.
    pub fn lost_pragma(name: &str) -> Self {
        Self::generic(format!(
            "PRAGMA {name} would end with this request; send it in one request with the statements that need it"
        ))
    }

    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_from_sqlite: false }
    }

    /// Returns an error as SQLite would report it.
    fn like_sqlite(code: i32, message: &str) -> Self {
        Self { is_from_sqlite: true, ..Self::new(code, message) }
    }

    /// Returns an error of our own for which SQLite has no specific code.
    pub fn generic(message: impl Into<String>) -> Self {
        Self::new(ffi::SQLITE_ERROR, message)
    }

    /// Returns an error for a statement that SQLite would accept, but that doesn't do what its author expects.
    pub fn misuse(message: &str) -> Self {
        Self::new(ffi::SQLITE_MISUSE, message)
    }

    /// Returns the error for a temporary table, view or trigger that its request or transaction doesn't drop.
    pub fn outlasting(kind: &str, name: &str) -> Self {
        let message = format!(
            "not authorized: the temporary {kind} {name} would outlast its request or transaction, which a cluster can't \
             offer; drop it before the end of the same request or transaction, or use an ordinary {kind}"
        );
        Self::new(ffi::SQLITE_AUTH, message)
    }

    /// Returns SQLite's own error for a transaction that exceeds its limit on disk space.
    pub(crate) fn full() -> Self {
        Self::like_sqlite(ffi::SQLITE_FULL, "database or disk is full")
    }

    /// Returns rqlite's error for a table with AUTOINCREMENT that has no rowid left.
    pub(crate) fn exhausted_rowids() -> Self {
        Self::like_sqlite(FULL_AUTOINCREMENT, "AUTOINCREMENT rowid exhausted")
    }

    /// Returns SQLite's own error for a violated foreign key.
    pub(crate) fn foreign_key() -> Self {
        Self::like_sqlite(ffi::SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")
    }

    /// Returns the primary error code, without the extension.
    pub fn primary(&self) -> i32 {
        self.code & 0xff
    }

    /// Returns SQLite's own error for a write that doesn't get the write lock in time.
    pub fn locked() -> Self {
        Self::like_sqlite(ffi::SQLITE_BUSY, "database is locked")
    }

    /// Returns the error for the first write of a transaction whose reads are no longer current.
    pub fn stale_snapshot() -> Self {
        let message = "database is locked: conflict: another write has changed what this transaction has read; roll it back \
                       and run it again, or begin it with BEGIN IMMEDIATE";
        Self::new(ffi::SQLITE_BUSY_SNAPSHOT, message)
    }

    /// Returns SQLite's own error for a write on a connection that may only read.
    pub fn readonly() -> Self {
        Self::like_sqlite(ffi::SQLITE_READONLY, "attempt to write a readonly database")
    }

    /// Returns SQLite's own error for a statement that its client may not run.
    pub fn unauthorized() -> Self {
        Self::like_sqlite(ffi::SQLITE_AUTH, "not authorized")
    }

    /// Whether the error means that a page is damaged. `SQLITE_CORRUPT_VTAB` doesn't count, because SQL can make the
    /// data of a virtual table inconsistent in an intact file.
    pub(crate) fn is_about_pages(&self) -> bool {
        let is_corrupt = [ffi::SQLITE_CORRUPT, ffi::SQLITE_NOTADB].contains(&self.primary());
        is_corrupt && self.code != ffi::SQLITE_CORRUPT_VTAB || self.code == ffi::SQLITE_IOERR_CORRUPTFS
    }

    /// Whether SQLite has found the error by itself. It also reports an interrupt, but only this server causes one.
    pub fn is_found_by_sqlite(&self) -> bool {
        self.is_from_sqlite && self.primary() != ffi::SQLITE_INTERRUPT
    }

    /// Whether the arguments of a statement don't match its parameters.
    pub fn is_about_arguments(&self) -> bool {
        self.code == ffi::SQLITE_RANGE
    }

    /// Returns the name of the primary error code, as SQLite's documentation has it.
    pub fn name(&self) -> &'static str {
        name(self.primary()).unwrap_or("SQLITE_ERROR")
    }

    /// Returns the name of the extended error code, if there is one.
    pub fn extended_name(&self) -> Option<&'static str> {
        name(self.code).filter(|_| self.code != self.primary())
    }

    /// Returns the error of the last call on `db`, which returned `code`.
    ///
    /// # Safety
    /// `db` must be an open connection that no other thread uses.
    pub(crate) unsafe fn of(db: *mut ffi::sqlite3, code: c_int) -> Self {
        // SAFETY: the caller guarantees that `db` is open. The text is valid until the next call on the connection, and
        // is copied here.
        let message = unsafe { CStr::from_ptr(ffi::sqlite3_errmsg(db)) };
        let message = take_explanation(code).unwrap_or_else(|| message.to_string_lossy().into_owned());
        Self { code, message, is_from_sqlite: true }
    }
}

/// Returns the name of a code that a statement can cause.
fn name(code: i32) -> Option<&'static str> {
    macro_rules! names {
        ($($name:ident)*) => {
            match code {
                $(ffi::$name => Some(stringify!($name)),)*
                _ => None,
            }
        };
    }
    names! {
        SQLITE_ABORT SQLITE_ABORT_ROLLBACK SQLITE_AUTH SQLITE_BUSY SQLITE_BUSY_SNAPSHOT SQLITE_CANTOPEN SQLITE_CONSTRAINT
        SQLITE_CONSTRAINT_CHECK SQLITE_CONSTRAINT_COMMITHOOK SQLITE_CONSTRAINT_DATATYPE SQLITE_CONSTRAINT_FOREIGNKEY
        SQLITE_CONSTRAINT_FUNCTION SQLITE_CONSTRAINT_NOTNULL SQLITE_CONSTRAINT_PINNED SQLITE_CONSTRAINT_PRIMARYKEY
        SQLITE_CONSTRAINT_ROWID SQLITE_CONSTRAINT_TRIGGER SQLITE_CONSTRAINT_UNIQUE SQLITE_CONSTRAINT_VTAB SQLITE_CORRUPT
        SQLITE_CORRUPT_INDEX SQLITE_CORRUPT_SEQUENCE SQLITE_CORRUPT_VTAB SQLITE_ERROR SQLITE_ERROR_MISSING_COLLSEQ SQLITE_FULL
        SQLITE_INTERNAL SQLITE_INTERRUPT SQLITE_IOERR SQLITE_LOCKED SQLITE_LOCKED_VTAB SQLITE_MISMATCH SQLITE_MISUSE SQLITE_NOMEM
        SQLITE_NOTADB SQLITE_PERM SQLITE_RANGE SQLITE_READONLY SQLITE_SCHEMA SQLITE_TOOBIG
    }
}

impl From<&str> for SqlError {
    fn from(message: &str) -> Self {
        Self::generic(message)
    }
}

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> Self {
        let code = error.sqlite_error().map_or(ffi::SQLITE_ERROR, |error| error.extended_code.get());
        let is_from_sqlite = error.sqlite_error().is_some();
        let message = match error {
            rusqlite::Error::SqliteFailure(_, Some(message)) => take_explanation(code).unwrap_or(message),
            // A page that is read without SQL fails without a message, and gets here. The explanation isn't taken, so
            // that it is still there for the statement that needed the page.
            error => error.to_string(),
        };
        Self { code, message, is_from_sqlite }
    }
}
