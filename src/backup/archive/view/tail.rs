//! Finds the end of a timeline.

use futures::TryStreamExt;

use crate::access::unpack::Error;
use crate::archive::timelines::{self, Indexed, LastEntry, SegmentReader, Timeline};
use crate::archive::view;
use crate::manifest::TimelineRecord;
use rqlite_base::world::UnixTime;
use rqlite_objects::Bucket;
use rqlite_store::backup::DatabaseState;
use rqlite_store::ids::ClusterId;

/// A timeline, and where it ends.
#[derive(Clone)]
pub(crate) struct TimelineEnd {
    pub cluster: ClusterId,
    pub timeline: Timeline,
    /// The highest index in the name of an object. The timeline reaches at least that far.
    pub(crate) highest: u64,
    /// When its last object was written, by the object store's clock.
    pub written: UnixTime,
    /// Its last entry, or why that can't be read.
    pub last: Result<LastEntry, Error>,
    /// The state of its last base backup, if no segment follows that.
    pub state: Option<DatabaseState>,
    pub(crate) last_segment: Option<Indexed>,
}

impl TimelineEnd {
    /// Returns the end of the timeline of `recorded`, or `None` if the object store has nothing of such a timeline.
    /// Only the objects after its newest base backups are listed.
    pub(crate) async fn of_recorded(
        bucket: &dyn Bucket,
        archive: &str,
        recorded: &TimelineRecord,
    ) -> Result<Option<Self>, Error> {
        if recorded.timeline.is_empty() {
            return Ok(None);
        }
        let mut timeline = recorded.objects(archive);
        let newest = match timeline.bases.last() {
            Some(Indexed { object: newest, .. }) if bucket.head(&newest.name).await?.is_some() => newest.name.clone(),
            // The manifest's newest base backup doesn't exist, so all base backups are listed instead.
            _ => {
                timeline.bases.clear();
                String::new()
            }
        };
        // A leader may have stopped before it had recorded its last base backup in the manifest.
        let later = timelines::indexed(bucket.list_under(&format!("{}base/", timeline.directory), &newest));
        timeline.bases.extend(later.try_collect::<Vec<_>>().await?);
        let last_segment = timeline.newest_segments(bucket).await?.pop();
        Self::after(bucket, &recorded.cluster, &timeline, last_segment).await
    }

    /// Returns the end of a `timeline` whose listing ends with `last_segment`.
    pub(crate) async fn after(
        bucket: &dyn Bucket,
        cluster: &ClusterId,
        timeline: &Timeline,
        last_segment: Option<Indexed>,
    ) -> Result<Option<Self>, Error> {
        let Some(mut end) = Self::listed(cluster, timeline, last_segment) else { return Ok(None) };
        end.complete(bucket).await?;
        Ok(Some(end))
    }

    /// Returns what the listing shows, or `None` if the timeline has neither a base backup nor a segment.
    /// [`Self::complete`] completes it.
    fn listed(cluster: &ClusterId, timeline: &Timeline, last_segment: Option<Indexed>) -> Option<Self> {
        let newest = || timeline.bases.last().into_iter().chain(&last_segment);
        let highest = newest().map(|listed| listed.index).max()?;
        let written = newest().map(|listed| listed.object.written).max().unwrap_or_default();
        let last = Ok(LastEntry { term: 0, index: highest, time: UnixTime::EPOCH });
        let timeline = timeline.clone();
        Some(Self { cluster: cluster.clone(), timeline, highest, written, last, state: None, last_segment })
    }

    /// Reads the last entry. Fails only if the object store as a whole fails. If a single object can't be read, the
    /// error is kept in [`TimelineEnd::last`].
    async fn complete(&mut self, bucket: &dyn Bucket) -> Result<(), Error> {
        self.last = match self.read_end(bucket).await {
            Err(error) if !error.affects_one_object() => return Err(error),
            last => last,
        };
        Ok(())
    }

    /// Makes the segment that begins at `first` the last one, if it exists. Returns whether it does.
    async fn extend(&mut self, bucket: &dyn Bucket, first: u64) -> Result<bool, Error> {
        let Some(segment) = view::segment(bucket, &self.timeline.directory, first).await? else { return Ok(false) };
        self.last_segment = Some(segment);
        self.highest = self.highest.max(first);
        Ok(true)
    }

    /// Finds the last entry of the timeline. A listing may lack the newest segments. But each segment is named after
    /// the entry that follows the previous segment, so this requests the next name directly, until there is no such
    /// object.
    async fn read_end(&mut self, bucket: &dyn Bucket) -> Result<LastEntry, Error> {
        let listed = self.last_segment.as_ref().map(|segment| segment.index);
        if let Some(known) = self.timeline.known_segment.filter(|known| Some(*known) > listed) {
            self.extend(bucket, known).await?;
        }
        let base = self.timeline.bases.last().map(|base| base.index);
        loop {
            if let Some(Indexed { object: segment, .. }) = &self.last_segment {
                let last = SegmentReader::open(bucket, &segment.name).await?.last(None).await?;
                if self.extend(bucket, last.index + 1).await? {
                    continue;
                }
                if Some(last.index) >= base {
                    return Ok(last);
                }
            }
            match base {
                Some(base) if self.extend(bucket, base + 1).await? => {}
                _ => break,
            }
        }
        let newest_base = self.timeline.bases.last();
        let Indexed { object, .. } =
            newest_base.ok_or_else(|| Error::Damaged(timelines::no_base(&self.timeline.directory)))?;
        let base = timelines::describe(bucket, &object.name).await?;
        self.state = base.state();
        Ok(LastEntry { term: base.term, index: base.index, time: base.time })
    }

    /// Returns the index of its last entry, as far as that is known.
    pub(crate) fn end(&self) -> u64 {
        self.last.as_ref().map_or(self.highest, |last| last.index)
    }
}
