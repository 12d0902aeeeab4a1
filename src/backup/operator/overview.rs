//! What `GET /backups` says about the object store: what can be restored from it, and when that was last checked.
//!
//! Any node can answer, because the facts are in the store and in the replicated state. The answer costs a few requests
//! for each timeline, however long that is. So it reads a log segment only where a range ends, and the gaps are those
//! that the leader's [search](crate::archive::checks::gaps) has recorded.

use std::collections::BTreeSet;
use std::future::ready;

use futures::TryStreamExt;
use futures::future::try_join3;

use crate::access::identity;
use crate::access::unpack::Error;
use crate::archive::checks::findings::Findings;
use crate::archive::names::{NamedPoint, Names};
use crate::archive::timelines::{self, SegmentReader, Timeline};
use crate::archive::view::idle::IdlePeriod;
use crate::archive::view::ranges::{Range, range};
use crate::archive::writing::archiver::Archiver;
use crate::full::memory::AutoBackups;
use crate::manifest::{self, TimelineRecord};
use crate::past::ancestry::{Ancestor, Ancestry};
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, has_time, split};
use rqlite_store::ids::TimelineId;
use rqlite_store::points::DatedEntry;
use rqlite_store::schedule::Duty;

/// Number of full backups that are described. Each takes a request.
const FULL_BACKUPS_MAX: usize = 50;

/// The duties that read the object store to find out whether it is intact.
const CHECKS: [Duty; 3] = [Duty::Verification, Duty::Scrub, Duty::GapSearch];

/// What the object store has of this cluster's past. Unless stated otherwise, the oldest comes first.
#[derive(Default)]
pub struct Overview {
    /// The periods in which every state can be restored.
    pub ranges: Vec<Extent>,
    /// The periods in which the search for gaps has found a lost or damaged object.
    pub gaps: Vec<Extent>,
    /// The base backups that have their log, and those that are kept without it, each with the name of its timeline.
    pub base_backups: Vec<(TimelineId, DatedEntry)>,
    pub kept: Vec<(TimelineId, DatedEntry)>,
    pub points: Vec<NamedPoint>,
    /// When the clusters that this one descends from were recovered.
    pub recoveries: Vec<UnixTime>,
    /// The newest full backups, the newest first, and the number of all.
    pub full_backups: Vec<StoredBackup>,
    pub full_backup_count: usize,
}

/// A part of a timeline.
#[derive(Clone, Debug, PartialEq)]
pub struct Extent {
    pub timeline: TimelineId,
    pub from: DatedEntry,
    pub to: DatedEntry,
}

/// A base backup, at which a timeline may be divided.
#[derive(Clone, Copy)]
struct Border {
    entry: DatedEntry,
    /// The first time that can be restored without the log before it.
    first_time: UnixTime,
}

pub struct StoredBackup {
    pub name: String,
    pub time: Option<UnixTime>,
    pub bytes: u64,
}

impl AutoBackups {
    pub fn destination(&self) -> String {
        self.location.to_string()
    }

    /// Returns when a check of the object store has last succeeded, and why one has failed at its last run.
    pub fn last_check(&self) -> (Option<UnixTime>, String) {
        let records = CHECKS.map(|duty| self.store.schedule().last(duty));
        let succeeded_ms = records.iter().map(|record| record.succeeded_ms).max().filter(|ms| *ms > 0);
        let error = records.into_iter().map(|record| record.error).find(|error| !error.is_empty());
        (succeeded_ms.map(UnixTime::from_millis), error.unwrap_or_default())
    }

    pub async fn overview(&self) -> Result<Overview, Error> {
        let bucket = self.bucket()?;
        let full_backups = self.full_backups(&*bucket);
        let names = async { Names::open(&self.http, &self.location)?.list().await };
        let ((full_backups, full_backup_count), archive, points) = match self.archiver() {
            Some(archiver) => try_join3(full_backups, self.archive_overview(&*bucket, archiver), names).await?,
            None => (full_backups.await?, Overview::default(), Vec::new()),
        };
        Ok(Overview { full_backups, full_backup_count, points, ..archive })
    }

    /// Returns the number and the bytes of all objects in the log archive. That takes a request for each thousand.
    pub async fn archive_size(&self) -> Result<(u64, u64), Error> {
        let listing = self.bucket()?.list_under(&timelines::root(&self.location), "");
        Ok(listing.try_fold((0, 0), |(count, bytes), object| ready(Ok((count + 1, bytes + object.size)))).await?)
    }

    async fn archive_overview(&self, bucket: &dyn Bucket, archiver: &Archiver) -> Result<Overview, Error> {
        let ancestry = Ancestry::outline(bucket, archiver).await?;
        let recoveries = IdlePeriod::before_recoveries(&ancestry.all, &ancestry.all);
        let findings = archiver.recorded_findings();
        let mut overview = Overview::default();
        for ancestor in ancestry.past.iter().rev() {
            let Range { timeline, first, base, .. } = &ancestor.range;
            let mut borders = borders(bucket, timeline, self.world.clock.now()).await?;
            borders.retain(|border| ancestor.shares(border.entry.index));
            let bases = Vec::from_iter(borders.iter().map(|border| border.entry));
            overview.base_backups.extend(bases.iter().map(|base| (timeline.name.clone(), *base)));
            let is_own = timeline.name == self.store.log().applied_end().timeline;
            let broken = if is_own { findings.in_own(timeline) } else { findings.in_earlier(timeline) };
            let kept =
                timeline.kept_points().filter(|(_, kept)| ancestor.shares(kept.index) && !broken.contains(&kept.index));
            overview.kept.extend(kept.map(|(_, kept)| (timeline.name.clone(), kept)));
            let restored_ms = base.times().restored_ms;
            overview.recoveries.extend((restored_ms > 0).then(|| UnixTime::from_millis(restored_ms)));
            let to = if is_own {
                self.end_of_own(bucket, ancestor, bases.last().copied()).await?
            } else {
                end_of(bucket, ancestor, bases.last().copied(), &recoveries).await?
            };
            let earlier = overview.ranges.len();
            overview.add(Extent { timeline: timeline.name.clone(), from: *first, to }, &borders, &broken);
            for range in &mut overview.ranges[earlier..] {
                if broken.contains(&range.to.index) {
                    range.to = end_before_gap(bucket, &ancestor.range, range, &bases).await?;
                }
            }
        }
        if !findings.earlier.is_empty() {
            let archive = timelines::root(&self.location);
            for recorded in manifest::read_if_sound(bucket, self.location.name()).await?.timelines {
                overview.gaps.extend(lost_beginning(&recorded, &archive, &ancestry.all, &findings));
            }
            overview.gaps.sort_by_key(|gap| gap.from.time);
        }
        Ok(overview)
    }

    /// Returns the end of the timeline that this cluster writes. This node may know that nothing was written since. But a
    /// restore sees only the object store, so the time goes no further than the heartbeat confirms. The index and the
    /// time stand for the same state.
    async fn end_of_own(
        &self,
        bucket: &dyn Bucket,
        own: &Ancestor,
        last_base: Option<DatedEntry>,
    ) -> Result<DatedEntry, Error> {
        let (index, last_write_ms) = {
            let observed = self.store.observed();
            let applied = &observed.applied;
            let has_all = applied.last_change.is_none_or(|change| change.index <= applied.archived);
            (applied.archived, has_all.then(|| applied.activity.periods().last().map_or(0, |period| period.to_ms)))
        };
        let written = match last_write_ms {
            Some(ms) => DatedEntry { index, time: UnixTime::from_millis(ms) },
            None => last_known_entry(bucket, &own.range, index, last_base).await?,
        };
        let idle = IdlePeriod::of_heartbeat(bucket, self.location.name()).await?;
        let idle = idle.filter(|idle| idle.follows(&own.range.timeline.name, index) && idle.until > written.time);
        let end = idle.map_or(written, |idle| DatedEntry { index: written.index.max(idle.since()), time: idle.until });
        Ok(DatedEntry { time: end.time.min(self.world.clock.now()), ..end })
    }

    /// Returns the newest full backups, and the number of all.
    async fn full_backups(&self, bucket: &dyn Bucket) -> Result<(Vec<StoredBackup>, usize), Error> {
        // A cluster makes its backups under the second name while another one owns the first.
        let name = self.location.name();
        let prefixes = [name.to_string(), format!("{name}.{}", self.store.log().applied_end().cluster_id)];
        let mut names = prefixes.to_vec();
        if self.job.settings.timestamp {
            names = bucket.names(split(name).0).await?;
            names.retain(|found| prefixes.iter().any(|prefix| has_time(prefix, found)));
        }
        let newest = names.split_off(names.len().saturating_sub(FULL_BACKUPS_MAX));
        let found = bucket.head_all(&newest).await?;
        let described = newest.into_iter().zip(found).filter_map(|(name, found)| {
            found.map(|found| StoredBackup { name, time: identity::time(&found.labels), bytes: found.size })
        });
        let mut backups = Vec::from_iter(described);
        backups.sort_by_key(|backup| backup.time);
        backups.reverse();
        let count = names.len() + backups.len();
        Ok((backups, count))
    }
}

impl Overview {
    /// Divides the `whole` of a timeline at its `borders` into ranges and gaps. A `broken` span counts as a gap from
    /// its beginning, because only its segments would show how much of it is left.
    fn add(&mut self, whole: Extent, borders: &[Border], broken: &BTreeSet<u64>) {
        let first = Border { entry: whole.from, first_time: whole.from.time };
        let later = borders.iter().copied().filter(|border| border.entry.index > whole.from.index);
        let borders = Vec::from_iter([first].into_iter().chain(later));
        let is_broken = |border: &Border| broken.contains(&border.entry.index);
        let beginning = |border: &Border| {
            if is_broken(border) { border.entry } else { DatedEntry { time: border.first_time, ..border.entry } }
        };
        let mut parts = borders.chunk_by(|one, next| is_broken(one) == is_broken(next)).peekable();
        while let Some(part) = parts.next() {
            let (from, last) = (beginning(&part[0]), part[part.len() - 1].entry);
            // This node may not have learned yet that the newest base backup is in the store.
            let end = DatedEntry { index: whole.to.index.max(last.index), time: whole.to.time.max(last.time) };
            let to = parts.peek().map_or(end, |next| beginning(&next[0]));
            let extent = Extent { from, to: DatedEntry { time: to.time.max(from.time), ..to }, ..whole.clone() };
            if is_broken(&part[0]) { self.gaps.push(extent) } else { self.ranges.push(extent) }
        }
    }
}

async fn borders(bucket: &dyn Bucket, timeline: &Timeline, now: UnixTime) -> Result<Vec<Border>, Error> {
    let mut borders = Vec::new();
    for base in &timeline.bases {
        match timelines::times_of(bucket, &base.object.name).await {
            Err(error) if error.affects_one_object() => {}
            Err(error) => return Err(error),
            Ok(times) => {
                let entry = DatedEntry { index: base.index, time: times.time };
                borders.push(Border { entry, first_time: times.first(now) });
            }
        }
    }
    Ok(borders)
}

/// Returns the end of a `part` of the `whole` timeline that reaches up to one of its `bases`, with which a gap begins.
/// That base backup may be lost. The log still leads to its state, unless it stands for a load.
async fn end_before_gap(
    bucket: &dyn Bucket,
    whole: &Range,
    part: &Extent,
    bases: &[DatedEntry],
) -> Result<DatedEntry, Error> {
    let Some(base) = whole.timeline.bases.iter().find(|base| base.index == part.to.index) else { return Ok(part.to) };
    match timelines::describe(bucket, &base.object.name).await {
        Ok(base) if !base.is_of_load => return Ok(part.to),
        Err(error) if !error.affects_one_object() => return Err(error),
        _ => {}
    }
    let before = bases.iter().copied().rfind(|before| before.index < base.index);
    let end = last_known_entry(bucket, whole, base.index - 1, before).await?;
    Ok(DatedEntry { time: end.time.max(part.from.time), ..end })
}

/// Returns the part of a `recorded` timeline before its first base backup that is left, if the search for gaps has found
/// that part lost. `all` has the timelines that have such a base backup.
fn lost_beginning(recorded: &TimelineRecord, archive: &str, all: &[Range], findings: &Findings) -> Option<Extent> {
    let left = all.iter().find(|range| range.timeline.name == recorded.timeline && range.timeline.has_log());
    let named = recorded.objects(archive);
    let is_found =
        |index: u64| findings.earlier.iter().any(|entry| entry.timeline == named.name && entry.index == index);
    let lost = named.bases.iter().find(|base| is_found(base.index))?;
    let from = DatedEntry { index: lost.index, time: timelines::times(&lost.object.name)?.time };
    let end = DatedEntry { index: recorded.reached, time: UnixTime::from_millis(recorded.ended_ms).max(from.time) };
    let to = left.map_or(end, |left| left.first);
    (left.is_none() || from.index < to.index).then(|| Extent { timeline: recorded.timeline.clone(), from, to })
}

/// Returns the end of an ended timeline. If one of the `recoveries` has taken its last state, that state lasted until
/// the recovery.
async fn end_of(
    bucket: &dyn Bucket,
    ancestor: &Ancestor,
    last_base: Option<DatedEntry>,
    recoveries: &[IdlePeriod],
) -> Result<DatedEntry, Error> {
    if let Some(idle) = ancestor.idle.as_ref().filter(|idle| recoveries.contains(idle))
        && let Some(Range { timeline, last, .. }) = range(bucket, ancestor.range.timeline.clone()).await?
        && idle.follows(&timeline.name, last.index)
    {
        return Ok(DatedEntry { index: last.index, time: idle.until });
    }
    let last = if ancestor.is_recovered { ancestor.last } else { u64::MAX };
    last_known_entry(bucket, &ancestor.range, last, last_base).await
}

/// Returns an entry up to the index `last`, with its time. Only the `last_base` backup and the first entry of a segment
/// are considered, so the result may be up to one segment earlier.
async fn last_known_entry(
    bucket: &dyn Bucket,
    Range { timeline, first, .. }: &Range,
    last: u64,
    last_base: Option<DatedEntry>,
) -> Result<DatedEntry, Error> {
    let base = last_base.filter(|base| base.index > first.index).unwrap_or(*first);
    if !timeline.has_log() {
        return Ok(base);
    }
    let Some(segment) = timelines::segment_at(&mut timeline.segments(bucket, last), last).await? else {
        return Ok(base);
    };
    let first_command = async {
        let mut entries = SegmentReader::open(bucket, &segment.name).await?.truncating();
        while let Some(entry) = entries.next().await? {
            if let Some(time) = entry.time() {
                return Ok(Some(DatedEntry { index: entry.index, time }));
            }
        }
        Ok::<_, Error>(None)
    };
    match first_command.await {
        Err(error) if error.affects_one_object() => Ok(base),
        entry => Ok(entry?.filter(|entry| entry.index > base.index && entry.index <= last).unwrap_or(base)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_spans_divide_a_timeline() {
        let entry = |index| DatedEntry { index, time: UnixTime::from_secs(index) };
        for (broken, end, ranges, gaps) in [
            (&[][..], 45, &[(10, 45)][..], &[][..]),
            (&[], 35, &[(10, 40)], &[]),
            (&[10], 45, &[(20, 45)], &[(10, 20)]),
            (&[20, 30], 45, &[(10, 20), (40, 45)], &[(20, 40)]),
            (&[5, 40], 45, &[(10, 40)], &[(40, 45)]),
        ] {
            let mut overview = Overview::default();
            let whole = Extent { timeline: "t".into(), from: entry(10), to: entry(end) };
            let borders = [10, 20, 30, 40].map(|at| Border { entry: entry(at), first_time: entry(at + 1).time });
            overview.add(whole, &borders, &broken.iter().copied().collect());
            // After a gap, a base backup serves only the times from its latest one on.
            for Extent { from, .. } in overview.ranges.iter().filter(|range| range.from.index > 10) {
                assert_eq!(from.time, entry(from.index + 1).time, "{broken:?}");
            }
            let indexes = |all: Vec<Extent>| Vec::from_iter(all.iter().map(|part| (part.from.index, part.to.index)));
            assert_eq!((&indexes(overview.ranges)[..], &indexes(overview.gaps)[..]), (ranges, gaps), "{broken:?}");
        }
    }
}
