//! Keeps the manifest up to date while this node leads.
//!
//! Every update reads the newest manifest, adds everything that this leader knows about its own timeline, and writes
//! the result if it differs. The next update therefore repairs an update that was lost, and recreates a manifest that
//! somebody has removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{BackupRecord, KeyPeriod, Manifest, Standing, TimelineRecord};
use crate::access::document::{self, ATTEMPTS_MAX, Document, FORBIDDEN_PAUSE};
use crate::access::identity::Origin;
use crate::access::unpack;
use crate::config;
use crate::leader::pace::Pace;
use crate::leader::prefix::Prefix;
use crate::leader::publisher_status::{PublisherStatus, QUORUM_TIMEOUT};
use crate::leader::round_error::RoundError;
use crate::lineage::recorder::{Recorder, View};
use crate::lineage::rule::Role;
use rqlite_base::world::World;
use rqlite_objects::{Bucket, Condition, Error, Http};
use rqlite_store::Store;
use rqlite_store::ids::{ClusterId, ProcessId, TimelineId};
use rqlite_store::points::TimelineEntry;
use rqlite_store::timeline::TimelineState;

/// How often a cluster beside the current one notes that its timeline is in use, so that retention leaves it alone.
const IN_USE_INTERVAL_MS: u64 = 600_000;

/// Updates the manifest; see the module documentation. Full backups and the log archive share one `Keeper`.
pub(crate) struct Keeper {
    world: World,
    store: Store,
    http: Http,
    settings: config::Backup,
    /// The status of the full backups, which says what the account may do.
    health: Arc<Mutex<PublisherStatus>>,
    recorder: Arc<Recorder>,
    prefix: Arc<Prefix>,
    facts: Mutex<Facts>,
    /// Held during an update.
    source: tokio::sync::Mutex<Source>,
}

/// What this process knows about its own timeline, and writes into the manifest.
#[derive(Clone, Default)]
struct Facts {
    timeline: Option<OwnTimeline>,
    /// The last entry of an earlier timeline, which no base backup names.
    earlier_end: Option<TimelineEntry>,
    backup: Option<BackupRecord>,
    /// The term in which this process has last recorded its timeline.
    recorded_in: Option<u64>,
    /// The result of the last update.
    known: Option<Known>,
    error: Option<String>,
}

/// A timeline that this node's log continues.
#[derive(Clone, Default)]
pub(crate) struct OwnTimeline {
    pub name: TimelineId,
    /// The first entry that this process has archived in the timeline; 0 if this process has begun the timeline.
    pub from: u64,
    /// The timeline before it, and the last entry that the two share. Empty if there is none.
    pub previous: TimelineEntry,
    /// See [`TimelineRecord::shares`].
    pub shares: BTreeSet<String>,
    /// The newest base backup that this process has made.
    pub base: Option<OwnBase>,
}

#[derive(Clone)]
pub(crate) struct OwnBase {
    /// The base backup's root, relative to the timeline's directory.
    pub root: String,
    /// See [`TimelineRecord::reached`] and [`TimelineRecord::segment`].
    pub reached: u64,
    pub segment: u64,
}

/// A manifest that this leader has read or written.
#[derive(Clone)]
pub(crate) struct Known {
    pub manifest: Arc<Manifest>,
    /// The position of this cluster's timeline, if it has one.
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
}

impl OwnTimeline {
    /// Writes these facts into the manifest's entry for the timeline. `writer` names this process, which encrypts to
    /// these keys.
    fn state(&self, recorded: &mut TimelineRecord, writer: &ProcessId, encrypt_to: Vec<String>) {
        recorded.timeline.clone_from(&self.name);
        if recorded.writer.is_empty() {
            recorded.writer = writer.clone();
        }
        recorded.is_managed |= self.from == 0;
        recorded.shares.extend(self.shares.iter().cloned());
        if let Some(OwnBase { root, reached, segment }) = &self.base {
            recorded.roots.insert(root.clone());
            recorded.reached = recorded.reached.max(*reached);
            recorded.segment = recorded.segment.max(*segment);
        }

        if recorded.keys.last().map_or(&[][..], |last| &last.encrypt_to) != encrypt_to {
            // If the last key period doesn't begin before this process's first entry, another leader with other keys
            // has written in between. The new period then begins after what the timeline has reached.
            let is_first = recorded.keys.last().is_none_or(|last| last.from < self.from);
            let from = if is_first { self.from } else { recorded.reached + 1 };
            recorded.keys.push(KeyPeriod { from, encrypt_to });
        }
    }
}

impl Known {
    pub(crate) fn timeline(&self) -> Option<&TimelineRecord> {
        self.own.map(|own| &self.manifest.timelines[own])
    }
}

impl Keeper {
    pub(crate) fn new(
        world: &World,
        store: &Store,
        http: &Http,
        settings: &config::Backup,
        health: Arc<Mutex<PublisherStatus>>,
        recorder: Arc<Recorder>,
        prefix: Arc<Prefix>,
    ) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            http: http.clone(),
            settings: settings.clone(),
            health,
            facts: Mutex::default(),
            source: tokio::sync::Mutex::default(),
            recorder,
            prefix,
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

    /// Notes how far a timeline reaches that the cluster has left, so that the loss of its last segments shows.
    pub(crate) fn note_end(&self, end: TimelineEntry) {
        self.facts.lock().earlier_end = Some(end);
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

    /// Returns the result of the last update.
    pub(crate) fn known(&self) -> Option<Known> {
        self.facts.lock().known.clone()
    }

    /// Whether this leader has yet to record its timeline. After a failed update, retrying before each upload would
    /// delay it, so the retries are left to `watch`.
    pub(crate) fn is_due(&self) -> bool {
        let facts = self.facts.lock();
        facts.recorded_in != Some(self.store.leadership().term()) && facts.error.is_none()
    }

    /// Returns why the last update has failed, if it has.
    pub(crate) fn error(&self) -> Option<String> {
        self.facts.lock().error.clone()
    }

    /// Whether this cluster may remove what other clusters have left. Having all writes isn't enough: a test copy has
    /// them for a moment too, and may have a shorter `keep`. But it doesn't get the full backups from a running
    /// cluster.
    pub(crate) fn tends_others(&self) -> bool {
        self.recorder.role() == Some(Role::Current) && self.prefix.is_held()
    }

    /// Updates the manifest in each `interval`, and less often while nobody writes. Never returns.
    pub(crate) async fn watch(&self, interval: Duration) {
        let mut pace = Pace::new(&self.store, interval);
        loop {
            sleep(interval).await;
            let is_due = pace.is_due() || self.error().is_some();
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
        drop(self.write_if_changed(&|_| ()).await);
    }

    /// Returns the newest manifest, without writing one.
    pub(crate) async fn read(&self) -> Result<Known, RoundError> {
        let mut source = self.source.lock().await;
        let (condition, view) = Box::pin(self.refresh(&*self.settings.location.open(&self.http)?, &mut source)).await?;
        self.confirm_leadership().await?;
        let manifest = source.manifest.clone().unwrap_or_default();
        let mut facts = self.facts.lock();
        let own = self.own_timeline(&manifest, &facts, &view.leader.cluster);
        let known = Known { own, manifest: Arc::new(manifest), is_stored: condition.is_some() };
        facts.known = Some(known.clone());
        Ok(known)
    }

    /// Updates the manifest, and also applies `edit` to it. Succeeds only if this node still leads.
    pub(crate) async fn update(&self, edit: &(dyn Fn(&mut Manifest) + Sync)) -> Result<Known, RoundError> {
        let known = self.write_if_changed(edit).await?;
        self.confirm_leadership().await.map(|()| known)
    }

    /// Waits for a quorum only before a write, because the log archive may be waiting for its turn meanwhile.
    async fn write_if_changed(&self, edit: &(dyn Fn(&mut Manifest) + Sync)) -> Result<Known, RoundError> {
        let mut source = self.source.lock().await;
        let mut updated = Err(Error::Changed.into());
        for _ in 0..ATTEMPTS_MAX {
            updated = Box::pin(self.attempt(&mut source, edit)).await;
            if !matches!(updated, Err(RoundError::Store(Error::Changed))) {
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
            Err(RoundError::Node(_)) => {}
            Err(failure) => {
                let text = format!("cannot update {}: {failure}", Manifest::name(self.settings.location.name()));
                if self.facts.lock().error.replace(text.clone()).is_none() {
                    tracing::warn!("{text}");
                }
            }
        }
        updated
    }

    async fn attempt(&self, source: &mut Source, edit: &(dyn Fn(&mut Manifest) + Sync)) -> Result<Known, RoundError> {
        let location = &self.settings.location;
        let bucket = location.open(&self.http)?;
        let (condition, view) = self.refresh(&*bucket, source).await?;
        let before = source.manifest.clone().unwrap_or_default();
        let mut manifest = before.clone();
        let term = self.store.leadership().term();
        let facts = self.facts.lock().clone();
        edit(&mut manifest);
        self.state_facts(&mut manifest, &facts, &view);
        let is_stored = condition.is_some();
        let differs = manifest != before || source.version.is_none();
        if let Some(condition) = condition
            && differs
            && !manifest.timelines.is_empty()
        {
            self.confirm_leadership().await?;
            let is_new = condition == Condition::Absent;
            manifest.location = location.to_string();
            match document::write(&*bucket, location.name(), &manifest, condition).await {
                Ok(version) => source.version = version,
                Err(Error::Forbidden(why)) if is_new => {
                    self.do_without(source, &why.to_string());
                    return Err(Error::Changed.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
        source.manifest = Some(manifest.clone());
        let own = self.own_timeline(&manifest, &facts, &view.leader.cluster);
        let mut now = self.facts.lock();
        if let Some(timeline) = &mut now.timeline
            && own.is_some()
            && is_stored
        {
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
    /// `None` if no manifest is to be written. Also returns the record, which is at least as new.
    async fn refresh(
        &self,
        bucket: &dyn Bucket,
        source: &mut Source,
    ) -> Result<(Option<Condition>, Arc<View>), RoundError> {
        let before = source.version.clone();
        let condition = self.fetch(bucket, source).await?;
        if before.is_some() && before != source.version {
            self.recorder.look_again();
        }
        let view = self.recorder.refresh().await?;
        // What this process remembers of a store that has vanished isn't true of the new one.
        let is_new_store = source.version.is_none() && view.record.began_anew.contains(&view.leader.cluster);
        if source.manifest.is_none() || is_new_store {
            source.manifest.insert(Manifest::default()).complete(&view.record);
        }
        Ok((condition, view))
    }

    /// Called after the manifest was read. A deposed leader's write therefore either comes before its successor's
    /// write, or fails its condition.
    async fn confirm_leadership(&self) -> Result<(), RoundError> {
        Ok(self.store.archive().archive_progress(QUORUM_TIMEOUT).await.map(drop)?)
    }

    async fn fetch(&self, bucket: &dyn Bucket, source: &mut Source) -> Result<Option<Condition>, RoundError> {
        let is_forbidden = source.forbidden_at.is_some_and(|at| at.elapsed() < FORBIDDEN_PAUSE);
        let capabilities = self.health.lock().capabilities;
        if is_forbidden || capabilities.is_some_and(|found| !found.may_read) {
            source.manifest.get_or_insert_default();
            return Ok(None);
        }
        // A manifest that existed only in memory lacks the timelines of other clusters, so it is discarded.
        source.manifest.take_if(|manifest| manifest.location.is_empty() && source.version.is_none());
        let name = self.settings.location.name();
        let found = match bucket.head(&Manifest::name(name)).await {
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
            match document::read(bucket, name).await {
                Ok(Some(stored)) => {
                    condition = Condition::Matches(stored.version.clone());
                    source.manifest = Some(stored.content);
                    source.version = Some(stored.version);
                }
                Ok(None) => condition = Condition::Absent,
                Err(error @ (unpack::Error::Damaged(_) | unpack::Error::Store(Error::Cold(_)))) => {
                    // The manifest may belong to another cluster that uses other keys. Only the owner of the prefix
                    // replaces it.
                    if !self.prefix.is_held() {
                        source.manifest.get_or_insert_default();
                        return Ok(None);
                    }
                    tracing::warn!("{error}; writing the manifest anew");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Some(condition))
    }

    fn do_without(&self, source: &mut Source, why: &str) {
        if source.forbidden_at.replace(Instant::now()).is_none() {
            let name = Manifest::name(self.settings.location.name());
            tracing::warn!("the account may not keep {name}, so a recovery has to rely on listings: {why}");
        }
        source.manifest = Some(Manifest::default());
        source.version = None;
    }

    /// Returns the timeline in the `facts`, if the cluster still writes it, or is about to.
    fn verified<'a>(&self, facts: &'a Facts) -> Option<&'a OwnTimeline> {
        let (current, _) = self.store.archive().position();
        let is_beginning =
            |timeline: &OwnTimeline| timeline.base.is_some() && TimelineState::decode(&current).is_beginning();
        facts.timeline.as_ref().filter(|timeline| timeline.name == current || is_beginning(timeline))
    }

    fn own_timeline(&self, manifest: &Manifest, facts: &Facts, cluster: &ClusterId) -> Option<usize> {
        let verified = self.verified(facts).and_then(|timeline| manifest.position(cluster, &timeline.name));
        verified.or_else(|| manifest.last_of(cluster))
    }

    /// Writes what this leader knows into the `manifest`.
    fn state_facts(&self, manifest: &mut Manifest, facts: &Facts, View { record, leader, .. }: &View) {
        let cluster = &leader.cluster;
        if let Some(end) = &facts.earlier_end
            && let Some(at) = manifest.position(cluster, &end.timeline)
        {
            manifest.timelines[at].reached = manifest.timelines[at].reached.max(end.index);
        }
        let timeline = self.verified(facts);
        let last = manifest.last_of(cluster);
        let found = timeline.map_or(last, |timeline| manifest.position(cluster, &timeline.name));
        if timeline.is_none() && facts.backup.is_none() {
            return;
        }
        let without_archive = last.filter(|last| manifest.timelines[*last].timeline.is_empty());
        let own = found.or(without_archive).unwrap_or_else(|| {
            manifest.timelines.push(TimelineRecord { cluster: cluster.clone(), ..TimelineRecord::default() });
            manifest.timelines.len() - 1
        });
        let recorded = &mut manifest.timelines[own];
        if recorded.writer.is_empty() {
            let Origin { sha256, end, .. } = leader.origin.clone();
            let end = timeline.and_then(|timeline| timeline.previous.known()).or(end);
            recorded.origin = Origin { sha256, end, ..Origin::default() }.to_string();
            recorded.is_managed |= recorded.timeline.is_empty() && timeline.is_none();
        }
        if let Some(timeline) = timeline {
            timeline.state(recorded, &self.store.members().identity().process(), self.settings.location.encrypt_to());
        }
        if let Some(backup) = &facts.backup {
            manifest.record_backup(cluster, backup);
        }
        // Of two clusters with the same writes, only one may call itself current, or they would take turns for ever.
        let now_ms = self.world.clock.now().as_millis();
        let has_equal =
            record.open().any(|source| source.cluster != *cluster && source.uploaded().contains(&leader.writes));
        if leader.role == Role::Current && (self.prefix.is_held() || !has_equal) {
            return manifest.settle(own, &leader.writes, record, now_ms);
        }
        let recorded = &mut manifest.timelines[own];
        if recorded.standing != Standing::Current && leader.role == Role::Conflict {
            recorded.standing = Standing::Claiming;
        } else if recorded.standing != Standing::Current && now_ms.abs_diff(recorded.ended_ms) >= IN_USE_INTERVAL_MS {
            recorded.ended_ms = now_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(from: u64, reached: u64) -> OwnTimeline {
        let base = OwnBase { root: format!("base/{reached}"), reached, segment: reached };
        OwnTimeline { name: "t".into(), from, base: Some(base), ..OwnTimeline::default() }
    }

    #[test]
    fn a_late_update_of_an_earlier_leader_takes_nothing_back() {
        let mut recorded = TimelineRecord::default();
        own(11, 20).state(&mut recorded, &"later".into(), Vec::new());
        assert!(!recorded.is_managed, "only a timeline that is recorded from its beginning may be removed");
        own(0, 10).state(&mut recorded, &"earlier".into(), Vec::new());
        assert_eq!((recorded.reached, recorded.segment, recorded.roots.len(), recorded.is_managed), (20, 20, 2, true));
    }

    #[test]
    fn leaders_with_different_keys_begin_a_period_at_each_turn() {
        let mut recorded = TimelineRecord::default();
        for (from, reached, key) in [(0, 10, "a"), (0, 12, "a"), (15, 20, "b"), (0, 12, "a")] {
            own(from, reached).state(&mut recorded, &"writer".into(), vec![key.into()]);
        }
        let periods = recorded.keys.iter().map(|period| (period.from, &*period.encrypt_to[0]));
        assert_eq!(Vec::from_iter(periods), [(0, "a"), (15, "b"), (21, "a")]);
    }
}
