//! Recovers a database from an object store. `-auto-restore`, `-restore-from` and `-drill` all call [`recover`], so
//! they can't disagree.
//!
//! ```text
//! evidence ─► the source with all writes ─► its full backup, or the end of its timeline
//! ```
//!
//! A recovery never falls back to an older state by itself, because a cluster that has accepted writes on top of an
//! older state can't get the newer state back. Instead, the recovery fails, names the object that it needs, and lists
//! the [`alternatives`].

pub mod auto_restore;
pub(crate) mod full_backup;
pub(crate) mod newest;
pub(crate) mod restore_error;
pub(crate) mod target;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryFutureExt;
use futures::TryStreamExt;
use futures::future::BoxFuture;

use crate::access::document::Document;
use crate::access::identity::{self, Origin};
use crate::access::store_errors;
use crate::access::unpack::{self, unpack_expecting};
use crate::archive::checks::restorable::Restorable;
use crate::archive::names::{self, Names};
use crate::archive::pages::{Downloaded, ObjectId};
use crate::archive::restoring::restore::{Access, OnProgress, RecoveryPoint, Replaying, Restored};
use crate::archive::timelines;
use crate::archive::view::tail::TimelineEnd;
use crate::config::Restore;
use crate::leader::prefix::{head_if_allowed, heartbeat_name};
use crate::lineage::evidence::Evidence;
use crate::lineage::record::{Record, Status};
use crate::lineage::rule::Verdict;
use crate::manifest::Manifest;
use full_backup::FullBackup;
use newest::Newest;
use restore_error::RestoreError;
use rqlite_base::go::time::rfc3339;
use rqlite_base::typed_time::ABSOLUTE_EXAMPLE;
use rqlite_base::world::disk::remove_all;
use rqlite_base::world::{UnixTime, World};
use rqlite_db::past::DatabaseFile;
use rqlite_objects::{self as objects, Bucket, Http, Location};
use rqlite_store::archive::BaseBackup;
use rqlite_store::ids::{ClusterId, TimelineId};
use rqlite_store::load::{DOWNLOAD, Provenance};
use rqlite_store::points::{DatedEntry, TimelineEntry};
use rqlite_store::replay::fingerprint_warning;
pub use target::{RecoverySource, Target};

/// From this size of a full backup on, its download takes long enough to matter.
const LARGE_BACKUP_BYTES: u64 = 8 << 20;

/// A database that was recovered.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub path: PathBuf,
    /// The same file, as SQLite has to open it. After [`open`], the file at `path` may lack most pages.
    pub file: DatabaseFile,
    pub source: RecoverySource,
    /// Describes the state for operators.
    pub state: String,
    /// Unix time up to which the database has all writes. `None` for a backup made by rqlite.
    pub until: Option<UnixTime>,
    /// The origin to record for a cluster that starts with this database.
    pub(crate) origin: Origin,
    pub provenance: Provenance,
    /// See [`Restored::downloaded`].
    pub(crate) downloaded: Option<Arc<Downloaded>>,
    /// Warnings for the operator: why the object store may have a newer state after all, and damage that the recovery
    /// has worked around.
    pub warnings: Vec<String>,
    /// Which later changes are known not to be in the object store. Beside a running cluster, that is normal.
    pub loss: Option<String>,
}

/// Recovers the state that `settings` ask for. Works in `directory`, which has at most an earlier download. Reports
/// progress to `on_progress`, and adds the number of bytes that came from the object store to `received`.
pub fn recover<'a>(
    world: &'a World,
    http: &'a Http,
    settings: &'a Restore,
    directory: &'a Path,
    received: &'a mut u64,
    on_progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<Recovered, RestoreError>> {
    recover_with(world, http, settings, Access::Whole, directory, received, on_progress)
}

/// Does the same as [`recover`], but fetches a page of the log archive only when it is read.
pub fn open<'a>(
    world: &'a World,
    http: &'a Http,
    settings: &'a Restore,
    directory: &'a Path,
    received: &'a mut u64,
    on_progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<Recovered, RestoreError>> {
    let access = Access::OnDemand { local: None, lost: Default::default(), course: Default::default() };
    recover_with(world, http, settings, access, directory, received, on_progress)
}

fn recover_with<'a>(
    world: &'a World,
    http: &'a Http,
    settings: &'a Restore,
    access: Access,
    directory: &'a Path,
    received: &'a mut u64,
    on_progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<Recovered, RestoreError>> {
    let recovering = async move {
        let bucket: Arc<dyn Bucket> = settings.location.open(http)?.into();
        let mut recovery = Replaying { world, bucket: &bucket, directory, access: &access, received, on_progress };
        let only = match &settings.at {
            Target::Point(point) => return from_point(&mut recovery, &settings.location, point).await,
            Target::Named(name) => {
                let found = Names::open(http, &settings.location)?.find(name).await?;
                let point = found
                    .ok_or_else(|| RestoreError::NotFound(format!("at: {}", names::unknown(name, ABSOLUTE_EXAMPLE))))?;
                return from_point(&mut recovery, &settings.location, &point.entry()).await;
            }
            Target::Only(RecoverySource::Backup) => {
                let backup = full_backup::find(&*bucket, settings).await?;
                return from_backup(&mut recovery, settings, backup.as_ref()).await;
            }
            Target::Only(source) => Some(*source),
            Target::Latest => None,
        };
        let newest = Newest::find(&*bucket, settings).await?;
        if let Some(refusal) = newest.refusal().filter(|_| !settings.copy) {
            return Err(refusal);
        }
        // The heartbeat only adds to a report, so a recovery does without it.
        let heartbeat = head_if_allowed(&*bucket, &heartbeat_name(settings.location.name())).await;
        let heartbeat = heartbeat.ok().flatten().map(|found| found.labels).unwrap_or_default();
        let loss = newest.left_behind().or_else(|| newest.known_loss(&heartbeat));
        let Newest { backup, tail, .. } = &newest;
        // If both sources have the same state, the archive is better wherever the download matters: its pages can be
        // fetched on demand, or side by side and across restarts. But only the same SQLite replays the log exactly.
        let is_large = backup.as_ref().is_some_and(|backup| backup.size >= LARGE_BACKUP_BYTES);
        let prefers_archive = newest.are_equal
            && (matches!(access, Access::OnDemand { .. })
                || is_large && has_our_sqlite(world, &*bucket, tail.as_ref()).await);
        let source = if prefers_archive { RecoverySource::Archive } else { newest.source };
        let recovered = match (only.unwrap_or(source), tail) {
            (RecoverySource::Archive, None) => {
                let why = format!(
                    "there is no log archive of this cluster beside {}",
                    store_errors::backup_path(&settings.location)
                );
                return Err(RestoreError::NotFound(why));
            }
            (RecoverySource::Archive, Some(tail)) => match from_timeline(&mut recovery, tail).await {
                Err(RestoreError::Read(why)) if prefers_archive && only.is_none() && why.affects_one_object() => {
                    (recovery.on_progress)(&format!("{why}; the full backup has the same state"));
                    remove_all(&*world.disk, directory)?;
                    let context = format!("{why}; and from the full backup");
                    from_backup(&mut recovery, settings, backup.as_ref())
                        .await
                        .map_err(|error| RestoreError::context(context, error))?
                }
                recovered => recovered?,
            },
            (RecoverySource::Backup, _) => match (from_backup(&mut recovery, settings, backup.as_ref()).await, tail) {
                (Err(why), Some(tail)) if newest.are_equal => {
                    (recovery.on_progress)(&format!("{why}; the log archive has the same state"));
                    remove_all(&*world.disk, directory)?;
                    let context = format!("{why}; and from the log archive");
                    from_timeline(&mut recovery, tail).await.map_err(|error| RestoreError::context(context, error))?
                }
                (recovered, _) => recovered?,
            },
        };
        // A running cluster may have replaced its full backup since the choice was made.
        let is_replaced = recovered.source == RecoverySource::Backup
            && backup.as_ref().is_none_or(|backup| backup.marks() != recovered.origin.marks);
        let mut origin = newest.origin;
        origin.marks.retain(|mark| !is_replaced && !recovered.origin.marks.contains(mark));
        origin.marks.extend(recovered.origin.marks.iter().cloned());
        Ok(Recovered { origin, warnings: [newest.warnings, recovered.warnings].concat(), loss, ..recovered })
    };
    Box::pin(recovering.map_err(|error| store_errors::explain(&settings.location, error)))
}

/// Whether a timeline was written with the SQLite of this program.
async fn has_our_sqlite(world: &World, bucket: &dyn Bucket, tail: Option<&TimelineEnd>) -> bool {
    let Some(newest) = tail.and_then(|tail| tail.timeline.bases.last()) else { return false };
    timelines::describe(bucket, &newest.object.name).await.is_ok_and(|base| is_ours(world, &base))
}

fn is_ours(world: &World, base: &BaseBackup) -> bool {
    matches!(fingerprint_warning(world, base), Ok(None))
}

/// Whether the object store has a log archive that a recovery would consider.
pub async fn has_archive(http: &Http, settings: &Restore) -> Result<bool, RestoreError> {
    let bucket = settings.location.open(http)?;
    Ok(Newest::find(&*bucket, settings).await?.tail.is_some())
}

/// Whether the object store is known to have no state of the database that `settings` name. Fails if the object store
/// doesn't answer, or may be hiding objects from the account.
pub async fn is_empty(http: &Http, settings: &Restore) -> Result<bool, RestoreError> {
    let bucket = settings.location.open(http)?;
    let name = settings.location.name();
    let looking = async {
        // Unlike a request for one object, a listing fails if the bucket doesn't exist.
        let names = bucket.names(objects::split(name).0).await?;
        let exists = async |name: String| bucket.head(&name).await.map(|found| found.is_some());
        if names.iter().any(|found| found == name || objects::has_time(name, found))
            || exists(name.into()).await?
            || exists(Manifest::name(name)).await?
        {
            return Ok(false);
        }
        let mut archive = bucket.list_under(&timelines::root_of(name), "");
        if !exists(Record::name(name)).await? {
            let is_empty = archive.try_next().await?.is_none();
            if is_empty && exists(heartbeat_name(name)).await? {
                tracing::warn!("another cluster has been here, but the store has none of its data");
            }
            return Ok(is_empty);
        }
        // A cluster may have been lost during its first upload, of which only pages have arrived.
        let Evidence { record, version, .. } = Box::pin(Evidence::gather(&*bucket, settings)).await?;
        let is_empty = version.is_some()
            && record.sources.iter().all(|source| source.reached.is_none())
            && record.left_behind(None, &Default::default()).is_none()
            && archive.try_all(|object| std::future::ready(ObjectId::parse(&object.name).is_some())).await?;
        if let Some(lost) = record.sources.last().filter(|_| is_empty) {
            tracing::warn!("cluster {} has had data, but never finished its first upload", lost.cluster);
        }
        Ok(is_empty)
    };
    looking.await.map_err(|error| store_errors::explain(&settings.location, error))
}

/// An older state that may be recovered if the newest one can't.
pub struct Alternative {
    pub(crate) target: Target,
    /// The value of `at` that selects this state, and a description of the state.
    at: String,
    state: String,
}

impl fmt::Display for Alternative {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"at\": \"{}\" gives {}", self.at, self.state)
    }
}

/// Returns the older states that could be recovered after the recovery of the newest state has failed, the newest
/// first.
pub fn alternatives<'a>(world: &'a World, http: &'a Http, settings: &'a Restore) -> BoxFuture<'a, Vec<Alternative>> {
    Box::pin(async move {
        let (Target::Latest, Ok(bucket)) = (&settings.at, settings.location.open(http)) else { return Vec::new() };
        let bucket: Arc<dyn Bucket> = bucket.into();
        let newest = Newest::find(&*bucket, settings).await.ok();
        let is_refused = newest.as_ref().is_some_and(|newest| newest.left_behind().is_some());
        let mut found = Vec::new();
        if newest.as_ref().is_none_or(|newest| newest.source == RecoverySource::Archive || is_refused)
            && let Ok(Some(backup)) = full_backup::find(&*bucket, settings).await
            && backup.labels.is_some()
        {
            let index = backup.state().map_or(0, |state| state.changed.index);
            let state = backup.describe(&settings.location);
            let target = Target::Only(RecoverySource::Backup);
            found.push((index, Alternative { target, at: "backup".into(), state }));
        }
        // If the newest objects are missing, the rest of their timeline may still be there.
        let (tail, is_end_wanted) = match &newest {
            Some(newest) => (newest.tail.clone(), newest.source == RecoverySource::Backup || is_refused),
            None => (current_end(&*bucket, settings).await, true),
        };
        if let Some(tail) = &tail
            && let Ok(restorable) = Restorable::find(world, &bucket, &tail.timeline).await
            && let Some(DatedEntry { index, time }) = restorable.stretches.last().map(|stretch| stretch.last)
            && (is_end_wanted || index < tail.highest)
        {
            let timeline = tail.timeline.name.clone();
            let at = format!("{timeline}/{index}");
            let state = format!("the state of {}", rfc3339(Some(time)));
            let target = Target::Point(RecoveryPoint::Entry { timeline, index });
            found.push((index, Alternative { target, at, state }));
        }
        found.sort_by_key(|(index, _)| std::cmp::Reverse(*index));
        found.into_iter().map(|(_, alternative)| alternative).collect()
    })
}

/// Returns what is left of the timeline that has had the newest writes.
async fn current_end(bucket: &dyn Bucket, settings: &Restore) -> Option<TimelineEnd> {
    let evidence = Evidence::gather(bucket, settings).await.ok()?;
    let Verdict::Incomplete(source) = evidence.verdict(settings) else { return None };
    evidence.record.sources_of(&source.cluster).rev().find_map(|source| evidence.tail_of(source)).cloned()
}

/// Returns, for the name of each timeline, whose it is and what a recovery does with it.
pub async fn standings(bucket: &dyn Bucket, settings: &Restore) -> Result<BTreeMap<TimelineId, String>, RestoreError> {
    let evidence = Evidence::gather(bucket, settings).await?;
    let verdict = evidence.verdict(&Restore { cluster: ClusterId::default(), ..settings.clone() });
    let mut standings = BTreeMap::new();
    for source in &evidence.record.sources {
        let Some(timeline) = source.timeline() else { continue };
        let is_last =
            evidence.record.open().rfind(|other| other.cluster == source.cluster && other.timeline().is_some())
                == Some(source);
        let standing = match &verdict {
            _ if source.status == Status::SetAside => "set aside, so a recovery takes it only with \"at\"",
            Verdict::Take(taken)
                if taken.cluster == source.cluster
                    && is_last
                    && evidence
                        .record
                        .left_behind(Some(&taken.cluster), &taken.restorable().unwrap_or_default())
                        .is_some() =>
            {
                "the current timeline, which lacks the last writes of a stop, so a recovery takes it only with \"at\""
            }
            Verdict::Take(taken) | Verdict::Incomplete(taken)
                if *taken == source || taken.timeline().is_none() && taken.cluster == source.cluster && is_last =>
            {
                "the current timeline, which a recovery takes"
            }
            Verdict::Ask(sources) if sources.contains(&source) => {
                "it has writes that another cluster lacks, so a recovery asks"
            }
            _ => "an earlier timeline",
        };
        standings.insert(timeline.clone(), format!("cluster {}: {standing}", source.cluster));
    }
    Ok(standings)
}

/// Adds to an error what the operator can do instead.
pub fn advise(error: RestoreError, alternatives: &[Alternative]) -> RestoreError {
    // A question lists its own candidates.
    if alternatives.is_empty() || matches!(error, RestoreError::Undecided(_)) {
        return error;
    }
    let alternatives = alternatives.iter().map(Alternative::to_string).collect();
    RestoreError::WithAlternatives { source: Box::new(error), alternatives }
}

/// Recovers a full backup.
async fn from_backup(
    recovery: &mut Replaying<'_>,
    settings: &Restore,
    backup: Option<&FullBackup>,
) -> Result<Recovered, RestoreError> {
    let Restore { location, latest, cluster, .. } = settings;
    let no_backup = format!("there is no full backup {}", store_errors::backup_path(location));
    let missing = |which: &str| Err(RestoreError::NotFound(format!("{no_backup} {which}")));
    let name = match backup {
        Some(backup) => &backup.name,
        None if !cluster.is_empty() => return missing(&format!("of cluster {cluster}")),
        None if *latest => return missing("with a time in its name"),
        // No backup was found. The download is tried anyway, so that the error includes the object store's own message.
        None => location.name(),
    };
    if let Some(labels) = backup.and_then(|backup| backup.labels.as_ref()) {
        (recovery.on_progress)(&format!("{name} is {}", identity::describe(location, labels)));
    }
    recovery.world.disk.create_dir(recovery.directory)?;
    let path = recovery.directory.join(DOWNLOAD);
    // In a copy that has lost the metadata, an older backup of the same size passes for the one in the manifest.
    let expected =
        if settings.copy { None } else { backup.and_then(|backup| identity::digest(backup.labels.as_ref()?)) };
    let has_expected = expected.is_some();
    let fetched = unpack_expecting(
        recovery.world,
        &**recovery.bucket,
        name,
        expected,
        Some(&path),
        recovery.received,
        recovery.on_progress,
    )
    .await;
    let labels = fetched.map_err(|error| match (backup, location.unencrypted(), error) {
        (Some(_), _, error) => error.into(),
        // For a directory, the underlying error would only repeat this message.
        (None, Location::Folder { .. }, unpack::Error::Store(objects::Error::Missing(_))) => {
            RestoreError::NotFound(no_backup)
        }
        (None, _, error) => RestoreError::context(no_backup, error),
    })?;
    let provenance =
        if has_expected || identity::digest(&labels).is_some() { Provenance::Intact } else { Provenance::Foreign };
    // The object may have lost its metadata. Then the labels from its gzip header or from the manifest are used.
    let known = if identity::state(&labels).is_none() { backup.and_then(|backup| backup.labels.clone()) } else { None };
    let labels = known.unwrap_or(labels);
    let state = format!("{name}, {}", identity::describe(location, &labels));
    let until = identity::time(&labels);
    let read = FullBackup { name: name.into(), size: backup.map_or(0, |backup| backup.size), labels: Some(labels) };
    // The backup may have been replaced since it was found, or the object store may have sent an earlier version. Only
    // a later backup of the same cluster is as good as the chosen one.
    if let Some(chosen) = backup.filter(|chosen| chosen.state().is_some() && !settings.copy)
        && (read.maker() != chosen.maker() || read.entry() < chosen.entry())
    {
        return Err(RestoreError::context(
            format!("{name} is not the backup that was chosen"),
            objects::Error::Changed,
        ));
    }
    let origin = Origin { sha256: read.sha256().unwrap_or_default(), marks: read.marks(), ..Origin::default() };
    Ok(Recovered {
        file: path.clone().into(),
        path,
        source: RecoverySource::Backup,
        state,
        until,
        origin,
        provenance,
        downloaded: None,
        warnings: Vec::new(),
        loss: None,
    })
}

/// Recovers a recovery point of the archive beside the backups at `location`.
async fn from_point(
    recovery: &mut Replaying<'_>,
    location: &Location,
    point: &RecoveryPoint,
) -> Result<Recovered, RestoreError> {
    let restored = match recovery.restore(location, point).await {
        Err(RestoreError::NotFound(why)) => {
            return Err(RestoreError::NotFound(format!("{why}\n-at latest restores the newest state")));
        }
        restored => restored?,
    };
    Ok(from_archive(recovery.world, restored))
}

/// Recovers the end of a timeline.
async fn from_timeline(recovery: &mut Replaying<'_>, tail: &TimelineEnd) -> Result<Recovered, RestoreError> {
    let TimelineEnd { cluster, timeline, last, .. } = tail;
    let index = last.clone()?.index;
    (recovery.on_progress)(&format!("the log archive of cluster {cluster} reaches to {}/{index}", timeline.name));
    recovery.replay(timeline, &timeline.bases, index).await.map(|restored| from_archive(recovery.world, restored))
}

fn from_archive(world: &World, restored: Restored) -> Recovered {
    let Restored { path, file, timeline, index, time, passed_over, downloaded, .. } = restored;
    let is_same = downloaded.as_ref().is_some_and(|downloaded| is_ours(world, &downloaded.base.description));
    let provenance = if is_same { Provenance::SameSqlite } else { Provenance::Intact };
    let state = format!("the state of timeline {timeline} after log entry {index}");
    let origin = Origin { end: Some(TimelineEntry { timeline, index }), ..Origin::default() };
    let warnings = Vec::from_iter(passed_over.map(|why| format!("{why}; an older base backup has served instead")));
    Recovered {
        path,
        file,
        source: RecoverySource::Archive,
        state,
        until: Some(time),
        origin,
        provenance,
        downloaded: downloaded.map(Arc::new),
        warnings,
        loss: None,
    }
}
