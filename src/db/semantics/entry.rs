//! The time and the random numbers of the log entry that this thread applies.
//!
//! SQLite asks its VFS for both from deep inside a statement, so they are stored in a thread-local variable. A thread
//! that doesn't apply an entry, such as a reader or a checkpoint, gets the time and the randomness of the machine.

use std::cell::RefCell;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

use crate::command::LocalTime;

/// What `'localtime'` means.
#[derive(Clone, Copy)]
pub(crate) enum Zone {
    Utc,
    /// The zone of the node that has proposed the entry, as far as the entry describes it.
    OfProposer(LocalTime),
    OfMachine,
}

struct Entry {
    now_ms: i64,
    zone: Zone,
    key: [u8; 32],
    /// `None` until the first random number is drawn. Few entries draw any, so the generators are created lazily.
    streams: Option<Box<Streams>>,
}

#[derive(Clone)]
struct Streams {
    /// Random numbers for the SQL functions. ChaCha8 has a specified output, so nodes with different versions of this
    /// program draw the same numbers.
    sql: ChaCha8Rng,
    /// Random numbers for SQLite's internal generator. They are a separate stream, so that SQLite's internal draws
    /// don't shift the numbers that the SQL functions get, and vice versa.
    hidden: ChaCha8Rng,
}

impl Entry {
    fn streams(&mut self) -> &mut Streams {
        self.streams.get_or_insert_with(|| {
            let sql = ChaCha8Rng::from_seed(self.key);
            let mut hidden = sql.clone();
            hidden.set_stream(1);
            Box::new(Streams { sql, hidden })
        })
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Entry>> = const { RefCell::new(None) };
}

/// Runs `work`, which applies an entry or a part of it, with the entry's time (in ms since 1970) and seed.
pub fn scope<R>(now_ms: u64, seed: &[u8], work: impl FnOnce() -> R) -> R {
    let mut key = [0; 32];
    let length = seed.len().min(key.len());
    key[..length].copy_from_slice(&seed[..length]);
    let entry = Entry { now_ms: now_ms as i64, zone: Zone::Utc, key, streams: None };
    let outer = CURRENT.with(|current| current.borrow_mut().replace(entry));
    assert!(outer.is_none(), "an entry must not be applied inside another entry");
    let result = work();
    leave();
    result
}

/// Ends the [`scope`] of this thread.
pub(crate) fn leave() {
    CURRENT.set(None);
}

/// Runs `work` with a fixed sequence of random numbers, derived from `seed`. If this thread is applying an entry, the
/// entry's own streams aren't advanced.
///
/// This is for work that draws random numbers, and that one node does during an entry while another node doesn't, such
/// as filling a cache.
pub(crate) fn apart<R>(seed: &[u8], work: impl FnOnce() -> R) -> R {
    let outer = CURRENT.take();
    let result = scope(0, seed, work);
    CURRENT.set(outer);
    result
}

/// Opens an empty in-memory database, for queries about SQLite itself, such as the list of its functions.
pub(crate) fn open_scratch() -> rusqlite::Result<rusqlite::Connection> {
    without_chance(rusqlite::Connection::open_in_memory)
}

/// Runs `open` with fixed random numbers. Every connection has to be opened through this function, because opening a
/// connection draws random numbers (`docs/design/hazards.md#h8`). That matters for two reasons:
///
/// - FTS5 draws a random header for its locale blobs. Such blobs can be stored in tables, so the header must be the
///   same on every node.
/// - A node may open a connection during an entry, for example to fill a cache on first use. That would shift the
///   entry's own random numbers on this node only.
pub(crate) fn without_chance<R>(open: impl FnOnce() -> R) -> R {
    apart(b"connection", open)
}

/// Rewinds both streams to the beginning of the entry. Called when the entry was rolled back and is about to run again.
pub(crate) fn restart() {
    with(|entry| entry.streams = None);
}

/// Switches to separate random streams for statement number `number` of a transaction. The statement's random numbers
/// then don't depend on which other statements of the transaction run before it.
pub(crate) fn begin_statement(number: u64) {
    with(|entry| {
        let Streams { sql, hidden } = entry.streams();
        // The stream numbers 0 and 1 belong to the entry itself.
        sql.set_stream(2 * number + 2);
        sql.set_word_pos(0);
        hidden.set_stream(2 * number + 3);
        hidden.set_word_pos(0);
    });
}

/// Sets the time that the following statements see, in ms since 1970.
pub(crate) fn set_now_ms(now_ms: u64) {
    with(|entry| entry.now_ms = now_ms as i64);
}

/// Sets the time zone that the following statements see. Only entries from rqlite's log may have that of the machine,
/// because rqlite ran them that way.
pub(crate) fn set_zone(zone: Zone) {
    with(|entry| entry.zone = zone);
}

/// Gives the following statements the time zone that their entry describes.
pub(crate) fn set_local_time(local_time: Option<LocalTime>) {
    set_zone(local_time.map_or(Zone::Utc, Zone::OfProposer));
}

pub(crate) fn zone() -> Zone {
    with(|entry| entry.zone).unwrap_or(Zone::OfMachine)
}

/// A position in the entry's streams, for [`go_back`].
pub struct RandomPosition(Option<Box<Streams>>);

/// Returns the current position in the streams. `None`: this thread applies no entry.
pub(crate) fn position() -> Option<RandomPosition> {
    with(|entry| RandomPosition(entry.streams.clone()))
}

/// Rewinds the streams to `position`. Called when the work since that position was rolled back.
pub(crate) fn go_back(position: RandomPosition) {
    with(|entry| entry.streams = position.0);
}

/// Returns the entry's time in ms since 1970. `None`: this thread applies no entry.
pub fn now_ms() -> Option<i64> {
    CURRENT.with(|current| current.borrow().as_ref().map(|entry| entry.now_ms))
}

/// Fills `bytes` with random numbers for SQLite's own generator (`xRandomness`). Returns false if this thread applies
/// no entry.
pub fn fill(bytes: &mut [u8]) -> bool {
    with(|entry| entry.streams().hidden.fill_bytes(bytes)).is_some()
}

/// Fills `bytes` with random numbers for `random()` and `randomblob()`. Returns false if this thread applies no entry.
pub(crate) fn fill_sql(bytes: &mut [u8]) -> bool {
    with(|entry| entry.streams().sql.fill_bytes(bytes)).is_some()
}

/// Advances the stream of [`fill_sql`] as if `bytes` bytes had been drawn.
pub(crate) fn skip_sql(bytes: usize) {
    with(|entry| {
        let sql = &mut entry.streams().sql;
        sql.set_word_pos(sql.get_word_pos() + bytes.div_ceil(size_of::<u32>()) as u128);
    });
}

fn with<R>(work: impl FnOnce(&mut Entry) -> R) -> Option<R> {
    CURRENT.with(|current| current.borrow_mut().as_mut().map(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_bytes_is_like_drawing_them() {
        let next_after = |pass: &dyn Fn()| {
            scope(0, b"seed", || {
                let mut next = [0; 8];
                fill_sql(&mut next[..3]);
                pass();
                fill_sql(&mut next);
                next
            })
        };
        for bytes in [1, 4, 5, 252, 256, 257, 100_001] {
            let drawn = next_after(&|| assert!(fill_sql(&mut vec![0; bytes])));
            assert_eq!(next_after(&|| skip_sql(bytes)), drawn, "{bytes}");
        }
    }
}
