//! Keeps the manifest up to date while this node leads.
//!
//! Every update reads the newest manifest, adds everything that this leader knows about its own line, and writes the
//! result if it differs. The next update therefore repairs an update that was lost, and recreates a manifest that
//! somebody has removed.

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
use crate::duties::{PublisherStatus, QUORUM_TIMEOUT};
use crate::failure::Failure;
use crate::fetch;
use crate::identity::Origin;
use crate::pace::Pace;
use crate::prefix::LOST_AFTER;
use crate::recovery::newest::Newest;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{Bucket, Condition, Error, Http};
use rqlite_store::Store;
use rqlite_store::points::{EntryId, TimelineEntry};
use rqlite_store::timeline::TimelineState;

/// Maximum number of attempts at an update. An attempt fails if another cluster has written the manifest meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// Longest time between two reads of the manifest by an idle leader. A rival's claim must be answered well within
/// [`LOST_AFTER`].
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(180);

/// A running cluster writes its heartbeat, and a running rival its claim, at least once a minute. A cluster that has
/// been silent for this long has stopped.
const SILENCE: Duration = Duration::from_secs(90);

/// After the object store has denied access to the manifest, the leader works without a manifest for this long.
const FORBIDDEN_PAUSE: Duration = Duration::from_secs(600);

/// Updates the manifest; see the module documentation. Full backups and the log archive share one `Keeper`.
pub(crate) struct Keeper {
    world: World,
    store: Store,
    http: Http,
    settings: config::Backup,
    /// The status of the full backups, which says whether this cluster owns the backup prefix.
    health: Arc<Mutex<PublisherStatus>>,
    facts: Mutex<Facts>,
    /// Held during an update.
    source: tokio::sync::Mutex<Source>,
    /// Signals that another process has continued this leader's timeline.
    pub(crate) twin_found: Notify,
}

/// What this process knows about its own line, and writes into the manifest.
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
    /// The first entry that this process has archived in the timeline; 0 if this process has begun the timeline.
    pub from: u64,
    /// The timeline before it, and the last entry that the two share. Empty if there is none.
    pub previous: TimelineEntry,
    /// See [`Line::shares`].
    pub shares: BTreeSet<String>,
    /// The newest base backup that this process has made.
    pub base: Option<OwnBase>,
}

#[derive(Clone)]
pub(crate) struct OwnBase {
    /// The base backup's root, relative to the timeline's directory.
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
    /// Whether this manifest is in the object store. Otherwise it exists only in this process's memory.
    pub is_stored: bool,
}

#[derive(Default)]
struct Source {
    /// The manifest from which the next update begins, unless the object store has another one.
    manifest: Option<Manifest>,
    /// The version of that manifest in the object store.
    version: Option<String>,
    forbidden_at: Option<Instant>,
    /// What the owner's heartbeat has shown. It is watched until this line is current and has owned the prefix.
    watch: Option<OwnerWatch>,
    /// Set while another line [contests](Manifest::contesting) this one.
    contest: Option<Contest>,
}

/// What this node saw when it first noticed the present state of a contesting line.
#[derive(Clone, Copy)]
struct Contest {
    /// The other line's `ended_ms`.
    ended_ms: u64,
    /// When this node first saw that value.
    since: Instant,
    /// This cluster's last change at that time.
    changed: EntryId,
}

/// Tracks when the current cluster was last known to be running, by this node's monotonic clock and by its wall clock.
/// Either clock may show that a long time has passed: the monotonic clock stands still while a machine is suspended.
struct OwnerWatch {
    nonce: Option<String>,
    has_changed: bool,
    looked_at: ClockReading,
    alive_at: ClockReading,
    /// When this node has last noticed a new heartbeat or an answer. That may be long after `alive_at`.
    noticed_at: Instant,
}

/// One moment, by the monotonic clock and by the wall clock.
#[derive(Clone, Copy)]
struct ClockReading {
    monotonic: Instant,
    wall: UnixTime,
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
        health: Arc<Mutex<PublisherStatus>>,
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

    /// Notes that this node's log no longer continues the timeline.
    pub(crate) fn forget_timeline(&self) {
        self.facts.lock().timeline = None;
    }

    /// Notes a new base backup in the timeline that this node continues.
    pub(crate) fn note_base(&self, base: OwnBase) {
        if let Some(timeline) = &mut self.facts.lock().timeline {
            timeline.base = Some(base);
        }
    }

    pub(crate) fn note_backup(&self, backup: BackupRecord) {
        self.facts.lock().backup = Some(backup);
    }

    /// Records in the manifest that this leader is shutting down. If a rival makes a claim after that, a recovery knows
    /// at once that the rival has run last. Without this record, that would take minutes to show.
    ///
    /// The manifest is read again, because a rival may have appeared since this leader has last read it.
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

    /// Whether the manifest should be updated before the next upload: this leader hasn't recorded yet that it writes
    /// its timeline, or it `has_writes` to upload and must renew its claim.
    pub(crate) fn is_due(&self, has_writes: bool) -> bool {
        let facts = self.facts.lock().clone();
        // After a failed update, retrying here would delay each upload, so the retries are left to `watch`.
        let is_recorded = facts.recorded_in == Some(self.store.leadership().term()) || facts.error.is_some();
        // Until a line has owned the prefix, its predecessor can become current again at any time, and this leader
        // wouldn't know.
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

    /// Updates the manifest in each `interval`, to answer the claims of rivals or to renew this cluster's own claim.
    /// Never returns.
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

    /// Updates the manifest. A failure is only reported as a health problem, and the update is retried later.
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
        // This confirms the leadership after the manifest was read. A deposed leader's write therefore either comes
        // before its successor's write, or fails its condition.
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
                    self.do_without(source, &why.to_string());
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
            // The root is recorded now. Retention may move it later, so later updates must not add its old name again.
            let recorded = facts.timeline.as_ref().and_then(|timeline| timeline.base.as_ref());
            timeline.base.take_if(|base| recorded.is_some_and(|recorded| recorded.root == base.root));
        }
        if self.verified(&facts).is_some() {
            now.recorded_in = Some(term);
        }
        Ok(Known { manifest: Arc::new(manifest), own, is_stored })
    }

    /// Brings `source` up to date with the stored manifest. Returns the condition for replacing the stored manifest, or
    /// `None` if no manifest is to be written.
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
        // A manifest that existed only in memory lacks the lines of other clusters, so it is discarded.
        source.manifest.take_if(|manifest| manifest.location.is_empty() && source.version.is_none());
        let name = self.settings.location.name();
        let found = match bucket.head(&manifest_name(name)).await {
            Err(Error::Forbidden(why)) if source.version.is_some() => return Err(Error::Forbidden(why).into()),
            // S3 also answers "forbidden" if there is no manifest and the account may not list objects. It is safe to
            // assume that there is none: if there is one, the conditional write fails.
            Err(Error::Forbidden(_)) if capabilities.is_some_and(|found| found.is_conditional) => None,
            Err(Error::Forbidden(why)) => {
                self.do_without(source, &why.to_string());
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
                    // The manifest may belong to another cluster that uses other keys. Only the owner of the prefix
                    // replaces it.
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
        let is_beginning =
            |timeline: &OwnTimeline| timeline.base.is_some() && TimelineState::decode(&current).is_beginning();
        facts.timeline.as_ref().filter(|timeline| timeline.name == current || is_beginning(timeline))
    }

    fn own_line(&self, manifest: &Manifest, facts: &Facts, cluster: &str) -> Option<usize> {
        let verified = self.verified(facts).and_then(|timeline| manifest.position(cluster, &timeline.name));
        verified.or_else(|| manifest.last_of(cluster))
    }

    /// Writes what this leader knows into the `manifest`. `cluster` is this leader's cluster, and `loaded` is the
    /// [`Origin`] of its database.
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
            // No line is added before something was uploaded, because a recovery must not choose a line that has no
            // objects.
            return Ok(());
        }
        let process = self.store.members().identity().hello().run;
        let mut evidence = Evidence { now_ms: self.world.clock.now().as_millis(), ..Evidence::default() };
        manifest.note_running(cluster, &process);
        let without_archive = last.filter(|last| manifest.lines[*last].timeline.is_empty());
        let own = match found.or(without_archive) {
            Some(own) => own,
            None => {
                let previous = timeline.and_then(|timeline| timeline.previous.known());
                let origin = match (previous, last.map(|last| &manifest.lines[last])) {
                    // A rival that begins a new timeline keeps its origin, because it still diverges from the current
                    // line at the same point.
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
        // Without a rival, a shutdown tells a recovery nothing, and recording it would cost two more writes of the
        // manifest for each restart.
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
            // If the last key period doesn't begin before this process's first entry, another leader with other keys
            // has written in between. The new period then begins after what the timeline has reached.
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
        // An earlier leader of this cluster may have recorded a first base backup, and have stopped before it committed
        // the timeline's name. That line is continued if this node's log has its last entry.
        let only_base = end.tail.as_ref().filter(|tail| tail.cluster == cluster && tail.last_segment.is_none());
        Ok(match only_base.and_then(|tail| tail.last.as_ref().ok()) {
            Some(last) if self.store.archive().has_entry(last.term, last.index).await => true,
            _ => end.is_origin(origin),
        })
    }

    /// Checks the ownership heartbeat, and adds the result to `evidence`. This is for a `line` that isn't current, or
    /// is current only because it has continued another line. If the heartbeat belongs to another cluster, returns that
    /// cluster's id and the nonce.
    async fn watch_owner(
        &self,
        bucket: &dyn Bucket,
        line: &Line,
        watch: &mut Option<OwnerWatch>,
        evidence: &mut Evidence,
    ) -> Result<Option<(String, String)>, Failure> {
        let heartbeat = StoredHeartbeat::head(bucket, self.settings.location.name()).await?;
        let is_foreign = heartbeat.cluster.as_ref().is_some_and(|owner| *owner != line.cluster);
        // The prefix may have been taken over while this cluster couldn't reach the object store.
        evidence.owns_prefix &= !is_foreign;
        let now = ClockReading { monotonic: Instant::now(), wall: self.world.clock.now() };
        let nonce = heartbeat.nonce;
        let watch = watch.get_or_insert_with(|| OwnerWatch {
            nonce: nonce.clone(),
            has_changed: false,
            looked_at: now,
            alive_at: now,
            noticed_at: now.monotonic,
        });
        let has_changed = nonce.is_some() && nonce != watch.nonce;
        if has_changed || line.standing == Standing::Answered {
            // The current cluster was running at some time since the previous check, so only that earlier time is
            // certain.
            watch.alive_at = watch.looked_at;
            watch.noticed_at = now.monotonic;
        }
        watch.has_changed |= has_changed && is_foreign;
        watch.nonce = nonce;
        watch.looked_at = now;
        evidence.has_seen_owner = watch.has_changed || self.health.lock().has_seen_owner;
        evidence.has_outlived = watch.alive_at.monotonic.elapsed().max(now.wall.since(watch.alive_at.wall))
            >= LOST_AFTER
            || watch.noticed_at.elapsed() >= SILENCE;
        Ok(heartbeat.cluster.filter(|_| is_foreign).zip(watch.nonce.clone()))
    }
}

impl Source {
    /// Resolves the doubt about a contesting line once that line has been silent for a while and clients have written
    /// to the current cluster since. These writes show that the current cluster is production. `changed` is the term
    /// and index of the current cluster's last change.
    fn settle_contest(&mut self, manifest: &mut Manifest, changed: EntryId) {
        let is_contesting = |line: &&mut Line| line.may_be_successor && line.standing != Standing::Current;
        let Some(line) = manifest.lines.iter_mut().find(is_contesting) else { return };
        self.contest.take_if(|contest| contest.ended_ms != line.ended_ms);
        let contest = self.contest.get_or_insert(Contest { ended_ms: line.ended_ms, since: Instant::now(), changed });
        line.may_be_successor = contest.since.elapsed() < SILENCE || changed == contest.changed;
    }
}
