//! Checks the timelines before the one that this leader writes, with the same search as for [gaps](super::gaps) in that
//! one. Nothing can heal a loss there, so it is reported until the objects are back, or the timeline is removed.
//!
//! An earlier timeline hardly ever changes. It is therefore searched only if the first page of its listing has changed,
//! which takes one request to find out. The search runs beside that of the own timeline, which must not wait for it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep};

use super::gaps::{FULL_CHECK_INTERVAL, GapWatch};
use crate::access::unpack::Error;
use crate::archive::timelines;
use crate::archive::view;
use crate::archive::view::ranges::known_ends;
use crate::archive::writing::archiver::{Archiver, EarlierLosses};
use crate::config::DAY;
use crate::leader::pace::Pace;
use crate::leader::publisher_status::Upkeep;
use crate::leader::round_error::RoundError;
use crate::manifest::keeper::Known;
use crate::manifest::{Standing, TimelineRecord};
use crate::past::ancestry::Ancestry;
use rqlite_objects::{Bucket, ListedObject};
use rqlite_store::ids::TimelineId;
use rqlite_store::points::TimelineEntry;

/// Number of names that are listed to see whether a timeline has changed. With one more, a store might be asked twice.
const NAMES_MAX: usize = 1_000;

/// What the leader remembers from check to check.
#[derive(Default)]
struct EarlierWatch {
    /// The directory of the own timeline.
    own: String,
    past: Option<Past>,
    /// By the paths of the timelines.
    watched: BTreeMap<String, Watched>,
}

/// What the base backups say about this cluster's past.
#[derive(Default)]
struct Past {
    /// The number of timelines in the manifest when this was read.
    recorded: usize,
    /// The newest first. Only their names are set.
    ancestors: Vec<TimelineRecord>,
    /// See [`known_ends`].
    ends: BTreeMap<TimelineId, u64>,
}

/// One earlier timeline.
struct Watched {
    watch: GapWatch,
    /// The index of the base backup with which the search goes on.
    position: u64,
    /// The last entry that a search has seen.
    reached: u64,
    last: Option<Search>,
    losses: EarlierLosses,
}

/// When a timeline was searched, and what was known of it then.
struct Search {
    at: Instant,
    recorded: TimelineRecord,
    listings: Vec<Glance>,
    /// Whether the search before it has begun with the same facts. Otherwise it may have been misled by a listing that
    /// lagged, and is repeated.
    is_confirmed: bool,
}

/// The beginning of the listing of a timeline.
#[derive(Clone, Copy, PartialEq)]
struct Glance {
    hash: u64,
    is_partial: bool,
}

impl Archiver {
    /// Periodically checks the earlier timelines while this node writes the archive. Never returns.
    pub(crate) async fn watch_earlier_timelines(&self) {
        let interval = self.gap_check_interval();
        let mut pace = Pace::new(&self.store, interval);
        let mut watch = EarlierWatch::default();
        loop {
            sleep(interval).await;
            let own = self.directory().unwrap_or_default();
            if own != watch.own {
                watch = EarlierWatch { own, ..EarlierWatch::default() };
                self.record_earlier_losses(None);
            }
            let is_due = pace.is_due() || watch.past.is_none() || self.upkeep_error(Upkeep::EarlierCheck).is_some();
            if is_due && !watch.own.is_empty() {
                let failure = Box::pin(self.check_earlier(&mut watch, pace.idle())).await.err();
                let failure = failure.map(|why| format!("cannot check the earlier timelines for gaps: {why}"));
                self.record(Upkeep::EarlierCheck, failure);
            }
        }
    }

    /// Searches the timelines that may have changed, and records what is lost in all. `idle` is how long nobody has
    /// written.
    async fn check_earlier(&self, watch: &mut EarlierWatch, idle: Duration) -> Result<(), RoundError> {
        let Some(known) = self.keeper.known() else { return Ok(()) };
        let bucket: Arc<dyn Bucket> = self.background_bucket()?.into();
        if watch.past.as_ref().is_none_or(|past| past.recorded != known.manifest.timelines.len()) {
            watch.past = self.read_past(&*bucket, &known).await?;
        }
        let Some(past) = &watch.past else { return Ok(()) };
        let archive = timelines::root(&self.location);
        let mut earlier = past.timelines(&known);
        earlier.retain(|recorded| recorded.directory(&archive) != watch.own);
        watch.watched.retain(|path, _| earlier.iter().any(|recorded| recorded.path() == *path));

        let mut glances = BTreeMap::new();
        let mut losses = EarlierLosses::default();
        let mut outcome = Ok(());
        for recorded in &earlier {
            let watched = watch.watched.entry(recorded.path()).or_insert_with(|| self.begin_to_watch(recorded));
            let checked = match glance_at(&*bucket, &archive, recorded, &mut glances).await {
                Ok(listings) if watched.is_due(recorded, &listings, idle) => {
                    self.search_earlier(&bucket, recorded, listings, watched).await
                }
                glanced => glanced.map(drop).map_err(RoundError::from),
            };
            outcome = outcome.and(checked);
            losses.reasons.splice(..0, watched.losses.reasons.iter().cloned());
            losses.findings.extend(watched.losses.findings.iter().cloned());
        }
        self.record_earlier_losses(Some(losses));
        outcome
    }

    /// Returns `None` if the object store doesn't show the own timeline yet.
    async fn read_past(&self, bucket: &dyn Bucket, known: &Known) -> Result<Option<Past>, Error> {
        let recorded = known.manifest.timelines.len();
        // Most clusters have only one timeline, and needn't ask for the others.
        if known.is_stored && recorded == 1 && self.store.archive().origin().is_empty() {
            return Ok(Some(Past { recorded, ..Past::default() }));
        }
        let Ancestry { past, .. } = Ancestry::outline(bucket, self).await?;
        let ranges = Vec::from_iter(past.into_iter().map(|ancestor| ancestor.range));
        let ancestors = Vec::from_iter(ranges.iter().map(|range| TimelineRecord {
            cluster: range.timeline.cluster(),
            timeline: range.timeline.name.clone(),
            ..TimelineRecord::default()
        }));
        Ok((!ranges.is_empty()).then(|| Past { recorded, ancestors, ends: known_ends(&ranges) }))
    }

    /// What an earlier leader has found in a timeline stands until this one has searched it.
    fn begin_to_watch(&self, recorded: &TimelineRecord) -> Watched {
        let mut findings = self.recorded_findings().earlier;
        findings.retain(|entry| entry.timeline == recorded.timeline);
        let directory = recorded.directory(&timelines::root(&self.location));
        let watch = GapWatch::of_ended(directory, findings.iter().map(|entry| entry.index).collect());
        Watched { watch, position: 0, reached: 0, last: None, losses: EarlierLosses::of_findings(findings) }
    }

    async fn search_earlier(
        &self,
        bucket: &Arc<dyn Bucket>,
        recorded: &TimelineRecord,
        listings: Vec<Glance>,
        watched: &mut Watched,
    ) -> Result<(), RoundError> {
        let named = recorded.objects(&timelines::root(&self.location));
        let mut timeline = view::timeline(&**bucket, &named).await?;
        let lost_roots = view::lost_beginning(&**bucket, &timeline, &named).await?;
        // A listing that lags may still have a kept base backup that retention has removed.
        timeline.kept.retain(|kept| named.kept.iter().any(|named| named.index == kept.index));
        timeline.reached = timeline.reached.max(watched.reached);
        let readable_from = self.readable_from(recorded).unwrap_or(u64::MAX);
        watched.position = self
            .search_timeline(bucket, &mut timeline, readable_from, &mut watched.watch, Some(watched.position))
            .await?;
        watched.reached = watched.reached.max(watched.watch.reached());

        let (mut gaps, _) = watched.watch.judge(&timeline);
        let lost_beginning = lost_roots.first().map(timelines::missing_beginning);
        gaps.reasons.splice(..0, lost_beginning.clone());
        gaps.broken.extend(lost_roots.first().map(|root| root.index));
        let entry = |index| TimelineEntry { timeline: timeline.name.clone(), index };
        let findings = Vec::from_iter(gaps.broken.into_iter().map(entry));
        let has_new_lost_root = findings.iter().any(|entry| {
            !watched.losses.findings.contains(entry) && timeline.bases.iter().all(|base| base.index != entry.index)
        });
        if has_new_lost_root && !self.is_still_recorded(recorded).await? {
            return Ok(());
        }
        if let Some(why) = lost_beginning.filter(|why| !watched.losses.reasons.contains(why)) {
            tracing::error!(
                "the log archive has a gap: {why}; find out what removes objects in {}",
                timeline.directory
            );
        }
        watched.losses = EarlierLosses { reasons: gaps.reasons, findings };
        let is_confirmed = watched.last.as_ref().is_some_and(|last| last.has_seen(recorded, &listings));
        watched.last = Some(Search { at: Instant::now(), recorded: recorded.clone(), listings, is_confirmed });
        Ok(())
    }

    /// Whether the `recorded` roots are still meant to exist. Retention takes a root out of the manifest before it
    /// removes it, unless the object store refuses that update.
    async fn is_still_recorded(&self, recorded: &TimelineRecord) -> Result<bool, RoundError> {
        let Known { manifest, .. } = self.keeper.read().await?;
        let now = manifest.position(&recorded.cluster, &recorded.timeline).map(|at| &manifest.timelines[at].roots);
        let is_full = self.health().is_full;
        let may_be_outdated = is_full || self.keeper.error().is_some();
        Ok(!may_be_outdated && recorded.roots.iter().all(|root| now.is_some_and(|now| now.contains(root))))
    }
}

impl Past {
    /// Returns the timelines of this cluster's past, the newest first. The manifest also knows those that are lost
    /// altogether, and so those before them.
    fn timelines(&self, known: &Known) -> Vec<TimelineRecord> {
        let is_current = known.timeline().is_some_and(|own| own.standing == Standing::Current);
        let is_past = |recorded: &&TimelineRecord| {
            self.ends.contains_key(&recorded.timeline)
                || self.ancestors.iter().any(|ancestor| ancestor.path() == recorded.path())
                || is_current && recorded.standing == Standing::Former && !recorded.roots.is_empty()
        };
        let manifest = &known.manifest;
        let unrecorded =
            self.ancestors.iter().filter(|ancestor| manifest.position(&ancestor.cluster, &ancestor.timeline).is_none());
        let with_end = |recorded: &TimelineRecord| {
            let reached = recorded.reached.max(self.ends.get(&recorded.timeline).copied().unwrap_or(0));
            TimelineRecord { reached, ..recorded.clone() }
        };
        manifest.timelines.iter().rev().filter(is_past).chain(unrecorded).map(with_end).collect()
    }
}

impl Watched {
    /// Whether to search the timeline, of which these facts are known now. `idle` is how long nobody has written.
    fn is_due(&self, recorded: &TimelineRecord, listings: &[Glance], idle: Duration) -> bool {
        let is_partial = listings.iter().any(|listing| listing.is_partial);
        let interval = if is_partial && idle < FULL_CHECK_INTERVAL { FULL_CHECK_INTERVAL } else { DAY };
        let is_valid =
            |last: &Search| last.is_confirmed && last.has_seen(recorded, listings) && last.at.elapsed() < interval;
        !self.last.as_ref().is_some_and(is_valid)
    }
}

impl Search {
    fn has_seen(&self, recorded: &TimelineRecord, listings: &[Glance]) -> bool {
        self.recorded == *recorded && self.listings == listings
    }
}

/// Lists the beginning of a timeline, and of those whose pages it shares. `glances` has the listings that this check has
/// made already, by the paths of their timelines.
async fn glance_at(
    bucket: &dyn Bucket,
    archive: &str,
    recorded: &TimelineRecord,
    glances: &mut BTreeMap<String, Glance>,
) -> Result<Vec<Glance>, Error> {
    let paths: Vec<String> = iter::once(recorded.path()).chain(recorded.shares.clone()).collect();
    let mut found = Vec::new();
    for path in paths {
        let glance = match glances.get(&path).copied() {
            Some(glance) => glance,
            None => glance(bucket, &format!("{archive}{path}")).await?,
        };
        glances.insert(path, glance);
        found.push(glance);
    }
    Ok(found)
}

async fn glance(bucket: &dyn Bucket, directory: &str) -> Result<Glance, Error> {
    let listed: Vec<ListedObject> = bucket.list_under(directory, "").take(NAMES_MAX).try_collect().await?;
    let mut hasher = DefaultHasher::new();
    for ListedObject { name, size, written, is_cold } in &listed {
        (name, size, written, is_cold).hash(&mut hasher);
    }
    Ok(Glance { hash: hasher.finish(), is_partial: listed.len() == NAMES_MAX })
}
