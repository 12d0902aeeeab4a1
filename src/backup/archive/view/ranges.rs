//! Finds out where timelines begin and end, and which one has a recovery point.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::access::unpack::Error;
use crate::archive::restoring::recovery_point::{CLOCK_SKEW_MAX, RecoveryPoint};
use crate::archive::timelines::{self, BaseTimes, Indexed, LastEntry, SegmentReader, Timeline};
use crate::manifest;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, Http, Location};
use rqlite_store::archive::BaseBackup;
use rqlite_store::ids::TimelineId;
use rqlite_store::points::DatedEntry;

/// The first and the last recovery point of a timeline that can be restored.
#[derive(Clone, Debug)]
pub struct Range {
    pub timeline: Timeline,
    pub first: DatedEntry,
    pub last: DatedEntry,
    /// Describes the first base backup.
    pub base: BaseBackup,
    /// The time up to which `-prove` has verified the timeline.
    pub(crate) proved: Option<UnixTime>,
    /// Why the segments after `last` can't be read, if there are any.
    pub(crate) damage: Option<String>,
}

/// If two unrelated databases were written at the same time and one has ended, a time up to this long after its end may
/// still refer to that database.
const AMBIGUOUS_FOR: Duration = Duration::from_secs(24 * 3600);

/// A timeline of which nothing can be read.
#[derive(Clone, Debug)]
pub struct Unreadable {
    pub(crate) why: String,
    /// When its newest object was written, by the clock of the object store.
    pub(crate) written: UnixTime,
}

/// Opens the object store of the backups at `location`, and finds out where each timeline begins and ends. There may be
/// gaps in between.
pub async fn ranges(http: &Http, location: &Location) -> Result<(Box<dyn Bucket>, Vec<Range>, Vec<Unreadable>), Error> {
    let bucket = location.open(http)?;
    let all = manifest::all_timelines(&*bucket, location.name()).await?;
    let (ranges, unreadable) =
        ranges_of(&*bucket, all.into_iter().map(|described| described.timeline).collect()).await?;
    Ok((bucket, ranges, unreadable))
}

/// Finds out where each of `timelines` begins and ends.
pub(crate) async fn ranges_of(
    bucket: &dyn Bucket,
    timelines: Vec<Timeline>,
) -> Result<(Vec<Range>, Vec<Unreadable>), Error> {
    let mut ranges = Vec::new();
    let mut unreadable = Vec::new();
    for timeline in timelines {
        match range(bucket, timeline.clone()).await {
            Ok(range) => ranges.extend(range),
            Err(why) if why.affects_one_object() => {
                let segments = timeline.newest_segments(bucket).await?;
                let written = timeline
                    .bases
                    .iter()
                    .chain(&segments)
                    .map(|listed| listed.object.written)
                    .max()
                    .unwrap_or_default();
                unreadable
                    .push(Unreadable { why: format!("timeline {} can't be read: {why}", timeline.name), written });
            }
            Err(error) => return Err(error),
        }
    }
    ranges.sort_by_key(|range| range.first.time);
    Ok((ranges, unreadable))
}

/// Returns where a timeline begins and ends, or `None` if it has no base backup. Unreadable base backups at the
/// beginning, and unreadable segments at the end, are left out. Fails if no base backup is readable.
pub(crate) async fn range(bucket: &dyn Bucket, mut timeline: Timeline) -> Result<Option<Range>, Error> {
    let has_log = timeline.has_log();
    let Some(base) = first_base(bucket, &mut timeline).await? else { return Ok(None) };
    let mut last = base.last_entry();
    let mut damage = None;
    let segments = if has_log { timeline.newest_segments(bucket).await? } else { Vec::new() };
    for Indexed { object: segment, .. } in segments.iter().rev() {
        let before = LastEntry { term: base.term, index: base.index, time: base.time };
        match async { SegmentReader::open(bucket, &segment.name).await?.last(Some(before)).await }.await {
            Err(error) if error.affects_one_object() => drop(damage.get_or_insert(error.to_string())),
            read => {
                last = read.map(LastEntry::dated)?.max(last);
                break;
            }
        }
    }
    if let Some(Indexed { object: newest, .. }) = timeline.bases.last().filter(|base| base.index > last.index) {
        match timelines::describe(bucket, &newest.name).await {
            Err(error) if error.affects_one_object() => {}
            newest => last = newest.map(|newest| newest.last_entry())?,
        }
    }
    let first = DatedEntry { index: base.index, time: first_time(&base, last.time) };
    let proved = timeline.proved(bucket).await;
    Ok(Some(Range { timeline, first, last, base, proved, damage }))
}

/// Like [`ranges_of`], but reads no segment, so each result ends where it begins. Leaves out the timelines that can't be
/// read.
pub(crate) async fn beginnings(
    bucket: &dyn Bucket,
    timelines: Vec<Timeline>,
    now: UnixTime,
) -> Result<Vec<Range>, Error> {
    let mut ranges = Vec::new();
    for mut timeline in timelines {
        let base = match first_base(bucket, &mut timeline).await {
            Err(error) if error.affects_one_object() => None,
            base => base?,
        };
        let Some(base) = base else { continue };
        let first = DatedEntry { index: base.index, time: first_time(&base, now) };
        ranges.push(Range { timeline, first, last: first, base, proved: None, damage: None });
    }
    Ok(ranges)
}

/// Describes the oldest base backup that can be read. An old timeline may have only kept base backups left. The last of
/// them then serves as its beginning and its end.
async fn first_base(bucket: &dyn Bucket, timeline: &mut Timeline) -> Result<Option<BaseBackup>, Error> {
    if timeline.bases.is_empty() {
        let Some(last) = timeline.kept.pop() else { return Ok(None) };
        timeline.bases.push(last);
    }
    timeline.beginning(bucket).await.map(Some)
}

/// Returns the [first time](BaseTimes::first) that can be restored from `base`, in a timeline that reaches to `end`.
pub(crate) fn first_time(base: &BaseBackup, end: UnixTime) -> UnixTime {
    BaseTimes { time: base.time, latest: base.latest }.first(end)
}

/// Returns the timelines that `point` may refer to. Even if only one timeline covers a time, the operator may mean
/// another one that ended earlier: that one's database may have been lost, while a copy of it kept running.
pub fn meant<'a>(ranges: &'a [Range], point: &RecoveryPoint) -> Vec<&'a Range> {
    let mut found: Vec<&Range> = ranges.iter().filter(|range| range.has(point)).collect();
    if let (RecoveryPoint::Time { timeline: None, time }, [only]) = (point, &found[..]) {
        let only: &Range = only;
        found.extend(ranges.iter().filter(|other| other.last.time < *time && other.may_be_meant(*time, only)));
    }
    found
}

/// Returns the timelines that have no successor.
pub fn ends(ranges: &[Range]) -> Vec<&Range> {
    let is_followed = |range: &Range| ranges.iter().any(|next| next.base.previous.timeline == range.timeline.name);
    ranges.iter().filter(|range| !is_followed(range)).collect()
}

/// Returns, for the timelines that these `successors` have followed, the last entry that each is known to have had.
pub(crate) fn known_ends(successors: &[Range]) -> BTreeMap<TimelineId, u64> {
    let mut ends = BTreeMap::<TimelineId, u64>::new();
    for Range { base, .. } in successors {
        for end in base.previous.known().into_iter().chain(base.origin().end) {
            let known = ends.entry(end.timeline).or_default();
            *known = end.index.max(*known);
        }
    }
    ends
}

/// Describes the recovery points of `timeline` from `first` to `last`. `damage` is why there are no more. Scripts match
/// the layout.
pub(crate) fn describe_points(
    timeline: &TimelineId,
    first: DatedEntry,
    last: DatedEntry,
    damage: Option<&str>,
) -> String {
    let point = |DatedEntry { index, time }: DatedEntry| format!("{} (entry {index})", rfc3339(Some(time)));
    let damage = damage.map_or_else(String::new, |why| format!("\n  what follows is lost: {why}"));
    format!("line {timeline} from {} to {}{damage}", point(first), point(last))
}

/// Describes a base backup that is kept without its log.
pub(crate) fn describe_kept(timeline: &TimelineId, DatedEntry { index, time }: DatedEntry) -> String {
    format!("  kept: {timeline}/{index}, the state of {}", rfc3339(Some(time)))
}

impl Range {
    /// Returns the kept base backup, from before [`Range::first`], that is exactly this recovery point.
    pub(crate) fn kept_at(&self, point: &RecoveryPoint) -> Option<&Indexed> {
        if self.covers(point) {
            return None;
        }
        let is_meant = |DatedEntry { index, time }: DatedEntry| match point {
            RecoveryPoint::Time { timeline, time: wanted } => {
                *wanted == time && timeline.as_ref().is_none_or(|timeline| *timeline == self.timeline.name)
            }
            RecoveryPoint::Entry { timeline, index: wanted } => *wanted == index && *timeline == self.timeline.name,
        };
        self.timeline.kept_points().find(|(_, kept)| is_meant(*kept)).map(|(base, _)| base)
    }

    /// Whether `time`, which is after the end of this timeline, may refer to it instead of `other`.
    fn may_be_meant(&self, time: UnixTime, other: &Range) -> bool {
        let previous = &other.base.previous;
        if previous.timeline == self.timeline.name {
            return self.last.index > previous.index;
        }
        self.last.time > other.first.time + CLOCK_SKEW_MAX && self.last.time + AMBIGUOUS_FOR > time
    }

    pub fn has(&self, point: &RecoveryPoint) -> bool {
        self.covers(point) || self.kept_at(point).is_some()
    }

    fn covers(&self, point: &RecoveryPoint) -> bool {
        match point {
            RecoveryPoint::Time { timeline, time } => {
                let is_chosen = timeline.as_ref().is_none_or(|timeline| *timeline == self.timeline.name);
                is_chosen && (self.first.time..=self.last.time).contains(time)
            }
            RecoveryPoint::Entry { timeline, index } => {
                *timeline == self.timeline.name && (self.first.index..=self.last.index).contains(index)
            }
        }
    }

    /// Describes the recovery points for operators.
    pub fn describe(&self) -> String {
        let name = &self.timeline.name;
        let kept: String =
            self.timeline.kept_points().map(|(_, point)| format!("\n{}", describe_kept(name, point))).collect();
        describe_points(name, self.first, self.last, self.damage.as_deref()) + &kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restore doesn't begin with a base backup that has something later than its recovery point.
    #[test]
    fn a_timeline_begins_at_the_latest_time_in_its_oldest_base_backup() {
        for (latest, want) in [(0, 50), (50, 50), (51, 51), (100, 100), (1_000, 50)] {
            let mut base = BaseBackup::default();
            base.time = UnixTime::from_secs(50);
            base.latest = UnixTime::from_secs(latest);
            assert_eq!(first_time(&base, UnixTime::from_secs(100)).as_secs(), want, "{latest}");
        }
    }
}
