//! Checks the whole timeline that this leader writes for gaps, because lifecycle rules and people remove objects.
//! Reports each gap. If the newest recovery points come after a gap, asks for a new base backup, which heals the gap.
//! The check of [earlier timelines](super::earlier) uses the same search.
//!
//! The timeline is checked in *spans*: a span is a base backup with the segments up to the next base backup.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::findings::Findings;
use crate::archive::view::ranges::first_time;
use crate::archive::writing::archiver::{Archiver, Gaps, OpenGap};

use crate::access::unpack::{Error, unpack};
use crate::archive::pages::ObjectId;
use crate::archive::timelines::{self, Indexed, Timeline};
use crate::archive::view;
use crate::archive::view::coverage::{Coverage, SpanFacts};
use crate::archive::view::soundness::{BYTES_READ_MAX, Soundness};
use crate::archive::view::spans::{Extent, Span, Spans};
use crate::config::DAY;
use crate::leader::pace::Pace;
use crate::leader::publisher_status::Upkeep;
use crate::manifest::TimelineRecord;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::points::DatedEntry;
use rqlite_store::schedule::{Duty, Progress};

/// The time between two checks is this many upload intervals, but at most `CHECK_INTERVAL_MAX`. The guide promises that
/// a gap is found within a minute, and this limit leaves some seconds for the check itself.
const CHECK_UPLOADS: u32 = 30;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(45);

/// Every check covers the newest span. It also covers the older spans if the timeline has at most this many segments.
/// In a longer timeline, these are checked only once in each [`FULL_CHECK_INTERVAL`], because object stores charge for
/// each thousand listed names.
const SEGMENTS_SHORT_MAX: usize = 1_000;
pub(super) const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Shortest time between two scheduled checks, while gaps come or go.
const FINDINGS_INTERVAL: Duration = Duration::from_secs(1);

/// A check of older spans ends with the span in which it reaches this many segments. The next check continues from
/// there.
const SEGMENTS_LISTED_MAX: usize = 10_000;

/// While nobody writes, the older spans are checked less and less often: again when the idle time has grown by this
/// factor since the last check. The schedule adds a daily check.
const IDLE_FACTOR: u32 = 8;

/// With a limited bandwidth, a check reads only as many pages as the limit allows in this time, because `POST
/// /auto-backup` waits for the end of the check.
const READING_SECONDS: u64 = 20;

/// The frequent check and the scheduled duties take turns with it.
pub(crate) type SharedWatch = tokio::sync::Mutex<GapWatch>;

/// What the leader remembers from check to check.
#[derive(Default)]
pub(crate) struct GapWatch {
    directory: String,
    /// Whether it is an earlier timeline, to which this leader adds nothing.
    has_ended: bool,
    /// The spans, by the index of their base backups.
    spans: BTreeMap<u64, Checked>,
    fully_checked_at: Option<Instant>,
    /// The spans in which an earlier leader has found gaps, until this one has checked them.
    suspects: BTreeSet<u64>,
    /// Index and time of the base backup that follows the last gap.
    unbroken_from: Option<DatedEntry>,
    pub(crate) soundness: Soundness,
    /// Why base backups of pages can't be restored, by their indexes.
    faults: BTreeMap<u64, Error>,
}

/// A span as it was when it was checked.
struct Checked {
    base: Indexed,
    end: Option<u64>,
    segments: usize,
    /// See [`fingerprint`].
    listing: u64,
    extent: Extent,
    /// Whether the gap is caused by a base backup of pages that can't be restored, and not by a segment.
    is_faulty: bool,
}

impl Archiver {
    /// Periodically checks the timeline while this node writes it. Never returns.
    pub(crate) async fn watch_gaps(&self, shared: &SharedWatch) {
        let every = self.job.settings.every;
        let interval = self.gap_check_interval();
        let mut pace = Pace::new(&self.store, interval);
        *shared.lock().await = GapWatch::default();
        self.record_gaps(Gaps::default());
        loop {
            // What an earlier leader has found is confirmed or cleared as soon as this one has a timeline.
            let has_findings = self.gaps() > 0 || self.store.schedule().last(Duty::LossReport).position > 0;
            let is_urgent =
                has_findings && self.checked_segments().is_none() && self.upkeep_error(Upkeep::Check).is_none();
            drop(timeout(if is_urgent { every } else { interval }, self.job.checks.wanted()).await);
            let asked = self.job.checks.count();
            let mut watch = shared.lock().await;
            let is_due = pace.is_due()
                || !watch.has_checked()
                || !watch.soundness.suspects.is_empty()
                || self.job.checks.is_open()
                || self.upkeep_error(Upkeep::Check).is_some();
            let directory = self.directory().unwrap_or_default();
            if directory != watch.directory {
                let suspects = self.recorded_findings().own.into_iter().collect();
                *watch = GapWatch { directory, suspects, ..GapWatch::default() };
                let damaged = self.store.schedule().last(Duty::Scrub).findings;
                watch.soundness.suspects = damaged.iter().filter_map(|name| Some(ObjectId::parse(name)?.1)).collect();
                self.record_gaps(Gaps::default());
            }
            if is_due && !watch.directory.is_empty() {
                let is_full = watch.is_full_check_due(pace.idle(), interval);
                let failure = self.check(&mut watch, is_full.then_some(0)).await.err();
                let directory = &watch.directory;
                self.record(
                    Upkeep::Check,
                    failure.map(|why| format!("cannot check the log archive in {directory} for gaps: {why}")),
                );
            }
            self.job.checks.serve(asked);
        }
    }

    /// Returns the usual time between two checks.
    pub(super) fn gap_check_interval(&self) -> Duration {
        (self.job.settings.every * CHECK_UPLOADS).min(CHECK_INTERVAL_MAX).max(self.check_interval())
    }

    /// Returns what this leader has found, as the replicated state is to have it.
    fn findings(&self) -> Vec<String> {
        Findings { own: self.broken_bases(), earlier: self.earlier_losses().findings }.encode()
    }

    /// Returns the time between two scheduled checks of the older spans.
    pub(crate) fn gap_search_interval(&self) -> Duration {
        let last = self.store.schedule().last(Duty::GapSearch);
        // The next leader should know of a gap that the frequent check has found.
        if last.error.is_empty() && last.findings != self.findings() {
            return FINDINGS_INTERVAL;
        }
        let [_, last_write, _] = self.restorable();
        let is_written = last_write.as_millis() > last.ran_ms;
        if is_written && self.checked_segments() > Some(SEGMENTS_SHORT_MAX) { FULL_CHECK_INTERVAL } else { DAY }
    }

    /// Checks the next older spans, beginning with the base backup at the index `position`.
    pub(crate) async fn search_gaps(&self, watch: &SharedWatch, position: u64) -> Result<Progress, Error> {
        let mut watch = watch.lock().await;
        let position = self.check(&mut watch, Some(position)).await?;

        Ok(Progress { position, findings: self.findings(), ..Progress::default() })
    }

    /// Returns the index from which on this node can decrypt a timeline, or `None` if it lacks even the last key. After
    /// a change of keys, an operator may keep the older keys only in a safe, and that must not be reported as a gap.
    pub(super) fn readable_from(&self, recorded: &TimelineRecord) -> Option<u64> {
        let locked =
            recorded.keys.iter().rposition(|period| !self.location.can_decrypt(&*self.world.disk, &period.encrypt_to));
        locked.map_or(Some(0), |locked| Some(recorded.keys.get(locked + 1)?.from))
    }

    /// Checks the newest span. With `older`, also checks all pages, and some spans from that index on. Returns the
    /// index at which to continue with these.
    pub(crate) async fn check(&self, watch: &mut GapWatch, older: Option<u64>) -> Result<u64, Error> {
        if watch.directory.is_empty() {
            return Ok(older.unwrap_or(0));
        }
        let bucket: Arc<dyn Bucket> = self.background_bucket()?.into();
        let mut timeline = view::timeline_to_check(&*bucket, self.recorded(&watch.directory)).await?;
        let readable_from = self.keeper.known().and_then(|known| self.readable_from(known.timeline()?)).unwrap_or(0);
        self.search_timeline(&bucket, &mut timeline, readable_from, watch, older).await
    }

    /// Does what [`Self::check`] does in any `timeline`. Takes the base backups before `readable_from` out of it.
    pub(super) async fn search_timeline(
        &self,
        bucket: &Arc<dyn Bucket>,
        timeline: &mut Timeline,
        readable_from: u64,
        watch: &mut GapWatch,
        older: Option<u64>,
    ) -> Result<u64, Error> {
        timeline.kept.retain(|base| base.index >= readable_from);
        timeline.bases.retain(|base| base.index >= readable_from);
        let timeline = &*timeline;
        let has_base = |index: &u64| timeline.bases.iter().any(|base| base.index == *index);
        if let Some((oldest, checked)) = watch.spans.first_key_value()
            && !has_base(oldest)
            && *oldest >= readable_from
            && self.job.settings.keep.is_none()
            && !watch.has_ended
        {
            tracing::error!(
                "somebody has removed {}, so the oldest recovery points are lost",
                checked.base.object.name
            );
        }
        watch.spans.retain(|index, _| has_base(index));
        let bytes_max =
            self.http.bandwidth().map_or(u64::MAX, |limit| limit.bytes_per_second().saturating_mul(READING_SECONDS));
        watch.soundness.check(bucket, timeline, older.is_some(), bytes_max.min(BYTES_READ_MAX)).await?;
        let before = mem::replace(&mut watch.faults, watch.soundness.faults(timeline));
        for (_, DatedEntry { index, time }) in
            timeline.kept_points().filter(|(_, kept)| !before.contains_key(&kept.index))
        {
            if let Some(fault) = watch.faults.get(&index) {
                tracing::error!("the base backup of {} that was kept is lost: {fault}", rfc3339(Some(time)));
            }
        }
        // The span after the newest base backup is checked first. A gap there is repaired by a new base backup, which
        // must not wait until all older spans of a long timeline have been checked.
        self.check_spans(bucket, timeline, timeline.bases.len().saturating_sub(1), watch).await?;
        let Some(older) = older else { return Ok(0) };
        let mut next = None;
        if timeline.bases.len() > 1
            && let Some(from) = timeline.bases.iter().position(|base| base.index >= older)
        {
            next = self.check_spans(bucket, timeline, from, watch).await?;
        }
        for (at, base) in timeline.bases.iter().enumerate() {
            if watch.is_in_doubt(base.index) {
                self.check_spans(bucket, timeline, at, watch).await?;
            }
        }
        watch.suspects.clear();
        watch.fully_checked_at = Some(Instant::now());
        Ok(next.unwrap_or(0))
    }

    /// Checks the spans of `timeline` from the base backup at position `from` on, and records the result for /status
    /// if this leader writes that timeline. If it stops before the last span, returns the index of the base backup at
    /// which to continue.
    async fn check_spans(
        &self,
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        from: usize,
        watch: &mut GapWatch,
    ) -> Result<Option<u64>, Error> {
        let mut spans = Spans::new(&**bucket, timeline, &timeline.bases[from..]);
        let mut listed = 0;
        let mut next = None;
        while listed < SEGMENTS_LISTED_MAX
            && let Some(span) = spans.next().await?
        {
            listed += span.segments.len();
            next = span.end;
            let before = watch.spans.get(&span.base.index);
            let fault = watch.faults.get(&span.base.index).cloned();
            // Many base backups may share one lost object, which is reported only once.
            let is_known = |fault: &Error| watch.spans.values().any(|other| other.has_gap(fault));
            let is_faulty = fault.is_some();
            let is_reported = fault.as_ref().is_some_and(is_known);
            let mut extent = match fault {
                None => {
                    let settled = before.filter(|before| before.is_settled());
                    self.check_span(bucket, &span, settled, span.end.is_none() && !watch.has_ended).await?
                }
                gap => Extent::new(None, gap),
            };
            if let Some(forbidden) =
                extent.gap.take_if(|gap| !is_faulty && matches!(gap, Error::Store(objects::Error::Forbidden(_))))
            {
                // If the account may not read a segment, it is unknown whether the segment is intact. The check fails,
                // instead of reporting a gap.
                return Err(forbidden);
            }
            if let Some(gap) = &extent.gap
                && before.is_none_or(|before| before.extent.gap.is_none())
                && !is_reported
            {
                // Retention removes a base backup first, and then its segments. If the base backup is gone too, the
                // span has just expired, and this is no gap.
                if bucket.head(&span.base.object.name).await?.is_none() {
                    continue;
                }
                let last = extent.last.map_or(span.base.index, |last| last.index);
                let until = match span.end {
                    Some(end) => format!("entry {end}"),
                    None if watch.has_ended => "the end of this earlier timeline".into(),
                    None => "the next base backup, which follows now".into(),
                };
                let lost = if is_faulty && watch.has_ended {
                    "The base backups of this earlier timeline that need this object are lost".into()
                } else if is_faulty {
                    "The base backups that need this object are lost; the next one replaces it from this node's database".into()
                } else {
                    format!("Recovery points after log entry {last} are lost, until {until}")
                };
                let directory = &timeline.directory;
                tracing::error!(
                    "the log archive has a gap: {gap}. {lost}; find out what removes or changes objects in {directory}"
                );
            }
            let Span { base, segments, end, .. } = span;
            let checked = Checked {
                base: base.clone(),
                end,
                segments: segments.len(),
                listing: fingerprint(&segments),
                extent,
                is_faulty,
            };
            watch.spans.insert(base.index, checked);
        }
        if !watch.has_ended {
            self.record_gaps(watch.gaps(&**bucket, timeline, self.world.clock.now()).await?);
        }
        Ok(next)
    }

    /// Checks one span. If it was checked `before`, reads only the new segments, unless something that was checked has
    /// changed. `is_newest` says that the newest state of this cluster depends on the span.
    async fn check_span(
        &self,
        bucket: &Arc<dyn Bucket>,
        span: &Span<'_>,
        before: Option<&Checked>,
        is_newest: bool,
    ) -> Result<Extent, Error> {
        let base = &span.base.object;
        let reads_base = before.map_or(is_newest && base.size <= BYTES_READ_MAX, |before| before.base != *span.base);
        if reads_base && !timelines::is_paged(&base.name) {
            match unpack(&self.world, &**bucket, &base.name, None, &mut 0).await {
                Err(error) if error.affects_one_object() => return Ok(Extent::new(None, Some(error))),
                read => drop(read?),
            }
        } else if let Some(before) = before
            && span.segments.get(..before.segments).map(fingerprint) == Some(before.listing)
        {
            // A segment that was put back at the end of the listing may close a gap there.
            let has_grown = span.segments.len() > before.segments;
            match before.extent.gap {
                None if has_grown || before.end != span.end => return span.read(bucket, before.segments).await,
                Some(_) if has_grown && !is_newest => {}
                _ => return Ok(before.extent.clone()),
            }
        }
        // Counting the segments is quicker than reading them. For older spans that this leader sees for the first time,
        // counting is enough, unless somebody has changed a segment.
        let counted = span.count(bucket).await?;
        if counted.gap.is_some() || before.is_none() && !is_newest && !span.has_spoiled_segment(&**bucket).await? {
            return Ok(counted);
        }
        span.read(bucket, 0).await
    }
}

impl GapWatch {
    /// Returns the watch of an earlier timeline, in which an earlier leader has found gaps after the `suspects`.
    pub(super) fn of_ended(directory: String, suspects: BTreeSet<u64>) -> Self {
        Self { directory, has_ended: true, suspects, soundness: Soundness::by_listing(), ..Self::default() }
    }

    /// Returns the last entry that the checks have seen in a segment, or 0.
    pub(super) fn reached(&self) -> u64 {
        self.spans.values().filter_map(|span| span.extent.last).map(|last| last.index).max().unwrap_or(0)
    }

    pub(crate) fn has_checked(&self) -> bool {
        self.fully_checked_at.is_some()
    }

    /// Whether the span at `index` may be broken or repaired without that having been reported.
    fn is_in_doubt(&self, index: u64) -> bool {
        let is_faulty = self.faults.contains_key(&index);
        self.spans.get(&index).map_or(is_faulty || self.suspects.contains(&index), |span| span.is_faulty != is_faulty)
    }

    /// Returns the indexes of the spans that have a gap, and of the kept base backups that are lost, the newest first.
    fn broken(&self, timeline: &Timeline) -> Vec<u64> {
        let kept = timeline.kept_points().map(|(_, kept)| kept.index).filter(|index| self.faults.contains_key(index));
        let spans = self.spans.iter().filter(|(_, span)| span.extent.gap.is_some()).map(|(index, _)| *index);
        BTreeSet::from_iter(kept.chain(spans)).into_iter().rev().collect()
    }

    fn segments(&self) -> usize {
        self.spans.values().map(|span| span.segments).sum()
    }

    /// Whether the older spans are due for a check. `idle` is how long the cluster has been idle, and `interval` is the
    /// usual time between two checks.
    fn is_full_check_due(&self, idle: Duration, interval: Duration) -> bool {
        let Some(since) = self.fully_checked_at.map(|at| at.elapsed()) else { return true };
        let is_due = idle.checked_sub(since).is_none_or(|idle_then| idle >= idle_then.max(interval) * IDLE_FACTOR);
        is_due && self.segments() <= SEGMENTS_SHORT_MAX || !self.soundness.suspects.is_empty()
    }

    /// Returns what the checks have found in `timeline`, and the index of the base backup with which its last stretch
    /// begins. A base backup that can't be read counts as a gap even if the log leads past it, so that a new one
    /// replaces it.
    pub(super) fn judge(&self, timeline: &Timeline) -> (Gaps, Option<u64>) {
        let mut coverage = Coverage::default();
        for &Indexed { index, .. } in &timeline.bases {
            let extent = self.spans.get(&index).map(|span| span.extent.clone()).unwrap_or_default();
            coverage.add(SpanFacts { index, fault: None, extent });
        }
        let kept = timeline.kept_points().filter_map(|(_, kept)| self.faults.get(&kept.index));
        let reasons = kept.chain(coverage.stretches.iter().filter_map(|(_, stretch)| stretch.gap.as_ref()));
        let mut reasons: Vec<String> = reasons.map(Error::to_string).collect();
        reasons.dedup();
        let open_gap = match (timeline.bases.last(), coverage.stretches.last()) {
            (Some(newest), Some((_, Extent { last, gap: Some(_), .. }))) => {
                Some(OpenGap { base_index: newest.index, last_restorable: last.map(|last| last.time) })
            }
            _ => None,
        };
        let gaps = Gaps {
            reasons,
            open_gap,
            unbroken_from: None,
            unsound: self.soundness.unsound(),
            segments: Some(self.segments()),
            broken: self.broken(timeline),
        };
        (gaps, coverage.stretches.last().map(|(first, _)| *first))
    }

    async fn gaps(&mut self, bucket: &dyn Bucket, timeline: &Timeline, now: UnixTime) -> Result<Gaps, Error> {
        let (gaps, unbroken_from) = self.judge(timeline);
        if let Some(Indexed { index, object: base }) =
            timeline.bases.iter().find(|base| Some(base.index) == unbroken_from)
            && self.unbroken_from.is_none_or(|known| known.index != *index)
        {
            self.unbroken_from = match timelines::describe(bucket, &base.name).await {
                Err(error) if error.affects_one_object() => {
                    timelines::times(&base.name).map(|times| DatedEntry { index: *index, time: times.time })
                }
                base => Some(DatedEntry { index: *index, time: first_time(&base?, now) }),
            };
        }
        Ok(Gaps { unbroken_from: self.unbroken_from.map(|base| base.time), ..gaps })
    }
}

impl Checked {
    /// Whether the result stays valid for as long as the listing is the same. That isn't so for an object in cold
    /// storage, which can be restored without any change in the listing, nor for a load whose base backup wasn't listed.
    fn is_settled(&self) -> bool {
        let awaits_base = self.extent.ends_at_load && (self.end.is_none() || self.extent.gap.is_some());
        !self.is_faulty && !awaits_base && !matches!(self.extent.gap, Some(Error::Store(objects::Error::Cold(_))))
    }

    fn has_gap(&self, why: &Error) -> bool {
        self.extent.gap.as_ref().is_some_and(|gap| gap.is_same(why))
    }
}

/// Returns a number that changes if one of the segments is removed or replaced.
fn fingerprint(segments: &[Indexed]) -> u64 {
    let mut hasher = DefaultHasher::new();
    segments
        .iter()
        .for_each(|Indexed { index: first, object: segment }| (first, segment.size, segment.written).hash(&mut hasher));
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a timeline with base backups at 10, 20 and 30, and a watch that has found gaps after the `broken` ones.
    fn checked(broken: &[u64]) -> (Timeline, GapWatch) {
        let mut timeline = Timeline::new("h/c/t/");
        [10, 20, 30].iter().for_each(|index| timeline.add_name(&format!("base/{index:020}.1.1.root.gz")));
        let mut watch = GapWatch::default();
        for base in timeline.bases.iter().filter(|base| broken.contains(&base.index)) {
            let extent = Extent::new(None, Some(Error::Damaged(base.index.to_string())));
            watch.spans.insert(
                base.index,
                Checked { base: base.clone(), end: None, segments: 1, listing: 0, extent, is_faulty: false },
            );
        }
        (timeline, watch)
    }

    #[test]
    fn only_a_gap_after_the_newest_base_backup_is_open() {
        for (broken, open, from) in
            [(&[][..], None, 10), (&[20], None, 30), (&[30], Some(30), 10), (&[10, 30], Some(30), 20)]
        {
            let (timeline, watch) = checked(broken);
            let (gaps, unbroken_from) = watch.judge(&timeline);
            assert_eq!(gaps.reasons, Vec::from_iter(broken.iter().map(u64::to_string)));
            assert_eq!((gaps.open_gap.map(|gap| gap.base_index), unbroken_from), (open, Some(from)));
        }
    }

    #[test]
    fn what_an_earlier_leader_or_the_scrub_has_found_is_checked_out_of_turn() {
        let (_, mut watch) = checked(&[10]);
        watch.suspects = [10, 20].into();
        watch.faults.insert(30, Error::Damaged("rot".into()));
        assert_eq!([10, 20, 30, 40].map(|index| watch.is_in_doubt(index)), [false, true, true, false]);
    }
}
