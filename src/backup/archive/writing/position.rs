//! Finds out where a leader continues the archive: after the end of the timeline if the cluster's log has its last
//! entry, and otherwise in a new timeline.

use tokio::time::sleep;

use super::archiver::{ArchiveMemory, Archiver, TimelineCursor, place_of};
use crate::access::unpack;
use crate::archive::timelines::{self, Indexed, SegmentReader, Timeline};
use crate::archive::view;
use crate::archive::view::tail::TimelineEnd;
use crate::leader::round_error::RoundError;
use crate::lineage::recorder::Change;
use rqlite_objects::{Bucket, Error, ListedObject};
use rqlite_store::archive::{ArchiveProgress, BaseBackup};
use rqlite_store::ids::TimelineId;
use rqlite_store::points::TimelineEntry;
use rqlite_store::timeline::TimelineState;

/// How often a leader looks again, within [`view::LISTING_LAG`], for the end of a timeline that seems to end early.
const LOOKS_AGAIN: u32 = 5;

/// Returns a sequence number for the segment that begins at `first`, for the case that there is no previous number to
/// continue from. The number is far from all others, so the search for gaps never mistakes this segment for the
/// successor of another one.
pub(super) fn first_number(first: u64) -> u64 {
    first.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// What a leader finds when it looks for the end of its timeline.
enum Ending {
    /// This node's log continues the timeline from here.
    Ours(Box<TimelineCursor>),
    /// The object store shows less than the cluster has archived, and this node's log doesn't continue that part.
    Early,
    /// The timeline's end doesn't match this node's log.
    Foreign,
}

impl Ending {
    /// Whether the object store doesn't show the entry `archived`, up to which the cluster has uploaded its log.
    fn is_before(&self, archived: u64) -> bool {
        match self {
            Self::Ours(at) => at.next <= archived,
            Self::Early => true,
            Self::Foreign => false,
        }
    }
}

impl Archiver {
    /// Finds out where the timeline ends, or begins another one.
    pub(crate) async fn find(
        &self,
        bucket: &dyn Bucket,
        progress: &ArchiveProgress,
        memory: &mut ArchiveMemory,
    ) -> Result<TimelineCursor, RoundError> {
        let ArchiveProgress { cluster_id, timeline, archived, .. } = progress;
        let state = TimelineState::decode(timeline);
        if let TimelineState::Beginning { after } = state {
            return self.begin(bucket, progress, after, memory).await;
        }
        if let TimelineState::Begun(_) = state {
            // Read the manifest first, because a listing that lags could hide the whole timeline. An error is ignored,
            // because archiving must go on even if the manifest can't be read.
            drop(self.keeper.read().await);
            let directory = timelines::directory(&self.location, cluster_id, timeline);
            let mut recorded = self.recorded(&directory);
            if recorded.bases.is_empty()
                && let Some(name) = memory.first_base.clone()
            {
                recorded.add(ListedObject { name, ..ListedObject::default() });
            }
            let mut ending = self.resume(bucket, &recorded, progress).await;
            // If the object store shows less than the cluster has archived, it gets time to catch up. Giving the timeline
            // up would leave a gap for good, and continuing too early would write segments that overlap the hidden ones.
            for _ in 0..LOOKS_AGAIN {
                if !ending.as_ref().is_ok_and(|ending| ending.is_before(*archived)) {
                    break;
                }
                sleep(view::LISTING_LAG / LOOKS_AGAIN).await;
                ending = self.resume(bucket, &recorded, progress).await;
            }
            let why = match ending {
                // Neither passes by itself, so waiting would stop the archive for good.
                Err(RoundError::Read(unpack::Error::Damaged(why))) => why,
                Err(RoundError::Read(unpack::Error::Store(Error::Cold(why)))) => why.to_string(),
                ending => match ending? {
                    Ending::Ours(position) => return Ok(*position),
                    Ending::Early | Ending::Foreign => "this node's log doesn't continue it".into(),
                },
            };
            self.check_term(progress).await?;
            self.health().has_lost_objects = true;
            tracing::warn!(
                "the log archive can't continue timeline {timeline}, which ends at log entry {archived} or later, and begins another one: \
                 {why}. What was written in between can't be restored"
            );
        }
        self.begin(bucket, progress, TimelineEntry { timeline: timeline.clone(), index: *archived }, memory).await
    }

    /// Returns what the manifest has of the timeline in `directory`.
    pub(crate) fn recorded(&self, directory: &str) -> Timeline {
        let archive = timelines::root(&self.location);
        let known = self.keeper.known();
        let recorded = known
            .iter()
            .flat_map(|known| &known.manifest.timelines)
            .find(|recorded| recorded.directory(&archive) == directory);
        recorded.map_or_else(|| Timeline::new(directory), |recorded| recorded.objects(&archive))
    }

    /// Returns the position right after the newest base backup of a timeline.
    pub(crate) fn position_after(&self, timeline: TimelineId, base_name: String, base: &BaseBackup) -> TimelineCursor {
        TimelineCursor {
            timeline,
            directory: timelines::directory_of(&base_name).into(),
            next: base.index + 1,
            time: base.time,
            latest: base.time,
            previous: base.previous.clone(),
            base: base.last_entry(),
            base_name,
            work: self.work(),
            compared: self.world.clock.now(),
            segment: None,
            number: first_number(base.index + 1),
        }
    }

    /// Whether no node with another log has announced an upload to `timeline`.
    pub(crate) async fn may_continue(&self, timeline: &TimelineId) -> Result<bool, RoundError> {
        let view = self.recorder.refresh().await?;
        Ok(view.record.own_source(&view.leader, &place_of(timeline)?).is_ok())
    }

    /// Compares the end of the timeline, of which the manifest has `recorded` a part, with this node's log.
    async fn resume(
        &self,
        bucket: &dyn Bucket,
        recorded: &Timeline,
        progress: &ArchiveProgress,
    ) -> Result<Ending, RoundError> {
        let found = &view::timeline(bucket, recorded).await?;
        let Some(Indexed { object: newest, .. }) = found.bases.last() else { return Ok(Ending::Early) };
        if !self.may_continue(&found.name).await? {
            return Ok(Ending::Foreign);
        }
        let base = timelines::describe(bucket, &newest.name).await?;
        let mut at = self.position_after(found.name.clone(), newest.name.clone(), &base);
        let mut segments = found.newest_segments(bucket).await?;
        // The listing may lack the newest segments, so look for them by name.
        if let Some(end) = TimelineEnd::after(bucket, &progress.cluster_id, found, segments.last().cloned()).await? {
            let listed = segments.last().map(|segment| segment.index);
            segments.extend(end.last_segment.filter(|segment| Some(segment.index) > listed));
        }
        let is_ours = if segments.is_empty() {
            self.store.archive().has_entry(base.term, base.index).await?
        } else {
            self.advance(bucket, &segments, &mut at).await?
        };
        if let Some(Indexed { object: segment, .. }) = segments.last() {
            let number = timelines::number(bucket, &segment.name).await?;
            at.number = number.map_or(first_number(at.next), |number| number.wrapping_add(1));
        }
        Ok(if is_ours && !has_applied(bucket, found, &progress.skipped).await? {
            Ending::Ours(Box::new(at))
        } else if !is_ours && at.next <= progress.archived {
            Ending::Early
        } else {
            Ending::Foreign
        })
    }

    /// Moves `at` past the segment whose upload has just failed, if the segment exists because only the response was
    /// lost. Fails if that segment comes from another cluster's log.
    pub(crate) async fn skip_if_uploaded(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
    ) -> Result<(), RoundError> {
        let Some(segment) = view::segment(bucket, &at.directory, at.next).await? else { return Ok(()) };
        at.number = at.number.wrapping_add(1);
        if self.advance(bucket, &[segment], at).await? { Ok(()) } else { Err(Error::Changed.into()) }
    }

    /// Whether all segments of `timeline`, which has only its first base backup, come from this node's log.
    pub(super) async fn has_only_own_segments(
        &self,
        bucket: &dyn Bucket,
        timeline: &Timeline,
        mut at: TimelineCursor,
    ) -> Result<bool, RoundError> {
        let segments = timeline.newest_segments(bucket).await?;
        Ok(segments.is_empty() || self.advance(bucket, &segments, &mut at).await?)
    }

    /// Moves `at` from the newest base backup past the last of `segments`. Returns whether this node's log has their
    /// last entry.
    async fn advance(
        &self,
        bucket: &dyn Bucket,
        segments: &[Indexed],
        at: &mut TimelineCursor,
    ) -> Result<bool, RoundError> {
        // Usually the last segment has the latest time. But if the clock was put back since the newest base backup, any
        // segment since then may have it, so all of them are read.
        let first = if self.world.clock.now() < at.time { 0 } else { segments.len() - 1 };
        let mut last = None;
        for Indexed { index: first, object: segment } in &segments[first..] {
            at.segment = Some(*first);
            let mut segment = SegmentReader::open(bucket, &segment.name).await?;
            while let Some(entry) = segment.next().await? {
                at.latest = at.latest.max(entry.time().unwrap_or_default());
                last = Some(entry);
            }
        }
        let Some(last) = last else { return Ok(false) };
        at.next = last.index + 1;
        at.time = last.time().unwrap_or(at.time);
        let Some(ours) = self.store.archive().entry(last.index).await? else { return Ok(false) };
        if ours != last {
            let place = place_of(&at.timeline)?;
            let mark: Change<'_> = &|record, leader| {
                Ok(record.position(&leader.cluster, &place).is_some_and(|at| record.sources[at].mark_as_of_other_log()))
            };
            self.recorder.update(mark).await?;
        }
        Ok(ours == last)
    }
}

/// Whether the timeline has one of the `skipped` entries as applied. The cluster has skipped these entries since
/// (`-skip-entry`), so a replay of the timeline would differ from its database.
async fn has_applied(bucket: &dyn Bucket, timeline: &Timeline, skipped: &[u64]) -> Result<bool, RoundError> {
    for &index in skipped {
        let Some(segment) = timelines::segment_at(&mut timeline.segments(bucket, index), index).await? else {
            continue;
        };
        let mut segment = SegmentReader::open(bucket, &segment.name).await?;
        while let Some(entry) = segment.next().await? {
            if entry.index == index && entry.command.is_some() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
