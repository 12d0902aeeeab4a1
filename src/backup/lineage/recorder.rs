//! Keeps the record up to date while this node leads, and knows what it means for this cluster.
//!
//! The leader gathers the evidence when its term begins, whenever somebody else has changed the record, and after
//! [`Recorder::look_again`]. Uploads wait meanwhile, because the evidence decides whether they may go on. In between,
//! one request for the record's version is enough.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::changes::{Forked, Leader};
use super::evidence::Evidence;
use super::record::{Place, Record};
use super::rule::Role;
use crate::access::document::{self, ATTEMPTS_MAX, Document, FORBIDDEN_PAUSE};
use crate::config;
use crate::leader::publisher_status::{PublisherStatus, QUORUM_TIMEOUT};
use crate::leader::round_error::RoundError;
use crate::recovery::full_backup;
use rqlite_base::world::{Event, World};
use rqlite_objects::{Bucket, Condition, Error, Http};
use rqlite_store::Store;
use rqlite_store::points::EntryId;

/// Changes the record, and returns whether it has to be stored.
pub(crate) type Change<'a> = &'a (dyn Fn(&mut Record, &Leader) -> Result<bool, Forked> + Sync);

/// Full backups and the log archive share one `Recorder`.
pub(crate) struct Recorder {
    world: World,
    store: Store,
    http: Http,
    settings: config::Backup,
    /// Whether `-auto-restore` told this node to start from the same location.
    is_restore_source: bool,
    /// The status of the full backups, which says what the account may do.
    health: Arc<Mutex<PublisherStatus>>,
    /// Held during an update.
    cache: tokio::sync::Mutex<Cache>,
    is_stale: AtomicBool,
    /// Whether this node finishes the archive alone, and has found that a later leader writes it.
    is_superseded: AtomicBool,
    view: Mutex<Option<Arc<View>>>,
    error: Mutex<Option<String>>,
}

/// The result of an update.
pub(crate) struct View {
    pub record: Record,
    pub leader: Leader,
    /// False if the account may not keep the record, so that only this process has it.
    pub is_stored: bool,
}

#[derive(Default)]
struct Cache {
    record: Record,
    /// The version of the stored record, and the term in which the evidence was gathered.
    version: Option<String>,
    term: Option<u64>,
    /// Whether `record` has something that the stored record must get.
    is_due: bool,
    forbidden_at: Option<Instant>,
}

impl Recorder {
    pub(crate) fn new(
        world: &World,
        store: &Store,
        http: &Http,
        settings: &config::Backup,
        is_restore_source: bool,
        health: Arc<Mutex<PublisherStatus>>,
    ) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            http: http.clone(),
            settings: settings.clone(),
            is_restore_source,
            health,
            cache: Default::default(),
            is_stale: AtomicBool::new(false),
            is_superseded: AtomicBool::new(false),
            view: Mutex::default(),
            error: Mutex::default(),
        }
    }

    /// Returns the result of the last update that has succeeded.
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        self.view.lock().clone()
    }

    pub(crate) fn role(&self) -> Option<Role> {
        Some(self.view()?.leader.role)
    }

    /// Returns why the last update has failed, if it has.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Relaxed)
    }

    /// Makes the next update gather the evidence, because somebody may have written without the record.
    pub(crate) fn look_again(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
    }

    /// Calls [`Self::look_again`] if others have changed anything without the record. Finding that out takes as many
    /// requests as the evidence does, but uploads go on meanwhile. What is read here is therefore outdated for this
    /// process's own sources, and never becomes the record.
    pub(crate) async fn look_at_others(&self) -> Result<(), RoundError> {
        let Cache { term, is_due, .. } = *self.cache.lock().await;
        if term != Some(self.store.leadership().term()) {
            // The next update gathers the evidence anyway.
            return Ok(());
        }
        if is_due || self.have_others_changed().await? {
            self.look_again();
        }
        Ok(())
    }

    /// Reads what the object store has now. Any node may do that.
    pub(crate) async fn gather(&self) -> Result<Evidence, RoundError> {
        let bucket = self.settings.location.open(&self.http)?;
        Ok(Box::pin(Evidence::gather(&*bucket, &self.settings.for_recovery())).await?)
    }

    async fn have_others_changed(&self) -> Result<bool, RoundError> {
        let evidence = self.gather().await?;
        let descent = self.store.archive().descent().await.ok_or(RoundError::Early)?;
        let known = &self.cache.lock().await.record;
        let (seen, is_due) = evidence.reconcile(&descent, known, &self.settings, self.is_restore_source);
        Ok(is_due || known.differs_for_others(&seen, &self.store.members().identity().process()))
    }

    /// Looks for a new backup of rqlite, or of somebody else who doesn't write the record. That takes one request.
    pub(crate) async fn look_for_strangers(&self) -> Result<(), Error> {
        let Some(view) = self.view().filter(|view| view.is_stored) else { return Ok(()) };
        let newest = view.record.last_named();
        let Some(stamp) = newest.and_then(|source| source.backups.first()) else { return Ok(()) };
        let bucket = self.settings.location.open(&self.http)?;
        let found = full_backup::since(&*bucket, &self.settings.for_recovery(), Some(stamp), true).await?;
        if found.iter().any(|backup| !view.record.sources.iter().any(|source| backup.belongs_to(source))) {
            self.look_again();
        }
        Ok(())
    }

    pub(crate) async fn refresh(&self) -> Result<Arc<View>, RoundError> {
        self.update(&|_, _| Ok(false)).await
    }

    /// Must succeed before the entries up to `index` are uploaded to `place`.
    pub(crate) async fn announce(&self, place: &Place, index: u64) -> Result<(), RoundError> {
        self.update(&|record, leader| record.announce(leader, place, index)).await.map(drop)
    }

    /// Records the history of this cluster's source in `place`, which ends at `index`, if only its objects are known. That
    /// happens when a store that ignores conditions has lost a change of the record. Without its history, a recovery
    /// can't tell that this source contains the others, and an idle cluster announces no further upload.
    pub(crate) async fn explain(&self, place: &Place, index: u64) -> Result<(), RoundError> {
        let is_unexplained = self.view().is_some_and(|view| {
            let own = view.record.own_source(&view.leader, place);
            matches!(own, Ok(Some(at)) if view.record.sources[at].writer.is_empty())
        });
        if is_unexplained { self.announce(place, index).await } else { Ok(()) }
    }

    /// Notes that `place` has the entries up to `last`. A recovery finds them without that, so a failure is only
    /// reported.
    pub(crate) async fn confirm(&self, place: &Place, last: EntryId) {
        drop(self.retry(false, &|record, leader| record.confirm(leader, place, last)).await);
    }

    /// Applies `change` to the newest record.
    pub(crate) async fn update(&self, change: Change<'_>) -> Result<Arc<View>, RoundError> {
        self.retry(true, change).await
    }

    /// Without `reads`, the first attempt assumes that the record is still the same.
    async fn retry(&self, reads: bool, change: Change<'_>) -> Result<Arc<View>, RoundError> {
        let mut cache = self.cache.lock().await;
        let mut updated = Err(Error::Changed.into());
        for attempt in 0..ATTEMPTS_MAX {
            updated = Box::pin(self.attempt(&mut cache, reads || attempt > 0, change)).await;
            if !matches!(updated, Err(RoundError::Store(Error::Changed))) {
                break;
            }
        }
        match &updated {
            Ok(view) => {
                *self.view.lock() = Some(view.clone());
                *self.error.lock() = None;
            }
            Err(RoundError::Node(_) | RoundError::Early | RoundError::Forked) => {}
            Err(failure) => {
                let text = format!("cannot update {}: {failure}", Record::name(self.settings.location.name()));
                if self.error.lock().replace(text.clone()).is_none() {
                    tracing::warn!("{text}");
                }
            }
        }
        updated
    }

    async fn attempt(&self, cache: &mut Cache, reads: bool, change: Change<'_>) -> Result<Arc<View>, RoundError> {
        let location = &self.settings.location;
        let archive = self.store.archive();
        archive.descent().await.ok_or(RoundError::Early)?;
        let bucket = location.open(&self.http)?;
        let is_kept = cache.forbidden_at.is_none_or(|at| at.elapsed() >= FORBIDDEN_PAUSE)
            && self.health.lock().capabilities.is_none_or(|found| found.may_read);
        let version = if reads && is_kept { self.version(&*bucket, cache).await? } else { cache.version.clone() };
        let term = Some(self.store.leadership().term());
        if self.is_stale.swap(false, Ordering::Relaxed) || version != cache.version || term != cache.term {
            cache.term = None;
            let evidence = Box::pin(Evidence::gather(&*bucket, &self.settings.for_recovery())).await?;
            if cache.version.is_some() && version != cache.version {
                self.world.chaos.note(Event::RecordOfAnotherRead);
            }
            // One of the two answers is outdated. If it is the record, an object store that ignores conditions would let
            // this leader replace a newer one.
            if reads && is_kept && version.is_some() && evidence.unread.is_none() && evidence.version != version {
                return Err(Error::Changed.into());
            }
            // A deposed leader would take the writes of its successor for those of a rival.
            archive.archive_progress(QUORUM_TIMEOUT).await?;
            // What was never stored is no decision.
            if cache.version.is_none() {
                cache.record = Record::default();
            }
            cache.version = evidence.version.clone().or(version);
            let descent = archive.descent().await.ok_or(RoundError::Early)?;
            (cache.record, cache.is_due) =
                evidence.reconcile(&descent, &cache.record, &self.settings, self.is_restore_source);
            cache.term = term;
        }
        let descent = archive.descent().await.ok_or(RoundError::Early)?;
        // The descent waits for the state machine, which may be slow. A leader that was deposed meanwhile would record
        // entries of the next term as its own, and its successor would take it for a copy of its disk.
        if Some(self.store.leadership().term()) != term {
            return Err(Error::Changed.into());
        }
        let process = self.store.members().identity().process();
        let mut record = cache.record.clone();
        let leader = record.leader(&descent, &process);
        if archive.is_alone() && record.has_later_leader(&leader) {
            self.is_superseded.store(true, Ordering::Relaxed);
            return Err(RoundError::Early);
        }
        let is_due = change(&mut record, &leader).map_err(|Forked| RoundError::Forked)? || cache.is_due;
        if is_due && is_kept {
            // Not every object store enforces the condition.
            if !reads && self.version(&*bucket, cache).await? != cache.version {
                return Err(Error::Changed.into());
            }
            let condition = cache.version.clone().map_or(Condition::Absent, Condition::Matches);
            let plain = location.unencrypted().open(&self.http)?;
            match document::write(&*plain, location.name(), &record, condition).await {
                Ok(version) => cache.version = version,
                Err(Error::Forbidden(why)) if cache.version.is_none() => {
                    if cache.forbidden_at.replace(Instant::now()).is_none() {
                        let name = Record::name(location.name());
                        tracing::warn!(
                            "the account may not keep {name}, so a recovery may have to ask more often: {why}"
                        );
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        cache.is_due = is_due && cache.forbidden_at.is_some() && cache.version.is_none();
        cache.record = record.clone();
        let has_backups = record.sources_of(&descent.cluster).any(|source| source.found.is_some());
        if has_backups && cache.version.is_some() && descent.backup_location != location.to_string() {
            archive.set_backup_location(location.to_string()).await?;
        }
        Ok(Arc::new(View { leader: record.leader(&descent, &process), record, is_stored: is_kept && !cache.is_due }))
    }

    async fn version(&self, bucket: &dyn Bucket, cache: &Cache) -> Result<Option<String>, Error> {
        match bucket.head(&Record::name(self.settings.location.name())).await {
            // S3 also answers "forbidden" if there is no record and the account may not list objects. If there is one
            // after all, the conditional write fails.
            Err(Error::Forbidden(_)) if cache.version.is_none() => Ok(None),
            found => Ok(found?.map(|found| found.version)),
        }
    }
}
