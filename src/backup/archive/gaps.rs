//! Watches the whole timeline that this leader writes, because lifecycle rules and people remove objects. Reports each gap, and asks
//! for a new base backup if the newest recovery points come after one.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::archiver::{Archiver, Gaps, UPLOADS_PER_CHECK};
use super::ranges::first_time;
use super::restorable::BYTES_READ_MAX;
use super::soundness::Soundness;
use super::spans::{Extent, Span, Spans};
use super::timelines::{self, Indexed, Timeline};
use crate::fetch::{Error, fetch};
use rqlite_base::go::time::rfc3339;
use rqlite_net::objects::{self, Bucket};

/// Time between two checks: this many uploads, within a limit that leaves the check some seconds of the minute that the guide promises.
const CHECK_UPLOADS: u32 = 30;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(45);

/// Each check lists a timeline with up to this many segments completely. Of a longer one it lists the newest span, and the rest only
/// in each [`FULL_CHECK_INTERVAL`]: stores charge for each thousand names.
const SEGMENTS_LISTED_MAX: usize = 10_000;
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// What the leader remembers from check to check.
#[derive(Default)]
struct GapWatch {
    directory: String,
    /// The spans, by the index of their base backups.
    spans: BTreeMap<u64, Checked>,
    fully_checked_at: Option<Instant>,
    /// Index and time of the base backup that follows the last gap.
    unbroken_from: Option<(u64, Duration)>,
    soundness: Soundness,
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
    /// Whether the gap is a fault of a base backup of pages.
    is_faulty: bool,
}

impl Archiver {
    /// Periodically checks the timeline while this node writes it. Never returns.
    pub(super) async fn watch_gaps(&self) {
        let every = self.job.settings.every;
        let interval = (every * CHECK_UPLOADS).min(CHECK_INTERVAL_MAX).max(every * UPLOADS_PER_CHECK);
        let mut watch = GapWatch::default();
        let mut has_failed = false;
        loop {
            sleep(interval).await;
            let directory = self.directory().unwrap_or_default();
            if directory != watch.directory {
                watch = GapWatch { directory, ..GapWatch::default() };
                self.record_gaps(Gaps::default());
            }
            if watch.directory.is_empty() {
                continue;
            }
            let checked = self.check(&mut watch).await;
            if let Err(error) = &checked
                && !has_failed
            {
                tracing::warn!("cannot check the log archive in {} for gaps: {error}", watch.directory);
            }
            has_failed = checked.is_err();
        }
    }

    async fn check(&self, watch: &mut GapWatch) -> Result<(), Error> {
        let bucket: Arc<dyn Bucket> = self.bucket()?.into();
        let timeline = Timeline::open(&*bucket, &watch.directory).await?;
        let has_base = |index: &u64| timeline.bases.iter().any(|(base, _)| base == index);
        if let Some((oldest, checked)) = watch.spans.first_key_value()
            && !has_base(oldest)
            && self.job.settings.keep.is_none()
        {
            tracing::error!("somebody has removed {}, so the oldest recovery points are lost", checked.base.1.name);
        }
        watch.spans.retain(|index, _| has_base(index));
        let is_short = watch.spans.values().map(|span| span.segments).sum::<usize>() <= SEGMENTS_LISTED_MAX;
        let is_full = is_short || watch.fully_checked_at.is_none_or(|at| at.elapsed() >= FULL_CHECK_INTERVAL);
        watch.soundness.check(&bucket, &timeline, is_full).await?;
        let before = mem::replace(&mut watch.faults, watch.soundness.faults(&timeline));
        for (_, (index, time)) in timeline.kept_points().filter(|(_, (index, _))| !before.contains_key(index)) {
            if let Some(fault) = watch.faults.get(&index) {
                tracing::error!("the base backup of {} that was kept is lost: {fault}", rfc3339(Some(time)));
            }
        }
        // The newest span comes first, so that a long timeline doesn't delay its healing.
        self.check_spans(&bucket, &timeline, timeline.bases.len().saturating_sub(1), watch).await?;
        if timeline.bases.len() > 1 && is_full {
            self.check_spans(&bucket, &timeline, 0, watch).await?;
            watch.fully_checked_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Checks the spans of `timeline` from the base backup at position `from` on, and shows the result.
    async fn check_spans(
        &self,
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        from: usize,
        watch: &mut GapWatch,
    ) -> Result<(), Error> {
        let mut spans = Spans::new(&**bucket, timeline, &timeline.bases[from..]);
        while let Some(span) = spans.next().await? {
            let before = watch.spans.get(&span.base.0);
            let fault = watch.faults.get(&span.base.0).cloned();
            // Many base backups may share one object.
            let is_known = |fault: &Error| watch.spans.values().any(|other| other.has_gap(fault));
            let (is_faulty, is_reported) = (fault.is_some(), fault.as_ref().is_some_and(is_known));
            let mut extent = match fault {
                None => self.check_span(bucket, &span, before.filter(|before| !before.is_faulty)).await?,
                gap => Extent { last: None, gap },
            };
            // An account that may not read an object can't know whether it is sound.
            extent.gap.take_if(|gap| matches!(gap, Error::Store(objects::Error::Forbidden(_))));
            if let Some(gap) = &extent.gap
                && before.is_none_or(|before| before.extent.gap.is_none())
                && !is_reported
            {
                // `keep` removes a base backup first, and then its segments.
                if bucket.head(&span.base.1.name).await?.is_none() {
                    continue;
                }
                let last = extent.last.map_or(span.base.0, |last| last.index);
                let until =
                    span.end.map_or("the next base backup, which follows now".into(), |end| format!("entry {end}"));
                let lost = if is_faulty {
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
            watch.spans.insert(base.0, checked);
        }
        self.record_gaps(watch.gaps(&**bucket, timeline, self.world.clock.unix_now()).await?);
        Ok(())
    }

    /// Reads only what is new in the span, unless something has changed that was checked `before`.
    async fn check_span(
        &self,
        bucket: &Arc<dyn Bucket>,
        span: &Span<'_>,
        before: Option<&Checked>,
    ) -> Result<Extent, Error> {
        let (_, base) = span.base;
        let is_newest = span.end.is_none();
        let reads_base = before.map_or(is_newest && base.size <= BYTES_READ_MAX, |before| before.base != *span.base);
        if reads_base && !timelines::is_paged(&base.name) {
            match fetch(&self.world, &**bucket, &base.name, None, &mut 0).await {
                Err(error) if error.affects_one_object() => return Ok(Extent { last: None, gap: Some(error) }),
                read => drop(read?),
            }
        } else if let Some(before) = before
            && span.segments.get(..before.segments).map(fingerprint) == Some(before.listing)
        {
            // A segment that was put back at the end of the listing may close a gap there.
            let has_grown = span.segments.len() > before.segments;
            match before.extent.gap {
                None if has_grown || before.end != span.end => return span.read(bucket, before.segments).await,
                Some(_) if has_grown && before.end.is_some() => {}
                _ => return Ok(before.extent.clone()),
            }
        }
        // Counting is quicker, and all that a new leader does with the older spans.
        let counted = span.count(bucket).await?;
        if counted.gap.is_some() || before.is_none() && !is_newest { Ok(counted) } else { span.read(bucket, 0).await }
    }
}

impl GapWatch {
    async fn gaps(&mut self, bucket: &dyn Bucket, timeline: &Timeline, now: Duration) -> Result<Gaps, Error> {
        let broken = || self.spans.iter().filter(|(_, span)| span.extent.gap.is_some());
        let kept = timeline.kept_points().filter_map(|(_, (index, _))| self.faults.get(&index));
        let reasons = kept.chain(broken().filter_map(|(_, span)| span.extent.gap.as_ref()));
        let mut reasons: Vec<String> = reasons.map(Error::to_string).collect();
        reasons.dedup();
        let newest = timeline.bases.last().map(|(index, _)| index);
        let open_gap = broken().find(|(index, _)| Some(*index) == newest);
        let open_gap = open_gap.map(|(index, span)| (*index, span.extent.last.map(|last| last.time)));
        let healed = broken().map(|(index, _)| index).rfind(|index| Some(*index) != newest);
        if let Some((index, base)) = timeline.bases.iter().find(|(index, _)| Some(index) > healed)
            && self.unbroken_from.is_none_or(|(known, _)| known != *index)
        {
            self.unbroken_from = match timelines::describe(bucket, &base.name).await {
                Err(error) if error.affects_one_object() => {
                    timelines::times(&base.name).map(|(time, _)| (*index, time))
                }
                base => Some((*index, first_time(&base?, now))),
            };
        }
        Ok(Gaps {
            reasons,
            open_gap,
            unbroken_from: self.unbroken_from.map(|(_, time)| time),
            unsound: self.soundness.unsound(),
        })
    }
}

impl Checked {
    fn has_gap(&self, why: &Error) -> bool {
        self.extent.gap.as_ref().is_some_and(|gap| gap.to_string() == why.to_string())
    }
}

/// Returns a number that changes if one of the segments is removed or replaced.
fn fingerprint(segments: &[Indexed]) -> u64 {
    let mut hasher = DefaultHasher::new();
    segments.iter().for_each(|(first, segment)| (first, segment.size, segment.written).hash(&mut hasher));
    hasher.finish()
}
