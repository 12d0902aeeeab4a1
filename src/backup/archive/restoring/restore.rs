//! Restores the database as of a recovery point, without any node: downloads or opens the last base backup before it,
//! and applies the entries that follow.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::join_all;

use super::log_reader::LogReader;
use super::recovery_point::CLOCK_SKEW_MAX;
pub use super::recovery_point::RecoveryPoint;
use crate::access::store_errors;
pub use crate::access::unpack::OnProgress;
use crate::access::unpack::{Error, unpack};
use crate::archive::pages::{Downloaded, PagedBase, Place, StoredImage};
pub use crate::archive::pages::{LocalPages, LostObjects};
use crate::archive::timelines::{self, BaseTimes, Indexed, Timeline};
use crate::archive::view::idle::IdlePeriod;
use crate::archive::view::ranges::{self, Range, Unreadable, beginnings, ranges_of};
use crate::manifest;
use crate::recovery::restore_error::RestoreError;
use rqlite_base::go::time::rfc3339;
use rqlite_base::progress::Meter;
use rqlite_base::world::{UnixTime, World};
use rqlite_db::checksums::incoming;
use rqlite_db::command::is_archived_as_base;
use rqlite_db::past::DatabaseFile;
use rqlite_objects::{self as objects, Bucket, Http, Location};
use rqlite_store::archive::{Archived, BaseBackup};
use rqlite_store::course::{Course, Narrowed, Steered};
use rqlite_store::ids::TimelineId;
use rqlite_store::load::DOWNLOAD;
use rqlite_store::points::DatedEntry;
use rqlite_store::replay::{self, Replay};

/// Maximum number of base backups that are skipped because they need an object that is lost.
const PASSED_OVER_MAX: usize = 48;

/// Number of base backups whose headers are read concurrently.
const BATCH_SIZE: usize = 16;

/// Follows the list of what the archive has, if a time after all of it was asked for.
const AFTER_THE_END: &str = "\nNothing in the store shows that the database has stayed the same until that time. Either \
    writes aren't uploaded, or no leader has noted that there were none. A leader does so about once a minute, but \
    only if its cluster owns the full backups; after a crash, the recovered cluster waits some minutes for these. \
    Choose the end that is listed, or `latest` for the newest state in the store";

/// Finds the timeline that has the recovery point. Fails if one of the `unreadable` timelines may cover the same time.
fn choose<'a>(
    ranges: &'a [Range],
    unreadable: &[Unreadable],
    point: &RecoveryPoint,
) -> Result<&'a Range, RestoreError> {
    let describe = |ranges: &[&Range]| ranges.iter().map(|range| range.describe()).collect::<Vec<_>>().join("\n");
    let all = describe(&ranges.iter().collect::<Vec<_>>());
    let why = unreadable.iter().map(|timeline| format!("\n{}", timeline.why)).collect::<String>();
    let may_have = |other: &&Unreadable| matches!(point, RecoveryPoint::Time { timeline: None, time } if other.written + CLOCK_SKEW_MAX >= *time);
    let unreadable: Vec<&str> = unreadable.iter().filter(may_have).map(|timeline| &*timeline.why).collect();
    if !unreadable.is_empty() {
        let unreadable = unreadable.join("\n");
        return Err(match &*all {
            "" => RestoreError::NotFound(unreadable),
            _ => RestoreError::Ambiguous(format!(
                "{unreadable}\nIt may have this time too; choose a timeline, as in TIMELINE/TIME:\n{all}"
            )),
        });
    }
    match &ranges::meant(ranges, point)[..] {
        [range] => Ok(range),
        [] if all.is_empty() => Err(RestoreError::NotFound(format!("there is no log archive that can be read{why}"))),
        [] => {
            let is_after =
                matches!(point, RecoveryPoint::Time { time, .. } if ranges.iter().all(|range| range.last.time < *time));
            let advice = if is_after { AFTER_THE_END } else { "" };
            Err(RestoreError::NotFound(format!(
                "the log archive doesn't have this recovery point. It has:\n{all}{why}{advice}"
            )))
        }
        found => Err(RestoreError::Ambiguous(format!(
            "this recovery point may refer to several timelines; choose one, as in TIMELINE/TIME or TIMELINE/INDEX:\n{}",
            describe(found)
        ))),
    }
}

/// A database as of a recovery point.
#[derive(Debug)]
pub struct Restored {
    pub path: PathBuf,
    /// The same file, as SQLite has to open it. After [`Access::OnDemand`], the one at `path` may lack most pages.
    pub file: DatabaseFile,
    pub(crate) timeline: TimelineId,
    /// The last entry that it contains, and when that was proposed.
    pub index: u64,
    pub(crate) time: UnixTime,
    /// Why the last base backup before the recovery point was skipped, if it was.
    pub(crate) passed_over: Option<String>,
    pub(crate) narrowed: Option<Narrowed>,
    /// The base backup, if all its pages were downloaded.
    pub(crate) downloaded: Option<Downloaded>,
}

/// How the pages of a base backup are read.
#[derive(Clone)]
pub enum Access {
    /// All of them are downloaded first.
    Whole,
    /// Each one is fetched when it is needed, unless the `local` file has it. The replay takes this `course`.
    OnDemand { local: Option<LocalPages>, lost: LostObjects, course: Course },
}

impl Access {
    fn course(&self) -> Course {
        if let Self::OnDemand { course, .. } = self { course.clone() } else { Course::default() }
    }
}

/// Restores `point` from the archive beside the backups at `location`. Works in `directory`, which is empty or doesn't
/// exist yet. Reports progress to `on_progress`, and adds the number of bytes that came from the object store to
/// `received`.
pub async fn restore(
    world: &World,
    location: &Location,
    point: &RecoveryPoint,
    directory: &Path,
    received: &mut u64,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    open(world, location, point, &Access::Whole, directory, received, on_progress).await
}

/// Does the same as [`restore`], with the chosen `access`.
pub async fn open(
    world: &World,
    location: &Location,
    point: &RecoveryPoint,
    access: &Access,
    directory: &Path,
    received: &mut u64,
    on_progress: OnProgress<'_>,
) -> Result<Restored, RestoreError> {
    let bucket = location.open(&Http::new(world)?)?.into();
    Replaying { world, bucket: &bucket, directory, access, received, on_progress }.restore(location, point).await
}

/// The context of a restore; see [`restore`].
pub(crate) struct Replaying<'a> {
    pub world: &'a World,
    pub bucket: &'a Arc<dyn Bucket>,
    pub directory: &'a Path,
    pub access: &'a Access,
    pub received: &'a mut u64,
    pub on_progress: OnProgress<'a>,
}

/// A base backup that a replay can begin with.
struct Opened {
    base: BaseBackup,
    file: DatabaseFile,
    /// Set if the base backup's pages are fetched on demand.
    on_demand: Option<(PagedBase, Arc<StoredImage>)>,
    downloaded: Option<Downloaded>,
}

impl Replaying<'_> {
    /// Restores `point` from the archive beside the backups at `location`.
    pub(crate) async fn restore(
        &mut self,
        location: &Location,
        point: &RecoveryPoint,
    ) -> Result<Restored, RestoreError> {
        let (ranges, unreadable) = self.ranges_for(location, point).await?;
        let restored = async { self.restore_in(choose(&ranges, &unreadable, point)?, point).await }.await;
        if !matches!(restored, Err(RestoreError::Removed(_) | RestoreError::NotFound(_))) {
            return restored;
        }
        // Retention may have moved the base backup of this point to `kept/` since it was listed.
        let keeps_it = |range: &Range| range.kept_at(point).is_some();
        let (now, _) = self.ranges_for(location, point).await.unwrap_or_default();
        match now.iter().find(|range| keeps_it(range)) {
            Some(range) if !ranges.iter().any(keeps_it) => {
                let directory = &self.directory.join("kept");
                let Self { world, bucket, access, received, on_progress, .. } = self;
                let mut again =
                    Replaying { world, bucket, directory, access, received, on_progress: &mut **on_progress };
                Box::pin(again.restore_in(range, point)).await
            }
            _ => restored,
        }
    }

    /// Finds out where the timelines that may have `point` begin and end. One that was idle from its end until
    /// `point` reaches up to there.
    async fn ranges_for(
        &mut self,
        location: &Location,
        point: &RecoveryPoint,
    ) -> Result<(Vec<Range>, Vec<Unreadable>), RestoreError> {
        let all = manifest::all_timelines(&**self.bucket, location.name()).await?;
        let mut timelines: Vec<Timeline> = all.into_iter().map(|described| described.timeline).collect();
        if timelines.is_empty() {
            return Err(store_errors::no_archive(location));
        }
        // If the recovery point names its timeline, the segments of the others don't matter.
        let mut others = Vec::new();
        if let RecoveryPoint::Entry { timeline: name, .. } | RecoveryPoint::Time { timeline: Some(name), .. } = point
            && timelines.iter().any(|timeline| timeline.name == *name)
        {
            (timelines, others) = timelines.into_iter().partition(|timeline| timeline.name == *name);
        }
        let bucket = &**self.bucket;
        let (mut ranges, unreadable) = ranges_of(bucket, timelines).await?;
        let RecoveryPoint::Time { time, .. } = point else { return Ok((ranges, unreadable)) };
        let mut periods = IdlePeriod::before_recoveries(&ranges, &ranges);
        if ranges.iter().any(|range| range.has(point)) {
            // The moment of a recovery belongs to the timeline that it begins.
            periods.retain(|period| *time < period.until);
        } else {
            let others = beginnings(bucket, others, self.world.clock.now()).await?;
            periods.extend(IdlePeriod::before_recoveries(&ranges, &others));
            periods.extend(IdlePeriod::of_heartbeat(bucket, location.name()).await?);
        }
        for range in &mut ranges {
            if periods.iter().any(|period| period.extends(range, point)) {
                range.last.time = *time;
            }
        }
        Ok((ranges, unreadable))
    }

    /// Restores `point`, which `range` has.
    pub(crate) async fn restore_in(&mut self, range: &Range, point: &RecoveryPoint) -> Result<Restored, RestoreError> {
        match range.kept_at(point) {
            Some(base) => self.replay(&range.timeline, std::slice::from_ref(base), base.index).await,
            None => self.run(&range.timeline, &range.timeline.bases, range.last, point).await,
        }
    }

    /// Restores the state after the entry at `index` from one of `bases`, and reads nothing that comes after that
    /// entry.
    pub(crate) async fn replay(
        &mut self,
        timeline: &Timeline,
        bases: &[Indexed],
        index: u64,
    ) -> Result<Restored, RestoreError> {
        let point = RecoveryPoint::Entry { timeline: timeline.name.clone(), index };
        self.run(timeline, bases, DatedEntry { index, time: UnixTime::MAX }, &point).await
    }

    /// Downloads the newest of `bases` that can be read to `path`, and replays nothing.
    pub(crate) async fn download(
        &mut self,
        timeline: &Timeline,
        bases: &[Indexed],
        path: &Path,
    ) -> Result<BaseBackup, RestoreError> {
        let names: Vec<&str> = bases.iter().map(|base| &*base.object.name).collect();
        Ok(self.fetch_base(timeline, &names, path).await?.0.base)
    }

    /// Returns those of `bases` that contain nothing from after `point`, and the earliest time of what comes after them
    /// in the timeline. See [`before`], also for `end`.
    async fn bases_before<'a>(
        &mut self,
        bases: &'a [Indexed],
        end: UnixTime,
        point: &RecoveryPoint,
    ) -> Result<(Vec<&'a str>, UnixTime), RestoreError> {
        let time = match point {
            RecoveryPoint::Time { time, .. } => *time,
            RecoveryPoint::Entry { index, .. } => {
                let latest = self.access.course().latest_start(*index);
                let before = bases.iter().filter(|base| base.index <= latest);
                return Ok((before.map(|base| &*base.object.name).collect(), end));
            }
        };
        let mut found = Vec::new();
        let mut failure = None;
        for bases in bases.chunks(BATCH_SIZE) {
            let described =
                join_all(bases.iter().map(|base| timelines::times_of(&**self.bucket, &base.object.name))).await;
            for (Indexed { object, .. }, base) in bases.iter().zip(described) {
                match base {
                    Ok(base) => found.push((base, &*object.name)),
                    Err(error) if error.affects_one_object() => failure = Some(unread(error)),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let later = before(&mut found, end, self.world.clock.now(), time);
        match failure {
            Some(why) if found.is_empty() => Err(why),
            _ => Ok((found.into_iter().map(|(_, name)| name).collect(), later)),
        }
    }

    /// Opens the newest of the base backups with these `names`. Skips those that are damaged, in cold storage, or just
    /// removed by the leader: an older one and more entries give the same result. Also returns why the newest one was
    /// skipped, if it was.
    async fn fetch_base(
        &mut self,
        timeline: &Timeline,
        names: &[&str],
        path: &Path,
    ) -> Result<(Opened, Option<RestoreError>), RestoreError> {
        let mut failure = None;
        let lost = if let Access::OnDemand { lost, .. } = self.access { lost.clone() } else { LostObjects::default() };
        // Base backups that need a lost object are the last resort. They still have most of their pages, which may be
        // enough if pages are fetched on demand.
        let mut incomplete: Vec<(PagedBase, &str)> = Vec::new();
        for name in names.iter().rev() {
            let opened = if timelines::is_paged(name) {
                let base = PagedBase::open(self.bucket, name).await.map(|mut base| {
                    base.lost = lost.clone();
                    base
                });
                // Once a query has begun to read pages, it is too late to take an older base backup.
                if let Ok(base) = &base
                    && matches!(self.access, Access::OnDemand { .. })
                    && names.first() != Some(name)
                    && !base.description.is_of_load
                {
                    base.look_for_lost_additions().await;
                }
                match base {
                    Ok(base) if base.is_incomplete() && matches!(self.access, Access::Whole) => continue,
                    Ok(base) if base.is_incomplete() => {
                        incomplete.push((base, *name));
                        if incomplete.len() == PASSED_OVER_MAX {
                            break;
                        }
                        continue;
                    }
                    Ok(base) => self.open_pages(name, base, path).await?,
                    Err(error) => Err(error),
                }
            } else {
                self.download_whole(name, path).await?
            };
            let error = match opened {
                Ok(opened) => {
                    let object = incomplete.first().and_then(|(base, _)| base.lost_object());
                    let unread = object.map(|object| RestoreError::damaged(format!("cannot read {}", object.name())));
                    return Ok((opened, failure.or(unread)));
                }
                Err(error) if error.affects_one_object() => error,
                Err(error) => return Err(error.into()),
            };
            (self.on_progress)(&error.to_string());
            failure.get_or_insert(unread(error));
            // A download of an older base backup reuses the pages so far, but a layer needs a new file.
            if matches!(self.access, Access::OnDemand { .. }) {
                let _ = self.world.disk.remove(path);
            }
        }
        if let Some((base, name)) = incomplete.into_iter().next() {
            return Ok((self.open_pages(name, base, path).await??, failure));
        }
        Err(match failure {
            Some(failure) => failure,
            None if timeline.bases.is_empty() => RestoreError::damaged(timelines::no_base(&timeline.directory)),
            None => RestoreError::NotFound("the timeline has no base backup before this recovery point".into()),
        })
    }

    /// Fails if this program can't replay what follows `base`.
    fn announce(&mut self, name: &str, base: &BaseBackup) -> Result<(), RestoreError> {
        let difference = replay::fingerprint_warning(self.world, base);
        if let Some(difference) = difference.map_err(|error| RestoreError::Incompatible(error.into()))? {
            (self.on_progress)(&difference);
        }
        (self.on_progress)(&format!("restoring from {name}"));
        Ok(())
    }

    /// Downloads a base backup that is a single object. After the inner error, the caller may try an older base backup.
    async fn download_whole(&mut self, name: &str, path: &Path) -> Result<Result<Opened, Error>, RestoreError> {
        let base = match timelines::describe(&**self.bucket, name).await {
            Ok(base) => base,
            Err(error) => return Ok(Err(error)),
        };
        self.announce(name, &base)?;
        match unpack(self.world, &**self.bucket, name, Some(path), self.received).await {
            // The base backup existed just now, so retention has removed it. Retention removes the older ones first, so
            // there is no point in trying them.
            Err(error @ Error::Store(objects::Error::Missing(_))) => Err(unread(error)),
            fetched => {
                Ok(fetched.map(|_| Opened { base, file: path.to_path_buf().into(), on_demand: None, downloaded: None }))
            }
        }
    }

    /// Downloads a base backup of pages, or opens it for access on demand. After the inner error, the caller may try an
    /// older base backup.
    async fn open_pages(
        &mut self,
        name: &str,
        paged: PagedBase,
        path: &Path,
    ) -> Result<Result<Opened, Error>, RestoreError> {
        let base = paged.description.clone();
        self.announce(name, &base)?;
        if let (Access::OnDemand { local, .. }, Some(lanes)) = (self.access, self.world.lanes.waiting()) {
            let disk = self.world.disk.clone();
            let spill = path.with_extension("pages");
            let place = Place { lanes, local: local.clone(), disk, spill };
            let image = Arc::new(StoredImage::open(paged.clone(), place));
            let file = DatabaseFile::over(image.clone(), &*self.world.disk, path.into())?;
            return Ok(Ok(Opened { base, file, on_demand: Some((paged, image)), downloaded: None }));
        }
        let downloaded = async {
            // Check first that all objects exist, so that a long download doesn't fail at its last object.
            paged.check_listed().await?;
            paged.download(self.world, path, self.received, self.on_progress).await
        };
        Ok(downloaded.await.map(|map| Opened {
            base,
            file: path.to_path_buf().into(),
            on_demand: None,
            downloaded: Some(Downloaded { base: paged, map }),
        }))
    }

    /// Restores `point`: opens the last of `bases` before it, and applies the entries of `timeline` up to it. `end` is
    /// the index and the time of the timeline's last entry.
    async fn run(
        &mut self,
        timeline: &Timeline,
        bases: &[Indexed],
        end: DatedEntry,
        point: &RecoveryPoint,
    ) -> Result<Restored, RestoreError> {
        let (names, later) = self.bases_before(bases, end.time, point).await?;
        let mut tried = Vec::new();
        loop {
            // Each attempt gets a directory of its own, because the lane of a failed attempt may still be using its
            // files.
            let directory =
                if tried.is_empty() { self.directory.into() } else { self.directory.join(tried.len().to_string()) };
            self.world.disk.create_dir(&directory)?;
            let path = directory.join(DOWNLOAD);
            let (Opened { base, file, on_demand, downloaded }, skipped) =
                self.fetch_base(timeline, &names, &path).await?;
            if matches!(self.access, Access::OnDemand { .. }) {
                // Nobody keeps the checksums up to date in the states of an undo.
                incoming::discard(&*self.world.disk, &path)?;
            }
            if base.index < end.index
                && let Some((paged, image)) = &on_demand
            {
                // The next base backup lists the pages that the replay will change. If there is no next one, this base
                // backup's own list is the best guess.
                image.expect_replay(Some(self.base_after(bases, base.index).await.as_ref().unwrap_or(paged)));
            }
            let replayed = async {
                let replay = Replay::begin(self.world, &directory, file.clone(), &base).await?;
                let replay = self.access.course().steer(self.world, &directory, replay);
                let mut state = Replayed { replay, timeline, point, later, last: base.last_entry(), next: None };
                self.apply_log(&mut state, end.index).await?;
                self.finish(state).await
            };
            let error = match replayed.await {
                Ok(restored) => {
                    on_demand.inspect(|(_, image)| image.expect_replay(None));
                    return Ok(Restored { passed_over: skipped.map(|why| why.to_string()), downloaded, ..restored });
                }
                // SQLite only reports that a page can't be read, so the error of the image is preferred if there is
                // one.
                Err(error) => file.failure().map_or(error, |why| objects::Error::Failed(why).into()),
            };
            if let RestoreError::Read(Error::Damaged(why)) = &error
                && let Some(Indexed { object: root, .. }) = bases.iter().find(|listed| listed.index == base.index)
                && self.bucket.head(&root.name).await == Ok(None)
            {
                return Err(RestoreError::Removed(objects::Error::Missing(why.clone())));
            }
            if on_demand.is_none_or(|(paged, _)| !paged.is_incomplete()) || tried.contains(&base.index) {
                return Err(match skipped {
                    Some(first) => RestoreError::context(format!("{first}; and from an older base backup"), error),
                    None => error,
                });
            }
            (self.on_progress)(&error.to_string());
            tried.push(base.index);
        }
    }

    /// Returns the first base backup of pages among `bases` after the entry at `index`, if it can be read. Its root
    /// lists the pages that have changed since the previous base backup.
    async fn base_after(&mut self, bases: &[Indexed], index: u64) -> Option<PagedBase> {
        let next = bases.iter().find(|next| next.index > index && timelines::is_paged(&next.object.name))?;
        PagedBase::open(self.bucket, &next.object.name).await.ok()
    }

    async fn finish(&mut self, state: Replayed<'_>) -> Result<Restored, RestoreError> {
        let Replayed { replay, timeline, last: DatedEntry { index, time }, next, .. } = state;
        let (file, narrowed) = replay.finish().await?;
        (self.on_progress)(&format!("restored the state after log entry {index}, of {}", rfc3339(Some(time))));
        if let Some(DatedEntry { index, time }) = next {
            (self.on_progress)(&format!("the next one, {index}, is of {}", rfc3339(Some(time))));
        }
        Ok(Restored {
            path: file.path.clone(),
            file,
            timeline: timeline.name.clone(),
            index,
            time,
            passed_over: None,
            downloaded: None,
            narrowed,
        })
    }

    /// Applies entries until the recovery point is reached, or the entry at `end`.
    async fn apply_log(&mut self, state: &mut Replayed<'_>, end: u64) -> Result<(), RestoreError> {
        let Replayed { timeline, point, last: DatedEntry { index: base, .. }, .. } = *state;
        if base >= end {
            return Ok(());
        }
        // The entry after the recovery point is read too, to report its time.
        let upto = if let RecoveryPoint::Entry { index, .. } = point { end.min(index + 1) } else { end };
        let mut segments = LogReader::open(self.bucket, timeline, base + 1, upto).await?;
        let mut meter = Meter::new("replaying the log".into(), upto.saturating_sub(base));
        let mut expected = base + 1;
        while state.next.is_none() && state.last.index < end {
            // If the recovery point is reached exactly, the next segment would only give the time of the next entry. It
            // then doesn't matter if that segment is missing or damaged.
            let has_all = match point {
                RecoveryPoint::Entry { index, .. } => *index == state.last.index,
                RecoveryPoint::Time { time, .. } => *time == state.last.time,
            };
            let opened = match segments.listed(expected).await? {
                Some(opened) => opened.map_err(unread),
                None if has_all => break,
                None => segments
                    .unlisted(expected)
                    .await?
                    .ok_or_else(|| gap(&timelines::missing(&timeline.directory, expected))),
            };
            let mut segment = match opened {
                Err(RestoreError::Removed(_)) if has_all => break,
                Err(RestoreError::Read(error)) if has_all && error.affects_one_object() => break,
                opened => opened?,
            };
            let before = state.last;
            // The whole segment is read, because its checksum comes last. That holds even after an entry that can't be
            // applied: damage may be the cause, and only the error of the segment names the object.
            let mut taken = Ok(false);
            loop {
                let entry = match segment.next().await {
                    Ok(Some(entry)) => entry,
                    Ok(None) => break,
                    Err(error) if has_all && state.last == before && error.affects_one_object() => return Ok(()),
                    Err(error) => return Err(error.into()),
                };
                // A segment may lie within the one before it, if a leader has written entries again that the object
                // store had hidden from it.
                expected = expected.max(entry.index + 1);
                *self.received += entry.command.as_ref().map_or(0, |command| command.len() as u64);
                if taken.is_ok() {
                    taken = state.take(entry).await;
                }
                if matches!(taken, Ok(true)) {
                    meter.note(state.last.index - base, &mut *self.on_progress);
                }
            }
            taken?;
        }
        Ok(())
    }
}

/// A database that is being replayed up to a recovery point.
struct Replayed<'a> {
    replay: Steered,
    timeline: &'a Timeline,
    point: &'a RecoveryPoint,
    /// The earliest time of what follows the usable base backups; see [`before`].
    later: UnixTime,
    /// The last entry that was applied, and the first one after the recovery point.
    last: DatedEntry,
    next: Option<DatedEntry>,
}

impl Replayed<'_> {
    /// Applies an entry, unless it is in the base backup or after the recovery point. Returns whether it did.
    async fn take(&mut self, entry: Archived) -> Result<bool, RestoreError> {
        if entry.index <= self.last.index || self.next.is_some() {
            return Ok(false);
        }
        if entry.index != self.last.index + 1 {
            return Err(gap(&format!("log entry {} is missing", self.last.index + 1)));
        }
        let time = entry.time().unwrap_or(self.last.time);
        if !is_after(&entry, time, self.point) && !self.replay.ends_before(&entry) {
            if entry.command.as_ref().is_some_and(is_archived_as_base) {
                return Err(RestoreError::damaged(timelines::missing_load(&self.timeline.directory, entry.index)));
            }
            self.last = DatedEntry { index: entry.index, time };
            self.replay.apply(entry).await?;
            return Ok(true);
        }
        if matches!(self.point, RecoveryPoint::Time { .. }) && time.since(self.later) > CLOCK_SKEW_MAX {
            return Err(RestoreError::Ambiguous(format!(
                "the clock of a leader was wrong: log entry {} is of {}, and later ones are of {}. So a time isn't enough here; \
                 choose an entry, from {}/{} on",
                entry.index,
                rfc3339(Some(time)),
                rfc3339(Some(self.later)),
                self.timeline.name,
                self.last.index
            )));
        }
        self.next = Some(DatedEntry { index: entry.index, time });
        Ok(false)
    }
}

/// Removes from `bases` the base backups that contain anything from after `time`. Returns the earliest time of what
/// follows the remaining ones, with which the replay detects a clock that was ahead. `bases` has the times
/// of each base backup, the oldest first. `end` is the time of the timeline's last entry.
///
/// A leader's clock may have been wrong, so times can go backwards. A time before the timeline's first time or after
/// its last one is certainly wrong, and is ignored. There is one exception: the leader's clock may still be behind, so
/// the latest time in a base backup is believed as long as it is before `now`.
fn before<T>(bases: &mut Vec<(BaseTimes, T)>, end: UnixTime, now: UnixTime, time: UnixTime) -> UnixTime {
    let possible = bases.first().map_or(end, |(first, _)| first.time)..=end;
    let sound =
        bases.iter().position(|(base, _)| base.latest > time && base.latest <= end.max(now)).unwrap_or(bases.len());
    let count = bases[..sound].iter().rposition(|(base, _)| base.time <= time).map_or(0, |newest| newest + 1);
    let following = bases.drain(count..).map(|(base, _)| base.time).filter(|made| possible.contains(made));
    let later = following.min().unwrap_or(end);
    bases.retain(|(base, _)| base.time <= time);
    later
}

fn gap(why: &str) -> RestoreError {
    RestoreError::damaged(format!("the log archive is damaged: {why}"))
}

/// Returns the error for an object that was listed, but can't be read.
fn unread(error: Error) -> RestoreError {
    match error {
        Error::Store(missing @ objects::Error::Missing(_)) => RestoreError::Removed(missing),
        error => error.into(),
    }
}

fn is_after(entry: &Archived, time: UnixTime, point: &RecoveryPoint) -> bool {
    match point {
        RecoveryPoint::Time { time: wanted, .. } => time > *wanted,
        RecoveryPoint::Entry { index, .. } => entry.index > *index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_whether_another_request_may_succeed() {
        let wanted = RecoveryPoint::Entry { timeline: "a".into(), index: 7 };
        assert!(matches!(choose(&[], &[], &wanted), Err(RestoreError::NotFound(_))));
        assert!(matches!(unread(Error::Store(objects::Error::Missing("x".into()))), RestoreError::Removed(_)));
        assert!(matches!(unread(Error::Damaged("x".into())), RestoreError::Read(Error::Damaged(_))));
    }

    #[test]
    fn a_time_after_the_end_is_refused_with_the_next_step() {
        let [first, last] = [10, 20].map(|index| DatedEntry { index, time: UnixTime::from_secs(index) });
        let (timeline, base) = (Timeline::new("h/c/a/"), BaseBackup::default());
        let ranges = [Range { timeline, first, last, base, proved: None, damage: None }];
        for (second, want) in [(9, false), (21, true)] {
            let point = RecoveryPoint::Time { timeline: None, time: UnixTime::from_secs(second) };
            let why = choose(&ranges, &[], &point).unwrap_err().to_string();
            assert_eq!(why.ends_with(AFTER_THE_END), want, "{why}");
        }
    }

    /// A wrong clock never makes a restore begin with a base backup that contains later writes.
    #[test]
    fn bases_before_a_time() {
        // The clock is put back from 100 to 50, and later from 100 to 150.
        let behind = [(80, 80), (50, 100), (75, 75), (98, 98), (150, 150)];
        check(&behind, 160, 90, (&[80], 98));
        check(&behind, 160, 99, (&[80], 98));
        check(&behind, 160, 155, (&[80, 50, 75, 98, 150], 160));
        // The clock is still behind at the end of the timeline.
        check(&behind[..3], 96, 90, (&[80], 96));
        // The clock jumps ahead from 30 to 80, and is later corrected from 95 to 45.
        let ahead = [(0, 0), (80, 80), (45, 95), (69, 69), (93, 93), (117, 117)];
        check(&ahead, 126, 70, (&[0], 45));
        check(&ahead, 126, 94, (&[0, 80], 45));
        check(&ahead, 126, 100, (&[0, 80, 45, 69, 93], 117));
        // The clock jumps ahead from 30 to 1000, and is later corrected from 1015 to 45.
        let far_ahead = [(0, 0), (1000, 1000), (45, 1015), (69, 69), (93, 93)];
        check(&far_ahead, 126, 40, (&[0], 45));
        check(&far_ahead, 126, 70, (&[0, 45, 69], 93));

        /// `bases` has the time of each base backup, and the latest time of an entry since the previous base backup.
        #[track_caller]
        fn check(bases: &[(u64, u64)], end: u64, time: u64, (want, later): (&[u64], u64)) {
            let hours = |hours| UnixTime::from_secs(hours * 3600);
            let base = |&(time, latest)| (BaseTimes { time: hours(time), latest: hours(latest) }, ());
            let mut bases: Vec<_> = bases.iter().map(base).collect();
            assert_eq!(before(&mut bases, hours(end), hours(200), hours(time)), hours(later), "{time}");
            let found: Vec<u64> = bases.iter().map(|(base, ())| base.time.as_secs() / 3600).collect();
            assert_eq!(found, want, "{time}");
        }
    }
}
