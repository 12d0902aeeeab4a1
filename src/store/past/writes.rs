//! Reads the node's log backwards, for the list of writes, time-travel queries and the outcomes of transactions.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::Error;
use crate::ids::{ClusterId, TimelineId};
use crate::lifecycle::core::Core;
use crate::membership::members::Members;
use rqlite_base::world::UnixTime;
use rqlite_db::command::writes;
use rqlite_raft::archive::Archived;
use rqlite_raft::outcomes::Outcomes;

pub use rqlite_raft::outcomes::Outcome;

/// Number of bytes of the log that are read at once. A larger command is truncated.
pub const READ_BYTES_MAX: usize = 1 << 20;

/// The position up to which this node has applied the log.
#[derive(Clone, Debug, Default)]
pub struct AppliedEnd {
    pub cluster_id: ClusterId,
    /// The timeline that the database continues; empty if there is none.
    pub timeline: TimelineId,
    /// The index after the last entry with a command, and when that was proposed.
    pub next: u64,
    pub time: Option<UnixTime>,
}

/// Reads the entries that this node has applied.
pub struct AppliedLog {
    pub(crate) core: Arc<Core>,
    pub(crate) outcomes: Arc<Mutex<Outcomes>>,
    pub(crate) members: Arc<Members>,
}

impl AppliedLog {
    /// Returns the end of what this node has applied. Never waits for the writer.
    pub fn applied_end(&self) -> AppliedEnd {
        let observed = self.core.observed.get();
        let next = observed.last_command.map_or(0, |id| id.index + 1);
        AppliedEnd {
            cluster_id: observed.applied.cluster_id.clone(),
            timeline: observed.applied.timeline.clone(),
            next,
            time: observed.proposed_at,
        }
    }

    /// Returns the last entries before the index `end`, up to [`READ_BYTES_MAX`] bytes, in the archive's format and in
    /// the order of the log. An empty list means that the log begins at `end`. The caller must ensure that the entries
    /// are applied.
    pub async fn entries_before(&self, end: u64) -> Result<Vec<Archived>, Error> {
        self.before(u64::MAX, end).await
    }

    /// Like [`AppliedLog::entries_before`], but also returns purged entries that the recent past still keeps.
    pub async fn recent_entries_before(&self, end: u64) -> Result<Vec<Archived>, Error> {
        self.before(self.core.past.points().first().map_or(u64::MAX, |oldest| oldest.next), end).await
    }

    /// Returns the first entries of `from..=upto` in the archive's format. The entries must be applied, and must follow
    /// a point of the recent past.
    pub(crate) async fn recent_entries_from(&self, from: u64, upto: u64) -> Result<Vec<Archived>, Error> {
        let entries = self.core.raft.log.recent_from(from, upto).await.map_err(Error::io("reading the log"))?;
        let skipped = self.members.identity().hello().skipped.into();
        Ok(entries.into_iter().map(|entry| Archived::of(entry, &skipped)).collect())
    }

    /// Returns the last entries before `end`. Purged entries are included only from the index `least` on.
    async fn before(&self, least: u64, end: u64) -> Result<Vec<Archived>, Error> {
        let entries = self.core.raft.log.recent_before(least, end, READ_BYTES_MAX).await;
        let mut entries = entries.map_err(Error::io("reading the log"))?;
        let skipped = self.members.identity().hello().skipped;
        for entry in entries.iter_mut().filter(|entry| skipped.contains(&entry.index)) {
            entry.command = None;
        }
        Ok(entries)
    }

    /// Returns the outcome of the entry at `index` on this node, if this process still remembers it.
    pub fn outcome(&self, index: u64) -> Outcome {
        self.outcomes.lock().get(index)
    }

    /// Whether an entry from the index `from` on belongs to this request of a stream. Entries that this process hasn't
    /// applied itself are searched only if they are still in the log, and were proposed after `time`.
    pub(crate) async fn has_request(&self, request: u64, from: u64, time: UnixTime) -> Result<bool, Error> {
        let (is_found, first) = {
            let outcomes = self.outcomes.lock();
            (outcomes.has_request(request, from), outcomes.first())
        };
        let mut end = first.unwrap_or_else(|| self.applied_end().next);
        while !is_found && end > from {
            let entries = self.entries_before(end).await?;
            if entries.iter().any(|entry| entry.command.as_deref().and_then(writes::request) == Some(request)) {
                return Ok(true);
            }
            let is_recent = |first: &&Archived| first.time().is_none_or(|proposed| proposed > time);
            end = entries.first().filter(is_recent).map_or(0, |first| first.index);
        }
        Ok(is_found)
    }

    /// Returns the index of the last entry that was proposed at or before `time`, which is a time since 1970. Returns
    /// `None` if neither the log nor the recent past reaches back that far.
    pub async fn entry_at(&self, time: UnixTime) -> Result<Option<u64>, Error> {
        let mut end = self.applied_end().next;
        // Only the entries between the two points of the recent past that surround `time` have to be read.
        let points = self.core.past.points();
        let before = points.iter().rposition(|point| point.time <= time);
        end = points.get(before.map_or(0, |before| before + 1)).map_or(end, |after| after.next.min(end));
        let least = before.map(|before| points[before].next);
        while least.is_none_or(|least| end > least) {
            let entries = self.before(least.unwrap_or(u64::MAX), end).await?;
            let Some(first) = entries.first() else { return Ok(None) };
            end = first.index;
            let is_found = |proposed: UnixTime| proposed <= time;
            if let Some(found) = entries.iter().rev().find(|entry| entry.time().is_some_and(is_found)) {
                return Ok(Some(found.index.max(least.unwrap_or(0).saturating_sub(1))));
            }
        }
        Ok(least.and_then(|least| least.checked_sub(1)))
    }
}
