//! Limits the memory that all reads of a node take together. Without a limit, a few reads that build large values at
//! the same time could make the node run out of memory and crash.
//!
//! Each read has a [`Share`] of the node's [`ReadMemory`], and reserves memory through it before the memory is
//! allocated:
//!
//! ```text
//!  SQLite's allocator ─► allows, took, freed ─────┐
//!                                                 ├─► Share (one read) ─► ReadMemory (the node)
//!  src/http/responses/render, before it writes a large row ─┘
//! ```
//!
//! The system may provide less memory than the limit allows, for example with `ulimit -d`, which also counts the
//! address space that the allocator has only reserved. In that case too, reads are refused before allocations fail in
//! the rest of the process.
//!
//! Usually only blocks of [`LARGE`] bytes or more are counted. A read's smaller blocks add up to a few megabytes, and
//! the number of reads is limited. The exception is a row with hundreds of medium-sized values. Medium blocks are
//! therefore counted too, once a single step has allocated many of them.
//!
//! A read waits up to a second for a block, and then fails. If it waited longer, two reads could wait for each other's
//! memory for ever.
//!
//! A log entry has to be applied, so its statements wait for longer if the system has no memory. While such a statement
//! waits, reads get no memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use rqlite_base::world::Host;

/// Size in bytes from which a block of memory counts.
pub const LARGE: usize = 2 << 20;

/// Blocks of at least `MEDIUM` bytes, but below [`LARGE`], are medium blocks. They are counted only after one step has
/// allocated `MEDIUM_UNCOUNTED` bytes of them.
const MEDIUM: usize = 16 << 10;
const MEDIUM_UNCOUNTED: usize = 16 << 20;

/// Memory for rows is reserved in increments of at least this many bytes.
const ROWS_BLOCK: usize = 256 << 10;

/// Bytes of the system's memory that a read must leave to the rest of the process, if other reads hold memory too.
const SPARE: u64 = 64 << 20;

/// The reservations for SQLite's counted blocks, by the blocks' addresses. This is a static because SQLite has one
/// allocator for the whole process, and may free a block on another thread, long after the step that allocated it.
static BLOCKS: Mutex<BTreeMap<usize, Held>> = Mutex::new(BTreeMap::new());

/// Bytes of large blocks that the statements of log entries hold now. A log entry can't be refused memory because of
/// reads, so the limit for reads is lowered by twice this amount: once for the blocks, and once for what is built from
/// their values.
pub(crate) static WRITTEN: AtomicI64 = AtomicI64::new(0);

/// How many threads wait in [`allocate_with_retries`].
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// Wakes these threads when a block is freed.
static FREED: Condvar = Condvar::new();

/// A thread in [`allocate_with_retries`] gives up after `TRIES` attempts, with `RETRY_INTERVAL` between them. The node
/// then exits, and has all its memory again after the restart.
const TRIES: usize = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A read gives up after this many tries.
const READ_TRIES: usize = 100;

thread_local! {
    /// The account of the read that runs on this thread.
    static RUNNING: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Stops charging this thread's allocations to a read.
pub(crate) fn reset() {
    RUNNING.take();
}

/// How much memory reads may hold, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Limit for all reads together.
    pub together: u64,
    /// Limit for a single read while no other read holds any memory.
    pub alone: u64,
}

impl Limits {
    /// For tests.
    pub const NONE: Self = Self { together: u64::MAX, alone: u64::MAX };
}

/// The memory that all reads of a node hold.
pub struct ReadMemory {
    limits: Limits,
    held: AtomicU64,
    host: Arc<dyn Host>,
    /// Number of threads that wait for memory for something else than a read, such as a log entry. While any does,
    /// reads get no memory.
    waiting: &'static AtomicUsize,
}

/// The memory that one read holds.
pub struct Share {
    memory: Arc<ReadMemory>,
    held: AtomicU64,
}

/// A reservation of memory for a read. Dropping it releases the reservation.
pub struct Held {
    share: Arc<Share>,
    bytes: u64,
}

/// Why a read doesn't get memory. The texts are for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Other reads hold too much.
    #[error("too busy")]
    Busy,
    /// This read would need more than the node has, even if nothing else ran.
    #[error("out of memory: the read needs more than {} MiB at once", .0 >> 20)]
    TooLarge(u64),
    /// The system has no more memory, although no other read holds any.
    #[error("out of memory")]
    Exhausted,
}

/// The account to which SQLite's allocations are charged while a read runs.
pub(crate) struct Account {
    share: Arc<Share>,
    /// The reservation for a block that SQLite is about to allocate.
    next: Option<Held>,
    refusal: Option<Refusal>,
    /// The reservation for the rows that a step of a transaction has collected.
    rows: Option<Held>,
    /// Bytes of the medium blocks that the running step has allocated.
    medium: usize,
}

impl ReadMemory {
    /// Starts with no read.
    pub fn new(limits: Limits, host: &Arc<dyn Host>) -> Arc<Self> {
        Arc::new(Self { limits, held: AtomicU64::new(0), host: host.clone(), waiting: &WAITING })
    }

    /// Returns the share of a new read, which holds nothing yet.
    pub fn share(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { memory: self.clone(), held: AtomicU64::new(0) })
    }
}

impl Share {
    /// Reserves `bytes` for this read.
    pub fn take(self: &Arc<Self>, bytes: u64) -> Result<Held, Refusal> {
        let Limits { together, alone } = self.memory.limits;
        let own = self.held.load(Ordering::Relaxed);
        if own.saturating_add(bytes) > alone {
            return Err(Refusal::TooLarge(alone));
        }
        if self.memory.waiting.load(Ordering::Relaxed) > 0 {
            return Err(Refusal::Busy);
        }
        if !self.is_alone() && self.memory.host.memory_left() < bytes.saturating_add(SPARE) {
            return Err(Refusal::Busy);
        }
        let written = u64::try_from(WRITTEN.load(Ordering::Relaxed)).unwrap_or(0);
        let left = alone.saturating_sub(2 * written);
        let add = |held: u64| {
            let max = if held <= own { left } else { left.min(together) };
            held.checked_add(bytes).filter(|held| *held <= max)
        };
        self.memory.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| Refusal::Busy)?;
        self.held.fetch_add(bytes, Ordering::Relaxed);
        Ok(Held { share: self.clone(), bytes })
    }

    /// Like [`Share::take`], but waits up to a second for other reads to free memory.
    fn take_or_wait(self: &Arc<Self>, bytes: u64) -> Result<Held, Refusal> {
        let mut taken = self.take(bytes);
        for _ in 0..READ_TRIES {
            // If a log entry is waiting for memory, this read fails at once, because the entry may need the memory that
            // the read holds.
            if !matches!(taken, Err(Refusal::Busy)) || self.memory.waiting.load(Ordering::Relaxed) > 0 {
                break;
            }
            FREED.wait_for(&mut BLOCKS.lock(), RETRY_INTERVAL);
            taken = self.take(bytes);
        }
        taken
    }

    /// Returns the reason to give when the system had no memory for this read.
    pub fn exhausted(&self) -> Refusal {
        if self.is_alone() { Refusal::Exhausted } else { Refusal::Busy }
    }

    /// Returns how many bytes all reads together may hold.
    pub(crate) fn node_limit(&self) -> u64 {
        self.memory.limits.together
    }

    fn is_alone(&self) -> bool {
        self.memory.held.load(Ordering::Relaxed) <= self.held.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.held.load(Ordering::Relaxed))
    }
}

impl Account {
    pub(crate) fn new(share: Arc<Share>) -> Self {
        Self { share, next: None, refusal: None, rows: None, medium: 0 }
    }

    /// Returns the memory that [`allows_rows`] has reserved since the last call.
    pub(crate) fn take_rows(&mut self) -> Option<Held> {
        self.rows.take()
    }

    /// Runs `work`, which is one step of a read, and charges SQLite's allocations in it to `account`. If an allocation
    /// was refused, this also returns the reason. A read without an account has no limit.
    pub(crate) fn charge<R>(account: &mut Option<Self>, work: impl FnOnce() -> R) -> (R, Option<Refusal>) {
        // The account is swapped into the thread-local variable and back, instead of being cloned, because a step often
        // takes less than a microsecond.
        RUNNING.with_borrow_mut(|running| std::mem::swap(running, account));
        let result = work();
        RUNNING.with_borrow_mut(|running| std::mem::swap(running, account));
        let refusal = account.as_mut().and_then(|account| {
            account.next = None;
            account.medium = 0;
            account.refusal.take()
        });
        (result, refusal)
    }
}

impl Held {
    pub(crate) fn nothing(share: &Arc<Share>) -> Self {
        Self { share: share.clone(), bytes: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Refusal> {
        let own = self.share.held.load(Ordering::Relaxed);
        let together = self.share.node_limit();
        // The higher limit for a read that is alone is out of reach here, because some other stream nearly always holds
        // memory. A retry wouldn't help, so exceeding the shared limit is reported as too large, and not as busy.
        let explain = |refusal| match refusal {
            Refusal::Busy if own + bytes as u64 > together => Refusal::TooLarge(together),
            refusal => refusal,
        };
        self.bytes += std::mem::take(&mut self.share.take(bytes as u64).map_err(explain)?.bytes);
        Ok(())
    }

    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes as u64);
        self.bytes -= excess;
        self.share.held.fetch_sub(excess, Ordering::Relaxed);
        self.share.memory.held.fetch_sub(excess, Ordering::Relaxed);
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// Whether the statement on this thread may hold `bytes` bytes of rows in total. A statement of a log entry always may.
pub(crate) fn allows_rows(bytes: usize) -> bool {
    RUNNING.with_borrow_mut(|running| {
        let Some(Account { share, refusal, rows, .. }) = running else { return true };
        let rows = rows.get_or_insert_with(|| Held::nothing(share));
        if bytes < rows.bytes() + ROWS_BLOCK {
            return true;
        }
        let reserved = rows.grow(bytes - rows.bytes());
        *refusal = refusal.or(reserved.err());
        reserved.is_ok()
    })
}

/// Whether SQLite may allocate `bytes` on this thread.
pub(crate) fn allows(bytes: c_int) -> bool {
    if (bytes as usize) < MEDIUM {
        return true;
    }
    RUNNING.with_borrow_mut(|running| {
        let Some(Account { share, next, refusal, medium, .. }) = running else { return true };
        // Release the previous reservation, in case SQLite didn't allocate that block.
        *next = None;
        if (bytes as usize) < LARGE {
            *medium = medium.saturating_add(bytes as usize);
            if *medium <= MEDIUM_UNCOUNTED {
                return true;
            }
        }
        match share.take_or_wait(bytes as u64) {
            Ok(held) => *next = Some(held),
            Err(why) => *refusal = Some(why),
        }
        next.is_some()
    })
}

/// Runs `allocate`, which returns null if the system has no memory. A read fails at once in that case. Any other thread
/// retries for a while, because the memory is probably held by reads, which release it soon.
pub(crate) fn allocate_with_retries(allocate: impl Fn() -> *mut c_void) -> *mut c_void {
    retry_allocation(&WAITING, allocate)
}

fn retry_allocation(waiting: &AtomicUsize, allocate: impl Fn() -> *mut c_void) -> *mut c_void {
    let mut memory = allocate();
    if !memory.is_null() || RUNNING.with_borrow(Option::is_some) {
        return memory;
    }
    waiting.fetch_add(1, Ordering::Relaxed);
    let mut blocks = BLOCKS.lock();
    for _ in 0..TRIES {
        // Responses to clients hold memory too, and nothing signals when they free it. That is why this wait has a
        // timeout.
        FREED.wait_for(&mut blocks, RETRY_INTERVAL);
        memory = allocate();
        if !memory.is_null() {
            break;
        }
    }
    waiting.fetch_sub(1, Ordering::Relaxed);
    memory
}

/// Records that the system had no memory for a block that SQLite wanted.
pub(crate) fn failed() {
    RUNNING.with_borrow_mut(|running| {
        if let Some(Account { share, next, refusal, .. }) = running {
            *next = None;
            *refusal = Some(share.exhausted());
        }
    });
}

/// Records that SQLite has allocated the block at `address`, which [`allows`] has allowed.
pub(crate) fn took(address: usize, bytes: c_int) {
    if bytes as usize >= MEDIUM {
        keep(address, RUNNING.with_borrow_mut(|running| running.as_mut()?.next.take()));
    }
}

/// Attaches the reservation `held`, if there is one, to the block at `address`. The reservation lasts until SQLite
/// frees the block.
pub(crate) fn keep(address: usize, held: Option<Held>) {
    if let Some(held) = held {
        BLOCKS.lock().insert(address, held);
    }
}

/// Called before SQLite frees the block at `address`. Removes and returns the block's reservation, if a read has
/// allocated it. `bytes` is the size of the block, which may be a little more than SQLite has asked for.
pub(crate) fn freed(address: usize, bytes: c_int) -> Option<Held> {
    if (bytes as usize) < MEDIUM {
        return None;
    }
    let held = BLOCKS.lock().remove(&address);
    FREED.notify_all();
    held
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use rqlite_os as os;

    const MIB: u64 = 1 << 20;

    fn memory() -> Arc<ReadMemory> {
        ReadMemory::new(Limits { together: 10 * MIB, alone: 15 * MIB }, &os::world().host)
    }

    #[test]
    fn reads_share_the_memory() {
        let memory = memory();
        let one = memory.share();
        let other = memory.share();
        let first = one.take(6 * MIB).unwrap();
        assert_eq!(other.take(5 * MIB).err(), Some(Refusal::Busy));
        let second = other.take(4 * MIB).unwrap();
        assert_eq!(one.take(MIB).err(), Some(Refusal::Busy));
        drop(second);
        let more = one.take(9 * MIB).expect("no other read holds any memory now");
        assert_eq!(other.take(MIB).err(), Some(Refusal::Busy));
        assert_eq!(one.take(MIB).err(), Some(Refusal::TooLarge(15 * MIB)));
        drop((first, more));
        assert_eq!(memory.held.load(Ordering::Relaxed), 0);
        let text = "out of memory: the read needs more than 15 MiB at once";
        assert_eq!([Refusal::Busy, Refusal::TooLarge(15 * MIB)].map(|why| why.to_string()), ["too busy", text]);
    }

    #[test]
    fn blocks_of_sqlite_count_until_they_are_freed() {
        let memory = memory();
        let held = || memory.held.load(Ordering::Relaxed) / MIB;
        let mut account = Some(Account::new(memory.share()));
        // The address is made up, and can't collide with a real block.
        let ((), refusal) = Account::charge(&mut account, || {
            assert!(allows(8 << 20));
            took(1, 8 << 20);
            assert!(!allows(8 << 20));
            assert!(allows(1 << 20), "small blocks don't count");
        });
        assert_eq!((held(), refusal), (8, Some(Refusal::TooLarge(15 * MIB))));
        assert!(allows(100 << 20), "nothing runs that is limited");
        drop(freed(1, 8 << 20));
        assert_eq!(held(), 0);
        // SQLite was allowed to allocate a block, and didn't.
        assert_eq!(Account::charge(&mut account, || allows(8 << 20)), (true, None));
        assert_eq!(held(), 0);
        let fail = || {
            assert!(allows(8 << 20));
            failed();
        };
        assert_eq!(Account::charge(&mut account, fail), ((), Some(Refusal::Exhausted)));
    }

    #[test]
    fn many_medium_blocks_of_one_step_count() {
        let mut account = Some(Account::new(memory().share()));
        let allocate = |address: &usize| allows(1 << 20).then(|| took(*address, 1 << 20)).is_some();
        // The addresses are made up, and can't collide with real blocks.
        let (count, refusal) = Account::charge(&mut account, || (100..200).take_while(allocate).count());
        assert_eq!((count, refusal), (16 + 15, Some(Refusal::TooLarge(15 * MIB))));
        (100..200).for_each(|address| drop(freed(address, 1 << 20)));
    }

    #[test]
    fn a_read_waits_until_another_one_is_done() {
        let memory = memory();
        let one = memory.share();
        let other = memory.share();
        let held = one.take(8 * MIB).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| other.take_or_wait(8 * MIB).map(drop));
            assert_eq!(other.take(8 * MIB).err(), Some(Refusal::Busy));
            drop(held);
            assert_eq!(waiting.join().unwrap(), Ok(()));
        });
    }

    #[test]
    fn log_entries_wait_for_memory_and_reads_get_none_meanwhile() {
        // This test has a counter of its own, so that it doesn't make the reads of other tests fail.
        static HERE: AtomicUsize = AtomicUsize::new(0);
        let memory = Arc::new(ReadMemory { waiting: &HERE, ..Arc::into_inner(memory()).unwrap() });
        let tries = Cell::new(0);
        let block = std::ptr::without_provenance_mut(8);
        let allocate = || {
            tries.set(tries.get() + 1);
            if tries.get() < 3 { std::ptr::null_mut() } else { block }
        };
        let attempt = || {
            let refused = memory.share().take(MIB).err();
            assert_eq!(refused, (tries.get() > 0).then_some(Refusal::Busy));
            allocate()
        };
        assert_eq!((retry_allocation(&HERE, attempt), tries.get()), (block, 3));
        assert!(memory.share().take(MIB).is_ok());

        // A read fails at once.
        tries.set(0);
        let mut account = Some(Account::new(memory.share()));
        assert!(Account::charge(&mut account, || retry_allocation(&HERE, allocate)).0.is_null());
    }
}
