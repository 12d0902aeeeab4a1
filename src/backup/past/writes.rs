//! Reads the archive backwards, for clients that list past writes. Any node whose settings name the archive can do
//! this.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use futures::TryStreamExt;

use crate::access::unpack::Error;
use crate::archive::timelines::{self, Indexed, SegmentReader, Timeline};
use crate::archive::writing::archiver::{Archiver, has_begun};
use crate::leader::prefix::head_if_allowed;
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, ListedObject, answered};
use rqlite_store::archive::Archived;

use super::ancestry::{Ancestor, Ancestry};
use rqlite_store::ids::{ClusterId, TimelineId};
use rqlite_store::timeline::TimelineState;
use rqlite_store::writes::Outcome;

/// Number of segment names that are cached, so that one listing serves many segments.
const SEGMENTS_MAX: usize = 256;

/// By how much the clocks of two leaders may differ. Entries whose times are out of order by less than this are still
/// found.
pub const LEADER_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// A cursor that moves backwards through the archive.
pub struct ArchiveCursor<'a> {
    archiver: &'a Archiver,
    bucket: Box<dyn Bucket>,
    timeline: Timeline,
    /// It is read only when the cursor leaves the timeline that the cluster writes.
    ancestry: Option<Ancestry>,
    /// The segments before this entry haven't been returned yet.
    end: u64,
    /// If set, only entries from before this time are wanted.
    until: Option<UnixTime>,
    /// The newest segments before `end`, oldest first.
    segments: VecDeque<Indexed>,
}

impl<'a> ArchiveCursor<'a> {
    /// Opens a cursor just before the entry at `end` of the timeline `name`. It may skip entries from after `until`.
    pub async fn open(
        archiver: &'a Archiver,
        cluster_id: &ClusterId,
        name: &TimelineId,
        end: u64,
        until: Option<UnixTime>,
    ) -> Result<Self, Error> {
        let bucket = archiver.bucket()?;
        let directory = timelines::directory(&archiver.location, cluster_id, name);
        let timeline = Timeline { name: name.clone(), ..Timeline::new(&directory) };
        let mut cursor = Self { archiver, bucket, timeline, ancestry: None, end, until, segments: VecDeque::new() };
        if !has_begun(name) {
            return Ok(cursor);
        }
        cursor.timeline = answered(Timeline::open(&*cursor.bucket, &directory)).await?;
        if cursor.timeline.bases.is_empty()
            && let Some(found) =
                cursor.ancestors().await?.iter().find(|found| found.range.timeline.name == *name).cloned()
        {
            cursor.timeline = found.range.timeline;
            cursor.end = end.min(found.last.saturating_add(1));
        }
        cursor.skip().await?;
        Ok(cursor)
    }

    /// Name of the timeline that the next entries belong to.
    pub fn timeline(&self) -> &TimelineId {
        &self.timeline.name
    }

    /// Everything from this entry on was returned.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the next older segment, or `None` where the archive begins. It may contain entries that the client
    /// doesn't want.
    pub async fn older(&mut self) -> Result<Option<TruncatedEntries>, Error> {
        loop {
            if self.segments.is_empty() && has_begun(&self.timeline.name) {
                self.list().await?;
            }
            if let Some(Indexed { index: first, object: segment }) = self.segments.pop_back() {
                let end = mem::replace(&mut self.end, first);
                return Ok(Some(TruncatedEntries::open(&*self.bucket, &segment, end).await?));
            }
            let Some(Ancestor { range, last, is_recovered, .. }) = self.predecessor().await? else { return Ok(None) };
            self.timeline = range.timeline;
            // Each cluster counts its entries anew.
            self.end = last.saturating_add(1).min(if is_recovered { u64::MAX } else { self.end });
            self.skip().await?;
        }
    }

    async fn ancestors(&mut self) -> Result<&[Ancestor], Error> {
        let Archiver { http, location, store, .. } = self.archiver;
        let ancestry = match self.ancestry.take() {
            Some(ancestry) => ancestry,
            None => {
                if !has_begun(&self.timeline.name) {
                    // No request has shown yet that the object store answers.
                    answered(head_if_allowed(&*self.bucket, location.name())).await?;
                }
                Ancestry::read(http, location, store).await?.1
            }
        };
        Ok(&self.ancestry.insert(ancestry).ancestors)
    }

    async fn predecessor(&mut self) -> Result<Option<Ancestor>, Error> {
        let name = self.timeline.name.clone();
        let previous = match (TimelineState::decode(&name), self.timeline.bases.first()) {
            (TimelineState::Beginning { after }, _) => after.known(),
            (_, Some(oldest)) => timelines::describe(&*self.bucket, &oldest.object.name).await?.previous.known(),
            (_, None) => None,
        };
        // Most clusters have only one timeline, and needn't ask for the others.
        if previous.is_none() && self.archiver.store.archive().origin().is_empty() {
            return Ok(None);
        }
        let mut ancestors = self.ancestors().await?.iter();
        if has_begun(&name) {
            ancestors.find(|ancestor| ancestor.range.timeline.name == name);
        }
        Ok(ancestors.next().cloned())
    }

    /// Looks up the last segments before `end`.
    async fn list(&mut self) -> Result<(), Error> {
        let mut segments = self.timeline.segments(&*self.bucket, self.end.saturating_sub(1));
        while let Some(Indexed { index: first, object: segment }) = segments.try_next().await?
            && first < self.end
        {
            if self.segments.len() == SEGMENTS_MAX {
                self.segments.pop_front();
            }
            self.segments.push_back(Indexed { index: first, object: segment });
        }
        Ok(())
    }

    /// Moves `end` to the first segment that has only entries from after `until`, without reading all segments.
    async fn skip(&mut self) -> Result<(), Error> {
        let Some(until) = self.until else { return Ok(()) };
        // An object that the object store received before `until` contains only entries from before `until`, so the
        // search starts at the newest such base backup.
        let is_before = |listed: &&Indexed| listed.object.written < until;
        let base = self.timeline.bases.iter().rev().find(is_before).map_or(0, |base| base.index);
        let mut segments = self.timeline.segments(&*self.bucket, base + 1);
        while let Some(Indexed { index: first, object: segment }) = segments.try_next().await?
            && first < self.end
        {
            if segment.written >= until
                && TruncatedEntries::open(&*self.bucket, &segment, u64::MAX)
                    .await?
                    .begins_after(until + LEADER_CLOCK_SKEW)
                    .await?
            {
                self.end = first;
            }
        }
        Ok(())
    }
}

/// Reads the entries of a segment. Large commands are truncated.
pub struct TruncatedEntries {
    reader: SegmentReader,
    /// What follows from this entry on is left out.
    pub end: u64,
}

impl TruncatedEntries {
    async fn open(bucket: &dyn Bucket, segment: &ListedObject, end: u64) -> Result<Self, Error> {
        Ok(Self { reader: SegmentReader::open(bucket, &segment.name).await?.truncating(), end })
    }

    /// Returns the next entry, or `None` at the end. The entries that are left out are read too: the segment's checksum
    /// comes last, and until then any index may be a damaged one.
    pub async fn next(&mut self) -> Result<Option<Archived>, Error> {
        while let Some(entry) = self.reader.next().await? {
            if entry.index < self.end {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Returns the outcome of the entry that was returned last.
    pub fn outcome(&self) -> Outcome {
        self.reader.outcome()
    }

    /// Whether the first command was proposed after `time`. The segment is then skipped, so a yes waits for the
    /// checksum.
    async fn begins_after(mut self, time: UnixTime) -> Result<bool, Error> {
        while let Some(entry) = self.next().await? {
            let Some(proposed) = entry.time() else { continue };
            let is_later = proposed > time;
            if is_later {
                while self.next().await?.is_some() {}
            }
            return Ok(is_later);
        }
        Ok(false)
    }
}
