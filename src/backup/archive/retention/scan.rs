//! The leader's periodic pass over the archive: it removes what isn't kept any more, brings the manifest up to date,
//! and finds out what can be restored. Uploads continue meanwhile, because removing a day's objects takes minutes.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::collector::{Collector, Pass};
use super::policy::{Agent, Policy};
use crate::archive::names::{NamedBases, NamedPoint, Names};
use crate::archive::timelines::{self, Timeline};
use crate::archive::view::ranges::range;
use crate::archive::writing::archiver::Archiver;
use crate::full::upload::COPY_OF;
use crate::leader::publisher_status::{QUORUM_TIMEOUT, Upkeep};
use crate::leader::round_error::RoundError;
use crate::manifest::keeper::Known;
use crate::manifest::{Manifest, Standing};
use rqlite_objects::{Bucket, Error, remove_unless_locked};
use rqlite_store::ids::ClusterId;
use rqlite_store::schedule::{Outcome, Progress};

/// Longest time between two scans.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// A scan follows this soon if the object store is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl Archiver {
    /// Returns the time from the last scan to the next, or `None` if this leader has no timeline yet.
    pub(crate) fn time_to_scan(&self) -> Option<Duration> {
        let directory = self.directory();
        // Scan after failed uploads too. If the object store is full, this leader may never have completed an upload,
        // and only a scan makes room.
        if directory.is_none() && self.failure().is_none() {
            return None;
        }
        // The first scan of a timeline finds out where it begins.
        if *self.job.scanned.lock() != Some(directory) {
            return Some(Duration::ZERO);
        }
        let interval =
            if self.health().is_full { RETRY_INTERVAL.min(self.scan_interval()) } else { self.scan_interval() };
        Some(interval.max(self.job.settings.every))
    }

    pub(crate) async fn scan_on_schedule(&self) -> Outcome {
        let directory = self.directory();
        // After a panic, the next scan begins with a new collector.
        let mut collector = mem::take(&mut *self.job.collector.lock());
        let scanned = Box::pin(self.scan(&mut collector)).await;
        *self.job.collector.lock() = collector;
        if let Err(RoundError::Node(_) | RoundError::Early) = scanned {
            return Outcome::Postponed;
        }
        *self.job.scanned.lock() = Some(directory);
        let archive = timelines::root(&self.location);
        let failure = scanned.err().map(|why| format!("cannot clean up the log archive in {archive}: {why}"));
        self.record(Upkeep::Removal, failure.clone());
        failure.map_or(Outcome::Done(Progress::default()), Outcome::Failed)
    }

    /// Returns the time between two scans, which is also how often the end of the timeline is compared with the log. It
    /// is much shorter than `keep`. If a cluster from a copy of this disk continues the timeline, this node therefore
    /// notices before retention removes that cluster's segments.
    pub(crate) fn scan_interval(&self) -> Duration {
        self.job.settings.keep.map_or(INTERVAL_MAX, |keep| INTERVAL_MAX.min(keep / 10))
    }

    async fn scan(&self, collector: &mut Collector) -> Result<(), RoundError> {
        let bucket: Arc<dyn Bucket> = self.background_bucket()?.into();
        let named = Names::open(&self.http, &self.location)?.list().await;
        let cleaned = match (&named, self.job.settings.keep) {
            // A name that can't be read could stand for any base backup, so nothing may be removed.
            (Err(error), _) => Err(error.clone().into()),
            (Ok(named), Some(keep)) => self.collect(&bucket, collector, named, keep).await,
            (Ok(_), None) => Ok(None),
        };
        if let Some(directory) = self.directory() {
            let timeline = match &cleaned {
                Ok(Some(listed)) if listed.directory == directory => listed.clone(),
                _ => Timeline::open(&*bucket, &directory).await?,
            };
            self.record_progress(&timeline).await?;
            self.record_range(range(&*bucket, timeline).await?);
            self.check_names(&bucket, &named?).await?;
        }
        cleaned.map(drop)
    }

    /// Looks for named recovery points that have lost objects. The search for gaps covers only this cluster's past, and
    /// a name may be in any timeline.
    async fn check_names(&self, bucket: &Arc<dyn Bucket>, named: &[NamedPoint]) -> Result<(), RoundError> {
        let mut lost = Vec::new();
        for point in named {
            let loss = point.loss(bucket, &timelines::root(&self.location)).await?;
            lost.extend(loss.map(|why| format!("the recovery point {} is lost: {why}", point.name)));
        }
        self.record_lost_names(lost);
        Ok(())
    }

    /// Records how far the `timeline` reaches, and a last base backup that no leader has recorded.
    async fn record_progress(&self, timeline: &Timeline) -> Result<(), RoundError> {
        let progress = self.store.archive().archive_progress(QUORUM_TIMEOUT).await?;

        let edit = |manifest: &mut Manifest| {
            let Some(at) = manifest.position(&progress.cluster_id, &timeline.name) else { return };
            let recorded = &mut manifest.timelines[at];
            if progress.timeline == timeline.name && progress.archived >= progress.changed {
                recorded.reached = recorded.reached.max(progress.changed);
            }
            recorded
                .roots
                .extend(timeline.bases.last().map(|base| base.object.name[timeline.directory.len()..].to_string()));
        };
        // The error is ignored here, because the keeper reports it as a health problem.
        drop(self.keeper.update(&edit).await);
        Ok(())
    }

    /// Runs a pass of retention. Returns the listing of this leader's timeline, if the pass hasn't changed that.
    async fn collect(
        &self,
        bucket: &Arc<dyn Bucket>,
        collector: &mut Collector,
        named: &[NamedPoint],
        keep: Duration,
    ) -> Result<Option<Timeline>, RoundError> {
        // A cluster that has died during an upload may have left writes that the record doesn't show.
        if self.keeper.known().is_none_or(|known| known.manifest.timelines.len() > 1) {
            self.recorder.look_at_others().await?;
        }
        let Known { manifest, own: Some(own), is_stored } = self.keeper.read().await? else { return Ok(None) };
        let archive = &timelines::root(&self.location);
        let own = &manifest.timelines[own];
        let tends_others = is_stored && own.standing == Standing::Current && self.keeper.tends_others();
        let policy = Policy {
            agent: Agent::Leader { own: own.directory(archive), tends_others },
            keep,
            tiers: self.job.settings.tiers,
            names: NamedBases::new(named, archive),
            is_urgent: self.health().is_full,
            now: self.world.clock.now(),
            instant: Instant::now(),
        };
        let plain = self.location.unencrypted().open(&self.http)?;
        let mut pass = Pass { bucket, plain: &*plain, archive, manifest: &manifest, policy, is_dry_run: false };
        let copied = collector.copy_roots(&mut pass).await?;
        let mut recorded = Manifest::clone(&manifest);
        copied.record(&mut recorded);
        let failure = if recorded == *manifest {
            None
        } else {
            self.keeper.update(&|manifest| copied.record(manifest)).await.err()
        };
        let is_urgent = collector.note_writes(&pass.policy, failure.is_some() || copied.failure.is_some());
        let is_recorded = failure.is_none();
        if let Some(failure) = failure
            && !is_urgent
            && !matches!(failure.store_error(), Some(Error::Full(_)))
        {
            return Err(failure);
        }
        let removed = collector.remove(&pass, &copied).await?;
        let mut copies = Vec::new();
        for (cluster, backup) in &manifest.backups {
            let of_cluster = Vec::from_iter(manifest.timelines.iter().filter(|recorded| recorded.cluster == *cluster));
            if backup.is_copy
                && !of_cluster.is_empty()
                && of_cluster.iter().all(|recorded| removed.of(&recorded.directory(archive)).has_ended)
            {
                assert_ne!(*cluster, own.cluster, "this cluster's own last full backup would be removed");
                if remove_copy(&**bucket, self.location.name(), cluster).await? {
                    copies.push(cluster);
                }
            }
        }
        if !is_recorded || !copies.is_empty() || removed.0.values().any(|tally| tally.is_gone) {
            let edit = |manifest: &mut Manifest| {
                copied.record(manifest);
                manifest.backups.retain(|cluster, _| !copies.contains(&cluster));
                removed.record(manifest, archive);
            };
            self.keeper.update(&edit).await?;
        }
        copied.failure.map_or(Ok(()), Err)?;
        let own = collector.survey.timelines.iter().find(|timeline| timeline.directory == own.directory(archive));
        Ok(own.and_then(|own| own.listed.clone()))
    }
}

/// Returns the name and the size of the copy that was made of `cluster`'s last full backup when another cluster took
/// over `name`. Returns `None` if there is no such copy, or if `cluster` has come back and replaced the copy with its
/// own upload.
pub(crate) async fn find_copy(
    bucket: &dyn Bucket,
    name: &str,
    cluster: &ClusterId,
) -> Result<Option<(String, u64)>, Error> {
    let copy = format!("{name}.{cluster}");
    Ok(bucket.head(&copy).await?.filter(|found| found.labels.contains_key(COPY_OF)).map(|found| (copy, found.size)))
}

/// Returns whether the copy is gone.
async fn remove_copy(bucket: &dyn Bucket, name: &str, cluster: &ClusterId) -> Result<bool, Error> {
    match find_copy(bucket, name, cluster).await? {
        Some((copy, _)) => remove_unless_locked(bucket, &copy).await,
        None => Ok(true),
    }
}
