//! The time and the random numbers of the log entry that this thread applies.
//!
//! SQLite asks its VFS for both from deep inside a statement, so they are stored in a thread-local variable. A thread
//! that doesn't apply an entry, such as a reader or a checkpoint, gets the time and the randomness of the machine.

use std::cell::RefCell;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

struct Entry {
    now_ms: i64,
    /// Random numbers for the SQL functions. ChaCha8 has a specified output, so nodes with different versions of this
    /// program draw the same numbers.
    stream: ChaCha8Rng,
    /// Random numbers for SQLite's own generator. It has its own stream, so that neither kind of use changes the
    /// numbers that the other one gets.
    hidden: ChaCha8Rng,
    /// Both streams as they were at the beginning of the entry.
    drawn_from: [ChaCha8Rng; 2],
}

thread_local! {
    static CURRENT: RefCell<Option<Entry>> = const { RefCell::new(None) };
}

/// Runs `work`, which applies an entry or a part of it, with the entry's time (in ms since 1970) and seed.
pub fn scope<R>(now_ms: u64, seed: &[u8], work: impl FnOnce() -> R) -> R {
    let mut key = [0; 32];
    let length = seed.len().min(key.len());
    key[..length].copy_from_slice(&seed[..length]);
    let stream = ChaCha8Rng::from_seed(key);
    let mut hidden = stream.clone();
    hidden.set_stream(1);
    let drawn_from = [stream.clone(), hidden.clone()];
    let entry = Entry { now_ms: now_ms as i64, stream, hidden, drawn_from };
    let outer = CURRENT.with(|current| current.borrow_mut().replace(entry));
    assert!(outer.is_none(), "an entry must not be applied inside another entry");
    let result = work();
    CURRENT.with(|current| *current.borrow_mut() = None);
    result
}

/// Sets both streams back to the beginning of the entry, after everything that was done for the entry was undone.
pub(crate) fn restart() {
    with(|entry| [entry.stream, entry.hidden] = entry.drawn_from.clone());
}

/// Lets statement number `number` of a transaction draw random numbers of its own. So they don't depend on which other statements
/// of the transaction run.
pub(crate) fn begin_statement(number: u64) {
    with(|entry| {
        // Both streams of the entry itself have the numbers 0 and 1.
        entry.stream.set_stream(2 * number + 2);
        entry.stream.set_word_pos(0);
        entry.hidden.set_stream(2 * number + 3);
        entry.hidden.set_word_pos(0);
    });
}

/// A position in the entry's streams, for [`go_back`].
pub struct Position([ChaCha8Rng; 2]);

/// Returns the current position in the streams. `None`: this thread applies no entry.
pub(crate) fn position() -> Option<Position> {
    with(|entry| Position([entry.stream.clone(), entry.hidden.clone()]))
}

/// Sets the streams back to `position`, after what was done since then was undone.
pub(crate) fn go_back(position: Position) {
    with(|entry| [entry.stream, entry.hidden] = position.0);
}

/// Returns the entry's time in ms since 1970. `None`: this thread applies no entry.
pub fn now_ms() -> Option<i64> {
    CURRENT.with(|current| current.borrow().as_ref().map(|entry| entry.now_ms))
}

/// Fills `bytes` with random numbers for SQLite's own generator (`xRandomness`). Returns false if this thread applies
/// no entry.
pub fn fill(bytes: &mut [u8]) -> bool {
    with(|entry| entry.hidden.fill_bytes(bytes)).is_some()
}

/// Fills `bytes` with random numbers for `random()` and `randomblob()`. Returns false if this thread applies no entry.
pub(crate) fn fill_sql(bytes: &mut [u8]) -> bool {
    with(|entry| entry.stream.fill_bytes(bytes)).is_some()
}

fn with<R>(work: impl FnOnce(&mut Entry) -> R) -> Option<R> {
    CURRENT.with(|current| current.borrow_mut().as_mut().map(work))
}
