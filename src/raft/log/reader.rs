//! Reads entries: new ones from memory, older ones from disk. Disk reads have a lane of their own, so they never wait
//! for a sync and never block an async worker thread. A long range is read in chunks, to limit the memory that it
//! takes.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::ready;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::errors::LeaderChanged;
use openraft::storage::{LeaderBoundedStreamError, RaftLogReader};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend};
use prost::Message;

use super::Log;
use super::error::{Context, Error};
use super::memory::{DiskRange, Plan};
use super::record::{self, Kind};
use super::writer::check;
use crate::archive::Archived;
use crate::convert::log_id;
use crate::types::{Entry, LeaderId, LogId, Membership, Payload, TypeConfig, Vote, proto};
use rqlite_base::world::{Disk, Open};

impl Log {
    /// Returns the entry at `index`, if the log has it.
    pub async fn entry(&self, index: u64) -> io::Result<Option<Entry>> {
        Ok(self.chunk(index, index + 1).await?.pop())
    }

    /// Returns the entries `from..=upto` in the archive's format; see [`Archived::of`]. A missing entry is an error.
    pub fn archived(
        &self,
        from: u64,
        upto: u64,
        skipped: Arc<[u64]>,
    ) -> impl Stream<Item = io::Result<Archived>> + Send + Unpin + use<> {
        self.stream(from, upto.saturating_add(1)).map_ok(move |entry| Archived::of(entry, &skipped)).boxed()
    }

    /// Whether the log has this entry, or begins right after it.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        let memory = self.shared.memory();
        memory.purged == Some(id) || memory.contains(id)
    }

    /// Returns the membership from the last membership entry after `after`, if there is such an entry.
    pub async fn last_membership(&self, after: Option<LogId>) -> io::Result<Option<Membership>> {
        let mut log = self.clone();
        let entries = log.entries_stream(after.next_index()..).await;
        let newer = |last, entry: Entry| match entry.payload {
            EntryPayload::Membership(membership) => Some(membership),
            EntryPayload::Blank | EntryPayload::Normal(_) => last,
        };
        entries.try_fold(None, |last, entry| ready(Ok(newer(last, entry)))).await
    }

    /// Returns the first entries of `from..to` that the log holds: about `chunk_bytes` bytes, but at least one entry if
    /// there is any.
    pub(super) async fn chunk(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.stored_chunk(from, to).await?;
        let is_consecutive = entries.windows(2).all(|pair| pair[0].log_id.index + 1 == pair[1].log_id.index);
        assert!(is_consecutive, "the entries that were read from {from} on have a gap");
        let discarded = self.shared.memory().memberships_discarded;
        for entry in entries.iter_mut().filter(|entry| Some(entry.log_id) <= discarded) {
            if let EntryPayload::Membership(_) = entry.payload {
                entry.payload = EntryPayload::Blank;
            }
        }
        Ok(entries)
    }

    async fn stored_chunk(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        loop {
            let plan = {
                let memory = self.shared.memory();
                check(&memory)?;
                memory.plan(from, to, self.chunk_bytes)
            };
            let span = match plan {
                Plan::Nothing => return Ok(Vec::new()),
                Plan::Entries(entries) => return Ok(entries),
                Plan::Disk(span) => span,
            };
            let changes = span.changes;
            match self.reads.call(move |disk| read(&**disk, &span)).await {
                Ok(entries) => return Ok(entries),
                // The entries were truncated or purged while they were read: retry.
                Err(_) if self.shared.memory().changes != changes => {}
                Err(error) => {
                    self.shared.stop(&error);
                    return Err(error.into());
                }
            }
        }
    }

    /// Streams the entries `from..to`. The stream ends with an error at the first entry that the log lacks.
    fn stream(&self, from: u64, to: u64) -> impl Stream<Item = io::Result<Entry>> + Send + use<> {
        stream::try_unfold((self.clone(), from, VecDeque::new()), move |(log, at, mut entries)| async move {
            if at >= to {
                return Ok(None);
            }
            if entries.is_empty() {
                entries = log.next_chunk(at, to).await?;
            }
            Ok(entries.pop_front().map(|entry| (entry, (log, at + 1, entries))))
        })
    }

    /// Reads the next chunk of a range that was complete when the read began. Fails if the entry at `at` has been
    /// removed since then.
    async fn next_chunk(&self, at: u64, to: u64) -> io::Result<VecDeque<Entry>> {
        let entries = self.chunk(at, to).await?;
        if entries.first().is_none_or(|entry| entry.log_id.index != at) {
            let text = format!("raft log: entry {at} was removed before it could be read");
            return Err(io::Error::other(text));
        }
        Ok(entries.into())
    }

    /// The part of a range that the log has now.
    fn clip(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let (from, to) = bounds(range);
        let memory = self.shared.memory();
        (from.max(memory.first), to.min(memory.next))
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = bounds(&range);
        'again: loop {
            let changes = self.shared.memory().changes;
            let mut entries: Vec<Entry> = Vec::new();
            loop {
                let at = entries.last().map_or(from, |entry| entry.log_id.index + 1);
                let chunk = self.chunk(at, to).await?;
                if self.shared.memory().changes != changes {
                    continue 'again;
                }
                if chunk.is_empty() {
                    return Ok(entries);
                }
                entries.extend(chunk);
            }
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.chunk(start, end).await
    }

    /// Streams entries for applying. Entries that are missing at either end of the range when the read begins are
    /// omitted, as openraft allows. If an entry is removed later, before it is read, the stream returns an error.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.clip(&range);
        self.stream(from, to)
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = self.clip(&range);
        let state = Some((self.clone(), leader, from, to, VecDeque::new()));
        stream::unfold(state, |state| async move {
            let (log, leader, at, to, mut entries) = state?;
            if at >= to {
                return None;
            }
            if entries.is_empty() {
                let chunk = log.next_chunk(at, to).await;
                // Check the vote after the read. If the vote is still this leader's, no other leader can have truncated
                // the entries before they were read.
                let vote = log.shared.memory().vote.clone();
                if !vote.as_ref().is_some_and(|vote| vote.committed && vote.leader_id == leader) {
                    return Some((Err(LeaderChanged::new(leader, vote).into()), None));
                }
                entries = match chunk {
                    Ok(entries) => entries,
                    Err(error) => return Some((Err(error.into()), None)),
                };
            }
            let entry = entries.pop_front()?;
            Some((Ok(entry), Some((log, leader, at + 1, to, entries))))
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let memory = self.shared.memory();
        check(&memory)?;
        Ok(memory.vote.clone())
    }

    /// Answered from memory; openraft's default implementation would search the log on disk.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        Ok(self.shared.memory().terms.key_log_ids(range.start(), range.end()))
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

/// Reads entries with one disk read. Every checksum is verified again, because the disk may have corrupted the data
/// since startup.
pub(super) fn read(disk: &dyn Disk, span: &DiskRange) -> Result<Vec<Entry>, Error> {
    let segment = &span.segment;
    let file = segment.open(disk, Open::Read)?;
    let mut bytes = vec![0; (span.to - span.from) as usize];
    file.read_at(&mut bytes, span.from).context("read", &segment.path)?;
    let bytes = Bytes::from(bytes);
    let damaged = |at: usize, reason: String| Error::Damaged {
        segment: segment.path.clone(),
        offset: span.from + at as u64,
        reason,
    };

    let mut entries = Vec::with_capacity(span.count);
    let mut at = 0;
    while entries.len() < span.count {
        let index = span.first + entries.len() as u64;
        let rest = bytes.get(at..).unwrap_or_default();
        let Some(found) = record::decode(rest, segment.seed, span.from + at as u64) else {
            return Err(damaged(at, format!("entry {index} is damaged")));
        };
        let range = record::payload(&found);
        let payload = bytes.slice(at + range.start..at + range.end);
        let payload = match found.head.kind {
            Kind::Committed => {
                at += found.size();
                continue;
            }
            Kind::Blank => EntryPayload::Blank,
            Kind::Normal => EntryPayload::Normal(Payload(payload)),
            Kind::Membership => {
                let membership = proto::Membership::decode(payload).map_err(|error| damaged(at, error.to_string()))?;
                EntryPayload::Membership(
                    Membership::try_from(membership).map_err(|error| damaged(at, error.to_string()))?,
                )
            }
        };
        if found.head.index != index {
            return Err(damaged(at, format!("found entry {} instead of entry {index}", found.head.index)));
        }
        entries.push(Entry { log_id: log_id(found.head.term, index), payload });
        at += found.size();
    }
    Ok(entries)
}
