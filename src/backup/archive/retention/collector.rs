//! Carries out the plan of retention, and decides nothing. If the object store refuses a step, the collector notes that
//! in the survey, and asks for a new plan.
//!
//! A pass has two halves: [`Collector::copy_roots`] only adds objects, and [`Collector::remove`] removes them. Between
//! the two, the caller records the new names of the roots in the manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::TryStreamExt;
use tokio::time::Instant;

use super::plan::{Fate, Plan};
use super::policy::{Agent, Care, Policy};
use crate::access::unpack::Error;
use crate::archive::timelines::{self, Indexed, Timeline};
use crate::archive::view::Presence;
use crate::archive::view::survey::{Attempt, Root, Shelf, Survey, Surveyed};
use crate::manifest::{Manifest, Standing, TimelineRecord};
use rqlite_objects::{self as objects, Bucket, Condition, Labels, put, remove_unless_locked};

/// If the object store refuses the writes of this many passes in a row, the failure isn't considered temporary.
const STUCK_PASSES: u32 = 5;

/// What is remembered from pass to pass.
#[derive(Default)]
pub(crate) struct Collector {
    pub survey: Survey,
    /// For the directory of each timeline: up to where its log has been removed.
    log_cuts: BTreeMap<String, u64>,
    /// When all objects of pages were last listed.
    pub swept_at: Option<Instant>,
    /// Since when, and in how many passes, the object store has refused what retention has to write.
    refusals: Option<(Instant, u32)>,
}

/// What a pass works with.
pub(crate) struct Pass<'a> {
    pub bucket: &'a Arc<dyn Bucket>,
    /// The same bucket without encryption. Roots are moved without decrypting them, because the nodes may lack their
    /// keys.
    pub plain: &'a dyn Bucket,
    /// The directory of the archive.
    pub archive: &'a str,
    pub manifest: &'a Manifest,
    pub policy: Policy,
    /// If set, the object store isn't changed.
    pub is_dry_run: bool,
}

/// The result of the first half of a pass.
#[derive(Default)]
pub(crate) struct Copied {
    /// The manifest's entry for each timeline, before and after the pass.
    entries: Vec<[TimelineRecord; 2]>,
    pub copies: BTreeSet<String>,
    /// Why a root could not be moved.
    pub failure: Option<Error>,
}

/// What a pass has done to each timeline, by its directory.
#[derive(Default)]
pub(crate) struct Removed(pub BTreeMap<String, Tally>);

#[derive(Clone, Default)]
pub(crate) struct Tally {
    pub objects: u64,
    pub bytes: u64,
    /// An object that has stayed, because it is locked.
    pub locked: Option<String>,
    pub has_ended: bool,
    /// Whether nothing is left of it, so that the manifest can forget it.
    pub is_gone: bool,
}

impl Copied {
    /// Updates the `manifest` so that it names exactly the roots that stay after this pass.
    pub(crate) fn record(&self, manifest: &mut Manifest) {
        for [before, after] in &self.entries {
            let Some(at) = manifest.position(&before.cluster, &before.timeline) else { continue };
            let TimelineRecord { roots, named, .. } = &mut manifest.timelines[at];
            named.clone_from(&after.named);
            // Roots that were recorded since the survey stay.
            roots.retain(|root| !before.roots.contains(root));
            roots.extend(after.roots.iter().cloned());
        }
    }
}

impl Removed {
    pub(crate) fn of(&self, directory: &str) -> Tally {
        self.0.get(directory).cloned().unwrap_or_default()
    }

    /// Lets the `manifest` forget the timelines that are gone, unless their clusters have come back meanwhile.
    pub(crate) fn record(&self, manifest: &mut Manifest, archive: &str) {
        manifest.timelines.retain(|recorded| {
            matches!(recorded.standing, Standing::Current | Standing::Claiming)
                || !self.of(&recorded.directory(archive)).is_gone
        });
    }

    /// Removes an object. Returns false if it is locked, which is no failure: a later pass tries again.
    async fn add(&mut self, pass: &Pass<'_>, name: &str, size: u64) -> Result<bool, Error> {
        let is_removed = pass.is_dry_run || remove_unless_locked(&**pass.bucket, name).await?;
        let tally = self.0.entry(timelines::directory_of(name).into()).or_default();
        if is_removed {
            tally.objects += 1;
            tally.bytes += size;
        } else {
            tally.locked.get_or_insert(name.into());
        }
        Ok(is_removed)
    }
}

impl Pass<'_> {
    /// Returns the timelines that the pass may change, and those that may share pages with them.
    fn concerned(&self) -> Vec<&TimelineRecord> {
        let all = &self.manifest.timelines;
        let is_concerned = |one: &&TimelineRecord| {
            matches!(self.policy.agent, Agent::Prune { .. })
                || self.policy.agent.care(&one.directory(self.archive), Some(one)) != Care::Untouched
                || !one.shares.is_empty()
                || all.iter().any(|other| other.shares.contains(&one.path()))
        };
        all.iter().filter(is_concerned).collect()
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), objects::Error> {
        if self.is_dry_run {
            return Ok(());
        }
        let content: Vec<_> = self.plain.read(from).await?.1.try_collect().await?;
        put(self.plain, to, &Labels::new(), Condition::None, content.concat().into()).await
    }
}

impl Collector {
    /// Surveys the archive, and copies the roots that have expired to `kept/` or `retired/`.
    pub(crate) async fn copy_roots(&mut self, pass: &mut Pass<'_>) -> Result<Copied, Error> {
        let own = if let Agent::Leader { own, .. } = &pass.policy.agent { own } else { "" };
        self.survey.refresh(pass.bucket, pass.archive, &pass.concerned(), own).await?;
        pass.policy.instant = Instant::now();
        let mut copied = Copied::default();
        let mut plan = Plan::new(&self.survey, &pass.policy);
        while self.copy_planned(pass, &plan, &mut copied).await {
            plan = Plan::new(&self.survey, &pass.policy);
        }
        for (timeline, planned) in self.survey.timelines.iter().zip(&plan.timelines) {
            let (Some(before), true) = (&timeline.recorded, planned.wanted.care != Care::Untouched) else { continue };
            let relative = |root: &Root| root.name[timeline.directory.len()..].to_string();
            let roots = planned
                .roots(timeline, Fate::stays)
                .filter(|root| root.exists() || before.roots.contains(&relative(root)));
            // A root may turn out to be locked, so its index stays in `named` for as long as any copy of it exists.
            let indexes = timeline.roots.iter().filter(|root| root.exists()).map(|root| root.index);
            let named = indexes
                .filter(|index| pass.policy.names.has(&timeline.directory, *index) || before.named.contains(index));
            let after = TimelineRecord {
                roots: roots.map(relative).collect(),
                named: named.collect(),
                ..TimelineRecord::default()
            };
            copied.entries.push([before.clone(), after]);
        }
        Ok(copied)
    }

    /// Tries to make the copies that the `plan` asks for. Returns whether it asks for any.
    async fn copy_planned(&mut self, pass: &mut Pass<'_>, plan: &Plan, copied: &mut Copied) -> bool {
        let is_stuck = self.is_stuck(&pass.policy);
        let mut has_tried = false;
        for (timeline, planned) in self.survey.timelines.iter_mut().zip(&plan.timelines) {
            for (at, fate) in planned.fates.iter().enumerate() {
                let Fate::Copy(shelf) = *fate else { continue };
                has_tried = true;
                timeline.listed = None;
                let root = &mut timeline.roots[at];
                let object = root.presence.object().expect("only a root that exists is copied").clone();
                let name = root.name_on(shelf);
                let Err(error) = pass.copy(&root.name, &name).await else {
                    copied.copies.insert(name.clone());
                    let copy = Root {
                        index: root.index,
                        presence: Presence::unlisted(&name, object.size),
                        name,
                        seen_at: Instant::now(),
                        attempt: None,
                    };
                    timeline.roots.push(copy);
                    continue;
                };
                root.attempt = Some(Attempt::CopyFailed);
                match (error, shelf) {
                    (objects::Error::Missing(_), _) => {
                        (root.presence, root.seen_at) = (Presence::Missing, Instant::now())
                    }
                    (objects::Error::Cold(_), Shelf::Retired) => root.presence = Presence::Cold(object),
                    (error, Shelf::Retired) if is_stuck || matches!(error, objects::Error::Full(_)) => {
                        pass.policy.is_urgent = true;
                        return true;
                    }
                    (error, _) => _ = copied.failure.get_or_insert(Error::from(error).naming(&root.name)),
                }
            }
        }
        has_tried
    }

    /// Notes whether the writes of a pass `have_failed`. Returns whether the removals are to go ahead even then.
    pub(crate) fn note_writes(&mut self, policy: &Policy, have_failed: bool) -> bool {
        let (since, passes) = self.refusals.unwrap_or((Instant::now(), 0));
        self.refusals = have_failed.then_some((since, passes + 1));
        policy.is_urgent || self.is_stuck(policy)
    }

    /// Whether the object store has refused writes for a whole grace period. It may be full, and report that with an
    /// error that we don't recognise.
    fn is_stuck(&self, policy: &Policy) -> bool {
        self.refusals.is_some_and(|(since, passes)| since.elapsed() >= policy.grace() && passes >= STUCK_PASSES)
    }

    /// Removes what has expired. Roots that restores can find go first, so that none is ever left without its objects.
    /// Retired roots go last, so that the next pass finishes the work of one that was interrupted.
    pub(crate) async fn remove(&mut self, pass: &Pass<'_>, copied: &Copied) -> Result<Removed, Error> {
        let mut removed = Removed::default();
        self.remove_roots(pass, &[Shelf::Base, Shelf::Kept], copied, &mut removed).await?;
        let sweeps = pass.policy.is_urgent || self.swept_at.is_none_or(|at| at.elapsed() >= pass.policy.grace());
        if let Agent::Leader { own, tends_others } = &pass.policy.agent
            && (sweeps || !Plan::new(&self.survey, &pass.policy).pages.is_empty())
        {
            let within = if *tends_others { pass.archive } else { objects::split(&own[..own.len() - 1]).0 };
            self.survey.find_unrecorded(pass.bucket, pass.archive, within, &pass.manifest.timelines).await?;
        }
        if sweeps {
            self.list_pages(pass).await?;
        }
        let plan = Plan::new(&self.survey, &pass.policy);
        for (timeline, planned) in self.survey.timelines.iter().zip(&plan.timelines) {
            let done = self.log_cuts.entry(timeline.directory.clone()).or_default();
            if *done < planned.log_cut
                && timeline.has_objects()
                && cut_log(pass, timeline, planned.log_cut, &mut removed).await?
            {
                *done = planned.log_cut;
            }
        }
        for ((directory, id), size) in &plan.pages {
            removed.add(pass, &id.name(directory), *size).await?;
        }
        self.remove_roots(pass, &[Shelf::Retired], copied, &mut removed).await?;
        for (timeline, planned) in self.survey.timelines.iter().zip(&plan.timelines) {
            let is_planned = |id: &_| plan.pages.contains_key(&(timeline.directory.clone(), *id));
            let is_empty = timeline.pages.as_ref().is_some_and(|pages| pages.keys().all(is_planned))
                && planned.roots(timeline, Fate::stays).all(|root| root.presence == Presence::Missing);
            let tally = removed.0.entry(timeline.directory.clone()).or_default();
            tally.has_ended = planned.wanted.has_ended();
            tally.is_gone = tally.has_ended && is_empty && tally.locked.is_none();
        }
        self.log_cuts.retain(|directory, _| removed.0.get(directory).is_some_and(|tally| !tally.is_gone));
        if sweeps {
            self.swept_at = Some(Instant::now());
        }
        Ok(removed)
    }

    async fn remove_roots(
        &mut self,
        pass: &Pass<'_>,
        shelves: &[Shelf],
        copied: &Copied,
        removed: &mut Removed,
    ) -> Result<(), Error> {
        let plan = Plan::new(&self.survey, &pass.policy);
        for (timeline, planned) in self.survey.timelines.iter_mut().zip(&plan.timelines) {
            for (at, fate) in planned.fates.iter().enumerate() {
                let root = &mut timeline.roots[at];
                if !matches!(fate, Fate::Moved(_) | Fate::Expired) || !shelves.contains(&root.shelf()) {
                    continue;
                }
                timeline.listed = None;
                let is_removed =
                    removed.add(pass, &root.name, root.presence.object().map_or(0, |object| object.size)).await?;
                root.attempt = Some(if is_removed { Attempt::Removed } else { Attempt::Locked });
                // The grace period begins now, even if an earlier pass has made the copy. Writing that copy anew tells
                // later leaders so. If that fails, at worst a running restore of this expired point fails.
                if is_removed && let Fate::Moved(shelf) = *fate {
                    let name = root.name_on(shelf);
                    if !copied.copies.contains(&name) {
                        drop(pass.copy(&name, &name).await);
                    }
                    timeline
                        .roots
                        .iter_mut()
                        .filter(|copy| copy.name == name)
                        .for_each(|copy| copy.seen_at = Instant::now());
                }
            }
        }
        Ok(())
    }

    /// Lists all objects of pages, to find those that failed uploads have left.
    async fn list_pages(&mut self, pass: &Pass<'_>) -> Result<(), Error> {
        for timeline in &mut self.survey.timelines {
            if pass.policy.agent.care(&timeline.directory, timeline.recorded.as_ref()) != Care::Untouched {
                timeline.list_pages(&**pass.bucket).await?;
            }
        }
        Ok(())
    }
}

/// Removes the segments and proofs that a replay from the base backup at `cut` doesn't need. Returns false if a segment
/// is locked. The later ones are then locked for even longer, so there is no point in trying them.
async fn cut_log(pass: &Pass<'_>, timeline: &Surveyed, cut: u64, removed: &mut Removed) -> Result<bool, Error> {
    for Indexed { object: proof, .. } in timeline.proofs.iter().filter(|proof| proof.index < cut) {
        removed.add(pass, &proof.name, proof.size).await?;
    }
    let mut segments = Timeline::new(&timeline.directory).segments(&**pass.bucket, 0);
    let mut next = segments.try_next().await?;
    while let Some(Indexed { object: segment, .. }) = next {
        // A segment ends where the next one begins.
        next = segments.try_next().await?;
        if next.as_ref().map_or(u64::MAX, |next| next.index - 1) > cut {
            break;
        }
        if !removed.add(pass, &segment.name, segment.size).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
