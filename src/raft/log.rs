//! The Raft log, which is the only durable record of writes since the last checkpoint. A write is acknowledged once it
//! is in the synced logs of a quorum.
//!
//! ```text
//!   openraft ── append, truncate, purge, vote, committed ──► Memory ──► one lane, one queue ──► segments, vote
//!            ◄── entries ──────────────────────── Memory, or a second lane ◄── segments
//! ```
//!
//! On disk, the log consists of the *segments* `log/N.seg` ([`segment`], [`record`]) and the file `vote`
//! ([`vote_file`]). [`start`] reads these files after a restart, and distinguishes corruption from a *torn tail*, a
//! last batch that a power failure interrupted. [`writer`] changes the files on a lane, which is a serial executor.
//!
//! A failed write or sync is never retried. The log stops, and reports the reason through `on_fatal`.

mod error;
mod memory;
mod newest;
pub mod offline;
mod purged;
mod reader;
pub mod record;
pub mod segment;
mod start;
mod terms;
mod vote_file;
mod writer;

#[cfg(test)]
pub(super) mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use error::Error;
pub use memory::weight;
pub use start::{repair, was_used};

use crate::latency::Latency;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use memory::Memory;
use rqlite_base::metrics::Timer;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Chaos, Disk, Event, Lane, World};
use start::{Paths, Started};
use writer::{Active, Job, Shared, Writer, check};

/// Applying at least this many bytes of entries takes at least as long as a sync, so holding appends back meanwhile
/// costs nothing ([`Log::hold`]).
const HOLD_BYTES_MIN: usize = 4 << 10;

/// Size of a segment file in bytes. Larger segments take more disk space on an idle node, and are removed later.
/// Smaller segments make the log create files and sync the directory more often.
///
/// Three other sizes depend on this value: the disk space that is kept free ([`FREE_MIN`]), the file `reserve`
/// (`src/rqlite/data_dir.rs`), and the part of the log that is kept for other nodes
/// (`src/store/upkeep/checkpoint/purge.rs`).
pub const SEGMENT_BYTES: u64 = 8 << 20;

/// Entries of at least [`Options::bulk_bytes`] may let a segment grow to this many times its usual size.
pub const GROWTH: u64 = 4;

/// About this many bytes of the log are purged at once.
const PURGE_BYTES: u64 = 4 * SEGMENT_BYTES;

// The disk space that is kept free must hold two segments, and as much again for writes in progress.
const _: () = assert!(4 * SEGMENT_BYTES <= FREE_MIN);

/// Approximate bytes of entries that are sent to a follower at once. The follower syncs after each message, so with a
/// smaller value a load takes longer on a slow disk.
pub const CHUNK_BYTES: usize = 9 << 20;

/// Limits of a log's files and memory.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bytes of a segment file. An entry that is larger than this gets a segment of its own.
    pub segment_bytes: u64,
    /// An entry of at least this many bytes counts as part of a bulk write, such as a load. For such an entry the
    /// current segment grows, up to [`GROWTH`] times its usual size. Growing needs no extra sync, while starting a new
    /// segment needs three in a row.
    pub bulk_bytes: usize,
    /// Bytes of durable entries that stay in memory, for applying them and for followers that are only a little behind.
    pub cache_bytes: usize,
    /// Approximate bytes of entries that one read returns, and that one replication request holds.
    pub chunk_bytes: usize,
    /// Bytes of entries that may wait for the disk before new writes have to wait (see [`Log::accepts_writes`]).
    pub pending_bytes: usize,
    /// Records the latency of each sync.
    pub sync: Timer,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            bulk_bytes: 256 << 10,
            cache_bytes: 8 << 20,
            chunk_bytes: CHUNK_BYTES,
            pending_bytes: 32 << 20,
            sync: Timer::new("log sync"),
        }
    }
}

/// Size of the log, for `/status` and for purging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Index of the first entry; `None` if the log is empty.
    pub first: Option<u64>,
    pub last: Option<u64>,
    /// Bytes of the segment files.
    pub bytes: u64,
    pub segments: usize,
}

/// The pause between two fsyncs that only measure the disk.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);

/// How fast the disk under a log is.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpeed {
    /// Durations of the last completed fsyncs.
    pub syncs: Latency,
    /// For how long the current write has been waiting for the disk; zero if there is none.
    pub busy_for: Duration,
}

/// The log of one node. Clones are handles of the same log.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
    writer: Lane<Writer>,
    reads: Lane<Arc<dyn Disk>>,
    chunk_bytes: usize,
    pending_bytes: usize,
    chaos: Arc<dyn Chaos>,
}

impl Log {
    /// Opens the log in `directory` (`DATA/raft`), or creates an empty log. This function reads all segments and
    /// repairs what a crash has left. It blocks the calling thread, so call it on a lane.
    ///
    /// If the log has to stop later, it calls `on_fatal` once, with the reason. From then on every call fails, and the
    /// node must exit.
    ///
    /// Errors: [`Error::Io`]; or [`Error::Damaged`], [`Error::VoteMissing`], [`Error::VoteDamaged`] and
    /// [`Error::Newer`], after which no file has been changed.
    pub fn open(
        world: &World,
        directory: &Path,
        options: Options,
        on_fatal: impl Fn(String) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        // A simulated run writes little. With the usual sizes it would hardly fill a segment, never read an entry back
        // from disk, and never wait for the disk.
        let options = if world.chaos.should_inject("small log segments and cache") {
            Options {
                segment_bytes: 16 << 10,
                bulk_bytes: 512,
                cache_bytes: 4 << 10,
                chunk_bytes: 2 << 10,
                pending_bytes: 32 << 10,
                ..options
            }
        } else {
            options
        };
        let paths = Paths::new(directory);
        let Started { file, segments, last, terms, committed, next, chain, was_torn } =
            start::start(&*world.disk, &paths)?;
        if was_torn {
            world.chaos.note(Event::TornTailCut);
        }
        let before = segments.first().map_or(next, |segment| segment.first);
        let first = file.purged.map_or(0, |purged| purged.index + 1).max(before);
        let mut memory = Memory {
            vote: file.vote.clone(),
            committed,
            purged: file.purged,
            first,
            next,
            terms,
            segments,
            durable_next: next,
            cache_bytes_max: options.cache_bytes,
            ..Memory::default()
        };
        let active = memory.segments.last().zip(last).map(|(segment, file)| Active::new(segment, file));
        let last = memory.last();
        memory.committed_next = committed.min(last).next_index();
        tracing::info!("opened the Raft log, which has {} entries", next.saturating_sub(first));
        let shared = Arc::new(Shared::new(memory, Box::new(on_fatal)));
        let writer = Writer {
            world: world.clone(),
            paths,
            shared: shared.clone(),
            segment_bytes: options.segment_bytes,
            bulk_bytes: options.bulk_bytes,
            sync: options.sync,
            file,
            active,
            chain,
            next,
            last,
            durable_next: next,
            committed,
            committed_is_new: false,
            dirty: false,
            waiting: Vec::new(),
        };
        Ok(Self {
            shared,
            writer: Lane::start(&*world.lanes, "raft-log", writer).vital(),
            reads: Lane::start(&*world.lanes, "raft-log-read", world.disk.clone()).vital(),
            chunk_bytes: options.chunk_bytes,
            pending_bytes: options.pending_bytes,
            chaos: world.chaos.clone(),
        })
    }

    /// The first and last index, and the size on disk.
    pub fn stats(&self) -> Stats {
        let memory = self.shared.memory();
        let some = memory.first < memory.next;
        Stats {
            first: some.then_some(memory.first),
            last: some.then(|| memory.next - 1),
            bytes: memory.segments.iter().map(|segment| segment.bytes).sum(),
            segments: memory.segments.len(),
        }
    }

    /// Id of the last entry, or of the last purged one if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.shared.memory().last()
    }

    /// Whether the log accepts another write now. This is back-pressure for a slow disk. Entries stay in memory until
    /// this node has synced them, but a quorum of other nodes can commit them sooner. Without a limit, clients could
    /// therefore keep writing until the unsynced entries fill the memory.
    pub fn accepts_writes(&self) -> bool {
        let memory = self.shared.memory();
        memory.stopped.is_some() || memory.cache_bytes <= memory.cache_bytes_max + self.pending_bytes
    }

    /// The newest saved commit index, which may lie beyond the end of the log. A restarted node answers no reads until
    /// it has applied the entries up to this index; otherwise clients could see an older state than before the restart
    /// (docs/design/hazards.md#h22).
    pub fn saved_committed(&self) -> Option<LogId> {
        let memory = self.shared.memory();
        memory.committed.max(memory.purged)
    }

    /// Returns how fast the disk under this log is.
    pub fn disk_speed(&self) -> DiskSpeed {
        let syncs = self.shared.memory().syncs;
        DiskSpeed { syncs, busy_for: self.shared.busy_for() }
    }

    /// Makes an fsync, unless the log has just made one or is at work. While writes are held back, nothing else would
    /// keep [`Log::disk_speed`] current.
    pub fn measure_disk(&self) {
        if self.shared.is_idle() && self.disk_speed().syncs.within(MEASURE_INTERVAL).is_none() {
            // A log that has stopped has reported why.
            let _ = self.submit(|_| Job::Measure);
        }
    }

    /// Returns when this process last made a vote durable.
    pub(crate) fn vote_saved(&self) -> Option<Instant> {
        self.shared.memory().vote_saved
    }

    /// Removes the entries up to `upto`, and waits until that is durable.
    pub async fn purge_durably(&mut self, upto: LogId) -> io::Result<()> {
        self.purge(upto).await?;
        self.sync().await
    }

    /// Waits until everything that is in the log now is durable.
    pub async fn sync(&self) -> io::Result<()> {
        self.durable(|_, done| Job::Sync { done }).await
    }

    /// Treats membership entries up to `upto` as blank from now on, both on this node and when they are sent to other
    /// nodes. A recovery (`raft/peers.json`) has replaced the members directly, and these entries would undo that.
    pub fn discard_memberships(&self, upto: Option<LogId>) {
        self.shared.memory().memberships_discarded = upto;
    }

    /// Allows purges up to `checkpoint`, the last entry that the main file holds.
    pub(crate) fn allow_purge(&self, checkpoint: Option<LogId>) {
        let mut memory = self.shared.memory();
        memory.checkpoint = memory.checkpoint.max(Some(checkpoint));
    }

    /// Applies `change` to the memory and queues the job that it returns. Both happen under one lock, so the disk
    /// changes in the same order as the memory.
    fn submit(&self, change: impl FnOnce(&mut Memory) -> Job) -> io::Result<()> {
        let is_due = {
            let mut memory = self.shared.memory();
            check(&memory)?;
            let job = change(&mut memory);
            self.shared.push(&mut memory, job)
        };
        if is_due {
            self.writer.submit_quick(Writer::drain);
        }
        Ok(())
    }

    /// Returns the index at which the first step of a purge up to `upto` ends. Writes wait while files are removed, so
    /// a large purge runs in steps.
    pub fn purge_step(&self, upto: u64) -> u64 {
        let memory = self.shared.memory();
        let mut bytes = 0;
        let next = memory.segments.iter().find(|segment| {
            let is_enough = bytes >= PURGE_BYTES;
            bytes += segment.bytes;
            is_enough
        });
        next.map_or(upto, |segment| upto.min(segment.first - 1))
    }

    /// Makes small appends wait until [`Log::release`], so that several appends share one sync. This is called while
    /// `bytes` of entries are being applied. The delay is free then, because new entries couldn't be applied before
    /// these anyway. If `bytes` is small, appends don't wait, and the result is false.
    pub(crate) fn hold(&self, bytes: usize) -> bool {
        let holds = bytes >= HOLD_BYTES_MIN || self.chaos.should_inject("log held while little is applied");
        if holds {
            self.shared.hold();
        } else {
            self.release();
        }
        holds
    }

    /// Ends [`Log::hold`].
    pub(crate) fn release(&self) {
        if self.shared.release() {
            self.writer.submit(Writer::drain);
        }
    }

    /// Writes the newest commit index to the log, without a sync. This is called after the clients have got their
    /// answers, so that the write doesn't delay the answers.
    pub fn write_commit_index(&self) {
        if self.shared.schedule() {
            self.writer.submit_quick(Writer::drain);
        }
    }

    /// Queues a job and waits until its effect is durable.
    async fn durable(
        &self,
        change: impl FnOnce(&mut Memory, oneshot::Sender<io::Result<()>>) -> Job,
    ) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.submit(|memory| change(memory, done))?;
        answer.await.unwrap_or_else(|_| Err(io::Error::other("the raft log's writer has ended")))
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let memory = self.shared.memory();
        check(&memory)?;
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.durable(|memory, done| {
            if let Some(saved) = &memory.vote {
                assert_may_follow(saved, vote);
            }
            Job::Vote { vote: vote.clone(), done }
        })
        .await?;
        self.shared.memory().vote_saved = Some(Instant::now());
        Ok(())
    }

    /// Only stores the index in memory. The index is written with the next entries, or by [`Log::write_commit_index`].
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut memory = self.shared.memory();
        check(&memory)?;
        memory.committed = memory.committed.max(committed);
        memory.committed_next = memory.committed_next.max(committed.next_index());
        Ok(())
    }

    /// Caps the index at the end of the log, because openraft reads all entries up to this index at startup.
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let memory = self.shared.memory();
        check(&memory)?;
        Ok(memory.committed.min(memory.last()))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.submit(|memory| {
            for entry in &entries {
                let previous = memory.last().map(|id| id.leader_id.term);
                let payload: &[u8] = match &entry.payload {
                    EntryPayload::Normal(payload) => &payload.0,
                    EntryPayload::Blank | EntryPayload::Membership(_) => &[],
                };
                self.chaos.appended(entry.log_id.index, entry.log_id.leader_id.term, previous, payload);
                memory.push(entry.clone());
            }
            Job::Append { entries, flushed }
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.durable(|memory, done| {
            let cut = last.next_index().max(memory.first);
            if cut < memory.next {
                self.chaos.note(Event::LogSuffixTruncated);
            }
            memory.truncate(cut);
            memory.pending_truncations += 1;
            Job::Truncate { cut, last: memory.last(), done }
        })
        .await
    }

    /// Returns before the files are removed. Removing them takes several fsyncs, and openraft's core would neither send
    /// nor answer heartbeats while it waited. Returning early is safe: a crash only brings the purged entries back, and
    /// later changes can't overtake the purge.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.submit(|memory| {
            if memory.purged < Some(upto) {
                memory.purge(upto);
            }
            Job::Purge { upto }
        })
    }
}

/// Asserts that `vote` may replace `saved`. Otherwise two leaders could be elected in one term.
fn assert_may_follow(saved: &Vote, vote: &Vote) {
    let term = vote.leader_id.term;
    assert!(saved.leader_id.term <= term, "the vote would go back to term {term}");
    // A node follows an elected leader even if it voted for another candidate. Term 0 has no election.
    if term == saved.leader_id.term && term > 0 && !vote.committed {
        assert_eq!(saved.leader_id.voted_for, vote.leader_id.voted_for, "this node would vote twice in term {term}");
    }
}
