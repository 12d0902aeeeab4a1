//! The lane that writes the log. It makes all changes to the log's files, in the order in which they were requested.
//!
//! ```text
//!   append ────────────┐                      ┌─► write … write ─► sync ─► report
//!   vote, cut, purge ──┴─► queue ─► one job ──┤
//!                                             └─► vote, cut or purge: first sync what came before it, then do it
//! ```
//!
//! The lane *drains* the queue: it takes all waiting jobs at once, and their appends share one sync (group commit).
//! While the log is held ([`super::Log::hold`]), small appends stay in the queue, so that more of them share a sync.
//!
//! A vote never overtakes an append, because openraft orders I/O by the vote. Once a newer vote is durable, openraft
//! assumes that earlier appends are durable too. If they weren't, openraft would acknowledge entries that a power
//! failure can still remove (docs/design/hazards.md#h6).

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::GROWTH;
use super::error::{Context, Error};
use super::memory::{Memory, weight};
use super::record::{self, Head, Kind};
use super::segment::{self, HEADER, Header, Segment};
use super::start::{self, Paths};
use super::vote_file::VoteFile;
use crate::types::{Entry, LogId, TypeConfig, Vote, proto};
use rqlite_base::metrics::Timer;
use rqlite_base::world::{File, Open, World};
use rqlite_db::past::RecentPast;

/// Records are collected up to this many bytes before they are written. A payload of at least this size is written
/// without being copied first. Held appends are written once they add up to this size.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// A small batch also writes up to this many zeros after its records, which speeds up the following batches. A sync
/// takes about 1.6 times as long if its blocks were allocated but never written, because the file system then also has
/// to record that the blocks hold data.
const PREZERO_BYTES: usize = 256 << 10;

/// A change to the log's files.
pub(crate) enum Job {
    Append {
        entries: Vec<Entry>,
        flushed: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: Vote,
        done: Done,
    },
    /// Removes the entries from `cut` on. `last` is the last entry that stays, or the last purged one.
    Truncate {
        cut: u64,
        last: Option<LogId>,
        done: Done,
    },
    /// Nobody waits for this job. If it fails, the log stops.
    Purge {
        upto: LogId,
    },
    /// Makes all earlier jobs durable.
    Sync {
        done: Done,
    },
    /// See [`super::Log::measure_disk`].
    Measure,
}

type Done = oneshot::Sender<io::Result<()>>;

/// Jobs that wait for the lane, in order.
#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Approximate bytes of the entries in `jobs`.
    bytes: usize,
    /// Whether small appends wait for more (see [`super::Log::hold`]).
    is_held: bool,
    /// Whether a drain is submitted to the lane and hasn't begun yet.
    is_scheduled: bool,
    /// When the currently running drain began.
    draining_since: Option<Instant>,
}

impl Queue {
    /// Marks a drain as scheduled. Returns true if none was scheduled before, in which case the caller must submit the
    /// drain to the lane.
    fn schedule(&mut self) -> bool {
        !std::mem::replace(&mut self.is_scheduled, true)
    }

    fn take(&mut self) -> VecDeque<Job> {
        self.bytes = 0;
        self.is_scheduled = false;
        self.draining_since = Some(Instant::now());
        std::mem::take(&mut self.jobs)
    }
}

/// What the node's tasks and the lanes share.
pub(crate) struct Shared {
    memory: Mutex<Memory>,
    queue: Mutex<Queue>,
    on_fatal: Box<dyn Fn(String) + Send + Sync>,
    /// The node's recent past, which takes over purged segments for time-travel queries.
    pub past: OnceLock<Arc<RecentPast>>,
}

impl Shared {
    pub(crate) fn new(memory: Memory, on_fatal: Box<dyn Fn(String) + Send + Sync>) -> Self {
        Self { memory: Mutex::new(memory), queue: Mutex::default(), on_fatal, past: OnceLock::new() }
    }

    /// Locks the memory. Callers hold the lock only briefly, never across an await or a disk operation.
    pub(crate) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Queues a job; returns whether the caller must ask the lane to drain the queue. The caller holds the memory's
    /// lock, so that jobs are queued in the order in which they changed the memory.
    pub(crate) fn push(&self, _memory: &mut Memory, job: Job) -> bool {
        let mut queue = self.queue();
        let is_urgent = match &job {
            Job::Append { entries, .. } => {
                queue.bytes += entries.iter().map(weight).sum::<usize>();
                queue.bytes >= WRITE_BUFFER_BYTES
            }
            Job::Vote { .. } | Job::Truncate { .. } | Job::Purge { .. } | Job::Sync { .. } | Job::Measure => true,
        };
        queue.jobs.push_back(job);
        (is_urgent || !queue.is_held) && queue.schedule()
    }

    /// See [`super::Log::hold`].
    pub(crate) fn hold(&self) {
        self.queue().is_held = true;
    }

    /// Ends [`Shared::hold`]; returns whether the caller must ask the lane to drain the queue.
    pub(crate) fn release(&self) -> bool {
        let mut queue = self.queue();
        queue.is_held = false;
        !queue.jobs.is_empty() && queue.schedule()
    }

    /// Marks a drain as scheduled. Returns true if the caller must submit the drain to the lane.
    pub(crate) fn schedule(&self) -> bool {
        self.queue().schedule()
    }

    /// Whether the lane has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        let queue = self.queue();
        queue.jobs.is_empty() && queue.draining_since.is_none()
    }

    /// Returns for how long the lane has been working on its current jobs; zero if it is idle.
    pub(crate) fn busy_for(&self) -> Duration {
        self.queue().draining_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Stops the log for good, and reports the reason once.
    pub(crate) fn stop(&self, error: &Error) {
        let text = error.to_string();
        {
            let stopped = &mut self.memory().stopped;
            if stopped.is_some() {
                return;
            }
            *stopped = Some((error.kind(), text.clone()));
        }
        (self.on_fatal)(text);
    }

    /// Fails if the log has stopped.
    pub(crate) fn check(&self) -> io::Result<()> {
        check(&self.memory())
    }
}

/// Fails if the log has stopped.
pub(crate) fn check(memory: &Memory) -> io::Result<()> {
    match &memory.stopped {
        None => Ok(()),
        Some((kind, text)) => Err(io::Error::new(*kind, Error::Stopped(text.clone()))),
    }
}

/// State that only the log's lane uses.
pub(crate) struct Writer {
    pub world: World,
    pub paths: Paths,
    pub shared: Arc<Shared>,
    pub segment_bytes: u64,
    pub(crate) bulk_bytes: usize,
    pub sync: Timer,
    /// Content of the vote file. `durable_next` and `committed` are updated only when the file is written.
    pub file: VoteFile,
    /// The segment that is written to.
    pub(crate) active: Option<Active>,
    /// CRC of the last record.
    pub(crate) chain: u32,
    /// Index after the last entry written.
    pub next: u64,
    /// Id of the last entry written, or of the last purged one.
    pub last: Option<LogId>,
    /// Index after the last entry that is durable.
    pub(crate) durable_next: u64,
    pub committed: Option<LogId>,
    /// Whether `committed` still has to be written to the log.
    pub(crate) committed_is_new: bool,
    /// Whether anything was written since the last sync.
    pub(crate) dirty: bool,
    /// Callbacks to call after the next sync.
    pub waiting: Vec<IOFlushed<TypeConfig>>,
}

/// The segment that is being written, with the parts that [`Memory`] doesn't know of yet.
pub(crate) struct Active {
    /// Copy of the segment in [`Memory`], without its offsets. Here, `end` also counts records that aren't synced yet,
    /// so it is the offset of the next record.
    pub segment: Segment,
    pub file: Box<dyn File>,
    /// Offsets of entries that [`Memory`] doesn't have yet.
    pub offsets: Vec<u32>,
    /// Bytes before `segment.end` that aren't written yet.
    pub buffer: Vec<u8>,
    /// Offset from which the file's blocks may never have been written (see [`PREZERO_BYTES`]).
    pub zeroed: u64,
}

impl Active {
    /// Continues writing to `segment`, whose file is `file`.
    pub(crate) fn new(segment: &Segment, file: Box<dyn File>) -> Self {
        Self { segment: segment.without_offsets(), file, offsets: Vec::new(), buffer: Vec::new(), zeroed: segment.end }
    }

    fn write_buffer(&mut self) -> Result<(), Error> {
        if !self.buffer.is_empty() {
            let end = self.segment.end;
            let at = end - self.buffer.len() as u64;
            if end > self.zeroed && self.buffer.len() < PREZERO_BYTES / 4 {
                self.zeroed = (end + PREZERO_BYTES as u64).min(self.segment.bytes);
                self.buffer.resize((self.zeroed - at) as usize, 0);
            }
            self.file.write_at(&self.buffer, at).context("write", &self.segment.path)?;
            self.buffer.clear();
        }
        Ok(())
    }
}

impl Writer {
    /// Runs all queued jobs, and writes the newest commit index. After a failure, all later jobs fail.
    pub(crate) fn drain(&mut self) {
        let jobs = self.shared.queue().take();
        let committed = self.shared.memory().committed;
        self.committed_is_new |= self.committed < committed;
        self.committed = committed;
        for job in jobs {
            self.run(job);
        }
        self.attempt(Self::finish);
        self.shared.queue().draining_since = None;
        self.check();
    }

    /// Asserts the invariants that hold after each drain, among the writer's fields and between them and [`Memory`].
    fn check(&self) {
        assert!(self.waiting.is_empty(), "an append was neither reported as durable nor as failed");
        if self.shared.check().is_err() {
            return;
        }
        assert!(self.durable_next <= self.next, "the log counts entries as durable that were never written");
        self.world.chaos.logged(self.durable_next..=self.next);
        if let Some(active) = &self.active {
            assert!(active.segment.first <= self.next, "the log ends before its last segment");
        }
        if cfg!(debug_assertions) {
            // Jobs are only queued while the memory is locked, so no job can be queued between these two lines.
            let memory = self.shared.memory();
            let has_more = !self.shared.queue().jobs.is_empty();
            assert_eq!(memory.durable_next, self.durable_next, "readers take other entries for durable than the lane");
            let is_behind = has_more || memory.pending_truncations > 0 || self.active.is_none();
            assert!(
                is_behind || memory.next == self.next,
                "the files end at {}, the memory at {}",
                self.next,
                memory.next
            );
        }
    }

    fn run(&mut self, job: Job) {
        match job {
            Job::Append { entries, flushed } => {
                self.waiting.push(flushed);
                self.attempt(|writer| entries.iter().try_for_each(|entry| writer.entry(entry)));
            }
            Job::Vote { vote, done } => self.answer(done, |writer| writer.vote(vote)),
            Job::Truncate { cut, last, done } => self.answer(done, |writer| writer.truncate(cut, last)),
            Job::Purge { upto } => self.attempt(|writer| writer.sync().and_then(|()| writer.purge(upto))),
            Job::Sync { done } => self.answer(done, |_| Ok(())),
            Job::Measure => self.attempt(Self::measure),
        }
    }

    fn answer(&mut self, done: Done, work: impl FnOnce(&mut Self) -> Result<(), Error>) {
        self.attempt(|writer| {
            writer.sync()?;
            work(writer)
        });
        // The caller may have stopped waiting.
        let _ = done.send(self.shared.check());
    }

    /// Runs `work` unless the log has stopped. A failure stops the log. After a failed write or sync the state of the
    /// disk is unknown, and a successful retry wouldn't prove that the data is on disk.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Error>) {
        if self.shared.check().is_ok()
            && let Err(error) = work(self)
        {
            self.shared.stop(&error);
        }
        if self.shared.check().is_err() {
            for flushed in self.waiting.drain(..) {
                flushed.io_completed(self.shared.check());
            }
        }
    }

    /// Ends a batch. If the batch has only a new commit index, the index is written but not synced: it is only a hint,
    /// and the next batch's sync covers it. The record is still useful, because its `durable_next` proves that the
    /// entries before it were durable.
    fn finish(&mut self) -> Result<(), Error> {
        if !self.waiting.is_empty() {
            return self.sync();
        }
        self.commit_index()?;
        self.active.as_mut().map_or(Ok(()), Active::write_buffer)
    }

    fn entry(&mut self, entry: &Entry) -> Result<(), Error> {
        let id = entry.log_id;
        assert!(self.next == id.index || self.active.is_none(), "the entry would leave a hole in the log");
        let (kind, payload) = match &entry.payload {
            EntryPayload::Blank => (Kind::Blank, Bytes::new()),
            EntryPayload::Normal(payload) => (Kind::Normal, payload.0.clone()),
            EntryPayload::Membership(membership) => {
                (Kind::Membership, proto::Membership::from(membership).encode_to_vec().into())
            }
        };
        if payload.len() > record::PAYLOAD_MAX {
            return Err(Error::TooLarge { index: id.index, size: payload.len(), max: record::PAYLOAD_MAX });
        }
        let offset = self.record(kind, id, id.index, &payload)?;
        let offset = u32::try_from(offset).expect("a segment stays below 4 GiB");
        self.active.as_mut().expect("a record was written").offsets.push(offset);
        self.next = id.index + 1;
        self.last = Some(id);
        Ok(())
    }

    fn commit_index(&mut self) -> Result<(), Error> {
        // An empty log has no segment for the commit index. The index is then written with the batch of the first
        // entry.
        if let (true, Some(id), Some(_)) = (self.committed_is_new, self.committed, &self.active) {
            self.record(Kind::Committed, id, self.next, &Bytes::new())?;
            self.committed_is_new = false;
        }
        Ok(())
    }

    /// Adds a record and returns its offset. If the record doesn't fit into the active segment and that segment can't
    /// grow, the record goes into a new segment whose first entry is `first`.
    fn record(&mut self, kind: Kind, id: LogId, first: u64, payload: &Bytes) -> Result<u64, Error> {
        let size = record::size(payload.len()) as u64;
        let fits = self.active.as_ref().is_some_and(|active| active.segment.end + size <= active.segment.bytes);
        let is_bulk = payload.len() >= self.bulk_bytes;
        if !(fits || is_bulk && self.grow(size)?) {
            self.roll(first, size)?;
        }
        let active = self.active.as_mut().expect("there is an active segment now");
        let offset = active.segment.end;
        assert!(offset.is_multiple_of(record::ALIGN as u64), "a record would start where no scan looks for one");
        assert!(offset + size <= active.segment.bytes, "a record would end beyond its segment");
        let head = Head {
            kind,
            index: id.index,
            term: id.leader_id.term,
            durable_next: self.durable_next,
            prev: self.chain,
            length: payload.len() as u32,
        };
        let (head, crc) = record::encode(&head, payload, active.segment.seed, offset);
        active.buffer.extend_from_slice(&head);
        active.segment.end += head.len() as u64;
        if payload.len() < WRITE_BUFFER_BYTES {
            active.buffer.extend_from_slice(payload);
            active.buffer.resize(active.buffer.len() + size as usize - head.len() - payload.len(), 0);
        } else {
            active.write_buffer()?;
            // The padding up to the next record is zero already.
            active.file.write_at(payload, active.segment.end).context("write", &active.segment.path)?;
        }
        active.segment.end = offset + size;
        self.chain = crc;
        self.dirty = true;
        if active.buffer.len() >= WRITE_BUFFER_BYTES {
            active.write_buffer()?;
        }
        Ok(offset)
    }

    /// Extends the active segment so that a record of `size` bytes fits. Returns false if there is no active segment,
    /// or if it would become too long. The next sync makes the new length durable, together with the record.
    fn grow(&mut self, size: u64) -> Result<bool, Error> {
        let Some(active) = &mut self.active else { return Ok(false) };
        let bytes = (active.segment.end + size).next_multiple_of(self.segment_bytes);
        if bytes > GROWTH * self.segment_bytes {
            return Ok(false);
        }
        active.file.allocate(bytes).context("allocate", &active.segment.path)?;
        active.segment.bytes = bytes;
        Ok(true)
    }

    /// Starts a new segment. The old one is synced first, since later syncs cover only the new one.
    fn roll(&mut self, first: u64, size: u64) -> Result<(), Error> {
        self.sync_active()?;
        self.replace_empty(first)?;
        assert!(self.last.is_none_or(|last| last.index + 1 == first), "segment {first} would leave a hole in the log");
        let chain = if self.active.is_some() { self.chain } else { 0 };
        let header = Header { first, before: self.last, chain, salt: self.world.entropy.next_u64() };
        let bytes = self.segment_bytes.max(HEADER as u64 + size).next_multiple_of(record::ALIGN as u64);
        let (segment, file) = segment::create(&*self.world.disk, &self.paths.log, &header, bytes)?;
        self.chain = segment.head_crc;
        self.active = Some(Active::new(&segment, file));
        self.shared.memory().segments.push(segment);
        Ok(())
    }

    /// Removes the active segment if it holds no entry yet, which happens when it is too small for its first entry. The
    /// removal is needed because the new segment will have the same name.
    fn replace_empty(&mut self, first: u64) -> Result<(), Error> {
        let Some(active) = self.active.take_if(|active| active.segment.first == first) else { return Ok(()) };
        // The segment may hold the saved commit index, so save that index in the vote file first.
        self.write_file()?;
        self.world.disk.remove(&active.segment.path).context("remove", &active.segment.path)?;
        self.world.disk.sync_dir(&self.paths.log).context("sync directory", &self.paths.log)?;
        self.chain = active.segment.chain;
        let last = {
            let mut memory = self.shared.memory();
            memory.segments.pop();
            memory.segments.last().map(Segment::without_offsets)
        };
        if let Some(last) = last {
            let file = last.open(&*self.world.disk, Open::Write)?;
            self.active = Some(Active::new(&last, file));
        }
        Ok(())
    }

    /// Makes everything that was written durable, and calls the waiting callbacks.
    fn sync(&mut self) -> Result<(), Error> {
        self.commit_index()?;
        self.sync_active()?;
        assert_eq!(self.durable_next, self.next, "entries would be acknowledged before they are durable");
        let mut waiting = self.waiting.drain(..).peekable();
        while let Some(flushed) = waiting.next() {
            // Skip a notification if a newer one follows. openraft needs only the newest, and each notification wakes
            // it. If openraft were told of the first append of a batch, it would commit and apply that append alone.
            let is_covered =
                |next: &IOFlushed<_>| matches!((&flushed, next), (IOFlushed::Notify(_), IOFlushed::Notify(_)));
            if !waiting.peek().is_some_and(is_covered) {
                flushed.io_completed(Ok(()));
            }
        }
        Ok(())
    }

    /// Writes a zero behind the last record, where there is one already, and syncs it. That takes no space, and an fsync
    /// without a write might never reach the disk.
    fn measure(&mut self) -> Result<(), Error> {
        let Some(Active { file, segment, .. }) = &self.active else { return Ok(()) };
        if segment.end < segment.bytes {
            file.write_at(&[0], segment.end).context("write", &segment.path)?;
        }
        self.dirty = true;
        self.sync()
    }

    fn sync_active(&mut self) -> Result<(), Error> {
        let Some(active) = self.active.as_mut().filter(|_| self.dirty) else { return Ok(()) };
        active.write_buffer()?;
        let began = Instant::now();
        active.file.sync().context("sync", &active.segment.path)?;
        self.sync.end(began);
        self.dirty = false;
        self.durable_next = self.next;

        let mut memory = self.shared.memory();
        memory.syncs.record(began);
        let known = memory.segments.last_mut().expect("the memory has the active segment");
        assert_eq!(known.first, active.segment.first, "the offsets would be added to another segment");
        known.offsets.append(&mut active.offsets);
        assert_eq!(known.next(), self.next, "the segment doesn't have exactly one offset for each entry");
        known.end = active.segment.end;
        known.bytes = active.segment.bytes;
        memory.durable_next = self.durable_next;
        memory.evict();
        Ok(())
    }

    fn vote(&mut self, vote: Vote) -> Result<(), Error> {
        assert_eq!(self.durable_next, self.next, "a vote would overtake entries that aren't durable");
        self.file.vote = Some(vote.clone());
        self.write_file()?;
        self.shared.memory().vote = Some(vote);
        Ok(())
    }

    fn write_file(&mut self) -> Result<(), Error> {
        self.file.committed = self.committed;
        self.file.durable_next = self.file.cut.map_or(self.durable_next, |cut| cut.min(self.durable_next));
        self.file.write(&*self.world.disk, &self.paths.vote)
    }

    /// Removes the entries from `cut` on, in three steps:
    /// 1. The vote file records the truncation, so that a start after a crash completes it instead of reporting
    ///    corruption.
    /// 2. Whole segments are removed, from the highest down.
    /// 3. The rest of the remaining segment is overwritten with zeros, so that its stale records are never found behind
    ///    newer records.
    fn truncate(&mut self, cut: u64, last: Option<LogId>) -> Result<(), Error> {
        let result = self.truncate_disk(cut, last);
        self.shared.memory().pending_truncations -= 1;
        result
    }

    fn truncate_disk(&mut self, cut: u64, last: Option<LogId>) -> Result<(), Error> {
        if cut >= self.next {
            return Ok(());
        }
        let (mut removed, kept) = {
            let mut memory = self.shared.memory();
            let kept = memory.segments.partition_point(|segment| segment.first < cut);
            let removed = memory.segments.split_off(kept);
            (removed, memory.segments.last().cloned())
        };
        let after_purge = self.file.purged.map_or(0, |purged| purged.index + 1);
        let cut = if kept.is_some() { cut } else { after_purge };
        self.file.cut = Some(cut);
        self.write_file()?;

        removed.reverse();
        for segment in &removed {
            self.world.disk.remove(&segment.path).context("remove", &segment.path)?;
        }
        if !removed.is_empty() {
            self.world.disk.sync_dir(&self.paths.log).context("sync directory", &self.paths.log)?;
        }
        match kept {
            None => {
                self.active = None;
                self.chain = 0;
                self.committed_is_new = self.committed.is_some();
            }
            Some(mut segment) => self.zero_from(cut, &mut segment)?,
        }
        self.next = cut;
        self.last = last;
        self.durable_next = self.durable_next.min(cut);
        self.shared.memory().durable_next = self.durable_next;
        self.file.cut = None;
        self.write_file()
    }

    /// Removes the entries from `cut` on from `segment`, which becomes the active one.
    fn zero_from(&mut self, cut: u64, segment: &mut Segment) -> Result<(), Error> {
        let count = (cut - segment.first) as usize;
        let file = segment.open(&*self.world.disk, Open::Write)?;
        let end = segment.end;
        if let Some(offset) = segment.offsets.get(count) {
            let from = u64::from(*offset);
            self.chain = chain_before(&*file, segment, from)?;
            start::zero(&*file, segment, from, end)?;
            file.sync().context("sync", &segment.path)?;
            segment.offsets.truncate(count);
            segment.end = from;
        } else {
            self.chain = last_crc(&*file, segment)?;
        }
        assert_eq!(segment.next(), cut, "the log doesn't end where it was truncated");
        self.active = Some(Active::new(segment, file));
        // A commit index that was saved after the cut is gone from the segment, but the vote file has it.
        *self.shared.memory().segments.last_mut().expect("a segment was kept") = segment.clone();
        Ok(())
    }

    /// Removes the segments that hold no entry beyond `upto`, from the lowest up. The vote file records the purge
    /// first, so that after a crash the next start removes the remaining segments.
    fn purge(&mut self, upto: LogId) -> Result<(), Error> {
        if self.file.purged >= Some(upto) {
            return Ok(());
        }
        let after = upto.index + 1;
        let empties_log = self.next <= after;
        let removed: Vec<Segment> = {
            let mut memory = self.shared.memory();
            let count = memory.segments.iter().skip(1).take_while(|segment| segment.first <= after).count();
            let count = if empties_log { memory.segments.len() } else { count };
            memory.segments.drain(..count).collect()
        };
        if removed.is_empty() && !empties_log {
            // No segment can be removed yet, so nothing changes on disk. The purged entries reappear after a restart,
            // which does no harm.
            return Ok(());
        }
        assert!(removed.iter().all(|segment| segment.next() <= after), "a purge would remove entries after {upto}");
        self.file.purged = Some(upto);
        if empties_log {
            self.active = None;
            self.chain = 0;
            self.last = Some(upto);
            self.next = after;
            self.durable_next = after;
            self.shared.memory().durable_next = after;
            self.committed_is_new = self.committed > Some(upto);
        }
        self.write_file()?;
        let past = self.shared.past.get();
        for segment in &removed {
            let entries = segment.first..=segment.next().saturating_sub(1);
            if !past.is_some_and(|past| past.keep_segment(&segment.path, entries, segment.bytes)) {
                self.world.disk.remove(&segment.path).context("remove", &segment.path)?;
            }
        }
        if !removed.is_empty() {
            self.world.disk.sync_dir(&self.paths.log).context("sync directory", &self.paths.log)?;
        }
        Ok(())
    }
}

/// Returns the `prev` field of the record at `offset`, which is the CRC of the record before it.
fn chain_before(file: &dyn File, segment: &Segment, offset: u64) -> Result<u32, Error> {
    let mut head = [0; record::HEAD];
    file.read_at(&mut head, offset).context("read", &segment.path)?;
    Ok(record::u32_at(&head, 8))
}

/// Returns the CRC of the last record in `segment`, from which the chain continues after later segments were removed.
fn last_crc(file: &dyn File, segment: &Segment) -> Result<u32, Error> {
    let from = segment.offsets.last().map_or(HEADER as u64, |offset| u64::from(*offset));
    let mut bytes = vec![0; (segment.end - from) as usize];
    file.read_at(&mut bytes, from).context("read", &segment.path)?;
    let mut at = 0;
    let mut crc = segment.head_crc;
    while at < bytes.len() {
        let offset = from + at as u64;
        let Some(found) = record::decode(&bytes[at..], segment.seed, offset) else {
            let reason = "the record is damaged".into();
            return Err(Error::Damaged { segment: segment.path.clone(), offset, reason });
        };
        at += found.size();
        crc = found.crc;
    }
    Ok(crc)
}
