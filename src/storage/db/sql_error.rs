//! The error of an SQL statement.

use std::ffi::{CStr, c_int};

use rusqlite::ffi;

/// Why a statement failed: SQLite's extended code, and the text for the client.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    pub code: i32,
    pub message: String,
}

impl SqlError {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns an error of our own for which SQLite has no specific code.
    pub fn generic(message: impl Into<String>) -> Self {
        Self::new(ffi::SQLITE_ERROR, message)
    }

    /// Returns an error for a statement that SQLite would accept, but that doesn't do what its author expects.
    pub fn misuse(message: &str) -> Self {
        Self::new(ffi::SQLITE_MISUSE, message)
    }

    /// Returns SQLite's own error for a transaction that exceeds its limit on disk space.
    pub(super) fn full() -> Self {
        Self::new(ffi::SQLITE_FULL, "database or disk is full")
    }

    /// Returns SQLite's own error for a violated foreign key.
    pub(super) fn foreign_key() -> Self {
        Self::new(ffi::SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")
    }

    /// Returns the primary error code, without the extension.
    pub(crate) fn primary(&self) -> i32 {
        self.code & 0xff
    }

    /// Returns the name of the primary error code, as SQLite's documentation has it.
    pub fn name(&self) -> &'static str {
        match self.primary() {
            ffi::SQLITE_AUTH => "SQLITE_AUTH",
            ffi::SQLITE_BUSY => "SQLITE_BUSY",
            ffi::SQLITE_CONSTRAINT => "SQLITE_CONSTRAINT",
            ffi::SQLITE_FULL => "SQLITE_FULL",
            ffi::SQLITE_INTERRUPT => "SQLITE_INTERRUPT",
            ffi::SQLITE_MISMATCH => "SQLITE_MISMATCH",
            ffi::SQLITE_MISUSE => "SQLITE_MISUSE",
            ffi::SQLITE_NOMEM => "SQLITE_NOMEM",
            ffi::SQLITE_TOOBIG => "SQLITE_TOOBIG",
            _ => "SQLITE_ERROR",
        }
    }

    /// Returns the error of the last call on `db`, which returned `code`.
    ///
    /// # Safety
    /// `db` must be an open connection that no other thread uses.
    pub(crate) unsafe fn of(db: *mut ffi::sqlite3, code: c_int) -> Self {
        // SAFETY: the caller guarantees that `db` is open. The text is valid until the next call on the connection, and
        // is copied here.
        let message = unsafe { CStr::from_ptr(ffi::sqlite3_errmsg(db)) };
        Self { code, message: message.to_string_lossy().into_owned() }
    }
}

impl From<&str> for SqlError {
    fn from(message: &str) -> Self {
        Self::generic(message)
    }
}

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> Self {
        let code = error.sqlite_error().map_or(ffi::SQLITE_ERROR, |error| error.extended_code);
        let message = match error {
            rusqlite::Error::SqliteFailure(_, Some(message)) => message,
            error => error.to_string(),
        };
        Self { code, message }
    }
}
