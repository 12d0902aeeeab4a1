//! Distinguishes errors that every node gets from *faults*, which only this node has (`docs/design/hazards.md#h5`). An
//! error of the first kind is the entry's result, and goes to the client. After a fault, the node can't go on applying
//! entries.
//!
//! SQLite's error codes don't say whether a statement failed because of its content or because of this node.
//! `SQLITE_FULL` can mean a full disk, but also that an AUTOINCREMENT has reached the largest rowid. `SQLITE_CORRUPT`
//! can mean a damaged file, but also an inconsistent FTS5 shadow table. The VFS and the allocator therefore record each
//! call that fails on this thread. An error while applying an entry counts as a fault if such a call was recorded, or
//! if its code shows that the database is locked or read-only.

use std::cell::RefCell;
use std::io;

use rusqlite::ffi;

use crate::SqlError;
use crate::semantics::growth;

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

/// Fails if a call has failed since [`clear`]. SQLite ignores some failures, so work that has succeeded needs this check
/// too. If it can't read `sqlite_stat1` while it loads a schema, for example, it plans without the statistics.
pub(crate) fn check() -> Result<(), Fault> {
    take().map_or(Ok(()), |recorded| Err(Fault(recorded)))
}

/// This node can't go on applying entries: a call below SQLite failed, or another program has locked the database.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

impl Fault {
    /// Creates a fault from an error that other nodes don't have, such as the failure of an internal statement. If a
    /// failed call was recorded, its description is used instead of the error's message.
    pub(crate) fn of(error: impl Into<SqlError>) -> Self {
        Fault(take().unwrap_or_else(|| error.into().message))
    }

    /// Creates a fault from an I/O error. `what` says what failed.
    pub fn io(what: &'static str) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Fault(format!("{what}: {error}"))
    }
}

/// Why a statement failed.
pub(crate) enum Failure {
    /// An error that is the same on every node.
    Result(SqlError),
    Fault(Fault),
    /// The open transaction must be rolled back, and its statements must run again, either without sharing a
    /// transaction or with an exact count of disk space. See [`crate::writes::shared`].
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
            // `SQLITE_LOCKED` isn't in this list. No other connection shares the writer's cache, so that code can only
            // mean that a virtual table blocks itself, which happens on every node.
            ffi::SQLITE_BUSY | ffi::SQLITE_READONLY | ffi::SQLITE_PROTOCOL => Failure::Fault(Fault(error.message)),
            // A statement that exceeds its limit on disk space may also fail with an interrupt, or at its commit. The
            // client gets the same error in all these cases.
            _ if growth::is_over() => Failure::Result(SqlError::full()),
            _ => Failure::Result(error),
        }
    }
}
