//! Reads the archive backwards, for clients that list past writes. Any node whose settings name the archive can do
//! this.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use futures::TryStreamExt;

use super::archiver::Archiver;
use super::timelines::{self, Indexed, SegmentReader, Timeline};
use crate::fetch::Error;
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, ListedObject, Location};
use rqlite_store::archive::Archived;
use rqlite_store::points::TimelineEntry;
use rqlite_store::writes::Outcome;

/// Number of segment names that are cached, so that one listing serves many segments.
const SEGMENTS_MAX: usize = 256;

/// By how much the clocks of two leaders may differ. Entries whose times are out of order by less than this are still
/// found.
pub const LEADER_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// A cursor that moves backwards through the archive.
pub struct ArchiveCursor {
    bucket: Box<dyn Bucket>,
    location: Location,
    cluster_id: String,
    timeline: Timeline,
    /// The segments before this entry haven't been returned yet.
    end: u64,
    /// If set, only entries from before this time are wanted.
    until: Option<UnixTime>,
    /// The newest segments before `end`, oldest first.
    segments: VecDeque<Indexed>,
}

impl ArchiveCursor {
    /// Opens a cursor just before the entry at `end` of the timeline `name`. It may skip entries from after `until`.
    pub async fn open(
        archiver: &Archiver,
        cluster_id: &str,
        name: &str,
        end: u64,
        until: Option<UnixTime>,
    ) -> Result<Self, Error> {
        let bucket = archiver.bucket()?;
        let location = archiver.location.clone();
        let timeline = Timeline::open(&*bucket, &timelines::directory(&location, cluster_id, name)).await?;
        let segments = VecDeque::new();
        let mut cursor = Self { bucket, location, cluster_id: cluster_id.into(), timeline, end, until, segments };
        cursor.skip().await?;
        Ok(cursor)
    }

    /// Name of the timeline that the next entries belong to.
    pub fn timeline(&self) -> &str {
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
            if self.segments.is_empty() {
                self.list().await?;
            }
            if let Some(Indexed { index: first, object: segment }) = self.segments.pop_back() {
                let end = mem::replace(&mut self.end, first);
                return Ok(Some(TruncatedEntries::open(&*self.bucket, &segment, end).await?));
            }
            let Some(Indexed { object: oldest, .. }) = self.timeline.bases.first() else { return Ok(None) };
            let TimelineEntry { timeline: name, index: last } =
                timelines::describe(&*self.bucket, &oldest.name).await?.previous;
            if name.is_empty() {
                return Ok(None);
            }
            let directory = timelines::directory(&self.location, &self.cluster_id, &name);
            self.timeline = Timeline::open(&*self.bucket, &directory).await?;
            self.end = self.end.min(last + 1);
            self.skip().await?;
        }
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
    end: u64,
}

impl TruncatedEntries {
    async fn open(bucket: &dyn Bucket, segment: &ListedObject, end: u64) -> Result<Self, Error> {
        Ok(Self { reader: SegmentReader::open(bucket, &segment.name).await?.truncating(), end })
    }

    /// Returns the next entry, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Archived>, Error> {
        Ok(self.reader.next().await?.filter(|entry| entry.index < self.end))
    }

    /// Returns the outcome of the entry that was returned last.
    pub fn outcome(&self) -> Outcome {
        self.reader.outcome()
    }

    /// Whether the first command was proposed after `time`.
    async fn begins_after(mut self, time: UnixTime) -> Result<bool, Error> {
        while let Some(entry) = self.next().await? {
            if let Some(proposed) = entry.time() {
                return Ok(proposed > time);
            }
        }
        Ok(false)
    }
}
