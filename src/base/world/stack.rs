//! Keeps SQLite from overflowing a thread's stack, which would end the process.
//!
//! SQLite recurses: once for each wildcard of a LIKE pattern, each level of an expression, each trigger that fires
//! another, each view that uses another, and each virtual table that reads another. Each of these has a limit that is
//! counted instead of measured, so that a statement fails at the same point on every node
//! (`src/db/binding/connection.rs`, `src/stand-ins/sqlite/depth.c`).
//!
//! The limits are so low that every statement within them fits into the stack of a lane, in every build. If a statement
//! needs more stack nevertheless, SQLite's next memory allocation is made to fail, and SQLite aborts the statement.

use std::cell::Cell;

/// Stack size of a lane's thread, in bytes. It counts against RLIMIT_DATA, whether it is used or not.
///
/// For each limit, the table has a statement that goes as far as the limit allows. It shows the stack that the
/// statement uses with SQLite 3.54.1, in KiB, if the C compiler optimises for speed (`-O2`), and if it doesn't optimise
/// (`-O0`):
///
/// | | -O2 | -O0 |
/// |---|---|---|
/// | an expression with 1,000 levels | 540 | 660 |
/// | 1,000 triggers, each fired by the upsert of another | 2,290 | 2,490 |
/// | foreign keys that cascade through 1,000 tables | 1,240 | 1,490 |
/// | a union of 6,100 views and subqueries | 4,420 | 5,870 |
/// | generated columns with 9,000 levels together | 4,800 | 5,930 |
/// | 95 views on views, each in an expression of 960 levels | 4,400 | 4,470 |
/// | 1,900 views on views | 1,230 | 1,500 |
/// | 500 compound selects | 380 | 670 |
/// | a LIKE pattern with 2,048 wildcards | 200 | 260 |
///
/// Triggers, views, subqueries, generated columns, and the connecting of virtual tables share one limit of 6,144 KiB
/// (`DEPTH_MAX` in `src/stand-ins/sqlite/depth.c`), so a statement can use that amount only once, however it combines
/// them. In addition it can use:
///
/// - 660 KiB for an expression.
/// - 1,500 KiB for 50 virtual tables that read each other. This is calculated from the sizes of SQLite's stack frames
///   at `-O0`: a full-text table takes 3 to 4 KiB, and an R-tree up to 30 KiB, if it splits all its nodes while
///   triggers on its own tables fire.
///
/// Together these are 8,304 KiB, which leaves a fifth of `USED_MAX` as a margin.
pub const BYTES: usize = 12 << 20;

/// How much of the stack may be in use when SQLite allocates memory. The rest is for code that recurses without
/// allocating, and thus can't be stopped: LIKE, and freeing the syntax tree of an aborted statement, which recurses as
/// deep as building the tree did.
const USED_MAX: usize = 10 << 20;

thread_local! {
    /// SQLite's allocations fail while the stack reaches below this address. 0 on threads that don't belong to a lane.
    static LOW: Cell<usize> = const { Cell::new(0) };
}

/// Notes where the stack begins. Must be called first on a thread with a stack of [`BYTES`].
pub fn begin() {
    LOW.set(here() - USED_MAX);
}

/// Whether so much of the stack is used that SQLite must abort its statement. This is a fault of this node, not a
/// result that all nodes share: the limits are wrong for its build.
pub fn is_low() -> bool {
    here() < LOW.get()
}

/// Returns an address in the caller's frame, or close to it. Stacks grow downwards.
#[inline(always)]
fn here() -> usize {
    let local = 0_u8;
    std::hint::black_box(std::ptr::from_ref(&local)).addr()
}
