//! Makes a full backup at each interval while this node leads. Periodically reads a backup back to verify it, and
//! removes old ones.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub use super::memory::AutoBackups;
use super::memory::{BackupMemory, FullBackups};
use super::upload::{Current, Upload};
use crate::access::embedded;
use crate::access::identity;
use crate::access::pending_object::{Capabilities, capabilities, may_read};
use crate::access::store_checks::{Enforcement, Finding, check_rules, conditions, object_settings};
use crate::access::unpack;
use crate::archive::pages::Inheritance;
use crate::archive::writing::archiver::{Archiver, LogArchive};
use crate::config::{self, DAY, Keep};
use crate::leader::pace::Pace;
use crate::leader::prefix::{self, Choice, Prefix};
use crate::leader::publisher::{Context, Job};
pub use crate::leader::publisher_status::Upkeep;
use crate::leader::publisher_status::{PublisherStatus, QUORUM_TIMEOUT};
use crate::leader::requests::Requests;
use crate::leader::round_error::RoundError;
use crate::leader::scheduled::BackupDuties;
use crate::lineage::record::Place;
use crate::lineage::recorder::{Recorder, View};
use crate::manifest::keeper::Keeper;
use crate::manifest::{BackupRecord, Standing};
use crate::recovery::full_backup;
use rqlite_base::go;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::{UnixTime, World};
use rqlite_db::temporary::TemporaryFile;
use rqlite_objects::bandwidth::Bandwidth;
use rqlite_objects::{Bucket, Error, Http, has_time, remove_unless_locked, split};
use rqlite_store::ids::ClusterId;
use rqlite_store::schedule::{Duty, Outcome, Progress};
use rqlite_store::{self as store, Store};

/// Minimum time for which a large transfer retries while the object store is unavailable, however short the interval
/// is.
const RETRY_LIMIT_MIN: Duration = Duration::from_secs(60);

/// Maximum time for which a stopping node waits for the release of its heartbeat.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// After this long without a write, the record is only read with the manifest, and no longer before each heartbeat.
const QUIET_AFTER: Duration = Duration::from_secs(3600);

/// How long a new leader leaves the first heartbeat to its first round.
const FIRST_BEAT_AFTER: Duration = Duration::from_secs(1);

/// Pause after an examination of the object store has failed.
const EXAMINATION_PAUSE: Duration = Duration::from_secs(600);

impl AutoBackups {
    pub fn new(
        world: &World,
        store: &Store,
        http: &Http,
        settings: &config::Backup,
        metrics: &Arc<Metrics>,
        begins_with: &str,
        inheritance: &Inheritance,
    ) -> Self {
        let location = &settings.location;
        let every = settings.history.as_ref().map_or(Duration::ZERO, |history| history.every);
        let limited = settings.bandwidth.map(|limit| http.limited(Bandwidth::new(limit, every)));
        let http = limited.as_ref().unwrap_or(http);
        let health = Arc::<Mutex<PublisherStatus>>::default();
        let recorder =
            Arc::new(Recorder::new(world, store, http, settings, location.to_string() == begins_with, health.clone()));
        let prefix = Arc::new(Prefix::new(world, store, settings, recorder.clone()));
        let keeper =
            Arc::new(Keeper::new(world, store, http, settings, health.clone(), recorder.clone(), prefix.clone()));
        let context = Context { world, store, http, location, metrics, keeper, recorder };
        let archive = settings.history.clone().map(|history| LogArchive::new(history, inheritance.clone()));
        let archiver = archive.map(|archive| Archiver::with(archive, &context, Arc::default()));
        let own = FullBackups {
            settings: settings.clone(),
            prefix,
            archiver,
            reloads: Requests::default(),
            backup_status: Mutex::default(),
        };
        Self::with(own, &context, health)
    }

    /// Lets a successor make the full backups at once, because this node is stopping.
    pub async fn release_name(&self) {
        if self.store.is_leader() {
            drop(timeout(STOP_TIMEOUT, async { self.job.prefix.release(&*self.bucket()?).await }).await);
        }
    }

    /// Reads the record, and calls [`Prefix::beat`].
    pub(crate) async fn beat(&self) -> Result<Choice, RoundError> {
        self.beat_with(self.recorder.refresh().await?).await
    }

    async fn beat_with(&self, view: Arc<View>) -> Result<Choice, RoundError> {
        let enforces_conditions = self.health().enforces_conditions == Some(true);
        let (bucket, prefix) = (self.bucket()?, &self.job.prefix);
        match prefix.beat(&*bucket, view, enforces_conditions).await {
            Err(RoundError::Store(Error::Changed)) => {
                prefix.beat(&*bucket, self.recorder.refresh().await?, false).await
            }
            choice => choice,
        }
    }

    /// Looks at the record and the heartbeat in each `interval`, and begins a round if the backups now go elsewhere.
    async fn keep_beating(&self, interval: Duration) {
        let mut pace = Pace::new(&self.store, interval);
        let mut term = None;
        loop {
            let _ = timeout(interval, self.until_heartbeat_is_owed(term)).await;
            let is_due = pace.is_due();
            // The first round finds out what the account may do.
            let (Some(view), true) = (self.recorder.view(), self.store.is_leader()) else { continue };
            term = Some(self.store.leadership().term());
            if is_due && let Err(error) = self.recorder.look_for_strangers().await {
                tracing::debug!("cannot look for the backups of others: {error}");
            }
            // Only another cluster can begin a conflict with an idle one, and reports it at once.
            let is_quiet = pace.idle() >= QUIET_AFTER && self.job.prefix.is_held() && self.conflict().is_none();
            let before = self.job.prefix.choice();
            match if is_quiet { self.beat_with(view).await } else { self.beat().await } {
                Ok(choice) if before.is_some_and(|before| before != choice) => self.store_changed.notify_one(),
                Ok(_) => {}
                Err(failure) => tracing::debug!("cannot renew the ownership heartbeat: {failure}"),
            }
        }
    }

    /// Waits until this node leads in another term than `tried_in`, and its first round hasn't written the heartbeat. That
    /// may still say that the last leader has stopped, so a standby would take the cluster for gone.
    async fn until_heartbeat_is_owed(&self, tried_in: Option<u64>) {
        loop {
            self.store.wait_for_leadership().await;
            sleep(FIRST_BEAT_AFTER).await;
            if self.job.prefix.choice().is_some() || tried_in == Some(self.store.leadership().term()) {
                self.store.wait_for_role_change().await;
            } else if self.recorder.view().is_some() && self.health().complete_at.is_some() {
                return;
            }
        }
    }

    /// Makes backups and writes the log archive, forever. Dropping the future stops both.
    pub fn watch(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let interval = self.job.settings.interval;
            let every = go::Duration::from_std(interval);
            let every = match self.archiver().map(|archiver| go::Duration::from_std(archiver.interval())) {
                Some(log) if self.job.settings.is_on_demand => log.to_string(),
                Some(log) => format!("{log}; a full backup follows every {every}"),
                None => every.to_string(),
            };
            tracing::info!("starting upload to {} every {every}", self.location);
            let duties = Arc::new(BackupDuties { backups: self.clone(), watch: Default::default() });
            let _offers = duties.offer();
            let archiving = async {
                if let Some(archiver) = self.archiver() {
                    tokio::join!(
                        archiver.watch(),
                        self.keep_running(|| archiver.watch_gaps(&duties.watch).boxed()),
                        self.keep_running(|| archiver.watch_earlier_timelines().boxed())
                    );
                }
            };

            let heartbeat_interval = prefix::heartbeat_interval(interval);
            let manifest_interval = self.archiver().map_or(heartbeat_interval, Archiver::check_interval);
            let manifest_interval = prefix::heartbeat_interval(manifest_interval.min(interval));
            let keeping = self.keep_running(|| self.keeper.watch(manifest_interval).boxed());
            let beating = self.keep_running(|| self.keep_beating(heartbeat_interval).boxed());
            tokio::join!(
                archiving,
                self.run(self.poll_interval(), heartbeat_interval, BackupMemory::default),
                keeping,
                beating
            );
        })
    }

    /// Uploads a backup. Returns false if there is nothing new to upload.
    async fn upload(&self, memory: &mut BackupMemory) -> Result<bool, RoundError> {
        let uploader = &self.metrics.uploader;
        let asked_at = self.world.clock.now();
        let state = self.store.backups().state(QUORUM_TIMEOUT).await?;
        let known = if memory.is_damaged { None } else { memory.known.as_ref() };
        let Some(wanted) = state.filter(|state| known != Some(state)) else {
            uploader.num_uploads_skipped.increment();
            self.health().complete_at = Some(asked_at);
            return Ok(false);
        };
        if known.is_some_and(|known| self.is_recent(known, memory.made_at, &wanted)) {
            uploader.num_uploads_skipped.increment();
            return Ok(false);
        }
        self.test_store(memory).await?;
        if self.job.settings.is_on_demand && !self.rounds.is_open() {
            let mut health = self.health();
            health.complete_at = Some(asked_at);
            health.error = None;
            return Ok(false);
        }
        let started = Instant::now();
        let now = self.world.clock.now();
        let bucket = self.background_bucket()?;
        let mut upload = Upload::new(self, &*bucket, memory);
        let outcome = upload.run().await;
        let Upload { prefix, has_read, .. } = upload;
        // S3 also answers "forbidden" for a backup that was just removed, if the account may not list objects. The
        // failed condition is therefore needed as evidence that the backup exists.
        if let Err(RoundError::Store(Error::Changed)) = &outcome
            && !has_read
            && !may_read(&*bucket, &prefix).await
        {
            // There is a backup, and this account can't find out which cluster made it.
            self.health().capabilities = Some(Capabilities { is_conditional: false, may_read: false });
        }
        let Some(Current { name, state, made_at, bytes }) = outcome? else { return Ok(false) };
        self.record_in_manifest(&*bucket, &name).await;
        let schedule = self.store.schedule();
        let last = schedule.last(Duty::FullBackup);
        let done = Outcome::Done(Progress { position: state.changed.index, ..Progress::default() });
        if bytes.is_some() {
            schedule.record(Duty::FullBackup, done, now, started.elapsed());
        } else if last.position != state.changed.index || !last.error.is_empty() {
            // The leader that made this backup hasn't recorded it.
            schedule.record(Duty::FullBackup, done, made_at.unwrap_or(now), Duration::ZERO);
        }
        if self.backup_status().name != prefix && prefix != self.location.name() {
            tracing::warn!(
                "{} belongs to another cluster, so the backups of this one go to {prefix}",
                self.location.name()
            );
        }
        self.backup_status().name = prefix;
        if let Some(bytes) = bytes {
            let took = started.elapsed();
            let size = go::bytes::friendly(bytes);
            tracing::info!("completed auto upload of {size} to {} in {}", self.location, go::Duration::from_std(took));

            uploader.num_uploads_ok.increment();
            uploader.last_upload_bytes.set(bytes as i64);
            uploader.total_upload_bytes.add(bytes as usize);
            if !mem::replace(&mut memory.has_logged_volume, true) {
                self.log_volume(bytes);
            }
            if self.verifies_next(memory) {
                memory.unverified = Some(name.clone());
            }
            memory.is_damaged = false;
            memory.is_cleaned_up = false;
        } else {
            uploader.num_uploads_skipped_id.increment();
        }
        let mut health = self.health();
        health.complete_at = if bytes.is_some() || state == wanted { Some(asked_at) } else { made_at };
        memory.known = Some(state);
        memory.made_at = made_at;
        health.newest = vec![name];
        health.error = None;
        Ok(bytes.is_some())
    }

    /// Records in the manifest that `name` is the newest backup. A recovery also finds a backup that isn't recorded, so
    /// a failure here doesn't make the upload fail.
    async fn record_in_manifest(&self, bucket: &dyn Bucket, name: &str) {
        if self.capabilities().may_read
            && let Ok(Some(found)) = embedded::head(bucket, name).await
        {
            let encrypt_to = self.location.encrypt_to();
            self.keeper.note_backup(BackupRecord {
                name: name.into(),
                size: found.size,
                labels: found.labels,
                encrypt_to,
                is_copy: false,
            });
            self.keeper.try_update().await;
        }
    }

    /// Finds out what the object store and the account can do, and logs anything that makes backups less safe. Backups
    /// are attempted even if this test fails, because some accounts may write only the backup itself, and not the test
    /// object.
    async fn test_store(&self, memory: &mut BackupMemory) -> Result<(), Error> {
        if self.health().capabilities.is_none() {
            let found = capabilities(&*self.bucket()?, &self.location).await.ok();
            self.health().capabilities = found;
            if let Some(archiver) = self.archiver() {
                archiver.health().capabilities = found;
            }
        }
        let is_first = memory.examined.is_none();
        let is_untested = self.health().enforces_conditions.is_none();
        if !is_untested || memory.examined.is_some_and(|at| at.elapsed() < EXAMINATION_PAUSE) {
            return Ok(());
        }
        memory.examined = Some(Instant::now());
        let bucket = self.bucket()?;
        if is_first && let Some(rules) = bucket.rules().await {
            for finding in check_rules(&rules, self.location.name(), self.job.settings.timestamp) {
                if let Finding::Warning(text) = finding {
                    tracing::warn!("{}: {text}", self.location);
                }
            }
        }
        if !self.health().capabilities.is_some_and(|capabilities| capabilities.may_read) {
            return Ok(());
        }
        if is_first && let Err(error) = object_settings(&*bucket, &self.location).await {
            tracing::error!("{}: cannot confirm the settings for new objects: {error}", self.location);
        }
        match conditions(&*bucket, &self.http, &self.location).await {
            Ok(found) => {
                let ignored = found.iter().find(|found| !found.is_enforced);
                if let Some(Finding::Note(text)) = ignored.map(Enforcement::finding) {
                    tracing::info!("{}: {text}", self.location);
                }
                self.health().enforces_conditions = Some(ignored.is_none());
                if let Some(archiver) = self.archiver() {
                    archiver.health().enforces_conditions = Some(ignored.is_none());
                }
            }
            Err(error) => tracing::debug!("cannot test the conditional writes of {}: {error}", self.location),
        }
        Ok(())
    }

    /// Logs how many bytes a day the configured `interval` causes to be uploaded, if each backup has `bytes`.
    fn log_volume(&self, bytes: u64) {
        let settings = &self.job.settings;
        if settings.is_rare {
            return;
        }
        let daily = go::bytes::friendly((bytes as f64 * DAY.div_duration_f64(settings.interval)) as u64);
        let size = go::bytes::friendly(bytes);
        let interval = go::Duration::from_std(settings.interval);
        let volume = format!("a backup of {size} every {interval} uploads up to {daily} a day");
        if settings.history.is_some() && settings.interval < DAY {
            tracing::warn!(
                "{volume}; the log archive has every write already, so remove \"interval\" for daily backups"
            );
        } else {
            tracing::info!("{volume}");
        }
    }

    fn record_failed(&self, duty: Duty, failure: &RoundError) {
        self.store.schedule().record(
            duty,
            Outcome::Failed(failure.to_string()),
            self.world.clock.now(),
            Duration::ZERO,
        );
    }

    async fn verify(&self, name: String, memory: &mut BackupMemory) -> Result<(), RoundError> {
        let uploader = &self.metrics.uploader;
        let began = Instant::now();
        if let Err(error) = self.try_restore(&name, memory).await {
            uploader.num_verifications_fail.increment();
            self.record_failed(Duty::Verification, &error);
            // A recovery can't read a backup in cold storage, so such a backup counts as damaged.
            if matches!(error, RoundError::Read(unpack::Error::Damaged(_) | unpack::Error::Store(Error::Cold(_)))) {
                self.backup_status().damaged = Some(format!("{name}: {error}"));
                memory.unverified = None;
                memory.is_damaged = memory.replaced != memory.known;
                memory.replaced.clone_from(&memory.known);
            }
            return Err(error);
        }
        uploader.num_verifications_ok.increment();
        memory.replaced = None;
        memory.verified = Some(name);
        memory.unverified = None;
        let took = began.elapsed();
        uploader.last_verification_ms.set(took.as_millis() as i64);
        self.store.schedule().record(
            Duty::Verification,
            Outcome::Done(Progress::default()),
            self.world.clock.now(),
            took,
        );
        self.backup_status().damaged = None;
        Ok(())
    }

    /// Downloads and decompresses a backup. If the disk has room for the file, also checks it as a restore would.
    /// That copy is unnecessary if the same bytes were checked before their upload.
    async fn try_restore(&self, name: &str, memory: &BackupMemory) -> Result<(), RoundError> {
        let bucket = self.background_bucket()?;
        let found = bucket.head(name).await.map_err(unpack::Error::from)?;
        let digest = found.and_then(|found| identity::digest(&found.labels));
        if let Some((sha256, outcome)) = &memory.checked
            && digest.as_ref().is_some_and(|digest| digest.sha256 == *sha256)
        {
            unpack::unpack(&self.world, &*bucket, name, None, &mut 0).await?;
            return outcome.clone().map_err(|why| unpack::Error::Damaged(why).into());
        }
        let size = digest.map_or(0, |digest| digest.size);
        let file =
            self.store.backups().path_for_copy(size).map(|path| TemporaryFile::new(self.world.disk.clone(), path));
        unpack::unpack(&self.world, &*bucket, name, file.as_ref().map(TemporaryFile::path), &mut 0).await?;
        let Some(file) = file else { return Ok(()) };
        self.store.uploads().check(file.path(), ()).await.map_err(|error| match error {
            store::Error::InvalidData(why) => unpack::Error::Damaged(why).into(),
            other => other.into(),
        })
    }

    /// Reads a backup back if that is due.
    async fn check(&self, is_new: bool, memory: &mut BackupMemory) {
        // Without changes there are no new backups to check, so the newest one is read back again.
        let last = self.store.schedule().last(Duty::Verification);
        let is_due = if self.damaged_backup().is_some() {
            // A retry would only find the same damage.
            self.world.clock.now().abs_diff(UnixTime::from_millis(last.ran_ms)) >= self.job.settings.verify
        } else {
            !last.error.is_empty() || self.store.schedule().due_in(Duty::Verification) == Some(Duration::ZERO)
        };
        if !is_new && (self.rounds.is_open() || is_due) {
            memory.unverified = self.health().newest.first().cloned();
        }
        if self.capabilities().may_read
            && let Some(name) = memory.unverified.clone()
        {
            let failure = self.verify(name, memory).await.err();
            self.record(
                Upkeep::Check,
                failure.map(|why| format!("cannot read the backup back from {}: {why}", self.location)),
            );
        }
    }

    /// Removes the expired backups of this cluster and its predecessors. The newest backup, and the last one that was
    /// read back without errors, always stay. This needs no upload, so it also makes room in an object store that is
    /// full.
    async fn clean_up(&self, memory: &mut BackupMemory) -> Result<(), RoundError> {
        let Some(state) = self.store.backups().state(QUORUM_TIMEOUT).await? else { return Ok(()) };
        let bucket = self.bucket()?;
        let Some(view) = self.recorder.view() else { return Ok(()) };
        // A full object store may refuse the heartbeat, so the record says where the last backups have gone.
        let sources = view.record.sources_of(&state.cluster_id).filter(|source| source.timeline().is_none());
        let own = sources.filter(|source| view.leader.writes.contains(&source.announced()));
        let Some(source) = own.max_by_key(|source| (source.reached, source.place == Place::Backups)) else {
            return Ok(());
        };
        let prefix = self.job.prefix.name(&source.place, &state.cluster_id);
        match memory.catalogue.complete(&*bucket, &prefix).await {
            // The account may not list objects, so this node knows only the backups that it has uploaded itself.
            Err(Error::Forbidden(_)) => {}
            completed => completed?,
        }
        let known = if self.keeper.tends_others() { self.keeper.known() } else { None };
        let timelines = known.iter().flat_map(|known| &known.manifest.timelines);
        let former = timelines.filter(|recorded| {
            recorded.standing == Standing::Former && recorded.is_managed && recorded.cluster != state.cluster_id
        });
        let mut clusters: Vec<&ClusterId> =
            former.map(|recorded| &recorded.cluster).chain([&state.cluster_id]).collect();
        clusters.dedup();
        let expired = memory.catalogue.expired(&clusters, self.job.settings.keep);
        let newest = source.backups.first().map(|stamp| full_backup::stamped(&prefix, stamp));
        if !expired.is_empty()
            && memory.verified.is_none()
            && !memory.is_damaged
            && let Some(newest) = newest.clone()
        {
            self.verify(newest, memory).await?;
        }
        let Some(verified) = &memory.verified else { return Ok(()) };
        for name in expired.iter().filter(|name| Some(*name) != newest.as_ref() && *name != verified) {
            // If a backup is locked, its removal is retried after the next upload.
            remove_unless_locked(&*bucket, name).await?;
        }
        // The backups from the wait for the name are older than those that have just expired.
        let has_waited = view.record.own_source(&view.leader, &Place::SideBackups).ok().flatten();
        if source.place == Place::Backups
            && !expired.is_empty()
            && has_waited.is_some_and(|at| view.record.sources[at].found.is_some())
        {
            let side = self.job.prefix.name(&Place::SideBackups, &state.cluster_id);
            for name in bucket.names(split(&side).0).await?.iter().filter(|name| has_time(&side, name)) {
                remove_unless_locked(&*bucket, name).await?;
            }
        }
        memory.is_cleaned_up = true;
        Ok(())
    }
}

impl Job for AutoBackups {
    type Memory = BackupMemory;

    const FAILURE_PREFIX: &'static str = "failed to upload to";

    /// Makes a backup if the database has changed, and reads one back if that is due.
    async fn round(&self, memory: &mut BackupMemory) -> Result<(), RoundError> {
        if self.store.damage().is_damaged() {
            // A backup of the damaged database must not replace the last good backup.
            return Err(RoundError::Early);
        }
        let began = Instant::now();
        let uploaded = match self.upload(memory).await {
            Err(_) if self.store.damage().is_damaged() => return Err(RoundError::Early),
            uploaded => uploaded,
        };
        if let Ok(is_new) = uploaded {
            if is_new {
                memory.rest_after(began);
            }
            self.check(is_new, memory).await;
        }
        // If the upload has failed for any other reason than an error of the object store, the backups there may not
        // belong to this node, so none is removed.
        let is_ours = uploaded.as_ref().err().is_none_or(|failure| matches!(failure, RoundError::Store(_)));
        if is_ours && !memory.is_cleaned_up && self.job.settings.keep != Keep::All && self.capabilities().may_read {
            let failure = self.clean_up(memory).await.err();
            self.record(
                Upkeep::Removal,
                failure.map(|why| format!("cannot remove old backups from {}: {why}", self.location)),
            );
        }
        uploaded.map(drop)
    }

    async fn interlude(&self, memory: &mut BackupMemory) {
        if self.store.is_leader() && self.store.schedule().due_in(Duty::Verification) == Some(Duration::ZERO) {
            let was_damaged = memory.is_damaged;
            self.check(false, memory).await;
            if memory.is_damaged && !was_damaged {
                self.store_changed.notify_one();
            }
        }
    }

    fn retry_limit(&self) -> Duration {
        self.job.settings.interval.max(RETRY_LIMIT_MIN)
    }

    fn forget(memory: &mut BackupMemory) {
        memory.known = None;
    }

    fn record_failure(&self, failure: &RoundError) {
        let uploader = &self.metrics.uploader;
        if matches!(failure, RoundError::Head(_)) {
            uploader.num_sum_get_fail.increment();
        }
        uploader.num_uploads_fail.increment();
        self.record_failed(Duty::FullBackup, failure);
    }

    fn removed_message(name: &str) -> String {
        format!("the newest backup, {name}, was removed from the store; the next one follows at once")
    }
}
