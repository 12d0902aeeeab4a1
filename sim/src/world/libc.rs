//! Intercepts uses of randomness and clocks that bypass the `World`.
//!
//! The keys of a `HashMap`, `rand::rng()`, UUIDs and the `Instant`s in log lines come from libc, and not from the
//! `World`. This module defines the libc functions behind them, and the linker prefers these definitions in every
//! binary that includes this crate. On a thread inside a simulation, the functions answer from the simulation's seed
//! and time. On other threads, they make the real system call.

use std::cell::Cell;
use std::ffi::c_long;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use super::clock;
use crate::random::Random;

thread_local! {
    static SEEDED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// From now on, this thread takes randomness and time from the simulation.
pub fn enter(seed: u64) {
    SEEDED.set(Some(seed));
}

/// Fills `bytes` from the system, inside a simulation too.
pub fn unseeded(bytes: &mut [u8]) {
    // SAFETY: the pointer and the length are those of one slice.
    let got = unsafe { real()(libc::SYS_getrandom, bytes.as_mut_ptr(), bytes.len(), 0) };
    assert_eq!(got as usize, bytes.len(), "the system has no randomness");
}

/// Returns libc's own `syscall`. The pointer is cached without a lock, because a lock could itself call `syscall` and
/// recurse.
fn real() -> unsafe extern "C" fn(c_long, ...) -> c_long {
    static REAL: AtomicPtr<libc::c_void> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: the name ends with a zero, and libc has a function of this name and type.
    unsafe {
        if REAL.load(Ordering::Relaxed).is_null() {
            REAL.store(libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()), Ordering::Relaxed);
        }
        std::mem::transmute::<*mut libc::c_void, _>(REAL.load(Ordering::Relaxed))
    }
}

/// Replaces libc's `syscall`, because the crate `age` calls `getrandom` through it. The real function is variadic, but
/// this signature works because Linux passes variadic integers like any other arguments.
///
/// # Safety
/// As for syscall(2).
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    // SAFETY: both functions get the caller's own arguments.
    unsafe {
        match number {
            libc::SYS_getrandom => getrandom(a as _, b, c as _) as _,
            _ => real()(number, a, b, c, d, e, f),
        }
    }
}

/// Returns the next random number of this thread. `None`: the thread isn't in a simulation.
fn next() -> Option<u64> {
    // The thread-local of a thread that is ending is gone, but such a thread needs no seed.
    SEEDED
        .try_with(|seeded| {
            let mut random = Random::new(seeded.get()?);
            let drawn = random.next();
            seeded.set(Some(drawn));
            Some(drawn)
        })
        .ok()
        .flatten()
}

/// # Safety
/// As for getrandom(2): `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    length: libc::size_t,
    flags: libc::c_uint,
) -> libc::ssize_t {
    if length == 0 || next().is_none() {
        // SAFETY: the system call with the caller's own arguments.
        return unsafe { real()(libc::SYS_getrandom, buffer, length, flags) as libc::ssize_t };
    }
    // SAFETY: the caller promises `length` writable bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for chunk in bytes.chunks_mut(8) {
        let drawn = next().expect("the thread is still in the simulation").to_le_bytes();
        chunk.copy_from_slice(&drawn[..chunk.len()]);
    }
    length as libc::ssize_t
}

/// # Safety
/// As for getentropy(3): `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getentropy(buffer: *mut libc::c_void, length: libc::size_t) -> libc::c_int {
    // SAFETY: the caller promises what `getrandom` requires.
    if unsafe { getrandom(buffer, length, 0) } < 0 { -1 } else { 0 }
}

/// # Safety
/// As for clock_gettime(2): `out` points to a valid `timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(id: libc::clockid_t, out: *mut libc::timespec) -> libc::c_int {
    if !SEEDED.try_with(|seeded| seeded.get().is_some()).unwrap_or(false) {
        // SAFETY: the system call with the caller's own arguments.
        return unsafe { real()(libc::SYS_clock_gettime, id, out) as libc::c_int };
    }
    // Use the time of the last step. Asking turmoil for the current time isn't possible here, because turmoil itself
    // may be the caller.
    let now = clock::published()
        + match id {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => clock::EPOCH,
            _ => Duration::from_secs(1_000_000),
        };
    // SAFETY: the caller passed a place for the answer.
    unsafe { *out = libc::timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos() as _ } };
    0
}
