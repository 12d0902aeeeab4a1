//! Limits how long a statement may run.
//!
//! On the writer, the limit is a *budget*: a number of steps of SQLite's virtual machine (VM), which comes with the log
//! entry. Every node therefore stops a statement at the same point. On a reader, the limit is a deadline. Both are
//! checked in the progress handler, which SQLite calls every [`STEPS_PER_CALL`] steps. The handler also stops the
//! statements of a cancelled job. The writer's jobs are never cancelled.
//!
//! The step count must not depend on what a node did before (`docs/design/hazards.md#h9`). There are two ways in which
//! it could:
//!
//! - SQLite also calls the handler while it prepares a statement, which a node skips if the statement is in its cache.
//!   Steps therefore count only while a statement runs, and `src/stand-ins/sqlite/changes.rs` suppresses the calls for
//!   the statements that FTS5 prepares meanwhile.
//! - The step counter of a prepared statement survives a reset. It is therefore set to 0 before each run of a client's
//!   statement. SQLite also prepares internal statements for FTS5, which run inside a client's statement. Their steps
//!   are charged to the client's statement, so that an endless loop in them is stopped. Their counters are set to 0 at
//!   the start of each request.
//!
//! A single step can process a value of a gigabyte, so steps alone don't bound the time. Large allocations are charged
//! too, because each large value that is built or read needs one. Small allocations aren't charged, because whether
//! SQLite makes them depends on what is in the connection's cache.
//!
//! For a log entry, there is also a limit on the large allocations that a statement holds at the same time. Without it,
//! a node that has too little memory for a statement would crash, and crash again each time it restarts and applies the
//! entry.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use rusqlite::{Connection, ffi};
use tokio::time::Instant;

use crate::SqlError;
use crate::command::Limits;
use crate::reads::read_memory;
use rqlite_base::world::lanes::is_cancelled;

/// VM steps between two calls of the progress handler: about a millisecond of work.
pub const STEPS_PER_CALL: i32 = 20_000;

/// VM steps that count as one millisecond of `db_timeout`.
pub const STEPS_PER_MS: u64 = 20_000;

/// VM steps that a statement may take if its log entry sets no limit.
pub const STATEMENT_STEPS: u64 = 4_000_000_000;

/// Bytes of large allocations that cost as much as [`STEPS_PER_CALL`] steps.
const BYTES_PER_CALL: i64 = 1 << 20;

/// Allocations of this many bytes or more are charged. With a page size of 64 KiB, SQLite's page cache begins with an
/// allocation of 1.3 MiB, which must stay below this threshold.
const LARGE: i32 = 2 << 20;

/// Bytes of large allocations that a statement of a log entry may hold at the same time, if the entry sets no lower
/// limit.
const HELD_MAX: i64 = 512 << 20;

thread_local! {
    /// What the statement on this thread may still spend, in bytes (see [`BYTES_PER_CALL`]).
    static LEFT: Cell<i64> = const { Cell::new(i64::MAX) };

    /// The large allocations that the statement on this thread has made and still holds. Allocations from before the
    /// statement don't count, because they differ from node to node.
    static HELD: RefCell<Held> = const { RefCell::new(Held { blocks: Vec::new(), max: i64::MAX, is_refused: false }) };
}

/// Ends the limit on the memory that a statement holds. Returns whether the limit has refused an allocation.
fn release_held() -> bool {
    let held = HELD.replace(Held { blocks: Vec::new(), max: i64::MAX, is_refused: false });
    let left = held.blocks.iter().map(|(_, bytes)| bytes).sum();
    read_memory::WRITTEN.fetch_sub(left, Ordering::Relaxed);
    held.is_refused
}

/// Ends all limits of this thread.
pub(crate) fn reset() {
    LEFT.set(i64::MAX);
    release_held();
}

struct Held {
    /// Address and size of each allocation.
    blocks: Vec<(usize, i64)>,
    /// Limit on their total size. `i64::MAX`: there is no limit, and allocations aren't recorded.
    max: i64,
    /// Whether an allocation was refused because of the limit.
    is_refused: bool,
}

/// Returns the number of VM steps that one statement may take.
pub(crate) fn statement_steps(limits: &Limits) -> u64 {
    if limits.statement_steps == 0 { STATEMENT_STEPS } else { limits.statement_steps }
}

/// Returns how many bytes of large allocations one statement may hold at the same time.
pub(crate) fn statement_bytes(limits: &Limits) -> i64 {
    match i64::try_from(limits.statement_bytes) {
        Ok(bytes @ 1..HELD_MAX) => bytes,
        _ => HELD_MAX,
    }
}

/// Adds the memory limit to the message of an out-of-memory `error`, if the limit has caused it. `held` is the limit in
/// bytes, and `is_refused` says whether the statement tried to exceed it.
pub(crate) fn explain(error: SqlError, is_refused: bool, held: i64) -> SqlError {
    if !is_refused || error.primary() != ffi::SQLITE_NOMEM {
        return error;
    }
    let message = format!("out of memory: the statement needs more than {} MiB at once", held >> 20);
    SqlError { message, ..error }
}

/// Charges `bytes` to the statement that runs on this thread, for an allocation or for reading a value of that size.
/// Sizes below [`LARGE`] are free. Returns false if the budget is used up, or if the statement would hold too much
/// memory at once. The statement must then fail.
pub(crate) fn allows(bytes: i32) -> bool {
    if bytes < LARGE {
        return true;
    }
    let left = LEFT.get().saturating_sub(bytes.into());
    LEFT.set(left);
    left > 0 && HELD.with_borrow_mut(|held| held.allows(bytes.into()))
}

/// Records that the statement on this thread has allocated memory.
pub(crate) fn took(address: usize, bytes: i32) {
    if bytes >= LARGE {
        HELD.with_borrow_mut(|held| {
            if held.max < i64::MAX {
                held.blocks.push((address, bytes.into()));
                read_memory::WRITTEN.fetch_add(bytes.into(), Ordering::Relaxed);
            }
        });
    }
}

/// Records that memory was freed.
pub(crate) fn record_free(address: usize) {
    // A thread that is exiting can free memory after its thread-local variables were destroyed.
    let _ = HELD.try_with(|held| {
        let blocks = &mut held.borrow_mut().blocks;
        if let Some(at) = blocks.iter().position(|(block, _)| *block == address) {
            let (_, bytes) = blocks.swap_remove(at);
            read_memory::WRITTEN.fetch_sub(bytes, Ordering::Relaxed);
        }
    });
}

impl Held {
    fn allows(&mut self, bytes: i64) -> bool {
        let is_allowed = self.blocks.iter().map(|(_, bytes)| bytes).sum::<i64>() + bytes <= self.max;
        self.is_refused |= !is_allowed;
        is_allowed
    }
}

/// The budget of a connection, shared with its progress handler. What is left is counted in bytes (see
/// [`BYTES_PER_CALL`]).
pub(crate) struct Budget {
    /// Whether a statement is running. Only then do steps count.
    is_charging: AtomicBool,
    request_left: AtomicI64,
    expired: AtomicBool,
    deadline: Mutex<Option<Instant>>,
}

impl Budget {
    /// Installs the progress handler on a connection.
    pub(crate) fn install(connection: &mut Connection) -> rusqlite::Result<Arc<Self>> {
        let budget = Arc::new(Self {
            is_charging: AtomicBool::new(false),
            request_left: AtomicI64::new(i64::MAX),
            expired: AtomicBool::new(false),
            deadline: Mutex::new(None),
        });
        let handler = budget.clone();
        connection.progress_handler(STEPS_PER_CALL, Some(move || handler.is_over(BYTES_PER_CALL)))?;
        Ok(budget)
    }

    /// Sets how many steps all statements of a request may take together. 0: no limit.
    pub(crate) fn begin_request(&self, steps: u64) {
        self.request_left.store(bytes(steps), Ordering::Relaxed);
        self.expired.store(false, Ordering::Relaxed);
    }

    /// Returns what is left of the request's budget.
    pub(crate) fn request_left(&self) -> i64 {
        self.request_left.load(Ordering::Relaxed)
    }

    /// Returns the approximate run time of the request so far, in milliseconds. It is only meaningful if the request
    /// has no limit. The number is derived from the budget and not from a clock, so it is the same at each run.
    pub(crate) fn request_ms(&self) -> u64 {
        ((i64::MAX - self.request_left()) / BYTES_PER_CALL) as u64
    }

    /// Resets the request's budget to `left`, an earlier value of [`Budget::request_left`]. Called when the work that
    /// was charged since then has been rolled back.
    pub(crate) fn restore(&self, left: i64) {
        self.request_left.store(left, Ordering::Relaxed);
        self.expired.store(false, Ordering::Relaxed);
    }

    /// Sets the deadline for a reader's statements.
    pub(crate) fn set_deadline(&self, deadline: Option<Instant>) {
        *self.deadline.lock() = deadline;
        self.expired.store(false, Ordering::Relaxed);
    }

    /// Whether the request has used up its budget or reached its deadline.
    pub(crate) fn is_expired(&self) -> bool {
        self.expired.load(Ordering::Relaxed)
            || self.request_left.load(Ordering::Relaxed) <= 0
            || self.deadline.lock().is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Runs `work`, and charges its steps to the request's budget. `steps` is an additional limit for this statement
    /// alone, or 0 for none.
    pub(crate) fn charge<R>(&self, steps: u64, work: impl FnOnce() -> R) -> R {
        let max = bytes(steps).min(self.request_left.load(Ordering::Relaxed));
        LEFT.set(max);
        self.is_charging.store(true, Ordering::Relaxed);
        let result = work();
        self.is_charging.store(false, Ordering::Relaxed);
        let left = LEFT.replace(i64::MAX);
        self.request_left.fetch_sub(max - left, Ordering::Relaxed);
        self.expired.fetch_or(left <= 0, Ordering::Relaxed);
        result
    }

    /// Does the same as [`Budget::charge`] for a statement of a log entry, which may hold at most `held` bytes.
    /// Also returns whether the statement tried to allocate more.
    pub(crate) fn charge_entry<R>(&self, steps: u64, held: i64, work: impl FnOnce() -> R) -> (R, bool) {
        HELD.with_borrow_mut(|now| now.max = held);
        let result = self.charge(steps, work);
        (result, release_held())
    }

    /// Charges work that a function does within one step, and that takes as long as `steps` steps. Returns false if the
    /// statement must stop.
    pub(crate) fn spend(&self, steps: u64) -> bool {
        !self.is_over(steps as i64 * BYTES_PER_CALL / i64::from(STEPS_PER_CALL))
    }

    fn is_over(&self, spent: i64) -> bool {
        if is_cancelled() {
            return true;
        }
        if !self.is_charging.load(Ordering::Relaxed) {
            return false;
        }
        let left = LEFT.get().saturating_sub(spent);
        LEFT.set(left);
        let over = left <= 0 || self.is_expired();
        self.expired.fetch_or(over, Ordering::Relaxed);
        over
    }
}

fn bytes(steps: u64) -> i64 {
    let calls = (steps / STEPS_PER_CALL as u64).max(1) as i64;
    if steps == 0 { i64::MAX } else { calls.saturating_mul(BYTES_PER_CALL) }
}

/// Sets the step counters of all statements of the connection to 0, including SQLite's own.
pub(crate) fn restart_step_counts(connection: &Connection) {
    let mut statement = std::ptr::null_mut();
    loop {
        // SAFETY: the connection is open and used only by its lane, so the list of its statements doesn't change during
        // the loop.
        unsafe {
            statement = ffi::sqlite3_next_stmt(connection.handle(), statement);
            if statement.is_null() {
                return;
            }
            ffi::sqlite3_stmt_status(statement, ffi::SQLITE_STMTSTATUS_VM_STEP, 1);
        }
    }
}
