//! Lets the caller choose the rowids of new rows. SQLite asks for a rowid from deep inside a running statement
//! (`src/stand-ins/sqlite/rowids.c`), so the chooser is passed in a thread-local variable.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::ptr::NonNull;

/// Chooses the rowid of each row that is inserted into the main database without one.
pub trait RowidChooser {
    /// Returns a positive rowid, or `None` to let SQLite choose. `usual` is one more than the largest rowid in the
    /// table. If the table has AUTOINCREMENT, `counter` is the largest rowid that it has ever had.
    fn choose(&mut self, table: &[u8], usual: i64, counter: Option<i64>) -> Option<i64>;

    /// Called if the table already has a row with the chosen rowid. SQLite then makes its own choice.
    fn note_taken(&mut self, table: &[u8]);

    /// Returns the random number from which SQLite makes its next candidate, in a table that has the largest rowid.
    /// `None`: SQLite draws the number itself.
    fn draw(&mut self) -> Option<i64> {
        None
    }
}

thread_local! {
    static CHOOSER: Cell<Option<NonNull<dyn RowidChooser>>> = const { Cell::new(None) };
}

/// Runs `work`. The statements that it runs on this thread get their new rowids from `chooser`, if there is one.
pub fn choosing<R>(chooser: Option<&mut impl RowidChooser>, work: impl FnOnce() -> R) -> R {
    struct Restore(Option<NonNull<dyn RowidChooser>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CHOOSER.set(self.0);
        }
    }
    let chooser = chooser.map(|chooser| NonNull::from(chooser as &mut dyn RowidChooser));
    // SAFETY: this only erases the lifetime. The pointer is removed before the borrow ends, also after a panic.
    let chooser = unsafe {
        std::mem::transmute::<Option<NonNull<dyn RowidChooser + '_>>, Option<NonNull<dyn RowidChooser>>>(chooser)
    };
    let _restore = Restore(CHOOSER.replace(chooser));
    work()
}

#[unsafe(no_mangle)]
extern "C" fn rqlite_has_rowid_chooser() -> c_int {
    CHOOSER.get().is_some().into()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rqlite_choose_rowid(table: *const c_char, usual: i64, counter: *const i64) -> i64 {
    // SAFETY: `choosing` has borrowed the chooser, which runs no SQL. SQLite passes a name and NULL or a number, which
    // outlive the call.
    let chosen = CHOOSER.get().and_then(|mut chooser| unsafe {
        chooser.as_mut().choose(CStr::from_ptr(table).to_bytes(), usual, counter.as_ref().copied())
    });
    chosen.unwrap_or(0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rqlite_rowid_is_taken(table: *const c_char) {
    if let Some(mut chooser) = CHOOSER.get() {
        // SAFETY: as above.
        unsafe { chooser.as_mut().note_taken(CStr::from_ptr(table).to_bytes()) }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rqlite_draw_rowid(out: *mut i64) -> c_int {
    // SAFETY: `choosing` has borrowed the chooser, which runs no SQL.
    let Some(drawn) = CHOOSER.get().and_then(|mut chooser| unsafe { chooser.as_mut().draw() }) else { return 0 };
    // SAFETY: SQLite passes the address of a local variable.
    unsafe { out.write(drawn) };
    1
}
