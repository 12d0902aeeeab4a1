//! The in-memory view of the log: where the log begins and ends, its newest entries, and where the older entries are on
//! disk.
//!
//! ```text
//!   purged │ first ............................. next
//!          │  segments (offsets) ──────┤            what is on the disk
//!          │              cache ├───────────────────┤ all entries that aren't synced yet, and some before them
//! ```
//!
//! Appends and truncations change this view at once, and the log's lane changes the files later. The view holds the
//! offset of each entry (four bytes) and a cache of limited size, never the whole log.

use std::collections::VecDeque;
use std::io;

use openraft::EntryPayload;
use tokio::time::Instant;

use super::record;
use super::segment::Segment;
use super::terms::Terms;
use crate::latency::Latency;
use crate::types::{Entry, LogId, Vote};

/// State of the log that the node's tasks and the lanes share.
#[derive(Default)]
pub(crate) struct Memory {
    /// The last vote that is durable.
    pub vote: Option<Vote>,
    /// When this process last made a vote durable.
    pub vote_saved: Option<Instant>,
    /// The newest saved commit index.
    pub committed: Option<LogId>,
    /// The index after the last entry that this process treats as committed. A truncation must not remove entries below
    /// this index. `committed` can't serve as that limit, because after a recovery it may name an entry that the
    /// cluster has lost.
    pub committed_next: u64,
    /// The last checkpoint that Raft knows of. A purge must not go beyond it. The outer `None` means that Raft hasn't
    /// asked for a checkpoint yet.
    pub checkpoint: Option<Option<LogId>>,
    pub purged: Option<LogId>,
    /// Membership entries up to here are discarded (see [`super::Log::discard_memberships`]).
    pub memberships_discarded: Option<LogId>,
    /// Index of the first entry; equal to `next` if the log is empty.
    pub first: u64,
    /// Index after the last entry.
    pub next: u64,
    pub terms: Terms,
    pub segments: Vec<Segment>,
    /// The index after the last entry that is durable.
    pub durable_next: u64,
    /// The newest entries, without gaps, up to the last one.
    pub cache: VecDeque<Entry>,
    /// Bytes of `cache`.
    pub cache_bytes: usize,
    pub cache_bytes_max: usize,
    /// Number of truncations that the lane hasn't carried out on disk yet. While there are any, `segments` and
    /// `durable_next` may still include removed entries, so nothing is evicted from the cache.
    pub pending_truncations: usize,
    /// Number of truncations and purges so far. A reader retries if this number changes during its read.
    pub changes: u64,
    /// How long the last fsyncs of entries took.
    pub syncs: Latency,
    /// Why the log has stopped, if it has.
    pub stopped: Option<(io::ErrorKind, String)>,
}

/// How a range of entries is to be read.
pub(crate) enum Plan {
    /// The log has none of the entries.
    Nothing,
    Entries(Vec<Entry>),
    Disk(DiskRange),
}

/// Consecutive entries in one segment.
pub(crate) struct DiskRange {
    pub(crate) segment: Segment,
    pub first: u64,
    pub count: usize,
    /// Range of bytes to read. Saved commit indexes may lie between the entries.
    pub from: u64,
    pub to: u64,
    pub changes: u64,
}

impl Memory {
    /// Returns the id of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        if self.first < self.next { Some(self.terms.log_id(self.next - 1)) } else { self.purged }
    }

    /// Whether the log holds the entry `id`.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        (self.first..self.next).contains(&id.index) && self.terms.log_id(id.index) == id
    }

    /// Adds an entry at the end.
    pub(crate) fn push(&mut self, entry: Entry) {
        let index = entry.log_id.index;
        if self.first == self.next && self.purged.is_none() {
            // An empty log may begin anywhere; openraft's test suite begins at 1.
            self.first = index;
            self.next = index;
        }
        assert_eq!(index, self.next, "an append would leave a hole in the log");
        self.terms.push(index, entry.log_id.leader_id.term);
        self.next = index + 1;
        self.cache_bytes += weight(&entry);
        self.cache.push_back(entry);
    }

    /// Forgets the entries from `cut` on.
    pub(crate) fn truncate(&mut self, cut: u64) {
        assert!(cut >= self.committed_next.min(self.next), "a truncation would remove the committed entry {cut}");
        self.changes += 1;
        self.next = self.next.min(cut).max(self.first);
        self.terms.truncate(self.next);
        while self.cache.back().is_some_and(|entry| entry.log_id.index >= self.next) {
            self.cache_bytes -= self.cache.pop_back().map_or(0, |entry| weight(&entry));
        }
    }

    /// Forgets the entries up to `purged`, which may lie beyond the end of the log.
    pub(crate) fn purge(&mut self, purged: LogId) {
        let is_covered = self.checkpoint.is_none_or(|checkpoint| Some(purged) <= checkpoint);
        assert!(is_covered, "a purge up to entry {} would go beyond the last checkpoint", purged.index);
        self.changes += 1;
        self.first = purged.index + 1;
        self.purged = Some(purged);
        if self.next <= self.first {
            self.next = self.first;
            self.terms = Terms::default();
        } else {
            self.terms.purge(self.first);
        }
        while self.cache.front().is_some_and(|entry| entry.log_id.index < self.first) {
            self.cache_bytes -= self.cache.pop_front().map_or(0, |entry| weight(&entry));
        }
    }

    /// Removes durable entries from the cache until it is within its limit.
    pub(crate) fn evict(&mut self) {
        while self.pending_truncations == 0 && self.cache_bytes > self.cache_bytes_max {
            let Some(front) = self.cache.front() else { return };
            if front.log_id.index >= self.durable_next {
                return;
            }
            self.cache_bytes -= self.cache.pop_front().map_or(0, |entry| weight(&entry));
        }
    }

    /// Decides how to read the beginning of the range `from..to`. The read covers about `bytes_max` bytes, but at least
    /// one entry if the log has any in the range.
    pub(crate) fn plan(&self, from: u64, to: u64, bytes_max: usize) -> Plan {
        let from = from.max(self.first);
        let to = to.min(self.next);
        if from >= to {
            return Plan::Nothing;
        }
        let cached = self.next - self.cache.len() as u64;
        if from >= cached {
            let wanted = self.cache.range((from - cached) as usize..(to - cached) as usize);
            let entries = take_bytes(wanted, bytes_max);
            assert_eq!(entries[0].log_id.index, from, "the cache has another entry than the one that was asked for");
            return Plan::Entries(entries);
        }

        let at = self.segments.partition_point(|segment| segment.first <= from);
        let segment = &self.segments[at.checked_sub(1).expect("an entry is neither in memory nor on the disk")];
        let offsets = &segment.offsets[(from - segment.first) as usize..];
        let to = to.min(cached).min(segment.next());
        assert!(from < to, "an entry is neither in memory nor on the disk");
        let start = u64::from(offsets[0]);
        let end = |count: usize| offsets.get(count).map_or(segment.end, |offset| u64::from(*offset));
        let most = (to - from) as usize;
        let mut count = 1;
        while count < most && end(count + 1) - start <= bytes_max as u64 {
            count += 1;
        }
        // The reader doesn't need the offsets.
        let segment = segment.without_offsets();
        Plan::Disk(DiskRange { segment, first: from, count, from: start, to: end(count), changes: self.changes })
    }
}

/// Returns the first of `entries`, and as many more as fit into `bytes_max` bytes together with it.
pub(super) fn take_bytes<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: usize) -> Vec<Entry> {
    let mut bytes = 0;
    let fitting = entries.take_while(|entry| {
        let is_first = bytes == 0;
        bytes += weight(entry);
        is_first || bytes <= bytes_max
    });
    fitting.cloned().collect()
}

/// Approximate bytes that an entry takes in memory.
pub fn weight(entry: &Entry) -> usize {
    record::HEAD
        + match &entry.payload {
            EntryPayload::Blank => 0,
            EntryPayload::Normal(payload) => payload.0.len(),
            EntryPayload::Membership(membership) => 64 * membership.nodes().count(),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;

    fn memory(count: u64) -> Memory {
        let mut memory = Memory::default();
        for index in 0..count {
            memory.push(Entry { log_id: log_id(1, index), payload: EntryPayload::Blank });
        }
        memory
    }

    /// If an entry left the cache before it was durable, a reader would search for it on disk, where it isn't.
    #[test]
    fn what_is_not_durable_stays() {
        let mut memory = memory(5);
        memory.evict();
        assert_eq!(memory.cache.len(), 5);
        memory.durable_next = 2;
        memory.pending_truncations = 1;
        memory.evict();
        assert_eq!(memory.cache.len(), 5, "nothing leaves the cache during a truncation");
        memory.pending_truncations = 0;
        memory.evict();
        assert_eq!((memory.cache.len(), memory.cache_bytes), (3, 3 * record::HEAD));
        memory.cache_bytes_max = record::HEAD;
        memory.durable_next = 5;
        memory.evict();
        assert_eq!(memory.cache.len(), 1);
    }
}
