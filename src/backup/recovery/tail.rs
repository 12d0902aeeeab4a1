//! Finds the newest timeline of one cluster. Names rule out most of the others, so their objects may be cold or damaged.

use std::time::Duration;

use crate::archive::timelines::{self, Indexed, LastEntry, SegmentReader, Timeline};
use crate::error::RestoreError;
use crate::fetch::Error;
use rqlite_base::go::time::rfc3339;
use rqlite_net::objects::Bucket;
use rqlite_store::archive::BaseBackup;
use rqlite_store::backup::DatabaseState;

/// A timeline, and where it ends.
pub(crate) struct TimelineEnd {
    pub cluster: String,
    pub timeline: Timeline,
    /// The highest index in the name of an object. The timeline reaches at least that far.
    pub(crate) highest: u64,
    /// When its last object was written, by the store's clock.
    pub written: Duration,
    /// Its last entry, or why that can't be read.
    pub last: Result<LastEntry, Error>,
    /// The state of its last base backup, if no segment follows that.
    pub state: Option<DatabaseState>,
    last_segment: Option<Indexed>,
}

/// Returns the newest one of the `timelines` of `cluster`. `announced` is the timeline that the cluster's leader has named last in its
/// heartbeat.
pub(crate) async fn newest(
    bucket: &dyn Bucket,
    cluster: &str,
    timelines: &[Timeline],
    announced: Option<&str>,
) -> Result<Option<TimelineEnd>, RestoreError> {
    let mut all = Vec::new();
    for timeline in timelines {
        all.extend(TimelineEnd::list(bucket, cluster, timeline).await?);
    }
    let Some(top) = all.iter().max_by_key(|tail| tail.highest) else { return Ok(None) };
    let first = top.first().unwrap_or(top.highest);
    let written = top.written;
    let is_announced = |tail: &TimelineEnd| Some(tail.timeline.name.as_str()) == announced;
    // Indexes go back only if a node runs from an old disk. What such a node wrote is newer by the store's clock.
    all.retain(|tail| tail.highest >= first || tail.written > written || is_announced(tail));
    for tail in &mut all {
        tail.last = tail.read_end(bucket).await;
    }
    if all.len() > 1 {
        let mut beginnings = Vec::new();
        for tail in &all {
            beginnings.push(tail.timeline.beginning(bucket).await.ok());
        }
        let is_superseded = |old: &TimelineEnd| {
            let others = all.iter().zip(&beginnings).filter(|(new, _)| new.timeline.name != old.timeline.name);
            others.into_iter().any(|(new, base)| new.supersedes(base.as_ref(), old))
        };
        let mut superseded = all.iter().map(is_superseded).collect::<Vec<_>>().into_iter();
        if superseded.as_slice().contains(&false) {
            all.retain(|_| superseded.next() == Some(false));
        }
    }
    // Two nodes have run from copies of one disk. The one that made the backups has the heartbeat.
    if all.iter().any(is_announced) {
        all.retain(is_announced);
    }
    if all.len() > 1 {
        let ends: String = all.iter().map(|tail| format!("\n  {}", tail.describe())).collect();
        return Err(RestoreError::Ambiguous(format!(
            "cluster {cluster} has several timelines that may be the newest; choose one with \"at\":{ends}"
        )));
    }
    Ok(all.pop())
}

impl TimelineEnd {
    /// Returns what the listing shows, or `None` if the timeline has neither a base backup nor a segment. [`Self::read_end`] completes
    /// it.
    async fn list(bucket: &dyn Bucket, cluster: &str, timeline: &Timeline) -> Result<Option<Self>, Error> {
        let last_segment = timeline.newest_segments(bucket).await?.pop();
        let newest = || timeline.bases.last().into_iter().chain(&last_segment);
        let Some(highest) = newest().map(|(index, _)| *index).max() else { return Ok(None) };
        let written = newest().map(|(_, object)| object.written).max().unwrap_or_default();
        let last = Ok(LastEntry { term: 0, index: highest, time: Duration::ZERO });
        let timeline = timeline.clone();
        Ok(Some(Self { cluster: cluster.into(), timeline, highest, written, last, state: None, last_segment }))
    }

    async fn read_end(&mut self, bucket: &dyn Bucket) -> Result<LastEntry, Error> {
        let newest_base = self.timeline.bases.last();
        if let Some((_, segment)) = &self.last_segment {
            let last = SegmentReader::open(bucket, &segment.name).await?.last(None).await?;
            if newest_base.is_none_or(|(base, _)| last.index >= *base) {
                return Ok(last);
            }
        }
        let (_, object) = newest_base.ok_or_else(|| Error::Damaged(timelines::no_base(&self.timeline.directory)))?;
        let base = timelines::describe(bucket, &object.name).await?;
        self.state = base.state();
        Ok(LastEntry { term: base.term, index: base.index, time: base.time })
    }

    fn first(&self) -> Option<u64> {
        self.timeline.bases.first().map(|(index, _)| *index)
    }

    /// Returns the time of its last entry, or 0 if that can't be read.
    pub(crate) fn ended(&self) -> Duration {
        self.last.as_ref().map_or(Duration::ZERO, |last| last.time)
    }

    /// Returns the index of its last entry, as far as that is known.
    pub(crate) fn end(&self) -> u64 {
        self.last.as_ref().map_or(self.highest, |last| last.index)
    }

    /// Whether the cluster continued with this timeline after `old`. `base` is the oldest base backup of this timeline.
    fn supersedes(&self, base: Option<&BaseBackup>, old: &Self) -> bool {
        let ended = old.ended();
        match base {
            // If `old` continues beyond the fork, either a node was set back, or two copies of it have run side by side.
            Some(BaseBackup { previous: (timeline, fork), time, .. }) if *timeline == old.timeline.name => {
                old.end() <= *fork || ended <= *time
            }
            // A leader has completed a first base backup, but the cluster has taken that of the next leader.
            _ if old.last_segment.is_none() && self.last_segment.is_some() && old.end() <= self.end() => true,
            // Nothing links two timelines across a boot.
            _ => self.first() >= Some(old.end()) && self.last.as_ref().map_or(true, |last| last.time >= ended),
        }
    }

    fn describe(&self) -> String {
        match &self.last {
            Ok(last) => format!("{}/{} is of {}", self.timeline.name, last.index, rfc3339(Some(last.time))),
            Err(why) => format!("{} can't be read: {why}", self.timeline.name),
        }
    }
}
