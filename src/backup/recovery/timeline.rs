//! Finds the newest timeline of one cluster. Names rule out most of the others, so their objects may be cold or damaged.

use std::time::Duration;

use crate::error::RestoreError;
use crate::fetch::Error;
use crate::history::lines::{self, Last, Line, Numbered, Pack};
use rqlite_base::go::time::rfc3339;
use rqlite_net::objects::Bucket;
use rqlite_store::backup::State;
use rqlite_store::history::Base;

/// A timeline, and where it ends.
pub(crate) struct Timeline {
    pub cluster: String,
    pub line: Line,
    /// The highest index in the name of an object. The timeline reaches at least that far.
    pub(crate) highest: u64,
    /// When its last object was written, by the store's clock.
    pub written: Duration,
    /// Its last entry, or why that can't be read.
    pub last: Result<Last, Error>,
    /// The state of its last base backup, if no segment follows that.
    pub state: Option<State>,
    last_pack: Option<Numbered>,
}

/// Returns the newest one of the `lines` of `cluster`. `announced` is the timeline that the cluster's leader has named last in its
/// heartbeat.
pub(crate) async fn newest(
    bucket: &dyn Bucket,
    cluster: &str,
    lines: &[Line],
    announced: Option<&str>,
) -> Result<Option<Timeline>, RestoreError> {
    let mut all = Vec::new();
    for line in lines {
        all.extend(Timeline::list(bucket, cluster, line).await?);
    }
    let Some(top) = all.iter().max_by_key(|timeline| timeline.highest) else { return Ok(None) };
    let (first, written) = (top.first().unwrap_or(top.highest), top.written);
    let is_announced = |timeline: &Timeline| Some(timeline.line.name.as_str()) == announced;
    // Indexes go back only if a node runs from an old disk. What such a node wrote is newer by the store's clock.
    all.retain(|timeline| timeline.highest >= first || timeline.written > written || is_announced(timeline));
    for timeline in &mut all {
        timeline.last = timeline.read_end(bucket).await;
    }
    if all.len() > 1 {
        let mut beginnings = Vec::new();
        for timeline in &all {
            beginnings.push(timeline.line.beginning(bucket).await.ok());
        }
        let is_superseded = |old: &Timeline| {
            let others = all.iter().zip(&beginnings).filter(|(new, _)| new.line.name != old.line.name);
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
        let ends: String = all.iter().map(|timeline| format!("\n  {}", timeline.describe())).collect();
        return Err(RestoreError::Ambiguous(format!(
            "cluster {cluster} has several timelines that may be the newest; choose one with \"at\":{ends}"
        )));
    }
    Ok(all.pop())
}

impl Timeline {
    /// Returns what the names tell, or `None` if the timeline has neither a base backup nor a segment.
    async fn list(bucket: &dyn Bucket, cluster: &str, line: &Line) -> Result<Option<Self>, Error> {
        let last_pack = line.newest_packs(bucket).await?.pop();
        let newest = || line.bases.last().into_iter().chain(&last_pack);
        let Some(highest) = newest().map(|(index, _)| *index).max() else { return Ok(None) };
        let written = newest().map(|(_, object)| object.written).max().unwrap_or_default();
        let last = Ok(Last { term: 0, index: highest, time: Duration::ZERO });
        Ok(Some(Self { cluster: cluster.into(), line: line.clone(), highest, written, last, state: None, last_pack }))
    }

    async fn read_end(&mut self, bucket: &dyn Bucket) -> Result<Last, Error> {
        let newest_base = self.line.bases.last();
        if let Some((_, pack)) = &self.last_pack {
            let last = Pack::open(bucket, &pack.name).await?.last(None).await?;
            if newest_base.is_none_or(|(base, _)| last.index >= *base) {
                return Ok(last);
            }
        }
        let (_, object) = newest_base.ok_or_else(|| Error::Damaged(lines::no_base(&self.line.directory)))?;
        let base = lines::describe(bucket, &object.name).await?;
        self.state = base.state();
        Ok(Last { term: base.term, index: base.index, time: base.time })
    }

    fn first(&self) -> Option<u64> {
        self.line.bases.first().map(|(index, _)| *index)
    }

    /// Returns the time of its last entry, or 0 if that can't be read.
    pub(crate) fn ended(&self) -> Duration {
        self.last.as_ref().map_or(Duration::ZERO, |last| last.time)
    }

    /// Returns the index of its last entry, as far as that is known.
    pub(crate) fn end(&self) -> u64 {
        self.last.as_ref().map_or(self.highest, |last| last.index)
    }

    /// Whether the cluster has gone on with this timeline after `old`. `base` is the oldest base backup of this timeline.
    fn supersedes(&self, base: Option<&Base>, old: &Self) -> bool {
        let ended = old.ended();
        match base {
            // If `old` goes on beyond the fork, either a node was set back, or two copies of it have run side by side.
            Some(Base { previous: (line, fork), time, .. }) if *line == old.line.name => {
                old.end() <= *fork || ended <= *time
            }
            // A leader has completed a first base backup, but the cluster has taken that of the next leader.
            _ if old.last_pack.is_none() && self.last_pack.is_some() && old.end() <= self.end() => true,
            // Nothing links two timelines across a boot.
            _ => self.first() >= Some(old.end()) && self.last.as_ref().map_or(true, |last| last.time >= ended),
        }
    }

    fn describe(&self) -> String {
        match &self.last {
            Ok(last) => format!("{}/{} is of {}", self.line.name, last.index, rfc3339(Some(last.time))),
            Err(why) => format!("{} can't be read: {why}", self.line.name),
        }
    }
}
