//! Time-travel queries: opens the database as of a recovery point, and caches the result for a while. Such a cached
//! database is called a *copy*. Files that a client has opened are cached in the same way.
//!
//! ```text
//! get ─► cached? ─┬─ yes ► wait until it is open ──────────────────────────────────────┬─► DatabaseCopy
//!                 └─ no ─► which entry? ─┬─ in the recent past ► the node's own files ─┤
//!                                        └─ older ► pages from the archive, on demand ─┘
//! ```
//!
//! A copy is removed after 10 minutes without a read. Each replay keeps a processor busy, so only one recovery point in
//! the archive, and one in the recent past, is being opened at any time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::ancestry::{Ancestor, Ancestry};
use crate::access::store_errors::explain;
use crate::archive::restoring::restore::{
    Access, LocalPages, LostObjects, OnProgress, RecoveryPoint, Replaying, Restored,
};
use crate::archive::timelines::is_paged;
use crate::archive::view::ranges::Range;
use crate::archive::writing::archiver::{Archiver, has_begun};
use crate::recovery::restore_error::{Cause, RestoreError};
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::panics::{Panicked, contained};
use rqlite_base::world::{World, spawn};
use rqlite_db::temporary::TemporaryDirectory;
use rqlite_objects::{Bucket, Http, Location};
use rqlite_store::course::Course;
use rqlite_store::ids::TimelineId;
use rqlite_store::points::DatedEntry;
use rqlite_store::time_travel::{self, DatabaseCopy, RECENT, Source};
use rqlite_store::writes::AppliedEnd;
use rqlite_store::{self as store, Store};

/// Maximum number of open recovery points. Opened files have a separate limit of the same size, because a file that was
/// evicted can't be fetched again.
pub const COPIES_MAX: usize = 3;

/// A copy that nobody has read for this long is removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// How often to check for idle copies, and for a full disk.
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);

/// Longest wait until the archive has the last writes. It usually takes one upload interval.
pub(super) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The error of a node without a log archive.
pub const PITR_OFF: &str = "point-in-time recovery is off; set `history` in the file of -auto-backup";

/// Why there is no copy.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The copy is still being prepared. The string describes the progress.
    #[error("the database as it was is being restored ({0}); ask again, or set a longer timeout")]
    Preparing(String),
    #[error("too many recovery points are being restored; ask again later")]
    Busy,
    #[error("{0}")]
    Unknown(String),
    /// The recovery point is older than the node's recent past, and there is no log archive. The string says where the
    /// recent past begins.
    #[error("this node doesn't have this recovery point: its recent past begins with {0}")]
    TooOld(String),
    #[error("cannot restore this recovery point: {0}")]
    Failed(#[source] Arc<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Panicked(#[from] Panicked),
}

fn failed(error: impl Into<Cause>) -> Error {
    Error::Failed(error.into().into())
}

fn not_inherited(timeline: &TimelineId) -> Error {
    Error::Unknown(format!(
        "this recovery point isn't in the past of this database, but timeline {timeline} has it. Read it with \
         `rqlited -restore-from SETTINGS -at {timeline}/POINT`"
    ))
}

/// The cached copies of one node.
#[derive(Default)]
pub struct TimeTravelCache {
    cached: Mutex<Vec<CachedCopy>>,
    /// Held during a replay, so that at most one runs in the recent past, and one in the archive.
    recent_lock: tokio::sync::Mutex<()>,
    archive_lock: tokio::sync::Mutex<()>,
    lost: LostObjects,
}

/// Identifies a copy.
#[derive(Clone, PartialEq)]
struct Key {
    at: RecoveryPoint,
    course: Course,
}

struct CachedCopy {
    point: Key,
    /// When a client last asked for the copy.
    used: Instant,
    state: watch::Receiver<CopyState>,
}

#[derive(Clone)]
enum CopyState {
    /// The string describes the progress.
    Preparing(String),
    Done(Result<Arc<DatabaseCopy>, Error>),
}

impl TimeTravelCache {
    /// Returns the database as of `point`, and restores it first if it isn't cached. If the restore takes longer than
    /// `wait_max`, this returns [`Error::Preparing`], and the restore continues in the background.
    pub async fn get(
        self: &Arc<Self>,
        source: CopySource,
        point: RecoveryPoint,
        wait_max: Duration,
    ) -> Result<Arc<DatabaseCopy>, Error> {
        let point = Key { at: point, course: source.course.clone() };
        let mut state = self.state(source, point)?;
        let done = timeout(wait_max, state.wait_for(|state| matches!(state, CopyState::Done(_)))).await;
        if done.is_ok_and(|state| state.is_err()) {
            return Err(failed("the node is stopping"));
        }
        let cached = state.borrow().clone();
        match cached {
            CopyState::Done(copy) => copy,
            CopyState::Preparing(progress) => Err(Error::Preparing(progress)),
        }
    }

    /// Caches the copy of a file that a client has opened, in the same way as the copy of a recovery point.
    pub fn hold(self: &Arc<Self>, store: &Store, copy: DatabaseCopy) -> Result<(), Error> {
        let at = RecoveryPoint::Entry { timeline: copy.point.timeline.clone(), index: copy.point.index };
        let point = Key { at, course: Course::default() };
        let state = add(&mut self.cached(), &point, CopyState::Done(Ok(Arc::new(copy))))?;
        spawn(self.clone().evict_when_idle(store.clone(), point, state));
        Ok(())
    }

    /// Returns the copy of a file.
    pub fn held(&self, point: &RecoveryPoint) -> Result<Arc<DatabaseCopy>, Error> {
        match used(&mut self.cached(), &Key { at: point.clone(), course: Course::default() }).map(|state| state.borrow().clone()) {
            Some(CopyState::Done(copy)) if !copy.as_ref().is_ok_and(|copy| copy.failure().is_some()) => copy,
            _ => Err(Error::Unknown(
                "this file isn't open any more: nobody has used it for ten minutes, its space was needed, or another node leads".into(),
            )),
        }
    }

    fn cached(&self) -> MutexGuard<'_, Vec<CachedCopy>> {
        self.cached.lock()
    }

    /// Returns the state of the copy for `point`, and starts its restore if there is none.
    fn state(self: &Arc<Self>, source: CopySource, point: Key) -> Result<watch::Receiver<CopyState>, Error> {
        let mut cached = self.cached();
        // Failed copies are dropped here, so that this request tries again.
        cached.retain(|copy| match &*copy.state.borrow() {
            CopyState::Preparing(_) => true,
            CopyState::Done(copy) => copy.as_ref().is_ok_and(|copy| copy.failure().is_none()),
        });
        if let Some(state) = used(&mut cached, &point) {
            return Ok(state);
        }
        let sender = add(&mut cached, &point, CopyState::Preparing("it begins".into()))?;
        let state = sender.subscribe();
        spawn(self.clone().make(source, point, sender));
        Ok(state)
    }

    /// Restores a copy, and caches it.
    async fn make(self: Arc<Self>, source: CopySource, point: Key, state: watch::Sender<CopyState>) {
        let copy = contained(Box::pin(source.copy(&self, &point.at, &state))).await;
        let mut copy = copy.unwrap_or_else(|panicked| Err(panicked.into()));
        if let (Ok(copy), Some(narrowing)) = (&mut copy, &point.course.narrowing) {
            (copy.point.index, copy.point.time) = (narrowing.first.index - 1, None);
        }
        if let Err(error @ Error::Failed(_)) = &copy {
            tracing::warn!("a time-travel query has failed: {error}");
        }
        let has_failed = copy.is_err();
        state.send_replace(CopyState::Done(copy.map(Arc::new)));
        if !has_failed {
            self.evict_when_idle(source.store, point, state).await;
        }
    }

    /// Evicts a copy when it is idle, or the disk is short of space.
    async fn evict_when_idle(self: Arc<Self>, store: Store, point: Key, state: watch::Sender<CopyState>) {
        loop {
            tokio::select! {
                biased;
                // The copy was evicted.
                () = state.closed() => return,
                () = sleep(EVICTION_INTERVAL) => {}
            }
            let is_short = store.free_space().is_short_of_space();
            self.cached().retain(|copy| copy.point != point || (copy.used.elapsed() < IDLE_TIMEOUT && !is_short));
        }
    }
}

/// Returns the state of the copy for `point`, if there is one, and notes that it was asked for.
fn used(cached: &mut [CachedCopy], point: &Key) -> Option<watch::Receiver<CopyState>> {
    let found = cached.iter_mut().find(|copy| copy.point == *point)?;
    found.used = Instant::now();
    Some(found.state.clone())
}

/// Adds a copy. If there are too many of its kind (recovery points or files), evicts the least recently used one of
/// that kind.
fn add(cached: &mut Vec<CachedCopy>, point: &Key, state: CopyState) -> Result<watch::Sender<CopyState>, Error> {
    let is_file = |key: &Key| match &key.at {
        RecoveryPoint::Entry { timeline, .. } => Source::of(timeline) == Source::File,
        RecoveryPoint::Time { .. } => false,
    };
    let alike = || cached.iter().enumerate().filter(|(_, copy)| is_file(&copy.point) == is_file(point));
    if alike().count() >= COPIES_MAX {
        let done = alike().filter(|(_, copy)| matches!(&*copy.state.borrow(), CopyState::Done(_)));
        let (oldest, _) = done.min_by_key(|(_, copy)| copy.used).ok_or(Error::Busy)?;
        cached.remove(oldest);
    }
    let (sender, state) = watch::channel(state);
    cached.push(CachedCopy { point: point.clone(), used: Instant::now(), state });
    Ok(sender)
}

/// Where copies come from.
#[derive(Clone)]
pub struct CopySource {
    world: World,
    pub(super) store: Store,
    /// `None`: this node has no log archive.
    pub(super) archive: Option<(Http, Location)>,
    pub course: Course,
    /// Whether the client has asked for a named recovery point. A name outlives the cluster that has given it, so its
    /// recovery point may be in any timeline.
    pub is_named: bool,
}

impl CopySource {
    pub fn new(world: &World, store: &Store, archiver: Option<&Archiver>) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            archive: archiver.map(|archiver| (archiver.http.unlimited(), archiver.location.clone())),
            course: Course::default(),
            is_named: false,
        }
    }

    async fn copy(
        &self,
        cache: &TimeTravelCache,
        point: &RecoveryPoint,
        state: &watch::Sender<CopyState>,
    ) -> Result<DatabaseCopy, Error> {
        // A node that waits for a database has skipped entries, and would mistake its own last write for the cluster's
        // last write.
        if self.store.awaits_database() {
            return Err(Error::Preparing("this node waits for the database of another node".into()));
        }
        self.store.free_space().ensure_space_for_layer().map_err(failed)?;
        let AppliedEnd { timeline, .. } = self.store.log().applied_end();
        let restored_ms = if self.archive.is_some() { self.store.observed().applied.times.restored_ms } else { 0 };
        let own_name = own_timeline(&timeline);
        let is_own = |name: &str| Source::of(name).is_own_log(&own_name);
        let index = match point {
            // Until its recovery, this cluster's own log has only an empty database.
            RecoveryPoint::Time { time, .. }
                if (time.as_millis() + 1..=self.world.clock.now().as_millis()).contains(&restored_ms) =>
            {
                None
            }
            RecoveryPoint::Time { timeline: wanted, time }
                if wanted.as_deref().is_none_or(|name| Source::of(name) == Source::Recent) =>
            {
                self.store.log().entry_at(*time).await.map_err(failed)?
            }
            RecoveryPoint::Entry { timeline: wanted, index } if is_own(wanted) => Some(*index),
            _ => None,
        };
        // The node's own files are used only if it keeps a recent past or an archive. Otherwise a recovery point would
        // work now, but disappear with the next checkpoint.
        let has_recent_past = self.store.time_travel().has_recent_past();
        if let Some(index) = index
            && (has_recent_past || has_begun(&timeline))
        {
            let _replaying = cache.recent_lock.lock().await;
            match self.store.time_travel().restore_recent(&own_name, index, &self.course).await {
                Ok(Some(copy)) => return Ok(copy),
                Ok(None) => {}
                Err(store::Error::Refused(why)) => return Err(Error::Unknown(why)),
                Err(error) if self.archive.is_none() => return Err(failed(error)),
                Err(error) => tracing::debug!("cannot restore log entry {index} without the log archive: {error}"),
            }
        }
        let Some(archive) = &self.archive else { return Err(self.not_recent(point)) };
        let _replaying = cache.archive_lock.lock().await;
        let (bucket, ancestor, point) = self.find(archive, point, &timeline, index).await?;
        let mut on_progress = |message: &str| drop(state.send_replace(CopyState::Preparing(message.into())));
        let (directory, Restored { file, timeline, index, time, narrowed, .. }) =
            self.restore(&bucket, &ancestor.range, &point, &cache.lost, &mut on_progress).await?;
        if !ancestor.shares(index) {
            return Err(not_inherited(&timeline));
        }
        let point = time_travel::RestoredPoint { timeline, index, time: Some(time) };
        let mut copy = self.store.time_travel().open_copy(directory, &file, point).map_err(failed)?;
        copy.narrowed = narrowed;
        Ok(copy)
    }

    /// Restores `point`, which `range` has, in a new directory. Pages are fetched on demand.
    pub(super) async fn restore(
        &self,
        bucket: &Arc<dyn Bucket>,
        range: &Range,
        point: &RecoveryPoint,
        lost: &LostObjects,
        on_progress: OnProgress<'_>,
    ) -> Result<(TemporaryDirectory, Restored), Error> {
        if !range.timeline.bases.iter().all(|base| is_paged(&base.object.name)) {
            self.store.free_space().ensure_space_for_copy().map_err(failed)?;
        }
        let directory = TemporaryDirectory::new(self.world.disk.clone(), self.store.temporary("restore"));
        let past = self.store.archive().recent_past().clone();
        let local: LocalPages = Arc::new(move |page, offset| past.peek(page, offset));
        let access = &Access::OnDemand { local: Some(local), lost: lost.clone(), course: self.course.clone() };
        let mut replaying = Replaying {
            world: &self.world,
            bucket,
            directory: directory.path(),
            access,
            received: &mut 0,
            on_progress,
        };
        let restored = match replaying.restore_in(range, point).await {
            Err(RestoreError::Replay(store::Error::Refused(why)) | RestoreError::NotFound(why))
                if self.course.narrowing.is_some() =>
            {
                return Err(Error::Unknown(why));
            }
            restored => restored.map_err(failed)?,
        };
        Ok((directory, restored))
    }

    /// Returns the error of a node without a log archive for a recovery point that isn't in its recent past.
    fn not_recent(&self, point: &RecoveryPoint) -> Error {
        let begins = self.store.time_travel().recent_past_begins();
        let is_recent = |DatedEntry { index, time }: &DatedEntry| match point {
            RecoveryPoint::Entry { index: wanted, .. } => wanted >= index,
            RecoveryPoint::Time { time: wanted, .. } => *index > 0 && wanted >= time,
        };
        if let RecoveryPoint::Entry { timeline, .. } | RecoveryPoint::Time { timeline: Some(timeline), .. } = point
            && Source::of(timeline) != Source::Recent
        {
            return Error::Unknown(format!(
                "{PITR_OFF}, to reach timeline {timeline}. Without it, name a time or {RECENT}/INDEX"
            ));
        }
        let Some(DatedEntry { index, time }) = begins.filter(|begins| !is_recent(begins)) else {
            return Error::Preparing("this node is busy with a checkpoint, or isn't ready".into());
        };
        if index == 0 {
            return Error::Unknown("this recovery point is before the cluster's first write".into());
        }
        let time = rfc3339(Some(time));
        Error::TooOld(format!("{time} ({RECENT}/{index})"))
    }

    /// Finds a recovery point with the same state as `wanted`, and returns it with its timeline. Only this cluster's
    /// ancestry is searched, unless the point has a name, because other clusters may use the same location.
    /// `index` is the entry of the recovery point, if it is known to be in the current `timeline`.
    async fn find(
        &self,
        (http, location): &(Http, Location),
        wanted: &RecoveryPoint,
        timeline: &TimelineId,
        index: Option<u64>,
    ) -> Result<(Arc<dyn Bucket>, Ancestor, RecoveryPoint), Error> {
        let mut candidates = vec![wanted.clone()];
        // The last writes may not be in the archive yet. The archive also covers a time only once something was written
        // after it, so the entry is looked up by its index.
        if let Some(index) = index {
            let Some(changed) = self.store.archive().wait_until_archived(index, ARCHIVE_TIMEOUT).await else {
                return Err(failed("the log archive doesn't have the last writes yet"));
            };
            // The database is the same after `index` and after `changed`, but a base backup may lie between them, so
            // the archive may have only one of the two.
            candidates
                .splice(..0, [index, changed].map(|index| RecoveryPoint::Entry { timeline: timeline.clone(), index }));
        }
        let read = Ancestry::read(http, location, &self.store).await;
        let (bucket, Ancestry { ancestors, past, all }) =
            read.map_err(|error| failed(explain(location, error.into())))?;
        if let Some(index) = index
            && let Some(at) = Ancestor::with_own_entry(&ancestors, index)
        {
            candidates.push(RecoveryPoint::Entry { timeline: ancestors[at].range.timeline.name.clone(), index });
        }
        let own = if self.is_named { all.iter().cloned().map(Ancestor::whole).collect() } else { past };
        for candidate in &candidates {
            if let Some((ancestor, point)) = own.iter().find_map(|ancestor| Some((ancestor, ancestor.find(candidate)?)))
            {
                return Ok((bucket.into(), ancestor.clone(), point));
            }
        }
        if let Some(other) = all.iter().find(|range| range.has(wanted)) {
            return Err(not_inherited(&other.timeline.name));
        }
        if own.is_empty() {
            return Err(Error::Unknown("the log archive has only just begun".into()));
        }
        let points: Vec<String> = own.iter().map(|ancestor| ancestor.range.describe()).collect();
        Err(Error::Unknown(format!("the log archive doesn't have this recovery point. It has:\n{}", points.join("\n"))))
    }
}

/// Returns the name under which clients get the recovery points of the cluster's own log, whose timeline is `timeline`.
pub fn own_timeline(timeline: &TimelineId) -> TimelineId {
    if has_begun(timeline) { timeline.clone() } else { RECENT.into() }
}
