//! Sets up SQLite once per process, before the first connection is opened. This module installs three hooks:
//!
//! - **Randomness.** SQLite has one random generator for the whole process. It chooses new rowids once the rowid 2^63-1
//!   is taken, and some column names in `CREATE TABLE AS`, so its numbers must come from the log entry. This module
//!   wraps SQLite's mutex functions, and resets the generator each time a thread takes the generator's mutex. SQLite
//!   then seeds it again by calling `xRandomness` *on that thread*, which returns random numbers from the entry that
//!   the thread is applying (`docs/design/hazards.md#h8`).
//! - **Memory.** The allocator records each failed allocation as a fault (`docs/design/hazards.md#h5`). It also refuses
//!   memory in order to stop a statement. If the statement has used up its budget, that is a result, which is the same
//!   on all nodes. If it has nearly used up its thread's stack, that is a fault of this node
//!   (`src/base/world/stack.rs`).
//! - **Time zone.** In a log entry, `'localtime'` comes from the entry, whatever time zone the machine has
//!   (`docs/design/hazards.md#h11`).

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::path::Path;
use std::sync::OnceLock;

use rusqlite::ffi;

use super::{fault, vfs};
use crate::reads::read_memory;
use crate::semantics::budget;
use crate::semantics::entry::{self, Zone};
use rqlite_base::world::lanes::is_cancelled;
use rqlite_base::world::stack;

/// `SQLITE_MUTEX_STATIC_PRNG`.
const PRNG_MUTEX_ID: c_int = 5;

struct Originals {
    mutex: ffi::sqlite3_mutex_methods,
    memory: ffi::sqlite3_mem_methods,
    prng_mutex: *mut ffi::sqlite3_mutex,
}

// SAFETY: function pointers and the address of a static mutex, written once.
unsafe impl Send for Originals {}
unsafe impl Sync for Originals {}

static ORIGINALS: OnceLock<Originals> = OnceLock::new();

thread_local! {
    static IS_RESEEDING: Cell<bool> = const { Cell::new(false) };
}

/// Sets up SQLite. SQLite's temporary files go to the directory `temporary`, which must exist before the first
/// statement runs. Later calls do nothing, even with another directory.
///
/// This stops and restarts SQLite, so no thread may use SQLite before the first call has returned.
pub fn initialize(temporary: &Path) {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        rqlite_base::world::panics::set_thread_reset(super::thread_state::reset);
        // SAFETY: nothing else in the process has used SQLite yet, because this function is called before each
        // connection is opened. The method tables are read through pointers to structs of the right type, and
        // everything that is installed is static and stays valid.
        unsafe {
            let mut mutex: ffi::sqlite3_mutex_methods = std::mem::zeroed();
            let mut memory: ffi::sqlite3_mem_methods = std::mem::zeroed();
            // SQLite chooses its methods when it is first started, and returns them only while it is stopped.
            assert_eq!(ffi::sqlite3_initialize(), ffi::SQLITE_OK);
            assert_eq!(ffi::sqlite3_shutdown(), ffi::SQLITE_OK);
            assert_eq!(ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMUTEX, &raw mut mutex), ffi::SQLITE_OK);
            assert_eq!(ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut memory), ffi::SQLITE_OK);
            let prng_mutex = mutex.xMutexAlloc.expect("SQLite is built with threads")(PRNG_MUTEX_ID);
            let originals = ORIGINALS.get_or_init(|| Originals { mutex, memory, prng_mutex });

            let mut wrapped = originals.mutex;
            wrapped.xMutexEnter = Some(enter);
            wrapped.xMutexLeave = Some(leave);
            assert_eq!(ffi::sqlite3_config(ffi::SQLITE_CONFIG_MUTEX, &raw const wrapped), ffi::SQLITE_OK);
            let mut wrapped = originals.memory;
            wrapped.xMalloc = Some(allocate);
            wrapped.xRealloc = Some(reallocate);
            wrapped.xFree = Some(free);
            assert_eq!(ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const wrapped), ffi::SQLITE_OK);
            // Memory statistics are switched off. SQLite keeps them under one mutex, which it holds during each
            // allocation. While one thread waits for memory, no other thread could free any.
            assert_eq!(ffi::sqlite3_config(ffi::SQLITE_CONFIG_MEMSTATUS, 0 as c_int), ffi::SQLITE_OK);
            assert_eq!(ffi::sqlite3_initialize(), ffi::SQLITE_OK);
            let local_time: unsafe extern "C" fn(*const c_void, *mut c_void) -> c_int = local_time;
            ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, 2 as c_int, local_time);
        }
        vfs::register(temporary);
    });
}

/// Returns SQLite's version, such as `3.54.1`.
pub fn sqlite_version() -> &'static str {
    rusqlite::version()
}

fn originals() -> &'static Originals {
    ORIGINALS.get().expect("the original methods are saved before the hooks are installed")
}

unsafe extern "C" fn enter(mutex: *mut ffi::sqlite3_mutex) {
    let originals = originals();
    let is_prng = mutex == originals.prng_mutex;
    if is_prng && IS_RESEEDING.get() {
        return;
    }
    // SAFETY: the original method with the mutex that SQLite passed.
    unsafe { originals.mutex.xMutexEnter.expect("checked by SQLite")(mutex) };
    if is_prng {
        IS_RESEEDING.set(true);
        // SAFETY: this call resets the generator. It takes and releases the same mutex, which `IS_RESEEDING` turns into
        // no-ops.
        unsafe { ffi::sqlite3_randomness(0, std::ptr::null_mut()) };
        IS_RESEEDING.set(false);
    }
}

unsafe extern "C" fn leave(mutex: *mut ffi::sqlite3_mutex) {
    let originals = originals();
    if mutex == originals.prng_mutex && IS_RESEEDING.get() {
        return;
    }
    // SAFETY: the original method with the mutex that SQLite passed.
    unsafe { originals.mutex.xMutexLeave.expect("checked by SQLite")(mutex) }
}

/// Decides whether SQLite may allocate `bytes`.
fn is_allowed(bytes: c_int) -> bool {
    if stack::is_low() {
        // Another build may need less stack for the same statement. Other nodes may therefore succeed, which makes this
        // a fault and not a result.
        fault::record(|| "SQLite needs more stack than its limits should allow".into());
        return false;
    }
    // Refusing memory is the only way to cancel a long prepare: SQLite can prepare a statement for minutes without
    // calling the progress handler, but not without allocating. Outside of a prepare, a refusal would be unsafe,
    // because rusqlite panics if it gets no memory for a value.
    if super::statement::is_preparing() && is_cancelled() {
        return false;
    }
    // The first limit applies to log entries, and stops a statement on every node or on none. The second applies to
    // reads.
    budget::allows(bytes) && read_memory::allows(bytes)
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // The allocator rounds the size up anyway. It is rounded here because the budgets of log entries count these bytes,
    // and every build has to count the same number.
    let bytes = (bytes + 7) & !7;
    if !is_allowed(bytes) {
        return std::ptr::null_mut();
    }
    // SAFETY: the original method with SQLite's own argument.
    let memory =
        read_memory::allocate_with_retries(|| unsafe { originals().memory.xMalloc.expect("checked by SQLite")(bytes) });
    if memory.is_null() {
        fault::record(|| format!("out of memory: {bytes} bytes"));
        read_memory::failed();
    } else {
        record_block(memory, bytes);
    }
    memory
}

unsafe extern "C" fn reallocate(old: *mut c_void, bytes: c_int) -> *mut c_void {
    if !is_allowed(bytes) {
        return std::ptr::null_mut();
    }
    // The old block's reservation is removed first, because another thread may get the same address as soon as the
    // block is reallocated.
    //
    // SAFETY: the original method with a block of SQLite's.
    let held = read_memory::freed(old.addr(), unsafe { size(old) });
    // SAFETY: the original method with SQLite's own arguments. If it fails, the old block stays as it is.
    let memory = read_memory::allocate_with_retries(|| unsafe {
        originals().memory.xRealloc.expect("checked by SQLite")(old, bytes)
    });
    if memory.is_null() {
        fault::record(|| format!("out of memory: {bytes} bytes"));
        read_memory::failed();
        read_memory::keep(old.addr(), held);
    } else {
        budget::record_free(old.addr());
        record_block(memory, bytes);
    }
    memory
}

unsafe extern "C" fn free(memory: *mut c_void) {
    budget::record_free(memory.addr());
    // SAFETY: the original methods with SQLite's own argument.
    unsafe {
        read_memory::freed(memory.addr(), size(memory));
        originals().memory.xFree.expect("checked by SQLite")(memory);
    }
}

/// Returns the size of a block that SQLite has allocated.
unsafe fn size(memory: *mut c_void) -> c_int {
    // SAFETY: the original method with a block of the original allocator.
    unsafe { originals().memory.xSize.expect("checked by SQLite")(memory) }
}

fn record_block(memory: *mut c_void, bytes: c_int) {
    budget::took(memory.addr(), bytes);
    read_memory::took(memory.addr(), bytes);
}

/// Replaces `localtime_r`. Returns 1 if the local time isn't known.
unsafe extern "C" fn local_time(time: *const c_void, broken_down: *mut c_void) -> c_int {
    // SAFETY: SQLite passes a `time_t` and a `struct tm`, as it does to `localtime_r`.
    unsafe {
        let time = *time.cast::<i64>();
        let done = match entry::zone() {
            Zone::OfMachine => libc::localtime_r(&time, broken_down.cast()),
            Zone::Utc => libc::gmtime_r(&time, broken_down.cast()),
            Zone::OfProposer(local) if (local.from..local.until).contains(&(time as u64)) => {
                libc::gmtime_r(&(time + i64::from(local.offset)), broken_down.cast())
            }
            Zone::OfProposer(_) => std::ptr::null_mut(),
        };
        done.is_null() as c_int
    }
}
