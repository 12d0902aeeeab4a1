//! Writes the log archive while this node leads.
//!
//! ```text
//! find the timeline's end ─► same entry in the log? ─┬─ yes ► segments, and now and then a base backup
//!                                                    └─ no ─► new timeline: base backup, then segments
//! ```

use std::collections::BTreeSet;
use std::iter;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::archive::checks::findings::Findings;
use crate::archive::pages::{Inheritance, LastPages, ObjectId};
use crate::archive::retention::collector::Collector;
use crate::archive::settings::ArchiveSettings;
use crate::archive::timelines;
use crate::archive::view::ranges::Range;
use crate::leader::publisher::{Job, Publisher};
use crate::leader::publisher_status::{QUORUM_TIMEOUT, Upkeep};
use crate::leader::requests::Requests;
use crate::leader::round_error::RoundError;
use crate::lineage::record::Place;
use crate::manifest::keeper::OwnTimeline;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{Event, UnixTime};
use rqlite_objects::Bucket;
use rqlite_store::archive::ArchiveProgress;
pub use rqlite_store::archive::has_begun;
use rqlite_store::ids::TimelineId;
use rqlite_store::points::{DatedEntry, TimelineEntry};
use rqlite_store::schedule::Duty;

/// Bytes of entries in a segment, before compression. A segment ends with the entry that reaches this size.
pub const SEGMENT_BYTES: usize = 8 << 20;

/// Number of upload intervals between two checks that the newest objects still exist.
const UPLOADS_PER_CHECK: u32 = 3;

/// How often to check whether a segment is full.
const SIZE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// After a base backup has failed, the next attempt waits this many times as long as the failed attempt took. The first
/// base backup of a timeline is retried sooner, because nothing can be restored without it.
const BACKOFF_FACTOR: u32 = 10;
pub const FIRST_BACKOFF_FACTOR: u32 = 1;

/// A base backup is made early once the entries since the last one took this many seconds to apply, or had
/// this many bytes. This limits how much a time-travel query has to replay.
const APPLYING_MAX: f64 = 60.0;
const COMMAND_BYTES_MAX: u64 = 256 << 20;

/// Writes the log archive.
pub type Archiver = Publisher<LogArchive>;

/// The job of the publisher that writes the log archive.
pub struct LogArchive {
    pub(crate) settings: ArchiveSettings,
    pub(crate) inheritance: Inheritance,
    /// Requests to check the newest base backup, and the segments after it.
    pub(crate) checks: Requests,
    /// A base backup is due at once, unless the newest one contains the change with this index.
    wanted_change: AtomicU64,
    /// Index of the last entry that this process has committed to end a segment.
    pub(super) segment_end: AtomicU64,
    archive_status: Mutex<ArchiveStatus>,
    pub(crate) collector: Mutex<Collector>,
    /// What [`Archiver::directory`] was at the last scan of this process.
    pub(crate) scanned: Mutex<Option<Option<String>>>,
}

/// Values for /status.
#[derive(Clone, Default)]
struct ArchiveStatus {
    timeline: TimelineId,
    directory: String,
    index: u64,
    base_index: u64,
    base_name: String,
    /// For each named recovery point that is lost, why it can't be restored.
    lost_names: Vec<String>,
    /// The times of the first and the last recovery point that can be restored, and of the last one that `-prove` has
    /// verified.
    first: Option<UnixTime>,
    last: Option<UnixTime>,
    proved: Option<UnixTime>,
    gaps: Gaps,
    /// `None` until this leader has checked the earlier timelines.
    earlier: Option<EarlierLosses>,
    /// When the running upload of a base backup began. The upload holds the strong reference, so this expires when it
    /// ends.
    base_upload: Weak<Instant>,
}

impl ArchiveStatus {
    /// Returns the first and the last time between which everything can be restored.
    fn unbroken(&self) -> [Option<UnixTime>; 2] {
        let first = self.first.max(self.gaps.unbroken_from);
        [first, self.gaps.open_gap.map_or(self.last, |gap| gap.last_restorable.or(first))]
    }
}

/// A gap in the log archive after the newest base backup.
#[derive(Clone, Copy)]
pub(crate) struct OpenGap {
    /// The index of the newest base backup when the gap was found. A base backup with a higher index heals the gap.
    pub(crate) base_index: u64,
    /// The last time before the gap that can be restored.
    pub(crate) last_restorable: Option<UnixTime>,
}

/// What the last check has found in the timeline.
#[derive(Clone, Default)]
pub(crate) struct Gaps {
    /// Why recovery points can't be restored, oldest first.
    pub(crate) reasons: Vec<String>,
    /// Set if the last gap comes after the newest base backup, so that no base backup has healed it yet.
    pub(crate) open_gap: Option<OpenGap>,
    /// The time after which there is no gap, except for `open_gap`.
    pub(crate) unbroken_from: Option<UnixTime>,
    /// The objects of pages that are lost or damaged.
    pub(crate) unsound: BTreeSet<ObjectId>,
    /// The number of segments that were checked. `None` before the first check.
    pub(crate) segments: Option<usize>,
    /// See [`Findings::own`].
    pub(crate) broken: Vec<u64>,
}

/// What the last check has found in the earlier timelines.
#[derive(Clone, Default)]
pub(crate) struct EarlierLosses {
    /// Why recovery points can't be restored, oldest first.
    pub(crate) reasons: Vec<String>,
    /// See [`Findings::earlier`].
    pub(crate) findings: Vec<TimelineEntry>,
}

impl EarlierLosses {
    /// Describes the `findings` of another leader, which don't name the objects.
    pub(crate) fn of_findings(findings: Vec<TimelineEntry>) -> Self {
        let reason = |TimelineEntry { timeline, index }: &TimelineEntry| {
            format!("timeline {timeline} has a lost or damaged object at or after log entry {index}")
        };
        Self { reasons: findings.iter().rev().map(reason).collect(), findings }
    }
}

/// What a leader remembers between rounds.
pub struct ArchiveMemory {
    /// Where the last round has ended, and the term in which it began. Another leader may have gone on since.
    position: Option<(TimelineCursor, u64)>,
    /// Earliest times for the next base backup, and for the first one of a timeline. They are in the future after a
    /// failed attempt.
    base_after: Instant,
    pub first_base_after: Instant,
    /// Whether this leader has begun to upload a first base backup before.
    pub has_tried: bool,
    /// The name of the first base backup of the last timeline that this process has begun.
    pub(crate) first_base: Option<String>,
    pub(crate) pages: Option<LastPages>,
}

/// Where this leader continues the timeline.
pub(crate) struct TimelineCursor {
    pub timeline: TimelineId,
    pub directory: String,
    /// The first entry that isn't in the archive, and when the entry before it was proposed.
    pub next: u64,
    pub time: UnixTime,
    /// The latest time of an entry since the newest base backup.
    pub(crate) latest: UnixTime,
    /// See `Base::previous`.
    pub previous: TimelineEntry,
    /// Index of the newest base backup, and when it was made.
    pub base: DatedEntry,
    pub(crate) base_name: String,
    /// How much this process had applied when the newest base backup was made.
    pub(crate) work: Work,
    /// When the end of the timeline was last compared with this node's log.
    pub(crate) compared: UnixTime,
    /// First entry of the newest segment, if there is one.
    pub(crate) segment: Option<u64>,
    /// Sequence number of the next segment (see [`crate::archive::view::spans`]).
    pub number: u64,
}

/// How much a process has applied since it started. The difference between two values estimates the cost of a replay.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    seconds: f64,
    command_bytes: u64,
}

/// Returns the place of a timeline in the record.
pub(crate) fn place_of(timeline: &TimelineId) -> Result<Place, RoundError> {
    let id = TimelineId::parse(timeline)
        .ok_or_else(|| RoundError::Refused(format!("{timeline} isn't the name of a timeline")))?;
    Ok(Place::Timeline(id))
}

/// Returns the end of a pause that is `times` as long as the time since `began`.
pub(crate) fn backoff_until(began: Instant, times: u32) -> Instant {
    Instant::now() + began.elapsed() * times
}

impl LogArchive {
    pub(crate) fn new(settings: ArchiveSettings, inheritance: Inheritance) -> Self {
        Self {
            settings,
            inheritance,
            checks: Requests::default(),
            wanted_change: AtomicU64::new(0),
            segment_end: AtomicU64::new(0),
            archive_status: Mutex::default(),
            collector: Mutex::default(),
            scanned: Mutex::default(),
        }
    }
}

impl Archiver {
    /// Writes the archive. Never returns.
    pub(crate) async fn watch(&self) {
        let every = self.job.settings.every;
        let memory = || ArchiveMemory {
            position: None,
            base_after: Instant::now(),
            first_base_after: Instant::now(),
            has_tried: false,
            first_base: None,
            pages: None,
        };
        self.run(every, self.check_interval(), memory).await;
    }

    /// Returns the time between two checks that the newest objects still exist, while the cluster writes.
    pub(crate) fn check_interval(&self) -> Duration {
        self.job.settings.every * UPLOADS_PER_CHECK
    }

    fn archive_status(&self) -> MutexGuard<'_, ArchiveStatus> {
        self.job.archive_status.lock()
    }

    /// Returns the directory of the timeline, while this node writes it.
    pub(crate) fn directory(&self) -> Option<String> {
        Some(self.archive_status().directory.clone()).filter(|directory| !directory.is_empty() && self.age().is_some())
    }

    pub(crate) fn record_gaps(&self, gaps: Gaps) {
        self.archive_status().gaps = gaps;
    }

    pub(crate) fn record_earlier_losses(&self, losses: Option<EarlierLosses>) {
        self.archive_status().earlier = losses;
    }

    /// Until its first check, a leader repeats what the one before has found. So does a follower.
    pub(crate) fn earlier_losses(&self) -> EarlierLosses {
        let checked = self.directory().and_then(|_| self.archive_status().earlier.clone());
        checked.unwrap_or_else(|| EarlierLosses::of_findings(self.recorded_findings().earlier))
    }

    /// Returns what the search for gaps has last recorded in the replicated state.
    pub(crate) fn recorded_findings(&self) -> Findings {
        Findings::decode(&self.store.schedule().last(Duty::GapSearch).findings)
    }

    /// Notes why named recovery points can't be restored, and logs the reasons that are new.
    pub(crate) fn record_lost_names(&self, reasons: Vec<String>) {
        let before = std::mem::replace(&mut self.archive_status().lost_names, reasons.clone());
        reasons.iter().filter(|reason| !before.contains(reason)).for_each(|reason| tracing::error!("{reason}"));
    }

    /// Notes where the timeline begins.
    pub(crate) fn record_range(&self, range: Option<Range>) {
        let mut status = self.archive_status();
        status.first = range.as_ref().map(|range| range.first.time);
        status.proved = range.and_then(|range| range.proved);
    }

    pub(crate) fn broken_bases(&self) -> Vec<u64> {
        self.archive_status().gaps.broken.clone()
    }

    pub(crate) fn checked_segments(&self) -> Option<usize> {
        self.archive_status().gaps.segments
    }

    /// If a gap keeps the newest writes from being restored, returns the last time that is known to be restorable, or
    /// 0.
    pub(crate) fn broken_since(&self) -> Option<UnixTime> {
        let open_gap = self.archive_status().gaps.open_gap;
        open_gap
            .map(|gap| gap.last_restorable.unwrap_or_default())
            .or(self.health().has_lost_objects.then_some(UnixTime::EPOCH))
    }

    pub(crate) fn unsound(&self) -> BTreeSet<ObjectId> {
        self.archive_status().gaps.unsound.clone()
    }

    /// Makes the next round upload a base backup, unless there is one [with](Self::base_with) the change at the index
    /// `changed`.
    pub(crate) fn want_base(&self, changed: u64) {
        self.job.wanted_change.fetch_max(changed, Ordering::Relaxed);
    }

    /// Returns the name and the index of the newest base backup, if it has the change at the index `changed`. It must
    /// also consist of pages, because retention can't keep a whole one without its log.
    pub(crate) fn base_with(&self, changed: u64) -> Option<(String, u64)> {
        let status = self.archive_status();
        (status.base_index >= changed && timelines::is_paged(&status.base_name))
            .then(|| (status.base_name.clone(), status.base_index))
    }

    /// Returns the time between two uploads.
    pub fn interval(&self) -> Duration {
        self.job.settings.every
    }

    /// Returns why the newest recovery points can't be restored, if there is a gap that no base backup has healed yet.
    pub(crate) fn open_gap(&self) -> Option<String> {
        let status = self.archive_status();
        status.gaps.open_gap.and(status.gaps.reasons.last().cloned())
    }

    /// Returns the number of gaps in this and the earlier timelines, and of named recovery points that are lost.
    pub fn gaps(&self) -> usize {
        let earlier = self.earlier_losses().reasons.len();
        let status = self.archive_status();
        // Until its first check, a leader repeats what the one before has found.
        let is_checked = status.gaps.segments.is_some();
        let own = if is_checked { status.gaps.reasons.len() } else { self.recorded_findings().own.len() };
        earlier + own + status.lost_names.len()
    }

    /// Notes that the archive has everything that was written until `time`.
    pub(crate) fn record_complete(&self, at: &TimelineCursor, time: UnixTime) {
        let mut status = self.archive_status();
        if status.timeline != at.timeline {
            status.gaps = Gaps::default();
            self.store.schedule().wake();
        }
        if status.gaps.open_gap.take_if(|gap| gap.base_index < at.base.index).is_some() {
            status.gaps.unbroken_from = Some(at.time);
        }
        status.timeline = at.timeline.clone();
        status.directory = at.directory.clone();
        status.index = at.next - 1;
        status.base_index = at.base.index;
        status.last = Some(at.time);
        status.base_name.clone_from(&at.base_name);
        let base = at.base_name.clone();
        let segment = at.segment;
        let mut health = self.health();
        health.complete_at = Some(time);
        health.newest =
            iter::once(base).chain(segment.map(|first| timelines::segment_name(&at.directory, first))).collect();
    }

    /// A boot makes the cluster forget its timeline, so the next one doesn't say where that has ended. The manifest
    /// does.
    fn note_cut_off_end(&self) {
        let end = {
            let status = self.archive_status();
            TimelineEntry { timeline: status.timeline.clone(), index: status.index }
        };
        if let Some(end) = end.known() {
            self.keeper.note_end(end);
        }
    }

    /// Archives what is new. `progress` was read after the time `now`, so it covers all writes up to then. After a
    /// failure, the remembered position is gone, and the next round finds the end of the timeline again.
    async fn archive(
        &self,
        progress: &ArchiveProgress,
        now: UnixTime,
        memory: &mut ArchiveMemory,
    ) -> Result<(), RoundError> {
        let bucket = self.bucket()?;
        if progress.timeline.is_empty() {
            self.note_cut_off_end();
        }
        let known =
            memory.position.take().filter(|(at, term)| at.timeline == progress.timeline && *term == progress.term);
        let known = known.map(|(at, _)| at);
        let is_resuming = known.is_none();
        let mut at = match known {
            Some(at) if now.abs_diff(at.compared) < self.scan_interval() => at,
            known => {
                let mut found = self.find(&*bucket, progress, memory).await?;

                if let Some(known) = known.filter(|at| at.timeline == found.timeline) {
                    found.work = known.work;
                    found.latest = found.latest.max(known.latest);
                }
                found
            }
        };
        self.keeper.note_timeline(OwnTimeline { name: at.timeline.clone(), from: at.next, ..OwnTimeline::default() });
        if self.keeper.is_due() {
            // Archiving the writes matters more than the manifest, so the round continues if this fails.
            self.keeper.try_update().await;
        }
        if is_resuming {
            self.world.chaos.note(Event::TimelineEndFound);
        }
        if progress.fingerprint_since > at.base.index {
            // The SQLite fingerprint has changed. Later entries can't be replayed on the base backups of this timeline,
            // so the timeline is completed up to the change, and a new one begins.
            self.upload_log_and_loads(&*bucket, progress, &mut at, progress.fingerprint_since, None, memory).await?;
            at = self
                .begin(&*bucket, progress, TimelineEntry { timeline: at.timeline, index: at.next - 1 }, memory)
                .await?;
        }
        if at.next > progress.changed && progress.archived < progress.changed {
            // The archive has these entries, but the cluster hasn't recorded that, because the response to the last
            // upload was lost. Time-travel queries wait for this record.
            self.store.archive().set_archived(None, at.next - 1, Some(now)).await?;
        }
        self.upload_log_and_loads(&*bucket, progress, &mut at, progress.changed, Some(now), memory).await?;
        // A later base backup would heal a gap too, but needs a quorum.
        if at.next <= progress.changed || self.store.archive().is_alone() && self.open_gap().is_some() {
            let progress = &ArchiveProgress { timeline: at.timeline.clone(), ..progress.clone() };
            at = self
                .begin(&*bucket, progress, TimelineEntry { timeline: at.timeline, index: at.next - 1 }, memory)
                .await?;
        }
        self.record_complete(&at, now);
        let began = Instant::now();
        if began >= memory.base_after && self.needs_base(&at, progress) {
            let added = self.add_base(&*bucket, &mut at, &mut memory.pages).await;
            if !added.inspect_err(|_| memory.base_after = backoff_until(began, BACKOFF_FACTOR))? {
                return Ok(());
            }
            let complete_at = self.health().complete_at;
            self.record_complete(&at, complete_at.unwrap_or(now));
        }
        memory.position = Some((at, progress.term));
        Ok(())
    }

    /// Does what [`Self::upload_log`] does, and uploads the base backups of the loads on the way. Leaves `at` short of
    /// `upto` if one of them can't be made, so that the timeline has to end.
    async fn upload_log_and_loads(
        &self,
        bucket: &dyn Bucket,
        progress: &ArchiveProgress,
        at: &mut TimelineCursor,
        upto: u64,
        asked_at: Option<UnixTime>,
        memory: &mut ArchiveMemory,
    ) -> Result<(), RoundError> {
        loop {
            self.upload_log(bucket, at, upto, asked_at).await?;
            if at.next > upto {
                return Ok(());
            }
            let added = Box::pin(self.add_base_of_load(bucket, at, &mut memory.pages)).await?;
            // The writes during that upload shouldn't wait for another interval.
            self.store.archive().wake();
            if let Err(why) = added {
                self.check_term(progress).await?;
                let TimelineCursor { timeline, next, .. } = at;
                tracing::warn!(
                    "the log archive can't continue timeline {timeline} with the load at log entry {next}, and begins \
                     another one: {why}. What was written in between can't be restored"
                );
                return Ok(());
            }
        }
    }

    /// Fails with [`RoundError::Early`] if a term has begun since `progress` was read. A round checks this before it gives
    /// a timeline up, because another leader may have archived what this round believes to be lost.
    pub(super) async fn check_term(&self, progress: &ArchiveProgress) -> Result<(), RoundError> {
        if self.store.archive().is_alone() {
            // Without Raft, only the record tells of a later leader.
            self.recorder.refresh().await?;
        }
        if self.store.leadership().term() == progress.term { Ok(()) } else { Err(RoundError::Early) }
    }

    fn needs_base(&self, at: &TimelineCursor, progress: &ArchiveProgress) -> bool {
        if self.store.damage().is_damaged() {
            // Don't back up a damaged database: the last base backup and the log still restore an intact one.
            return false;
        }
        if self.archive_status().gaps.open_gap.is_some() {
            return true;
        }
        if self.store.archive().is_stopping() {
            return false;
        }
        let wanted = self.job.wanted_change.load(Ordering::Relaxed);
        if wanted > 0 && self.base_with(wanted).is_none() {
            return true;
        }
        // After a change of keys, the newest state must be restorable without the old keys.
        let keys_from = self.keeper.known().and_then(|known| Some(known.timeline()?.keys.last()?.from));
        if keys_from.is_some_and(|from| from > at.base.index) {
            return true;
        }
        // The clock may have jumped in either direction. An extra base backup does no harm then.
        let age = self.world.clock.now().abs_diff(at.base.time);
        let work = self.work();
        let seconds = work.seconds - at.work.seconds;
        let bytes = work.command_bytes - at.work.command_bytes;
        let is_due = age >= self.job.settings.base_every || seconds >= APPLYING_MAX || bytes >= COMMAND_BYTES_MAX;
        progress.changed > at.base.index && (is_due || self.world.chaos.should_inject("history: another base"))
    }

    pub(crate) fn work(&self) -> Work {
        Work { seconds: self.metrics.times.apply.times.sum(), command_bytes: self.store.observed().command_bytes }
    }

    /// Returns the Unix times of the first and the last recovery point, and the time up to which `-prove` has verified
    /// the archive. A time is 0 if it isn't known.
    pub fn restorable(&self) -> [UnixTime; 3] {
        let status = self.archive_status();
        let [first, last] = status.unbroken();
        [first, last, status.proved].map(Option::unwrap_or_default)
    }

    /// Notes that a base backup is being uploaded, until the result is dropped.
    pub(crate) fn note_base_upload(&self) -> Arc<Instant> {
        let began = Arc::new(Instant::now());
        self.archive_status().base_upload = Arc::downgrade(&began);
        began
    }

    /// Returns for how long the next base backup has been due, while the last one is still being uploaded.
    pub fn base_delay(&self) -> Duration {
        let began = self.archive_status().base_upload.upgrade();
        began.map_or(Duration::ZERO, |began| began.elapsed().saturating_sub(self.job.settings.base_every))
    }

    /// Returns `history` in /status.
    pub(crate) fn status(&self) -> Value {
        let status = self.archive_status().clone();
        let health = self.health().clone();
        let [first, last] = status.unbroken();
        let open_gap = status.gaps.open_gap.and(status.gaps.reasons.last()).cloned();
        let check_error = self.upkeep_error(Upkeep::Check).or(self.upkeep_error(Upkeep::EarlierCheck));
        json!({
            "line": status.timeline,
            "index": status.index,
            "base_index": status.base_index,
            "complete_at": rfc3339(health.complete_at),
            "restorable_from": rfc3339(first),
            "restorable_to": rfc3339(last),
            "proved_up_to": rfc3339(status.proved),
            "gaps": ([status.lost_names, self.earlier_losses().reasons, status.gaps.reasons].concat()),
            "last_error": health.error.map(|error| error.text).or(open_gap).unwrap_or_default(),
            "last_check_error": check_error.unwrap_or_default(),
            "last_removal_error": self.upkeep_error(Upkeep::Removal).unwrap_or_default(),
        })
    }
}

impl Job for Archiver {
    type Memory = ArchiveMemory;

    const FAILURE_PREFIX: &'static str = "cannot add to the log archive beside";
    const FINISHES_ALONE: bool = true;

    async fn round(&self, memory: &mut ArchiveMemory) -> Result<(), RoundError> {
        if !self.store.archive().follows_log() {
            Self::forget(memory);
            return Err(RoundError::Early);
        }
        let now = self.world.clock.now();
        let progress = self.store.archive().archive_progress(QUORUM_TIMEOUT).await?;
        if progress.changed > 0 {
            self.archive(&progress, now, memory).await?;
        }
        let mut health = self.health();
        health.complete_at = Some(now);
        health.error = None;
        Ok(())
    }

    /// Completes when a segment is full, or a client waits for the archive.
    async fn wanted(&self) {
        let command_bytes = || self.store.observed().command_bytes;
        let before = command_bytes();
        while command_bytes() - before < SEGMENT_BYTES as u64
            && timeout(SIZE_POLL_INTERVAL, self.store.archive().archive_wanted()).await.is_err()
        {}
    }

    fn forget(memory: &mut ArchiveMemory) {
        memory.position = None;
        memory.has_tried = false;
        memory.pages = None;
    }

    fn removed_message(name: &str) -> String {
        format!("somebody has removed {name}, so some recovery points are lost")
    }
}
