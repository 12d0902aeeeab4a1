//! Keeps the manifest up to date while this node leads.
//!
//! Every update reads the newest manifest, states all that this leader knows about its own line, and writes the result if that differs.
//! So an update that was lost, or a manifest that somebody has removed, is made good by the next one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::derive::{StoredHeartbeat, derive};
use super::standing::Evidence;
use super::{BackupRecord, KeyPeriod, Line, Manifest, Standing, manifest_name};
use crate::archive::timelines;
use crate::config;
use crate::duties::{Health, QUORUM_TIMEOUT};
use crate::failure::Failure;
use crate::fetch;
use crate::identity::Origin;
use crate::pace::Pace;
use crate::prefix::LOST_AFTER;
use crate::recovery::newest::Newest;
use rqlite_base::world::World;
use rqlite_net::objects::{Bucket, Condition, Error, Http};
use rqlite_store::Store;

/// How often an update begins again because another cluster has written the manifest meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// Longest time between two reads of the manifest by an idle leader. A rival's claim must be answered well within [`LOST_AFTER`].
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(180);

/// A cluster that is running writes its heartbeat, and a rival its claim, at least once a minute. After this time without one, it has stopped.
const SILENCE: Duration = Duration::from_secs(90);

/// After the account was refused a manifest, the leader does without one for this long.
const FORBIDDEN_PAUSE: Duration = Duration::from_secs(600);

/// See the module documentation. Full backups and the log archive share one.
pub(crate) struct Keeper {
    world: World,
    store: Store,
    http: Http,
    settings: config::Backup,
    /// That of the full backups, which knows who has the prefix.
    health: Arc<Mutex<Health>>,
    facts: Mutex<Facts>,
    /// Held during an update.
    source: tokio::sync::Mutex<Source>,
    /// Signals that another process has continued this leader's timeline.
    pub(crate) twin_found: Notify,
}

/// What this process knows.
#[derive(Clone, Default)]
struct Facts {
    timeline: Option<OwnTimeline>,
    backup: Option<BackupRecord>,
    /// The term in which this process has last recorded itself as the writer of its timeline.
    recorded_in: Option<u64>,
    is_stopping: bool,
    /// The result of the last update.
    known: Option<Known>,
    error: Option<String>,
}

/// A timeline that this node's log continues.
#[derive(Clone, Default)]
pub(crate) struct OwnTimeline {
    pub name: String,
    /// The first entry that this process has archived in it; 0 if it has begun the timeline.
    pub from: u64,
    /// The timeline before it, and the last entry that the two share. Empty if there is none.
    pub previous: (String, u64),
    /// See [`Line::shares`].
    pub shares: BTreeSet<String>,
    /// The newest base backup that this process has made.
    pub base: Option<OwnBase>,
}

#[derive(Clone)]
pub(crate) struct OwnBase {
    /// Its root, relative to the timeline's directory.
    pub root: String,
    /// See [`Line::reached`] and [`Line::segment`].
    pub reached: u64,
    pub segment: u64,
}

/// A manifest that this leader has read or written.
#[derive(Clone)]
pub(crate) struct Known {
    pub manifest: Arc<Manifest>,
    /// The position of this cluster's line, if it has one.
    pub own: Option<usize>,
    /// Whether the store has this manifest. Otherwise only this process does.
    pub is_stored: bool,
}

#[derive(Default)]
struct Source {
    /// The manifest from which the next update begins, unless the store has another one.
    manifest: Option<Manifest>,
    /// Its version in the store.
    version: Option<String>,
    forbidden_at: Option<Instant>,
    /// While this line isn't current: what the owner's heartbeat has shown.
    watch: Option<OwnerWatch>,
    /// While a line [contests](Manifest::contesting) this one: when it was last seen running, and this cluster's last change then.
    contest: Option<(u64, Instant, (u64, u64))>,
}

/// When the current cluster was last known to be running, by both of this node's clocks. Either may show that a long time has passed:
/// the monotonic one stands still while a machine is suspended.
struct OwnerWatch {
    nonce: Option<String>,
    has_changed: bool,
    looked_at: (Instant, Duration),
    alive_at: (Instant, Duration),
    /// When this node has last noticed a sign of life. That may be long after `alive_at`.
    noticed_at: Instant,
}

impl Known {
    pub(crate) fn line(&self) -> Option<&Line> {
        self.own.map(|own| &self.manifest.lines[own])
    }
}

impl Keeper {
    pub(crate) fn new(
        world: &World,
        store: &Store,
        http: &Http,
        settings: &config::Backup,
        health: Arc<Mutex<Health>>,
    ) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            http: http.clone(),
            settings: settings.clone(),
            health,
            facts: Mutex::default(),
            source: tokio::sync::Mutex::default(),
            twin_found: Notify::new(),
        }
    }

    /// Notes that this node's log continues a timeline.
    pub(crate) fn note_timeline(&self, timeline: OwnTimeline) {
        let mut facts = self.facts.lock();
        if facts.timeline.as_ref().is_none_or(|known| known.name != timeline.name) {
            facts.timeline = Some(timeline);
        }
    }

    /// Notes that it doesn't any more.
    pub(crate) fn forget_timeline(&self) {
        self.facts.lock().timeline = None;
    }

    /// Notes a later base backup of that timeline.
    pub(crate) fn note_base(&self, base: OwnBase) {
        if let Some(timeline) = &mut self.facts.lock().timeline {
            timeline.base = Some(base);
        }
    }

    pub(crate) fn note_backup(&self, backup: BackupRecord) {
        self.facts.lock().backup = Some(backup);
    }

    /// Records that this leader stops. A rival that makes a claim after that has run last, which would otherwise take minutes to show.
    ///
    /// The manifest is read anew, because a rival may have appeared since this leader has last looked.
    pub(crate) async fn record_stop(&self) {
        if self.store.is_leader() && self.standing().is_some() {
            self.facts.lock().is_stopping = true;
            self.try_update().await;
        }
    }

    /// Returns the result of the last update.
    pub(crate) fn known(&self) -> Option<Known> {
        self.facts.lock().known.clone()
    }

    /// Whether this leader still has to record that it writes its timeline, or has to renew its claim because it `has_writes` to upload.
    pub(crate) fn is_due(&self, has_writes: bool) -> bool {
        let facts = self.facts.lock().clone();
        // After a failure, the attempts would delay each upload. They are left to `watch`.
        let is_recorded = facts.recorded_in == Some(self.store.leadership().term()) || facts.error.is_some();
        // Until a line has owned the prefix, its predecessor can become current again at any time, and this leader wouldn't know.
        let is_settled = |line: &Line| line.standing == Standing::Current && line.has_owned;
        !is_recorded || has_writes && facts.known.as_ref().and_then(Known::line).is_some_and(|line| !is_settled(line))
    }

    pub(crate) fn standing(&self) -> Option<Standing> {
        Some(self.known()?.line()?.standing)
    }

    /// Returns why the last update has failed, if it has.
    pub(crate) fn error(&self) -> Option<String> {
        self.facts.lock().error.clone()
    }

    pub(crate) fn owns_prefix(&self) -> bool {
        self.health.lock().heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.name == self.settings.location.name())
    }

    /// Reads the manifest in each `interval`, to answer claims or to renew its own. Never returns.
    pub(crate) async fn watch(&self, interval: Duration) {
        let mut pace = Pace::new(&self.store, interval, IDLE_INTERVAL_MAX);
        loop {
            sleep(interval).await;
            let is_due = pace.is_due() || self.error().is_some() || self.standing() != Some(Standing::Current);
            let has_uploaded = {
                let facts = self.facts.lock();
                facts.timeline.is_some() || facts.backup.is_some()
            };
            if is_due && has_uploaded && self.store.is_leader() {
                self.try_update().await;
            }
        }
    }

    /// Updates the manifest. A failure only shows in health, and the update is repeated later.
    pub(crate) async fn try_update(&self) {
        drop(self.update(&|_| ()).await);
    }

    /// Returns the newest manifest, without writing one.
    pub(crate) async fn read(&self) -> Result<Known, Failure> {
        let mut source = self.source.lock().await;
        let is_stored =
            Box::pin(self.refresh(&*self.settings.location.open(&self.http)?, &mut source)).await?.is_some();
        let manifest = source.manifest.clone().unwrap_or_default();
        let (state, _) = self.store.backups().state(QUORUM_TIMEOUT).await?.ok_or(Failure::Early)?;
        let mut facts = self.facts.lock();
        let known =
            Known { own: self.own_line(&manifest, &facts, &state.cluster_id), manifest: Arc::new(manifest), is_stored };
        facts.known = Some(known.clone());
        Ok(known)
    }

    /// Updates the manifest, and also applies `edit` to it.
    pub(crate) async fn update(&self, edit: &(dyn Fn(&mut Manifest) + Sync)) -> Result<Known, Failure> {
        let mut source = self.source.lock().await;
        let mut updated = Err(Error::Changed.into());
        for _ in 0..ATTEMPTS_MAX {
            updated = Box::pin(self.attempt(&mut source, edit)).await;
            if !matches!(updated, Err(Failure::Store(Error::Changed))) {
                break;
            }
        }
        match &updated {
            Ok(known) => {
                let mut facts = self.facts.lock();
                facts.known = Some(known.clone());
                facts.error = None;
            }
            // This node doesn't lead any more.
            Err(Failure::Node(_)) => {}
            Err(failure) => {
                let text = format!("cannot update {}: {failure}", manifest_name(self.settings.location.name()));
                if self.facts.lock().error.replace(text.clone()).is_none() {
                    tracing::warn!("{text}");
                }
            }
        }
        updated
    }

    async fn attempt(&self, source: &mut Source, edit: &(dyn Fn(&mut Manifest) + Sync)) -> Result<Known, Failure> {
        let location = &self.settings.location;
        let bucket = location.open(&self.http)?;
        let condition = self.refresh(&*bucket, source).await?;
        let before = source.manifest.clone().unwrap_or_default();
        let mut manifest = before.clone();
        // This confirms the leadership after the manifest was read. So a deposed leader's write either comes first, or fails its condition.
        let (state, origin) = self.store.backups().state(QUORUM_TIMEOUT).await?.ok_or(Failure::Early)?;
        let term = self.store.leadership().term();
        let facts = self.facts.lock().clone();
        let cluster = state.cluster_id;
        edit(&mut manifest);
        self.state_facts(&*bucket, &mut manifest, &facts, (&cluster, origin), source).await?;
        if manifest.current().is_some_and(|current| current.cluster == cluster) {
            source.settle_contest(&mut manifest, state.changed);
        }
        let is_written_here = manifest.location == location.to_string();
        let is_stored = condition.is_some();
        let differs = manifest != before || source.version.is_none() || !is_written_here;
        if let Some(condition) = condition.filter(|_| differs && !manifest.lines.is_empty()) {
            let is_new = condition == Condition::Absent;
            match super::write(&*bucket, location, &manifest, condition).await {
                Ok(version) => source.version = version,
                Err(Error::Forbidden(why)) if is_new => {
                    self.do_without(source, &why);
                    return Err(Error::Changed.into());
                }
                Err(error) => return Err(error.into()),
            }
            manifest.location = location.to_string();
        }
        source.manifest = Some(manifest.clone());
        let own = self.own_line(&manifest, &facts, &cluster);
        let mut now = self.facts.lock();
        if let Some(timeline) = now.timeline.as_mut().filter(|_| own.is_some() && is_stored) {
            // Retention may move this root, so it must not be recorded again.
            let recorded = facts.timeline.as_ref().and_then(|timeline| timeline.base.as_ref());
            timeline.base.take_if(|base| recorded.is_some_and(|recorded| recorded.root == base.root));
        }
        if self.verified(&facts).is_some() {
            now.recorded_in = Some(term);
        }
        Ok(Known { manifest: Arc::new(manifest), own, is_stored })
    }

    /// Makes `source` the manifest that the store has. Returns the condition for replacing it, or `None` if none is to be written.
    async fn refresh(&self, bucket: &dyn Bucket, source: &mut Source) -> Result<Option<Condition>, Failure> {
        let is_forbidden = source.forbidden_at.is_some_and(|at| at.elapsed() < FORBIDDEN_PAUSE);
        let capabilities = self.health.lock().capabilities;
        if is_forbidden
            || capabilities.is_some_and(|found| !found.may_read)
            || !self.store.archive().has_manifest().await?
        {
            source.manifest.get_or_insert_default();
            return Ok(None);
        }
        // One that was only in memory lacks the other lines.
        source.manifest.take_if(|manifest| manifest.location.is_empty() && source.version.is_none());
        let name = self.settings.location.name();
        let found = match bucket.head(&manifest_name(name)).await {
            Err(Error::Forbidden(why)) if source.version.is_some() => return Err(Error::Forbidden(why).into()),
            // S3 also answers this if there is no manifest and the account may not list objects. If there is one, the write fails.
            Err(Error::Forbidden(_)) if capabilities.is_some_and(|found| found.is_conditional) => None,
            Err(Error::Forbidden(why)) => {
                self.do_without(source, &why);
                return Ok(None);
            }
            found => found?,
        };
        let mut condition = Condition::unchanged(found.as_ref());
        if found.is_none() {
            source.version = None;
        } else if found.map(|found| found.version) != source.version {
            source.version = None;
            match super::read(bucket, name).await {
                Ok(Some(stored)) => {
                    condition = Condition::Matches(stored.version.clone());
                    source.manifest = Some(stored.manifest);
                    source.version = Some(stored.version);
                }
                Ok(None) => condition = Condition::Absent,
                Err(error @ (fetch::Error::Damaged(_) | fetch::Error::Store(Error::Cold(_)))) => {
                    // It may be that of another cluster, which has other keys.
                    if !self.owns_prefix() {
                        source.manifest.get_or_insert_default();
                        return Ok(None);
                    }
                    tracing::warn!("{error}; writing the manifest anew");
                }
                Err(error) => return Err(error.into()),
            }
        }
        if source.manifest.is_none() {
            let derived = derive(bucket, &self.settings.for_recovery()).await;
            source.manifest = Some(derived.map_err(|error| Failure::Refused(error.to_string()))?);
        }
        Ok(Some(condition))
    }

    fn do_without(&self, source: &mut Source, why: &str) {
        if source.forbidden_at.replace(Instant::now()).is_none() {
            let name = manifest_name(self.settings.location.name());
            tracing::warn!("the account may not keep {name}, so a recovery has to infer the newest state: {why}");
        }
        source.manifest = Some(Manifest::default());
        source.version = None;
    }

    /// Returns the timeline in the `facts`, if the cluster still writes it, or is about to.
    fn verified<'a>(&self, facts: &'a Facts) -> Option<&'a OwnTimeline> {
        let current = self.store.log().applied_end().timeline;
        let is_beginning = |timeline: &OwnTimeline| timeline.base.is_some() && current.starts_with('-');
        facts.timeline.as_ref().filter(|timeline| timeline.name == current || is_beginning(timeline))
    }

    fn own_line(&self, manifest: &Manifest, facts: &Facts, cluster: &str) -> Option<usize> {
        let verified = self.verified(facts).and_then(|timeline| manifest.position(cluster, &timeline.name));
        verified.or_else(|| manifest.last_of(cluster))
    }

    /// Writes what this leader knows into the `manifest`. `own` is its cluster, and what that was loaded from.
    async fn state_facts(
        &self,
        bucket: &dyn Bucket,
        manifest: &mut Manifest,
        facts: &Facts,
        (cluster, loaded): (&str, String),
        source: &mut Source,
    ) -> Result<(), Failure> {
        let timeline = self.verified(facts);
        let last = manifest.last_of(cluster);
        let found = timeline.map_or(last, |timeline| manifest.position(cluster, &timeline.name));
        if found.is_none() && timeline.is_none() && facts.backup.is_none() {
            // A recovery must not be sent to a line of which the store has nothing.
            return Ok(());
        }
        let process = self.store.members().identity().hello().run;
        let mut evidence = Evidence { now_ms: self.world.clock.unix_now().as_millis() as u64, ..Evidence::default() };
        manifest.note_running(cluster, &process);
        let without_archive = last.filter(|last| manifest.lines[*last].timeline.is_empty());
        let own = match found.or(without_archive) {
            Some(own) => own,
            None => {
                let previous = timeline.map(|timeline| timeline.previous.clone()).filter(|(name, _)| !name.is_empty());
                let origin = match (previous, last.map(|last| &manifest.lines[last])) {
                    // A rival differs from the current line in the same way as before.
                    (_, Some(last)) if last.standing != Standing::Current && last.writer == process => {
                        last.origin.clone()
                    }
                    (None, None) => loaded,
                    (end, _) => Origin { sha256: String::new(), end }.to_string(),
                };
                evidence.continues_current = self.continues(bucket, manifest, cluster, &origin, &process).await?;
                let is_managed = timeline.is_none();
                manifest.lines.push(Line { cluster: cluster.into(), origin, is_managed, ..Line::default() });
                manifest.lines.len() - 1
            }
        };
        if let Some(timeline) = timeline {
            self.state_timeline(&mut manifest.lines[own], timeline, facts, process);
        }
        if let Some(backup) = &facts.backup {
            manifest.record_backup(cluster, backup);
        }
        // Without a rival this would mean nothing, and would cost two more writes of the manifest for each restart.
        let has_stopped =
            facts.is_stopping && (manifest.has_rival() || manifest.lines[own].standing != Standing::Current);
        manifest.lines[own].has_stopped = has_stopped;
        evidence.owns_prefix = self.owns_prefix();
        if timeline.is_none() && self.settings.history.is_some() && found.is_some() && !evidence.owns_prefix {
            // This node may run from an old disk, and hasn't compared its log with the timeline yet.
            return Ok(());
        }
        let line = &manifest.lines[own];
        if line.standing == Standing::Current && (line.has_owned || evidence.owns_prefix) {
            source.watch = None;
        } else {
            let foreign = self.watch_owner(bucket, line, &mut source.watch, &mut evidence).await?;
            match foreign {
                Some((_, nonce)) if found.is_none() => manifest.lines[own].heartbeat = nonce,
                Some((owner, nonce)) => manifest.heed_heartbeat(&owner, &nonce),
                None => {}
            }
        }
        manifest.take_stand(own, evidence);
        Ok(())
    }

    fn state_timeline(&self, line: &mut Line, timeline: &OwnTimeline, facts: &Facts, process: String) {
        let is_recorded = facts.recorded_in == Some(self.store.leadership().term());
        if is_recorded && !line.writer.is_empty() && line.writer != process {
            self.twin_found.notify_one();
        }
        line.timeline.clone_from(&timeline.name);
        line.writer = process;
        line.is_managed |= timeline.from == 0;
        line.shares.extend(timeline.shares.iter().cloned());
        if let Some(OwnBase { root, reached, segment }) = &timeline.base {
            line.roots.insert(root.clone());
            line.reached = line.reached.max(*reached);
            line.segment = line.segment.max(*segment);
        }
        let encrypt_to = self.settings.location.encrypt_to();
        if line.keys.last().map_or(&[][..], |last| &last.encrypt_to) != encrypt_to {
            // Another leader, with other keys, may have come after this process began.
            let is_first = line.keys.last().is_none_or(|last| last.from < timeline.from);
            let from = if is_first { timeline.from } else { line.reached + 1 };
            line.keys.push(KeyPeriod { from, encrypt_to });
        }
    }

    /// Whether a new line of `cluster` with this `origin` has everything that the current one has.
    async fn continues(
        &self,
        bucket: &dyn Bucket,
        manifest: &Manifest,
        cluster: &str,
        origin: &str,
        process: &str,
    ) -> Result<bool, Failure> {
        let Some(current) = manifest.current() else { return Ok(false) };
        if current.writer == process {
            return Ok(true);
        }
        let archive = timelines::root(&self.settings.location);
        let end = Newest::recorded(bucket, &archive, manifest, current).await?;
        // An earlier leader may have recorded a first base backup, and have ended before the cluster learned of it.
        let only_base = end.tail.as_ref().filter(|tail| tail.cluster == cluster && tail.last_segment.is_none());
        Ok(match only_base.and_then(|tail| tail.last.as_ref().ok()) {
            Some(last) if self.store.archive().has_entry(last.term, last.index).await => true,
            _ => end.is_origin(origin),
        })
    }

    /// Looks at the ownership heartbeat for a `line` that isn't current, or is so only because it has continued another one. If that is
    /// another cluster's, returns its id and the nonce.
    async fn watch_owner(
        &self,
        bucket: &dyn Bucket,
        line: &Line,
        watch: &mut Option<OwnerWatch>,
        evidence: &mut Evidence,
    ) -> Result<Option<(String, String)>, Failure> {
        let heartbeat = StoredHeartbeat::head(bucket, self.settings.location.name()).await?;
        let is_foreign = heartbeat.cluster.as_ref().is_some_and(|owner| *owner != line.cluster);
        // The prefix may have been taken over while this cluster couldn't reach the store.
        evidence.owns_prefix &= !is_foreign;
        let now = (Instant::now(), self.world.clock.unix_now());
        let nonce = heartbeat.nonce;
        let watch = watch.get_or_insert_with(|| OwnerWatch {
            nonce: nonce.clone(),
            has_changed: false,
            looked_at: now,
            alive_at: now,
            noticed_at: now.0,
        });
        let has_changed = nonce.is_some() && nonce != watch.nonce;
        if has_changed || line.standing == Standing::Answered {
            // That has happened at some time since the last look.
            watch.alive_at = watch.looked_at;
            watch.noticed_at = now.0;
        }
        watch.has_changed |= has_changed && is_foreign;
        watch.nonce = nonce;
        watch.looked_at = now;
        evidence.has_seen_owner = watch.has_changed || self.health.lock().has_seen_owner;
        evidence.has_outlived = watch.alive_at.0.elapsed().max(now.1.saturating_sub(watch.alive_at.1)) >= LOST_AFTER
            || watch.noticed_at.elapsed() >= SILENCE;
        Ok(heartbeat.cluster.filter(|_| is_foreign).zip(watch.nonce.clone()))
    }
}

impl Source {
    /// Ends the contest of a line that has fallen silent, once clients have written to the current cluster since. That shows which of the
    /// two is production. `changed` is the term and index of the current cluster's last change.
    fn settle_contest(&mut self, manifest: &mut Manifest, changed: (u64, u64)) {
        let is_contesting = |line: &&mut Line| line.may_be_successor && line.standing != Standing::Current;
        let Some(line) = manifest.lines.iter_mut().find(is_contesting) else { return };
        self.contest.take_if(|(ended_ms, ..)| *ended_ms != line.ended_ms);
        let (_, since, before) = *self.contest.get_or_insert((line.ended_ms, Instant::now(), changed));
        line.may_be_successor = since.elapsed() < SILENCE || changed == before;
    }
}
