//! Decides which panics end the process. A panic is a bug, and may leave state half changed, so it normally ends the
//! process. But no state changes while a request is parsed or a response is rendered, so a panic there fails only that
//! request.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The work panicked. The panic was already printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Panicked;

/// Runs `work`, and returns an error if it panics. `work` must hold no lock. After a panic, the caller must not use any
/// state that `work` has changed.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = IS_CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(outer);
    done.map_err(|_| Panicked)
}

/// Whether this thread runs inside [`contain`]. Panic hooks ask this before they end the process.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_work_fails() {
        assert_eq!(contain(|| contain(|| panic!("a panic of this test")).is_err() && is_contained()), Ok(true));
        assert!(!is_contained());
    }
}
