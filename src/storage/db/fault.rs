//! Distinguishes errors that every node gets from faults of this node (`docs/design/hazards.md#h5`).
//!
//! SQLite's error codes don't say whether a statement failed because of its content or because of this node. FULL also
//! means that an AUTOINCREMENT has reached the largest rowid, and CORRUPT can also be a damaged FTS5 shadow table. So
//! the VFS and the allocator record each call that failed on this thread, and an error while applying an entry counts
//! as a fault only if one was recorded.

use std::cell::RefCell;
use std::io;

use rusqlite::ffi;

use super::{SqlError, growth};

thread_local! {
    static RECORDED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records a failed call. Only the first one since [`clear`] is kept.
pub fn record(what: impl FnOnce() -> String) {
    RECORDED.with(|recorded| {
        recorded.borrow_mut().get_or_insert_with(what);
    });
}

/// Removes what was recorded on this thread.
pub fn clear() {
    RECORDED.with(|recorded| *recorded.borrow_mut() = None);
}

/// Removes and returns what was recorded since [`clear`].
pub fn take() -> Option<String> {
    RECORDED.with(|recorded| recorded.borrow_mut().take())
}

/// This node can't go on applying entries: a call below SQLite failed, or another program has locked the database.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

impl Fault {
    /// Creates a fault from an error that other nodes don't have, such as that of a statement of our own.
    pub(super) fn of(error: impl Into<SqlError>) -> Self {
        Fault(take().unwrap_or_else(|| error.into().message))
    }

    /// Creates a fault from an I/O error. `what` says what failed.
    pub fn io(what: &'static str) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Fault(format!("{what}: {error}"))
    }
}

/// Why a statement failed.
pub(super) enum Failure {
    /// An error that is the same on every node.
    Result(SqlError),
    Fault(Fault),
    /// The open transaction must be undone, and what was in it must run again in another way: see [`super::shared`].
    Undo,
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Failure::Fault(fault)
    }
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Self {
        if let Some(recorded) = take() {
            return Failure::Fault(Fault(recorded));
        }
        match error.primary() {
            // LOCKED isn't in this list. The connection shares its cache with nobody, so LOCKED means that a virtual
            // table blocks itself, which happens on every node.
            ffi::SQLITE_BUSY | ffi::SQLITE_READONLY | ffi::SQLITE_PROTOCOL => Failure::Fault(Fault(error.message)),
            // A statement that takes too much space may also be interrupted, or fail at its commit.
            _ if growth::is_over() => Failure::Result(SqlError::full()),
            _ => Failure::Result(error),
        }
    }
}
