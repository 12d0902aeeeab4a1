//! SQLite's callbacks learn of the running work from thread-local variables. Work that panics leaves them set, and the
//! next job on that thread would inherit its time, its limits or its faults. A new variable of that kind belongs in
//! [`reset`].

use rusqlite::ffi;

use super::{fault, sql_error};
use crate::reads::read_memory;
use crate::semantics::{budget, entry, growth};

/// Makes this thread forget the work that it was doing.
pub(super) fn reset() {
    budget::reset();
    entry::leave();
    growth::reset();
    read_memory::reset();
    fault::clear();
    sql_error::take_explanation(ffi::SQLITE_IOERR);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_base::world::panics::contain;

    #[test]
    fn work_that_has_panicked_leaves_nothing_to_the_next() {
        let work = || {
            growth::begin(0, 0, growth::Count::Exact);
            fault::record(|| "a fault".into());
            panic!("a panic of this test")
        };
        assert!(contain::<()>(|| entry::scope(7, &[], work)).is_err());
        reset();
        assert_eq!((entry::now_ms(), growth::take(1), fault::take()), (None, true, None));
    }
}
