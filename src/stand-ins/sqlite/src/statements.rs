//! The functions of `src/stand-ins/sqlite/statements.c`, which let the server keep prepared statements and find out
//! what they do.

use std::ffi::{c_int, c_uint};

use crate::{Connection, ffi};

unsafe extern "C" {
    fn rqlite_pragmas(db: *mut ffi::sqlite3) -> c_int;
    fn rqlite_set_pragmas(db: *mut ffi::sqlite3, bits: c_int);
    fn rqlite_page_changes(db: *mut ffi::sqlite3) -> c_uint;
    fn rqlite_has_deferred_counts(db: *mut ffi::sqlite3) -> c_int;

    /// Marks a statement so that [`set_pragmas`] doesn't expire it. The caller must run it only under the pragmas for
    /// which it was prepared.
    pub fn rqlite_keep_statement(statement: *mut ffi::sqlite3_stmt);

    /// Prepares a statement again if the values of its parameters call for another plan. The statement must not be
    /// running. Returns SQLite's result code.
    pub fn rqlite_plan_statement(statement: *mut ffi::sqlite3_stmt) -> c_int;

    /// Makes columns of text refuse the BLOB that has just been bound to parameter `index`
    /// (`src/stand-ins/sqlite/spelled.c`).
    pub fn rqlite_mark_spelled(statement: *mut ffi::sqlite3_stmt, index: c_int);

    /// Whether a statement or one of its triggers reads or writes a virtual table that can be written.
    pub fn rqlite_uses_virtual_table(statement: *mut ffi::sqlite3_stmt) -> c_int;
}

/// The pragmas that a client can set, and that decide how SQLite compiles a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pragmas {
    pub foreign_keys: bool,
    pub defer_foreign_keys: bool,
    pub recursive_triggers: bool,
    pub legacy_alter_table: bool,
}

impl Pragmas {
    /// Returns a number below 16, with a bit for each pragma.
    pub fn bits(self) -> u8 {
        let all = [self.foreign_keys, self.defer_foreign_keys, self.recursive_triggers, self.legacy_alter_table];
        (0..).zip(all).map(|(bit, is_on)| u8::from(is_on) << bit).sum()
    }
}

/// Returns the pragmas that are in force.
pub fn pragmas(connection: &Connection) -> Pragmas {
    // SAFETY: the connection is open.
    let bits = unsafe { rqlite_pragmas(connection.handle()) };
    let [foreign_keys, defer_foreign_keys, recursive_triggers, legacy_alter_table] =
        [0, 1, 2, 3].map(|bit| bits >> bit & 1 != 0);
    Pragmas { foreign_keys, defer_foreign_keys, recursive_triggers, legacy_alter_table }
}

/// Sets the pragmas, also within a transaction. Reads and [kept](rqlite_keep_statement) statements needn't be prepared
/// again afterwards.
pub fn set_pragmas(connection: &Connection, pragmas: Pragmas) {
    // SAFETY: the connection is open.
    unsafe { rqlite_set_pragmas(connection.handle(), pragmas.bits().into()) }
}

/// Returns a number that changes whenever the connection changes a page of the main database.
pub fn page_changes(connection: &Connection) -> u32 {
    // SAFETY: the connection is open.
    unsafe { rqlite_page_changes(connection.handle()) }
}

/// Whether one of SQLite's counters of deferred foreign key violations is positive or negative in the open transaction.
pub fn has_deferred_counts(connection: &Connection) -> bool {
    // SAFETY: the connection is open.
    unsafe { rqlite_has_deferred_counts(connection.handle()) != 0 }
}
