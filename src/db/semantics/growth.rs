//! Counts how much disk space a transaction takes until its checkpoint. Each page in the WAL counts. A new page counts
//! a second time, because the main file will grow by it. Temporary files count while they are open.
//!
//! A statement can rewrite every page of the database, and a VACUUM writes each page twice. Each log entry therefore
//! carries a limit on this count, which leaves enough space for the checkpoint. Every node stops a statement that
//! exceeds the limit at the same point, with SQLite's own error `database or disk is full`.
//!
//! The count is the same on all nodes as long as SQLite writes a transaction's pages only at the commit. If a
//! transaction changes many pages, SQLite spills some of them to the WAL earlier, and which pages it spills depends on
//! what was in its cache before. Such a count is called *loose*. A loose count is good enough far from the limit. A
//! transaction that comes close to the limit is rolled back, and runs again with an empty cache, which makes the count
//! *exact* ([`Count`]).
//!
//! The VFS reports each write to this module. SQLite calls the VFS on the thread that runs the statement, so the
//! counters are thread-local.

use std::cell::RefCell;
use std::sync::Arc;

use crate::binding::connection::CACHE_BYTES;
use crate::command::Limits;
use crate::transactions::scratch::Scratch;

/// Size in bytes of the header before each page in the WAL.
pub(crate) const FRAME_HEADER: usize = 24;

/// Number of bytes by which a loose count may be wrong: all pages that fit into the cache, each counted twice, and a
/// few more.
const ERROR_MAX: u64 = 2 * CACHE_BYTES as u64 + (1 << 20);

/// Up to this many bytes, even a loose count is exact, because SQLite spills no page before the commit while much of
/// its cache is free.
const EXACT_MAX: u64 = CACHE_BYTES as u64 / 2;

/// How exactly a transaction is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    /// The transaction is stopped when it comes close to the limit. It must then run again as [`Count::Exact`].
    Loose,
    /// The transaction begins with an empty page cache, so its count is the same on all nodes.
    Exact,
}

/// Kind of a file whose growth is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Wal,
    Temporary,
}

#[derive(Default)]
struct Growth {
    limit: u64,
    used: u64,
    is_over: bool,
    /// Number of pages of the database before the transaction.
    pages: u32,
    committed: Option<u32>,
    /// Offset of the last new frame in the WAL.
    wal_end: i64,
    /// Two values from the header of the frame that is being written. `is_new`: its page lies beyond the old end of the
    /// database. `commits`: the number of pages of the database if the frame ends a transaction, and otherwise 0.
    is_new: bool,
    commits: u32,
    /// The open temporary files and their sizes.
    temporary: Vec<(usize, i64)>,
    /// Bytes written to the WAL since the last call of [`end`].
    written: u64,
    /// Set while this thread runs a statement of an overlay.
    scratch: Option<Arc<Scratch>>,
}

thread_local! {
    static GROWTH: RefCell<Growth> = RefCell::new(Growth { limit: u64::MAX, ..Growth::default() });
}

fn with<R>(work: impl FnOnce(&mut Growth) -> R) -> R {
    GROWTH.with_borrow_mut(work)
}

/// Returns the number of bytes that a request may take.
pub(crate) fn max_bytes(limits: &Limits) -> u64 {
    if limits.growth_bytes == 0 { u64::MAX } else { limits.growth_bytes }
}

/// Starts to count from 0 for a transaction that may take `max` bytes. `pages` is the current number of pages of the
/// database.
pub(crate) fn begin(max: u64, pages: u32, count: Count) {
    let limit = if count == Count::Exact { max } else { max.saturating_sub(ERROR_MAX) };
    with(|growth| {
        growth.limit = limit;
        growth.used = 0;
        growth.is_over = false;
        growth.pages = pages;
        growth.committed = None;
        growth.wal_end = 0;
    });
}

/// Continues the count for another request that joins the open transaction. The limit is lowered if that request's
/// limit of `max` bytes is stricter.
pub(crate) fn join(max: u64) {
    lower_limit(max.saturating_sub(ERROR_MAX));
}

/// Lowers the limit to [`EXACT_MAX`], so that the transaction is stopped before its loose count can become inexact.
pub(crate) fn require_exact() {
    lower_limit(EXACT_MAX);
}

fn lower_limit(limit: u64) {
    with(|growth| growth.limit = growth.limit.min(limit));
}

/// Counts `bytes` that the transaction takes outside of SQLite's files. Returns false if that exceeds the limit, in
/// which case the transaction can't be committed.
pub(crate) fn take(bytes: u64) -> bool {
    with(|growth| growth.take(bytes))
}

/// Returns the number of bytes counted since [`begin`].
pub(crate) fn used() -> u64 {
    with(|growth| growth.used)
}

/// Whether a write was refused because of the limit since [`begin`].
pub(crate) fn is_over() -> bool {
    with(|growth| growth.is_over)
}

/// Returns the number of pages of the database after the last commit since [`begin`]. `None`: nothing was committed.
pub(crate) fn committed_pages() -> Option<u32> {
    with(|growth| growth.committed)
}

/// Removes the limit, and returns the number of bytes written to the WAL since the last call.
pub fn end() -> u64 {
    with(|growth| {
        growth.limit = u64::MAX;
        growth.is_over = false;
        std::mem::take(&mut growth.written)
    })
}

/// Forgets what this thread was counting.
pub(crate) fn reset() {
    GROWTH.set(Growth { limit: u64::MAX, ..Growth::default() });
}

/// Runs `work` for an overlay. That work isn't a log entry, so its temporary files aren't counted against a limit. They
/// may grow as long as `scratch` has room.
pub(crate) fn within<R>(scratch: &Arc<Scratch>, work: impl FnOnce() -> R) -> R {
    with(|growth| growth.scratch = Some(scratch.clone()));
    let result = work();
    with(|growth| growth.scratch = None);
    result
}

/// Decides whether SQLite may write `bytes` at `offset`. `file` is the address of SQLite's file handle. Once a write
/// has been refused, all further writes are refused until the next [`begin`], so that a transaction over its limit
/// can't be committed.
pub fn admit(kind: Kind, file: usize, bytes: &[u8], offset: i64) -> bool {
    with(|growth| match (kind, &growth.scratch) {
        (Kind::Wal, _) => growth.admit_frame(bytes, offset),
        (Kind::Temporary, Some(scratch)) => scratch.admits(bytes.len(), 0),
        (Kind::Temporary, None) => growth.admit_extension(file, offset + bytes.len() as i64),
    })
}

/// Called when SQLite closes a temporary file, which frees its space.
pub fn close(file: usize) {
    with(|growth| {
        if let Some(at) = growth.temporary.iter().position(|(open, _)| *open == file) {
            let (_, size) = growth.temporary.swap_remove(at);
            growth.used = growth.used.saturating_sub(size as u64);
        }
    });
}

impl Growth {
    fn take(&mut self, bytes: u64) -> bool {
        self.is_over |= self.used.saturating_add(bytes) > self.limit;
        self.used += if self.is_over { 0 } else { bytes };
        !self.is_over
    }

    /// Counts a write to the WAL. SQLite writes the WAL's own header, the header of a frame, and the page of a frame
    /// separately.
    fn admit_frame(&mut self, bytes: &[u8], offset: i64) -> bool {
        let number = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        if bytes.len() == FRAME_HEADER {
            self.is_new = number(0) > self.pages;
            self.commits = number(4);
            return true;
        }
        if bytes.len() < 512 {
            return true;
        }
        let length = bytes.len() as u64;
        // If a page changes again in the same transaction, SQLite overwrites its frame. That takes no more space.
        let is_appended = offset > self.wal_end;
        let copies = if self.is_new { 2 } else { 1 };
        let more = if is_appended { copies * length } else { 0 };
        if !self.take(more) {
            return false;
        }
        if more > 0 {
            self.wal_end = offset;
            self.written += length;
        }
        if self.commits > 0 {
            self.committed = Some(self.commits);
        }
        true
    }

    fn admit_extension(&mut self, file: usize, end: i64) -> bool {
        let at = self.temporary.iter().position(|(open, _)| *open == file).unwrap_or_else(|| {
            self.temporary.push((file, 0));
            self.temporary.len() - 1
        });
        let more = (end - self.temporary[at].1).max(0);
        let fits = self.take(more as u64);
        self.temporary[at].1 += if fits { more } else { 0 };
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(page: u32, commits: u32, offset: i64) -> bool {
        let mut header = [0; FRAME_HEADER];
        header[..4].copy_from_slice(&page.to_be_bytes());
        header[4..8].copy_from_slice(&commits.to_be_bytes());
        admit(Kind::Wal, 1, &header, offset) && admit(Kind::Wal, 1, &[0; 4096], offset + FRAME_HEADER as i64)
    }

    #[test]
    fn new_pages_count_twice_and_rewritten_ones_once() {
        begin(5 * 4096, 10, Count::Exact);
        assert!(frame(3, 0, 32));
        assert!(frame(3, 0, 32));
        assert!(frame(11, 11, 32 + 4120));
        assert_eq!((used(), committed_pages()), (3 * 4096, Some(11)));
        assert!(frame(12, 0, 32 + 2 * 4120));
        assert!(!frame(4, 0, 32 + 3 * 4120));
        assert!(is_over());
        begin(u64::MAX, 10, Count::Exact);
        assert!(!is_over() && frame(4, 0, 32));
        end();
    }

    #[test]
    fn temporary_files_count_while_they_are_open() {
        begin(100, 1, Count::Exact);
        assert!(admit(Kind::Temporary, 7, &[0; 60], 0));
        assert!(admit(Kind::Temporary, 7, &[0; 60], 0));
        assert!(admit(Kind::Temporary, 8, &[0; 30], 0));
        assert_eq!(used(), 90);
        close(7);
        assert_eq!(used(), 30);
        assert!(!admit(Kind::Temporary, 9, &[0; 71], 0));
        close(8);
        close(9);
        end();
    }
}
