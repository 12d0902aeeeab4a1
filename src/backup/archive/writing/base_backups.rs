//! Uploads the base backups: the first one of a timeline, and later ones.
//!
//! A base backup takes minutes, and leadership may change during that time. The old leader still completes its upload.
//! The new leader can't know whether the old one will succeed, so it begins an upload too, and abandons it if the old
//! leader finishes first.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use sha2::{Digest, Sha256};
use tokio::time::{Instant, timeout, timeout_at};

use super::archiver::{ArchiveMemory, Archiver, FIRST_BACKOFF_FACTOR, TimelineCursor, backoff_until, place_of};
use crate::access::pending_object::sweep;
use crate::archive::pages::{LastPages, PagedBase, Predecessor, Request, Source, Upload};
use crate::archive::timelines::{self, Indexed, Timeline};
use crate::leader::publisher_status::QUORUM_TIMEOUT;
use crate::leader::round_error::RoundError;
use crate::manifest::keeper::{Known, OwnBase, OwnTimeline};
use rqlite_base::world::{Event, UnixTime};
use rqlite_db::page_set::PageSet;
use rqlite_objects::{Bucket, Location};
use rqlite_store::Error;
use rqlite_store::archive::{ArchiveProgress, BaseBackup, BasePages, may_be_fetched_later};
use rqlite_store::ids::TimelineId;
use rqlite_store::points::{DatedEntry, EntryId, TimelineEntry};
use rqlite_store::timeline::TimelineState;

/// How often an upload checks whether an earlier leader has completed its base backup.
const OVERTAKEN_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// All pages are hashed this often, in case a page has changed without being in the checkpoints' list of changed pages.
const FULL_HASH_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// When the upload of a base backup has last done its periodic duties: uploading new log entries (`logged`), and
/// checking that the base backup is still needed (`checked`).
struct Attended {
    logged: Instant,
    checked: Instant,
}

/// What a base backup is for.
enum Purpose<'a> {
    /// The base backup begins a timeline.
    First(&'a ArchiveProgress),
    /// The base backup belongs to a timeline whose segments are uploaded meanwhile.
    Later(&'a mut TimelineCursor),
}

/// The base backup that begins a timeline.
struct FirstBase {
    timeline: TimelineId,
    object: String,
    base: BaseBackup,
}

impl Archiver {
    /// Begins another timeline. `previous`: see [`BaseBackup::previous`].
    pub(crate) async fn begin(
        &self,
        bucket: &dyn Bucket,
        progress: &ArchiveProgress,
        previous: TimelineEntry,
        memory: &mut ArchiveMemory,
    ) -> Result<TimelineCursor, RoundError> {
        self.keeper.forget_timeline();
        let placeholder = TimelineState::Beginning { after: previous.clone() }.encode();
        let found = self.first_base(bucket, progress).await;
        let is_found = found.is_some();
        let FirstBase { timeline: name, object, base } = match found {
            Some(found) => found,
            None => self.upload_first(bucket, progress, previous, memory).await?,
        };
        memory.first_base = Some(object.clone());
        let recording = async {
            self.record_first(&name, &object, &base).await?;
            // The timeline's name is committed only after its base backup is complete. Any copy of this node's disk
            // that knows the name, and so could continue the timeline, therefore has all the writes in that base
            // backup.
            self.change_timeline(&placeholder, name.clone(), base.index, Some(base.time)).await
        };
        recording.await.inspect_err(|_| self.keeper.forget_timeline())?;
        let directory = timelines::directory(&self.location, &progress.cluster_id, &name);
        tracing::info!("point-in-time recovery is possible from now on, from {directory}");
        self.world.chaos.note(Event::TimelineBegun);
        if is_found && !Timeline::new(&directory).newest_segments(bucket).await?.is_empty() {
            // The next round looks for the end of these segments.
            self.store.archive().wake();
            return Err(RoundError::Early);
        }
        let at = self.position_after(name, object, &base);
        Ok(TimelineCursor { base: DatedEntry { index: base.index, time: at.compared }, ..at })
    }

    /// Changes the timeline in the replicated state from `expected` to `new`, and records that the archive has the
    /// entries up to `archived`. For `saved`, see `Archive::set_archived`.
    ///
    /// The object store can hold up a round for so long that another node leads in between, and begins a timeline. If
    /// this node then leads again, its round must not replace that timeline. This function therefore fails with
    /// [`RoundError::Early`] unless the state is still the `expected` one, and the next round starts from the new
    /// state.
    async fn change_timeline(
        &self,
        expected: &TimelineId,
        new: TimelineId,
        archived: u64,
        saved: Option<UnixTime>,
    ) -> Result<(), RoundError> {
        // Only with a lease is this node sure to have applied the entries of all earlier leaders.
        let current = if self.store.leadership().has_read_lease() {
            self.store.archive().position().0
        } else {
            self.store.archive().archive_progress(QUORUM_TIMEOUT).await?.timeline
        };
        if current != *expected {
            return Err(RoundError::Early);
        }
        Ok(self.store.archive().set_archived(Some(new), archived, saved).await?)
    }

    /// Records that the `timeline` begins with `base`, whose name is `object`.
    async fn record_first(&self, timeline: &TimelineId, object: &str, base: &BaseBackup) -> Result<(), RoundError> {
        let mut shares = BTreeSet::new();
        if timelines::is_paged(object) {
            let root = PagedBase::open(&self.bucket()?.into(), object).await?;
            let others = root.objects().filter(|other| *other.directory != *timelines::directory_of(object));
            shares.extend(others.map(|other| timelines::split_directory(&other.directory).1.to_string()));
        }
        let (place, last) = (place_of(timeline)?, EntryId { term: base.term, index: base.index });
        self.recorder.update(&|record, leader| record.confirm(leader, &place, last)).await?;
        let name = timeline.clone();
        let previous = base.previous.clone();
        self.keeper.note_timeline(OwnTimeline {
            name,
            from: 0,
            previous,
            shares,
            base: Some(own_base(object, base, None)),
        });
        self.keeper.update(&|_| ()).await.map(drop)
    }

    /// Returns the root of another timeline whose pages the first base backup `base` can share.
    async fn inherited(&self, base: &BaseBackup) -> Result<Option<String>, RoundError> {
        let Known { manifest, own, .. } = self.keeper.read().await?;
        let fork = base.previous.known();
        let fork = if own.is_none() { fork.or(base.origin().end) } else { fork };
        let recorded = match &fork {
            Some(fork) => manifest.timelines.iter().find(|recorded| recorded.timeline == fork.timeline),
            // A cluster that has begun empty has nothing in common with the others.
            None if own.is_none() && base.origin().is_empty() => None,
            None => own.map(|own| &manifest.timelines[own]).or(manifest.current()),
        };
        // If only earlier releases have written the timeline, its pages aren't shared, because the retention of those
        // releases would remove them.
        let Some(recorded) = recorded.filter(|recorded| !recorded.writer.is_empty()) else { return Ok(None) };
        let timeline = recorded.objects(&timelines::root(&self.location));
        let roots =
            || timeline.kept.iter().chain(&timeline.bases).filter(|root| timelines::is_paged(&root.object.name));
        let before_fork = roots().rfind(|root| fork.as_ref().is_none_or(|fork| root.index <= fork.index));
        Ok(before_fork.or_else(|| roots().next()).map(|root| root.object.name.clone()))
    }

    /// Uploads the first base backup of a new timeline.
    async fn upload_first(
        &self,
        bucket: &dyn Bucket,
        progress: &ArchiveProgress,
        previous: TimelineEntry,
        memory: &mut ArchiveMemory,
    ) -> Result<FirstBase, RoundError> {
        let began = Instant::now();
        if began < memory.first_base_after {
            return Err(RoundError::Early);
        }
        // An earlier leader may still complete its first base backup, which needs the log after it, so this leader's
        // first attempt keeps that log. Later attempts release it, because the log must not grow forever while uploads
        // fail.
        let keeps_log = !mem::replace(&mut memory.has_tried, true) && may_follow(progress);
        let archived = if keeps_log { progress.archived } else { progress.changed.max(progress.fingerprint_since) };
        let timeline = TimelineState::Beginning { after: previous.clone() }.encode();
        self.change_timeline(&progress.timeline, timeline.clone(), archived, None).await?;
        let progress = ArchiveProgress { timeline, archived, ..progress.clone() };
        let (mut base, backup) = self.store.archive().base_backup(QUORUM_TIMEOUT).await?;
        if base.timeline != progress.timeline {
            // While this node waited for its checkpoint, another leader has begun the timeline.
            return Err(RoundError::Early);
        }
        base.previous = previous;
        let name = self.name_after(base.index).await.unwrap_or_else(|| format!("{:016x}", self.store.random()).into());
        let directory = timelines::directory(&self.location, &progress.cluster_id, &name);
        self.recorder.announce(&place_of(&name)?, base.index).await?;
        let uploaded =
            self.upload_base(bucket, &directory, &base, backup, Purpose::First(&progress), &mut memory.pages).await;
        let object = uploaded.inspect_err(|_| memory.first_base_after = backoff_until(began, FIRST_BACKOFF_FACTOR))?;
        Ok(FirstBase { timeline: name, object, base })
    }

    /// Returns the name for a timeline whose first base backup ends with the entry at `index`. The name is a checksum
    /// of that entry. Each command has a random seed, so only a cluster with the same log up to that entry computes the
    /// same name. Returns `None` if the entry has no command, or isn't in the log.
    async fn name_after(&self, index: u64) -> Option<TimelineId> {
        let last = self.store.log().entries_before(index + 1).await.ok()?.pop().filter(|entry| entry.index == index)?;
        // Only the beginning is hashed, which contains the seed, because `entries_before` truncates large commands.
        let start = last.command.as_deref()?.chunks(64).next()?;
        let digest = Sha256::new().chain_update(index.to_be_bytes()).chain_update(start).finalize();
        Some(format!("{:016x}", u64::from_be_bytes(*digest.first_chunk()?)).into())
    }

    /// Looks for a first base backup that an earlier attempt has completed without committing the name of its timeline.
    async fn first_base(&self, bucket: &dyn Bucket, progress: &ArchiveProgress) -> Option<FirstBase> {
        if !may_follow(progress) {
            return None;
        }
        // An error counts as "not found", because an extra base backup does no harm.
        let all = timelines::list(bucket, &format!("{}{}/", timelines::root(&self.location), progress.cluster_id))
            .await
            .ok()?;
        let applied = self.store.log().applied_end().next;
        for timeline in all {
            if let [Indexed { index, object }] = &timeline.bases[..]
                && (progress.archived..applied).contains(index)
                && self.name_after(*index).await.as_ref() == Some(&timeline.name)
                && let base = timelines::describe(bucket, &object.name).await.ok()?
                && base.fits(progress)
                && self.may_continue(&timeline.name).await.ok()?
                // A leader that has stopped without a quorum may have added segments. So may a copy of this cluster.
                && let at = self.position_after(timeline.name.clone(), object.name.clone(), &base)
                && self.has_only_own_segments(bucket, &timeline, at).await.ok()?
            {
                return Some(FirstBase { object: object.name.clone(), timeline: timeline.name, base });
            }
        }
        None
    }

    /// Uploads another base backup. Returns false if the timeline has ended meanwhile, or a load has to come first.
    pub(crate) async fn add_base(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
        memory: &mut Option<LastPages>,
    ) -> Result<bool, RoundError> {
        let (base, backup) = self.store.archive().base_backup(QUORUM_TIMEOUT).await?;
        if base.timeline != at.timeline {
            return Ok(false);
        }
        // The base backup must belong to the timeline, so the segments have to reach it first. If a cluster from a copy
        // of this disk has continued the timeline, this upload fails, because the segment's name is taken.
        let behind = self.end_segment(at).await?;
        // A switch of SQLite ends the timeline, also if it lies between the base backup and the entry `behind`.
        if self.store.observed().applied.fingerprint_since > at.base.index {
            return Ok(false);
        }
        self.upload_log(bucket, at, behind, None).await?;
        if at.next <= behind {
            return Ok(false);
        }
        self.upload_later(bucket, at, base, backup, memory).await.map(|()| true)
    }

    /// Uploads the base backup that stands for the load at `at.next`. The inner error says why this node never can.
    pub(crate) async fn add_base_of_load(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
        memory: &mut Option<LastPages>,
    ) -> Result<io::Result<()>, RoundError> {
        let (mut base, backup) = match self.store.archive().base_backup_of_load(at.next).await {
            Ok(begun) => begun,
            Err(why) if may_be_fetched_later(&why) => return Err(why.into()),
            Err(why) => return Ok(Err(why)),
        };
        // The timeline may have got its name only after the load.
        base.timeline.clone_from(&at.timeline);
        self.recorder.announce(&place_of(&at.timeline)?, base.index).await?;
        self.upload_later(bucket, at, base, backup, memory).await.map(Ok)
    }

    /// Uploads a base backup that isn't the first one of its timeline.
    async fn upload_later(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
        mut base: BaseBackup,
        backup: BasePages,
        memory: &mut Option<LastPages>,
    ) -> Result<(), RoundError> {
        base.previous = at.previous.clone();
        base.latest = base.latest.max(mem::take(&mut at.latest));
        let began = self.world.clock.now();
        let work = self.work();
        let segment = at.segment;
        at.base_name =
            self.upload_base(bucket, &at.directory.clone(), &base, backup, Purpose::Later(at), memory).await?;
        self.keeper.note_base(own_base(&at.base_name, &base, segment));
        // A recovery also finds a base backup that isn't recorded yet.
        self.keeper.try_update().await;
        let now = self.world.clock.now();
        // If the upload took more than half of the interval, the next interval counts from its end, so that uploads
        // don't follow each other without a pause.
        let made = if now.abs_diff(began) > self.job.settings.base_every / 2 { now } else { began };
        at.base = DatedEntry { index: base.index, time: made };
        at.work = work;
        Ok(())
    }

    /// Uploads a base backup, and returns its name.
    ///
    /// Errors: [`RoundError::Early`] if the base backup isn't needed any more, for example because another leader has
    /// completed one. The next round finds that base backup.
    async fn upload_base(
        &self,
        bucket: &dyn Bucket,
        directory: &str,
        base: &BaseBackup,
        pages: BasePages,
        mut purpose: Purpose<'_>,
        memory: &mut Option<LastPages>,
    ) -> Result<String, RoundError> {
        let _upload = self.note_base_upload();
        // A crash may have left an unfinished upload of a base backup, also in the directory of a timeline that was
        // never begun. All timelines of this cluster are therefore swept.
        let all = directory.trim_end_matches('/').rsplit_once('/').map_or(directory, |(all, _)| all);
        sweep(bucket, &format!("{all}/"), self.world.clock.now()).await;
        Box::pin(self.upload_pages(bucket, directory, base, pages, &mut purpose, memory)).await
    }

    async fn upload_pages(
        &self,
        bucket: &dyn Bucket,
        directory: &str,
        base: &BaseBackup,
        BasePages { page_size, page_count, read_page, logged, changes, running }: BasePages,
        purpose: &mut Purpose<'_>,
        memory: &mut Option<LastPages>,
    ) -> Result<String, RoundError> {
        let mut attended = Attended { logged: Instant::now(), checked: Instant::now() };
        let before = match purpose {
            Purpose::First(_) => self.inherited(base).await?,
            Purpose::Later(at) => Some(at.base_name.clone()).filter(|name| timelines::is_paged(name)),
        };
        let mut source = Source { page_size, page_count, changed: None, reads_all: true, read_page, logged };
        let objects: Arc<dyn Bucket> = self.background_bucket()?.into();
        let past = self.store.archive().recent_past().clone();
        let new_path = Arc::new(move || past.scratch_path());
        let mut hashed_at = Instant::now();
        let last = memory.take().or(self.job.inheritance.0.lock().take());
        let predecessor = match (last.filter(|last| Some(&last.name) == before.as_ref()), &before) {
            (Some(last), _) => {
                let pages = if last.changes == changes.since { changes.pages } else { None };
                source.changed = pages
                    .map(|pages| pages.iter().chain(last.replayed.iter()).map(|page| page - 1).collect::<PageSet>());
                if source.changed.is_some() && last.hashed_at.elapsed() < FULL_HASH_INTERVAL {
                    source.reads_all = false;
                    hashed_at = last.hashed_at;
                }
                Some(last.base)
            }
            (None, Some(name)) => {
                let loading = Predecessor::load(&self.world, &objects, name, new_path.clone());
                match self.attend_during(loading, bucket, base, purpose, &mut attended).await? {
                    Err(error) if error.affects_one_object() => {
                        tracing::warn!("the next base backup shares no pages with {name}: {error}");
                        None
                    }
                    loaded => Some(loaded?),
                }
            }
            (None, None) => None,
        };
        if predecessor.is_some() {
            self.world.chaos.note(Event::BaseBackupPagesShared);
        }
        let renew_after = self.job.settings.renew_after;
        let encrypt_to = if let Location::Encrypted(_, keys) = &self.location { &keys.encrypt_to[..] } else { &[] };
        let request = Request {
            directory,
            index: base.index,
            predecessor,
            encrypt_to,
            unsound: self.unsound(),
            renew_after,
            new_path,
        };
        let mut upload = Upload::begin(&self.world, objects.clone(), request, source).await?;
        let sent = async {
            let mut goes_on = true;
            while goes_on {
                running.check_not_stopping()?;
                goes_on = self.attend_during(upload.step(), bucket, base, purpose, &mut attended).await??;
            }
            if let Purpose::First(_) = purpose {
                // An earlier leader may have finished its first base backup just now, and completing this one would
                // begin a needless timeline.
                self.check_wanted(bucket, base, purpose).await?;
            }
            self.check_timeline(base).await
        };
        if let Err(failure) = sent.await {
            upload.abandon();
            return Err(failure);
        }
        let (root, predecessor, _transfer) = upload.finish(base).await?;
        let name = timelines::root_name(directory, base);
        let mut pending = self.create(&*objects, &name, root.len() as u64).await?;
        let pushed = pending.push(root).await;
        match pending.finish(pushed).await {
            Ok(()) => {
                *memory = Some(LastPages {
                    name: name.clone(),
                    base: predecessor,
                    replayed: PageSet::default(),
                    changes: changes.until,
                    hashed_at,
                })
            }
            // The root exists despite the error: only the response was lost, or another leader has stored the same
            // state with other objects.
            Err(_) if objects.head(&name).await.is_ok_and(|found| found.is_some()) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(name)
    }

    /// Runs a `step` of a base backup, and meanwhile does the [periodic duties](Self::attend) whenever they are due.
    /// With a slow object store or a limited bandwidth, one step can take much longer than the upload interval of the
    /// segments.
    async fn attend_during<T>(
        &self,
        step: impl Future<Output = T>,
        bucket: &dyn Bucket,
        base: &BaseBackup,
        purpose: &mut Purpose<'_>,
        last: &mut Attended,
    ) -> Result<T, RoundError> {
        let mut step = pin!(step);
        loop {
            let mut due = last.checked + OVERTAKEN_CHECK_INTERVAL;
            if let Purpose::Later(_) = purpose {
                due = due.min(last.logged + self.job.settings.every);
            }
            // The segments have all writes without such a base backup, so a stop doesn't wait for it.
            let is_optional = matches!(purpose, Purpose::Later(_)) && !base.is_of_load && self.open_gap().is_none();
            let done = tokio::select! {
                biased;
                () = self.store.archive().wait_for_stop(), if is_optional => return Err(RoundError::Early),
                done = timeout_at(due, &mut step) => done,
            };
            self.attend(bucket, base, purpose, last).await?;
            if let Ok(done) = done {
                return Ok(done);
            }
        }
    }

    /// Does the periodic duties that can't wait for the end of a base backup: checks that the base backup is still
    /// needed, and uploads new log entries. Fails if the base backup isn't needed any more.
    async fn attend(
        &self,
        bucket: &dyn Bucket,
        base: &BaseBackup,
        purpose: &mut Purpose<'_>,
        last: &mut Attended,
    ) -> Result<(), RoundError> {
        if last.checked.elapsed() >= OVERTAKEN_CHECK_INTERVAL {
            self.check_wanted(bucket, base, purpose).await?;
            last.checked = Instant::now();
        }
        if let Purpose::Later(at) = purpose
            && last.logged.elapsed() >= self.job.settings.every
        {
            match self.upload_log_meanwhile(bucket, at, base).await {
                // The next leader uploads these entries.
                Err(RoundError::Node(Error::LeaderNotFound | Error::QuorumLost | Error::LeadershipLost)) => {}
                // The base backup continues despite this failure. It may have taken hours so far, and doesn't depend on
                // this segment.
                Err(RoundError::Store(error)) => {
                    self.report(&error.to_string());
                    self.skip_if_uploaded(bucket, at).await?;
                }
                uploaded => uploaded?,
            }
            last.logged = Instant::now();
        }
        Ok(())
    }

    /// Fails if the cluster may have left the timeline of `base`.
    async fn check_timeline(&self, base: &BaseBackup) -> Result<(), RoundError> {
        self.wait_for_leader().await?;
        if self.has_left(base) { Err(RoundError::Early) } else { Ok(()) }
    }

    /// Uploads the new entries while `base` is being uploaded.
    async fn upload_log_meanwhile(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
        base: &BaseBackup,
    ) -> Result<(), RoundError> {
        if !self.store.archive().may_upload() {
            return Err(Error::LeaderNotFound.into());
        }
        let now = self.world.clock.now();
        let progress = self.store.archive().archive_progress(QUORUM_TIMEOUT).await?;
        if progress.timeline == at.timeline && progress.fingerprint_since <= at.base.index {
            self.upload_log(bucket, at, progress.changed, Some(now)).await?;
            if at.next <= progress.changed {
                // The entries wait for the base backup of a load, which is more urgent than any other.
                return if at.next == base.index { Ok(()) } else { Err(RoundError::Early) };
            }
            self.record_complete(at, now);
            self.health().error = None;
        }
        Ok(())
    }

    /// Fails if `base` isn't needed any more.
    async fn check_wanted(
        &self,
        bucket: &dyn Bucket,
        base: &BaseBackup,
        purpose: &Purpose<'_>,
    ) -> Result<(), RoundError> {
        let is_overtaken = match purpose {
            Purpose::First(progress) => self.first_base(bucket, progress).await.is_some(),
            Purpose::Later(at) => {
                let timeline = Timeline::open(bucket, &at.directory).await;
                timeline.is_ok_and(|timeline| timeline.bases.last().is_some_and(|base| base.index > at.base.index))
            }
        };
        if is_overtaken || self.has_left(base) { Err(RoundError::Early) } else { Ok(()) }
    }

    /// Whether the cluster has switched to another timeline since `base` was made.
    fn has_left(&self, base: &BaseBackup) -> bool {
        self.store.archive().position().0 != base.timeline
    }

    /// Waits until this node may upload, or follows a leader. A node that is cut off can't know which timeline its
    /// cluster has.
    async fn wait_for_leader(&self) -> Result<(), RoundError> {
        let known = async {
            while self.store.leader().is_none() {
                self.store.wait_for_role_change().await;
            }
        };
        tokio::select! {
            biased;
            () = self.store.archive().wait_until_alone() => Ok(()),
            known = timeout(QUORUM_TIMEOUT, known) => known.map_err(|_| Error::LeaderNotFound.into()),
        }
    }
}

/// Describes the base backup with this `name` for the manifest. `segment` is the first entry of the segment with which
/// a replay from this base backup begins.
fn own_base(name: &str, base: &BaseBackup, segment: Option<u64>) -> OwnBase {
    OwnBase {
        root: name[timelines::directory_of(name).len()..].into(),
        reached: base.changed,
        segment: segment.unwrap_or(0),
    }
}

/// Whether an earlier attempt has started to upload a first base backup that this attempt could still use.
fn may_follow(progress: &ArchiveProgress) -> bool {
    TimelineState::decode(&progress.timeline).is_beginning() && progress.archived >= progress.fingerprint_since
}
