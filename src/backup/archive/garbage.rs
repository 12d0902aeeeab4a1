//! Garbage collection: removes base backups that have expired, their log, and the pages that no other base backup
//! needs.
//!
//! ```text
//! base/ ─► older than `keep` ─┬─► kept/, while a tier or a name wants it ─┐
//!                             └───────────────────────────────────────────┴─► retired/ ─► after a day: removed
//! ```
//!
//! New restores don't use a retired root. But for a *grace period* it keeps its objects from being removed, for readers
//! that have opened it before: a restore, or a deposed leader whose next root shares these objects. After that, its
//! log, its pages and the root itself are removed. If the object store is full, there is no room to copy a root to
//! `retired/`, and everything that has expired is removed at once.
//!
//! An object store may refuse to remove an object that is locked. That is no failure: a locked root stays with all that
//! it needs, and a later pass tries again.
//!
//! The current timeline and its predecessors count as one sequence of base backups. The manifest says which roots must
//! stay, so a listing that lags only delays the collection. A pass has two halves: [`Collector::retire`] only adds
//! objects, and [`Collector::remove`] only removes objects. Between the two, the caller records the new names of the
//! roots in the manifest.

#![allow(dead_code)]
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::time::Instant;

use super::names::NamedBases;
use super::needed::{Needed, Staying};
use super::pages::{Inventory, ObjectId};
use super::restoring::recovery_point::CLOCK_SKEW_MAX;
use super::retention::expiry::{Age, End, first_kept, has_ended_before};
use super::retention::tiers::{Dated, Tiers};
use super::timelines::{self, Indexed, Timeline, list_kind};
use super::view::list_objects;
use crate::access::unpack::Error;
use crate::manifest::{Manifest, Standing, TimelineRecord};
use rqlite_base::world::UnixTime;
use rqlite_objects::{self as objects, Bucket, Condition, Labels, ListedObject, put, remove_unless_locked, split};

/// The grace period: how long a retired root stays, unless `keep` is shorter. An object that no root has ever referred
/// to stays this long too.
const GRACE: Duration = Duration::from_secs(24 * 3600);

/// If the object store refuses the writes of this many passes in a row, the failure isn't considered temporary.
const STUCK_PASSES: u32 = 5;

/// A cluster that runs beside the current one says so much more often than this.
const RIVAL_SILENCE: Duration = Duration::from_secs(3600);

/// What a pass works with.
pub(crate) struct Scope<'a> {
    pub bucket: &'a Arc<dyn Bucket>,
    /// The same bucket without encryption. Roots are moved without decrypting them, because the nodes may lack their
    /// keys.
    pub plain: &'a dyn Bucket,
    /// The directory of the archive.
    pub archive: &'a str,
    pub manifest: &'a Manifest,
    /// The position of this cluster's timeline in the manifest.
    pub own: usize,
    /// Whether this cluster is responsible for the other timelines too.
    pub tends_others: bool,
    /// The base backups that have a name. They come from a listing, which is safe: only the newest base backup gets a
    /// name, so the name is listed long before that base backup expires.
    pub names: &'a NamedBases,
    pub keep: Duration,
    pub tiers: Tiers,
    /// This node's clock.
    pub now: UnixTime,
}

/// Applies the retention settings. Between passes it remembers what it has read, and since when it has known each root.
#[derive(Default)]
pub(crate) struct Collector {
    /// Roots that this process has removed, but that the manifest still names because a full object store has refused
    /// the update. They must not be mistaken for lost roots, which keep all older pages from being removed.
    removed: BTreeSet<String>,
    /// Cached listings of the other timelines, each with the roots that the manifest had when it was listed.
    listings: BTreeMap<String, (BTreeSet<String>, Timeline)>,
    needed: Needed,
    pub watch: Watch,
    /// For the directory of each timeline: the index before which its log has been removed.
    log_cuts: BTreeMap<String, u64>,
    pub swept_at: Option<Instant>,
    refusals: Option<Refusals>,
}

/// Since when, and in how many passes, the object store has refused what retention has to write.
#[derive(Clone, Copy)]
struct Refusals {
    since: Instant,
    passes: u32,
}

/// Since when this process has known each root, and the end of each timeline, by its monotonic clock. A key that a pass
/// hasn't asked for is forgotten.
#[derive(Default)]
pub(crate) struct Watch {
    pub at: Option<Instant>,
    before: BTreeMap<Watched, Instant>,
    now: BTreeMap<Watched, Instant>,
}

/// A fact whose age [`Watch`] measures.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Watched {
    /// The root with this name exists.
    Root(String),
    /// The manifest names this root, but the object store doesn't have it.
    MissingRoot(String),
    /// The timeline at `path` has ended at this time.
    End { path: String, ended_ms: u64 },
}

/// The state of a pass between its two halves.
pub(crate) struct Pass {
    timelines: Vec<Surveyed>,
    /// The object store's current time, estimated by the modification time of the newest base backup.
    store_now: UnixTime,
    /// Whether room is needed so urgently that nothing waits for its grace period.
    is_urgent: bool,
    /// Why a root could not be moved.
    pub failure: Option<Error>,
}

/// A timeline of the manifest with the roots that were found for it. Either the pass collects its garbage, or it may share
/// pages with a timeline whose garbage is collected.
struct Surveyed {
    recorded: TimelineRecord,
    /// The roots that exist, and stay in this pass.
    timeline: Timeline,
    /// Roots that the manifest names, but that the object store doesn't seem to have. Their pages are kept for a grace
    /// period, in case the object store is wrong.
    missing: Vec<Indexed>,
    /// The names that moved roots had before.
    moved: Vec<Indexed>,
    /// Roots that are removed in this pass, with the pages that only they need.
    due: Vec<Indexed>,
    /// The new value of [`TimelineRecord::named`].
    named: BTreeSet<u64>,
    is_tended: bool,
    /// Whether all its recovery points are older than `keep`.
    has_ended: bool,
    /// The index of its oldest base backup that hasn't expired.
    first_kept: u64,
}

/// Identifies a timeline of the manifest that has no objects left.
pub(crate) struct GoneLine {
    pub cluster: String,
    pub timeline: String,
}

/// What a pass has removed completely, so that the manifest can forget it.
#[derive(Default)]
pub(crate) struct Gone {
    pub timelines: Vec<GoneLine>,
    /// The clusters whose timelines have all ended more than `keep` ago.
    pub ended_clusters: Vec<String>,
}

impl Watch {
    fn elapsed(&mut self, key: Watched) -> Duration {
        let since = self.before.get(&key).copied().unwrap_or(self.at.unwrap());
        self.at.unwrap() - *self.now.entry(key).or_insert(since)
    }

    fn restart(&mut self, key: Watched) {
        self.now.insert(key, Instant::now());
    }

    fn end_pass(&mut self) {
        self.before = std::mem::take(&mut self.now);
    }
}

impl Scope<'_> {
    fn grace(&self) -> Duration {
        self.keep.min(GRACE)
    }
}

impl Pass {
    /// Updates the `manifest` so that it names exactly the roots that stay after this pass.
    pub(crate) fn record(&self, manifest: &mut Manifest) {
        for surveyed in self.timelines.iter().filter(|surveyed| surveyed.is_tended) {
            let Some(at) = manifest.position(&surveyed.recorded.cluster, &surveyed.recorded.timeline) else { continue };
            manifest.timelines[at].named.clone_from(&surveyed.named);
            let roots = &mut manifest.timelines[at].roots;
            let directory = &surveyed.timeline.directory;
            // Roots that were recorded since the survey stay.
            roots.retain(|root| !surveyed.recorded.roots.contains(root));
            roots.extend(surveyed.missing.iter().map(|root| root.object.name[directory.len()..].to_string()));
        }
    }
}

impl Collector {
    /// The first half of a pass: copies the base backups that have expired to `kept/` or `retired/`. `is_full` says
    /// that the object store has just refused an upload for lack of room.
    pub(crate) async fn retire(&mut self, scope: &Scope<'_>, is_full: bool) -> Result<Pass, Error> {
        let mut timelines = self.survey(scope).await?;
        let own = timelines.iter().find(|surveyed| surveyed.is_tended && surveyed.is_own(scope));
        let newest = own.and_then(|own| own.timeline.bases.iter().rev().find(|base| !base.object.written.is_epoch()));
        let store_now = newest.map_or(UnixTime::EPOCH, |base| base.object.written);
        // Nothing expires until the listing shows a base backup of this cluster's own timeline, which replaces the old
        // ones.
        if newest.is_none() {
            timelines.iter_mut().for_each(|surveyed| surveyed.is_tended = false);
        }
        self.find_expired(scope, &mut timelines);
        let lineage = timelines.iter().filter(|surveyed| surveyed.is_in_lineage(scope));
        let roots = lineage.flat_map(|surveyed| surveyed.timeline.kept.iter().chain(&surveyed.timeline.bases));
        let chosen = chosen(scope.tiers, scope.now, roots);
        let mut pass = Pass { timelines: Vec::new(), store_now, is_urgent: is_full, failure: None };
        for mut surveyed in timelines {
            if surveyed.is_tended {
                self.move_roots(scope, &mut surveyed, &chosen, &mut pass).await;
                // A restore can find a moved root until this pass ends. An earlier copy under its new name, which an
                // interrupted pass has left, must not shorten its grace period.
                for root in &surveyed.timeline.retired {
                    if surveyed.moved.iter().any(|moved| moved.index == root.index) {
                        self.watch.restart(Watched::Root(root.object.name.clone()));
                    }
                }
                let is_due = |root: &mut Indexed| self.has_had_grace(scope, &root.object, &pass);
                let due: Vec<Indexed> = surveyed.timeline.retired.extract_if(.., is_due).collect();
                surveyed.due.extend(due);
            }
            pass.timelines.push(surveyed);
        }
        Ok(pass)
    }

    /// Notes whether the writes of a pass `have_failed`. Returns whether the removals are to go ahead even after failed
    /// writes.
    pub(crate) fn note_writes(&mut self, scope: &Scope<'_>, pass: &Pass, have_failed: bool) -> bool {
        let Refusals { since, passes } = self.refusals.unwrap_or(Refusals { since: Instant::now(), passes: 0 });
        self.refusals = have_failed.then_some(Refusals { since, passes: passes + 1 });
        pass.is_urgent || self.is_stuck(scope)
    }

    /// Whether the object store has refused writes for a whole grace period. It may be full, and report that with an
    /// error that we don't recognise.
    fn is_stuck(&self, scope: &Scope<'_>) -> bool {
        self.refusals
            .is_some_and(|Refusals { since, passes }| since.elapsed() >= scope.grace() && passes >= STUCK_PASSES)
    }

    /// Whether a root has been in `kept/` or `retired/` for so long that no restore that found it in `base/` is still
    /// running.
    fn has_had_grace(&mut self, scope: &Scope<'_>, root: &ListedObject, pass: &Pass) -> bool {
        let is_old_by_store = !root.written.is_epoch() && root.written + scope.grace() <= pass.store_now;
        self.watch.elapsed(Watched::Root(root.name.clone())) >= scope.grace() || is_old_by_store || pass.is_urgent
    }

    /// Finds the roots of the timelines whose garbage this cluster collects, and of the timelines that share pages.
    async fn survey(&mut self, scope: &Scope<'_>) -> Result<Vec<Surveyed>, Error> {
        let all = &scope.manifest.timelines;
        let mut listings = std::mem::take(&mut self.listings);
        let mut timelines = Vec::new();
        let removed = std::mem::take(&mut self.removed);
        for (at, recorded) in all.iter().enumerate() {
            let is_over = matches!(recorded.standing, Standing::Former | Standing::Beside);
            let is_tended = at == scope.own || scope.tends_others && recorded.is_managed && is_over;
            if !is_tended
                && recorded.shares.is_empty()
                && !all.iter().any(|other| other.shares.contains(&recorded.path()))
            {
                continue;
            }
            let directory = recorded.directory(scope.archive);
            let listed = listings.remove(&directory).filter(|(roots, _)| *roots == recorded.roots && at != scope.own);
            let mut timeline = match listed {
                Some((_, timeline)) => timeline,
                None if recorded.timeline.is_empty() => Timeline::new(&directory),
                None => {
                    let timeline = Timeline::open(&**scope.bucket, &directory).await?;
                    Timeline { retired: list_kind(&**scope.bucket, &directory, "retired").await?, ..timeline }
                }
            };
            self.listings.insert(directory, (recorded.roots.clone(), timeline.clone()));
            let mut missing = Vec::new();
            for Indexed { index, object: root } in recorded.objects(scope.archive).roots() {
                if timeline.roots().any(|listed| listed.object.name == root.name) {
                    continue;
                }
                match scope.bucket.head(&root.name).await? {
                    Some(found) => timeline.add(ListedObject { size: found.size, ..root.clone() }),
                    None if removed.contains(&root.name) => _ = self.removed.insert(root.name.clone()),
                    None => missing.push(Indexed { index: *index, object: root.clone() }),
                }
            }
            missing.retain(|Indexed { index, object: root }| {
                let is_moved = timeline.roots().any(|other| other.index == *index);
                !is_moved && self.watch.elapsed(Watched::MissingRoot(root.name.clone())) < scope.grace()
            });
            timelines.push(Surveyed {
                recorded: recorded.clone(),
                timeline,
                missing,
                moved: Default::default(),
                due: Default::default(),
                named: Default::default(),
                is_tended,
                has_ended: false,
                first_kept: 0,
            });
        }
        Ok(timelines)
    }

    /// Sets [`Surveyed::first_kept`] and [`Surveyed::has_ended`].
    fn find_expired(&mut self, scope: &Scope<'_>, timelines: &mut [Surveyed]) {
        let mut ages = Vec::new();
        for surveyed in timelines.iter().filter(|surveyed| surveyed.is_in_lineage(scope)) {
            for Indexed { object: base, .. } in &surveyed.timeline.bases {
                let time = timelines::times(&base.name).map_or(base.written, |times| times.time);
                ages.push(Age {
                    time,
                    written: base.written,
                    watched: self.watch.elapsed(Watched::Root(base.name.clone())),
                });
            }
        }
        let first = first_kept(&ages, scope.keep);
        let mut expired = first.unwrap_or(0);
        for surveyed in timelines.iter_mut().filter(|surveyed| surveyed.is_tended) {
            let Surveyed { recorded, timeline, .. } = &*surveyed;
            let is_own = *recorded == scope.manifest.timelines[scope.own];
            let margin = if recorded.standing == Standing::Former { Duration::ZERO } else { RIVAL_SILENCE };
            let watched = self.watch.elapsed(Watched::End { path: recorded.path(), ended_ms: recorded.ended_ms });
            let end = End {
                time: UnixTime::from_millis(recorded.ended_ms) + margin,
                written: timeline.bases.last().map_or(UnixTime::EPOCH, |base| base.object.written),
                has_kept_bases: surveyed.is_in_lineage(scope) && expired < timeline.bases.len(),
            };
            let has_ended = !is_own
                && (watched >= scope.keep + margin || first.is_some_and(|first| has_ended_before(end, ages[first])));
            let mut count = 0;
            if surveyed.is_in_lineage(scope) {
                // A predecessor may have gone on writing after the next timeline had begun. Its last two base backups stay
                // until the whole timeline has expired, because restoring those writes needs them.
                count = expired.min(timeline.bases.len().saturating_sub(if is_own { 1 } else { 2 }));
                expired = expired.saturating_sub(timeline.bases.len());
            }
            surveyed.first_kept =
                if has_ended { u64::MAX } else { timeline.bases.get(count).map_or(0, |base| base.index) };
            surveyed.has_ended = has_ended;
        }
    }

    /// Copies the roots of a timeline that have to leave `base/` or `kept/`. If the settings have no tiers at all, the
    /// roots that a tier has kept earlier stay, because this node may have an outdated settings file.
    async fn move_roots(&self, scope: &Scope<'_>, surveyed: &mut Surveyed, chosen: &BTreeSet<String>, pass: &mut Pass) {
        let has_tiers = !scope.tiers.is_empty() && surveyed.is_in_lineage(scope);
        let Surveyed { recorded, timeline, first_kept, moved, due, named, .. } = surveyed;
        let directory = timeline.directory.clone();
        let has_name = |index: u64| scope.names.has(&directory, index);
        let is_chosen = |index: u64, root: &ListedObject| has_name(index) || chosen.contains(&identity_of(&root.name));
        let mut leaving: Vec<Indexed> = timeline.bases.extract_if(.., |base| base.index < *first_kept).collect();
        let may_leave = |index: &u64| has_tiers || recorded.named.contains(index);
        leaving.extend(
            timeline
                .kept
                .extract_if(.., |Indexed { index, object: root }| may_leave(index) && !is_chosen(*index, root)),
        );
        // A retired root with a name is brought back. An earlier pass has missed the name, because a listing lagged.
        leaving.extend(timeline.retired.extract_if(.., |listed| has_name(listed.index)));
        for Indexed { index, object: root } in leaving {
            let is_kept = is_chosen(index, &root);
            let name =
                format!("{}{}/{}", timeline.directory, if is_kept { "kept" } else { "retired" }, split(&root.name).1);
            if timeline.roots().any(|other| other.object.name == name) {
                moved.push(Indexed { index, object: root });
                continue;
            }
            if !is_kept && (pass.is_urgent || !timelines::is_paged(&root.name)) {
                due.push(Indexed { index, object: root });
                continue;
            }
            match copy(scope.plain, &root.name, &name).await {
                Ok(()) => {
                    timeline.add(ListedObject { name, size: root.size, ..ListedObject::default() });
                    moved.push(Indexed { index, object: root });
                }
                // A listing that lags has shown a root that was moved before.
                Err(objects::Error::Missing(_)) => {}
                Err(objects::Error::Cold(_)) if !is_kept => due.push(Indexed { index, object: root }),
                Err(error) if !is_kept && (matches!(error, objects::Error::Full(_)) || self.is_stuck(scope)) => {
                    pass.is_urgent = true;
                    due.push(Indexed { index, object: root });
                }
                Err(error) => {
                    pass.failure.get_or_insert(Error::from(error).naming(&root.name));
                    timeline.add(root);
                }
            }
        }
        // The removal of a root from `kept/` may fail because it is locked. Its index therefore stays in `named` for as
        // long as any copy of the root exists.
        let indexes = timeline.roots().chain(&*due).map(|root| root.index);
        *named = indexes.filter(|index| has_name(*index) || recorded.named.contains(index)).collect();
    }

    /// Removes what the first half of the `pass` has found to be due.
    pub(crate) async fn remove(&mut self, scope: &Scope<'_>, pass: &Pass) -> Result<Gone, Error> {
        let bucket = &**scope.bucket;
        let tended = || pass.timelines.iter().filter(|surveyed| surveyed.is_tended);
        // Roots that restores can still find are removed first, so that no such root is ever left without its objects.
        let mut released = Vec::new();
        let mut locked: Vec<Indexed> = Vec::new();
        for surveyed in tended() {
            surveyed.assert_may_be_collected(scope);
            if !surveyed.moved.is_empty() || !surveyed.due.is_empty() {
                self.listings.remove(&surveyed.timeline.directory);
            }
            // If one of these roots can't be read, `sweep` later removes its objects, like those that no root refers
            // to.
            let mut inventory = Inventory::default();
            inventory.update(scope.bucket, &surveyed.due).await?;
            released.push(inventory);
            for offered in
                surveyed.moved.iter().chain(surveyed.due.iter().filter(|root| !is_retired(&root.object.name)))
            {
                if !remove_unless_locked(bucket, &offered.object.name).await? {
                    locked.push(offered.clone());
                }
            }
            self.removed.extend(surveyed.due.iter().map(|root| root.object.name.clone()));
        }
        let locked_in = |timeline: &Timeline| -> Vec<Indexed> {
            locked
                .iter()
                .filter(|root| timelines::directory_of(&root.object.name) == timeline.directory)
                .cloned()
                .collect()
        };
        let staying = pass.timelines.iter().map(|Surveyed { timeline, missing, recorded, .. }| Staying {
            directory: &timeline.directory,
            roots: timeline.roots().chain(missing).cloned().chain(locked_in(timeline)).collect(),
            shares: &recorded.shares,
        });
        self.needed.update(scope.bucket, &staying.collect::<Vec<_>>()).await?;
        let mut unfinished = BTreeSet::new();
        for (surveyed, released) in tended().zip(released) {
            let locked = locked_in(&surveyed.timeline);
            unfinished.extend(locked.first().map(|_| &surveyed.recorded.timeline));
            let with_log = locked.iter().filter(|root| split(&root.object.name).0.ends_with("/base/"));
            let first_offered = with_log.map(|listed| listed.index).fold(surveyed.first_kept, u64::min);
            self.expire_log(scope, surveyed, first_offered, pass).await?;
            for (object, _) in released.objects() {
                // The roots of a timeline that wasn't surveyed may need the object.
                let is_surveyed = pass.timelines.iter().any(|other| other.timeline.directory == *object.directory);
                if is_surveyed && !self.needed.has(&object.directory, &object.id) {
                    self.remove_pages(bucket, &object.directory, &object.id, &object.name()).await?;
                }
            }
            for Indexed { object: retired, .. } in surveyed.due.iter().filter(|root| is_retired(&root.object.name)) {
                if !remove_unless_locked(bucket, &retired.name).await? {
                    unfinished.insert(&surveyed.recorded.timeline);
                }
            }
        }
        let mut gone = Gone::default();
        let has_ended = |recorded: &TimelineRecord| {
            pass.timelines.iter().any(|surveyed| surveyed.has_ended && surveyed.recorded == *recorded)
        };
        for cluster in scope.manifest.backups.keys() {
            let mut timelines =
                scope.manifest.timelines.iter().filter(|recorded| recorded.cluster == *cluster).peekable();
            gone.ended_clusters
                .extend((timelines.peek().is_some() && timelines.all(has_ended)).then(|| cluster.clone()));
        }
        if pass.is_urgent || self.swept_at.is_none_or(|at| at.elapsed() >= scope.grace()) {
            gone.timelines = self.sweep(scope, pass).await?;
            gone.timelines.retain(|recorded| !unfinished.contains(&recorded.timeline));
            self.swept_at = Some(Instant::now());
        }
        self.watch.end_pass();
        Ok(gone)
    }

    /// Removes the segments and proofs that belong only to base backups which left `base/` at least a grace period ago.
    /// `first_offered` is the index of the oldest base backup that is still in `base/`.
    async fn expire_log(
        &mut self,
        scope: &Scope<'_>,
        surveyed: &Surveyed,
        first_offered: u64,
        pass: &Pass,
    ) -> Result<(), Error> {
        let bucket = &**scope.bucket;
        let timeline = &surveyed.timeline;
        // Base backups expire in order. If one has had its grace period, so have all older ones, so only the newest
        // such base backup matters.
        let kept = timeline.kept.iter().filter(|root| self.has_had_grace(scope, &root.object, pass));
        let Some(newest) = kept.chain(&surveyed.due).map(|base| base.index).max() else { return Ok(()) };
        let next = timeline.roots().map(|root| root.index).filter(|index| *index > newest).min();
        let first = next.unwrap_or(u64::MAX).min(first_offered);
        if self.log_cuts.get(&timeline.directory) >= Some(&first) {
            return Ok(());
        }
        assert!(first <= surveyed.first_kept, "the log of a base backup that hasn't expired would be removed");
        for Indexed { object: proof, .. } in timeline.proofs.iter().filter(|proof| proof.index < first) {
            remove_unless_locked(bucket, &proof.name).await?;
        }
        // A segment ends where the next one begins, so it is removed only after the next one has been seen.
        let mut segments = timeline.segments(bucket, 0);
        let mut before = None::<ListedObject>;
        while let Some(Indexed { index: begins, object: segment }) = segments.try_next().await?
            && begins <= first.saturating_add(1)
        {
            // If a segment is locked, the later segments are locked for even longer, so there is no point in trying
            // them.
            if let Some(before) = before.replace(segment)
                && !remove_unless_locked(bucket, &before.name).await?
            {
                return Ok(());
            }
        }
        if let Some(last) = before.filter(|_| first == u64::MAX)
            && !remove_unless_locked(bucket, &last.name).await?
        {
            return Ok(());
        }
        self.log_cuts.insert(timeline.directory.clone(), first);
        Ok(())
    }

    /// Removes the pages that failed uploads have left. Returns the timelines that have no objects left.
    async fn sweep(&mut self, scope: &Scope<'_>, pass: &Pass) -> Result<Vec<GoneLine>, Error> {
        let bucket = &**scope.bucket;
        let mut gone = Vec::new();
        for Surveyed { recorded, timeline, has_ended, .. } in
            pass.timelines.iter().filter(|surveyed| surveyed.is_tended)
        {
            let directory = &timeline.directory;
            // The objects of an upload that is still running have a higher index than all roots. An upload with a lower
            // index has been abandoned.
            let newest = if *has_ended { u64::MAX } else { timeline.bases.last().map_or(0, |base| base.index) };
            let mut is_empty = *has_ended && timeline.roots().next().is_none();
            let listed =
                if recorded.timeline.is_empty() { BTreeMap::new() } else { list_objects(bucket, directory, 0).await? };
            // A full object store gets no new base backups, so `store_now` doesn't advance, and no object would ever
            // seem old. But an object that is older than all roots in `base/` has expired in any case.
            let expired_before = timeline.bases.first().filter(|_| pass.is_urgent).map_or(0, |base| base.index);
            for (id, object) in listed {
                let is_old = object.written + GRACE <= pass.store_now || id.index < expired_before;
                let is_garbage = id.index <= newest && is_old && !self.needed.has(directory, &id);
                is_empty &= is_garbage && self.remove_pages(bucket, directory, &id, &object.name).await?;
            }
            if is_empty {
                self.log_cuts.remove(directory);
                gone.push(GoneLine { cluster: recorded.cluster.clone(), timeline: recorded.timeline.clone() });
            }
        }
        self.remove_abandoned_timelines(scope, pass).await?;
        Ok(gone)
    }

    /// Removes the timelines that the manifest doesn't know, and that have nothing but pages: their first base backup
    /// was never completed.
    async fn remove_abandoned_timelines(&self, scope: &Scope<'_>, pass: &Pass) -> Result<(), Error> {
        let bucket = &**scope.bucket;
        let cluster = &scope.manifest.timelines[scope.own].cluster;
        let within = if scope.tends_others { scope.archive.into() } else { format!("{}{cluster}/", scope.archive) };
        let mut after = String::new();
        while let Some(first) = bucket.list_under(&within, &after).try_next().await? {
            let end =
                first.name[scope.archive.len()..].match_indices('/').nth(1).map(|(at, _)| scope.archive.len() + at);
            // `0` sorts right after the slash, so this skips the whole timeline.
            after = end.map_or(first.name.clone(), |end| format!("{}0", &first.name[..end]));
            // Names in `base/`, `kept/` and `log/` sort before `pages/`. If the first object is one of pages, the
            // timeline has none of them.
            let Some((directory, _)) = ObjectId::parse(&first.name) else { continue };
            if scope.manifest.timelines.iter().any(|recorded| recorded.directory(scope.archive) == directory) {
                continue;
            }
            let objects = list_objects(bucket, directory, 0).await?;
            if objects.values().all(|object| object.written + GRACE <= pass.store_now) {
                for (id, object) in objects.iter().filter(|(id, _)| !self.needed.has(directory, id)) {
                    self.remove_pages(bucket, directory, id, &object.name).await?;
                }
            }
        }
        Ok(())
    }

    /// Removes the object `name`, which holds the pages `id` of the timeline in `directory`. Returns false if the
    /// object is locked.
    async fn remove_pages(
        &self,
        bucket: &dyn Bucket,
        directory: &str,
        id: &ObjectId,
        name: &str,
    ) -> Result<bool, Error> {
        assert!(!self.needed.has(directory, id), "{name} would be removed, although a base backup needs its pages");
        Ok(remove_unless_locked(bucket, name).await?)
    }
}

impl Surveyed {
    /// Whether this is the cluster's own timeline, or a predecessor that this cluster is responsible for.
    fn is_in_lineage(&self, scope: &Scope<'_>) -> bool {
        self.is_tended && (self.recorded.standing == Standing::Former || self.is_own(scope))
    }

    fn is_own(&self, scope: &Scope<'_>) -> bool {
        self.recorded == scope.manifest.timelines[scope.own]
    }

    /// Asserts the facts that allow a pass to remove objects of this timeline.
    fn assert_may_be_collected(&self, scope: &Scope<'_>) {
        if self.is_own(scope) {
            assert!(!self.has_ended, "this cluster's own timeline would be removed as a whole");
            assert!(!self.timeline.bases.is_empty(), "this cluster's own timeline would lose its last base backup");
        } else {
            assert!(scope.tends_others, "a cluster that isn't responsible for other timelines would collect one");
            assert!(self.recorded.is_managed, "a timeline that retention doesn't manage would be collected");
            assert!(
                self.recorded.standing != Standing::Current,
                "another cluster's current timeline would be collected"
            );
            assert!(
                self.recorded.standing != Standing::Claiming,
                "a timeline that may have later writes would be collected"
            );
        }
    }
}

/// Returns a string that identifies a root, whether it is in `base/`, `kept/` or `retired/`.
pub(super) fn identity_of(root: &str) -> String {
    format!("{}{}", timelines::directory_of(root), split(root).1)
}

fn is_retired(root: &str) -> bool {
    split(root).0.ends_with("/retired/")
}

/// Returns the [identities](identity_of) of those of the `roots` that the `tiers` keep. `now` is this machine's clock.
pub(super) fn chosen<'a>(tiers: Tiers, now: UnixTime, roots: impl Iterator<Item = &'a Indexed>) -> BTreeSet<String> {
    let mut chosen = BTreeSet::new();
    let mut identities = Vec::new();
    let mut dates = Vec::new();
    for Indexed { object: root, .. } in roots {
        let Some(timelines::BaseTimes { time, .. }) = timelines::times(&root.name) else { continue };
        if root.written.is_epoch() {
            // No listing has shown this root yet, so the object store's time for it is unknown. It is kept, but doesn't
            // displace another root from a tier.
            chosen.extend((!tiers.is_empty()).then(|| identity_of(&root.name)));
            continue;
        }
        let is_after = |clock: UnixTime| time > clock + CLOCK_SKEW_MAX;
        identities.push(identity_of(&root.name));
        dates.push(Dated { time, is_from_future: is_after(now), is_ahead_of_store: is_after(root.written) });
    }
    chosen.extend(tiers.choose(&dates).into_iter().map(|at| identities[at].clone()));
    chosen
}

pub(super) async fn copy(bucket: &dyn Bucket, from: &str, to: &str) -> Result<(), objects::Error> {
    let content: Vec<_> = bucket.read(from).await?.1.try_collect().await?;
    put(bucket, to, &Labels::new(), Condition::None, content.concat().into()).await
}
