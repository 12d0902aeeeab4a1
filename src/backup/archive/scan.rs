//! The leader's periodic pass over the archive: it removes what isn't kept any more, brings the manifest up to date,
//! and finds out what can be restored. Uploads continue meanwhile, because removing a day's objects takes minutes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::archiver::Archiver;
use super::garbage::{Collector, Gone, Scope};
use super::names::{NamedBases, NamedPoint, Names};
use super::ranges::range;
use super::timelines::{self, Timeline};
use crate::duties::{Duty, QUORUM_TIMEOUT};
use crate::failure::Failure;
use crate::manifest::keeper::Known;
use crate::manifest::{Manifest, Standing};
use crate::upload::COPY_OF;
use rqlite_objects::{Bucket, Error, remove_unless_locked};

/// Longest time between two scans.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// A scan follows this soon if the last one has failed, or the object store is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl Archiver {
    /// Scans the archive while this node leads. Never returns.
    pub(super) async fn scan_periodically(&self) {
        let mut last: Option<(Option<String>, Instant)> = None;
        let mut collector = Collector::default();
        loop {
            sleep(self.job.settings.every).await;
            let directory = self.directory();
            let has_failed = self.failure().is_some();
            // Scan after failed uploads too. If the object store is full, this leader may never have completed an
            // upload, and only a scan makes room.
            if directory.is_none() && !has_failed {
                continue;
            }
            let is_urgent = self.health().is_full || self.duty_error(Duty::Removal).is_some();
            let interval = self.scan_interval().min(if is_urgent { RETRY_INTERVAL } else { Duration::MAX });
            if last.as_ref().is_some_and(|(seen, at)| *seen == directory && at.elapsed() < interval) {
                continue;
            }
            let failure = Box::pin(self.scan(&mut collector)).await.err();
            let archive = timelines::root(&self.location);
            match failure {
                // This node doesn't lead any more.
                Some(Failure::Node(_) | Failure::Early) => continue,
                failure => self.record(
                    Duty::Removal,
                    failure.map(|why| format!("cannot clean up the log archive in {archive}: {why}")),
                ),
            }
            last = Some((directory, Instant::now()));
        }
    }

    /// Returns the time between two scans, which is also how often the end of the timeline is compared with the log. It
    /// is much shorter than `keep`. If a cluster from a copy of this disk continues the timeline, this node therefore
    /// notices before retention removes that cluster's segments.
    pub(super) fn scan_interval(&self) -> Duration {
        self.job.settings.keep.map_or(INTERVAL_MAX, |keep| INTERVAL_MAX.min(keep / 10))
    }

    async fn scan(&self, collector: &mut Collector) -> Result<(), Failure> {
        let bucket: Arc<dyn Bucket> = self.background_bucket()?.into();
        let named = Names::open(&self.http, &self.location)?.list().await;
        let cleaned = match (&named, self.job.settings.keep) {
            // A name that can't be read could stand for any base backup, so nothing may be removed.
            (Err(error), _) => Err(error.clone().into()),
            (Ok(named), Some(keep)) => self.collect(&bucket, collector, named, keep).await,
            (Ok(_), None) => Ok(()),
        };
        if let Some(directory) = self.directory() {
            let timeline = Timeline::open(&*bucket, &directory).await?;
            self.record_progress(&timeline).await?;
            self.record_range(range(&*bucket, timeline).await?);
            self.check_names(&bucket, &named?).await?;
        }
        cleaned
    }

    /// Looks for named recovery points that have lost objects. The search for gaps covers only the timeline that this
    /// leader writes, and names outlast their timelines.
    async fn check_names(&self, bucket: &Arc<dyn Bucket>, named: &[NamedPoint]) -> Result<(), Failure> {
        let mut lost = Vec::new();
        for point in named {
            let loss = point.loss(bucket, &timelines::root(&self.location)).await?;
            lost.extend(loss.map(|why| format!("the recovery point {} is lost: {why}", point.name)));
        }
        self.record_lost_names(lost);
        Ok(())
    }

    /// Records how far the `timeline` reaches, how far its pages were scrubbed, and a last base backup that no leader
    /// has recorded.
    async fn record_progress(&self, timeline: &Timeline) -> Result<(), Failure> {
        let progress = self.store.archive().archive_progress(QUORUM_TIMEOUT).await?;
        let scrubbed = self.scrubbed();
        let edit = |manifest: &mut Manifest| {
            let Some(at) = manifest.position(&progress.cluster_id, &timeline.name) else { return };
            let line = &mut manifest.lines[at];
            if progress.timeline == timeline.name && progress.archived >= progress.changed {
                line.reached = line.reached.max(progress.changed);
            }
            line.roots
                .extend(timeline.bases.last().map(|base| base.object.name[timeline.directory.len()..].to_string()));
            if let Some(scrubbed) = &scrubbed {
                line.scrubbed.clone_from(scrubbed);
            }
        };
        // The error is ignored here, because the keeper reports it as a health problem.
        drop(self.keeper.update(&edit).await);
        Ok(())
    }

    async fn collect(
        &self,
        bucket: &Arc<dyn Bucket>,
        collector: &mut Collector,
        named: &[NamedPoint],
        keep: Duration,
    ) -> Result<(), Failure> {
        // A cluster that has died during an upload may have left writes that the record doesn't show.
        if self.keeper.known().is_none_or(|known| known.manifest.lines.len() > 1) {
            self.recorder.look_again();
        }
        let Known { manifest, own: Some(own), is_stored } = self.keeper.read().await? else { return Ok(()) };
        let scope = Scope {
            bucket,
            plain: &*self.location.unencrypted().open(&self.http)?,
            archive: &timelines::root(&self.location),
            manifest: &manifest,
            own,
            tends_others: is_stored && manifest.lines[own].standing == Standing::Current && self.keeper.tends_others(),
            names: &NamedBases::new(named, &timelines::root(&self.location)),
            keep,
            tiers: self.job.settings.tiers,
            now: self.world.clock.now(),
        };
        let is_full = self.health().is_full;
        let pass = collector.retire(&scope, is_full).await?;
        let mut recorded = Manifest::clone(&manifest);
        pass.record(&mut recorded);
        let failure = if recorded == *manifest {
            None
        } else {
            self.keeper.update(&|manifest| pass.record(manifest)).await.err()
        };
        let is_urgent = collector.note_writes(&scope, &pass, failure.is_some() || pass.failure.is_some());
        let is_recorded = failure.is_none();
        if let Some(failure) =
            failure.filter(|failure| !is_urgent && !matches!(failure.store_error(), Some(Error::Full(_))))
        {
            return Err(failure);
        }
        let Gone { lines, ended_clusters } = collector.remove(&scope, &pass).await?;
        let mut copies = Vec::new();
        for cluster in ended_clusters.iter().filter(|cluster| manifest.backups[*cluster].is_copy) {
            assert_ne!(*cluster, manifest.lines[own].cluster, "this cluster's own last full backup would be removed");
            if remove_copy(&**bucket, self.location.name(), cluster).await? {
                copies.push(cluster);
            }
        }
        if !is_recorded || !lines.is_empty() || !copies.is_empty() {
            let edit = |manifest: &mut Manifest| {
                pass.record(manifest);
                manifest.backups.retain(|cluster, _| !copies.contains(&cluster));
                let is_over = |standing| matches!(standing, Standing::Former | Standing::Beside);
                manifest.lines.retain(|line| {
                    let is_gone =
                        lines.iter().any(|gone| gone.cluster == line.cluster && gone.timeline == line.timeline);
                    !is_over(line.standing) || !is_gone
                });
            };
            self.keeper.update(&edit).await?;
        }
        Ok(pass.failure.map_or(Ok(()), Err)?)
    }
}

/// Returns the name and the size of the copy that was made of `cluster`'s last full backup when another cluster took
/// over `name`. Returns `None` if there is no such copy, or if `cluster` has come back and replaced the copy with its
/// own upload.
pub(crate) async fn find_copy(bucket: &dyn Bucket, name: &str, cluster: &str) -> Result<Option<(String, u64)>, Error> {
    let copy = format!("{name}.{cluster}");
    Ok(bucket.head(&copy).await?.filter(|found| found.labels.contains_key(COPY_OF)).map(|found| (copy, found.size)))
}

/// Returns whether the copy is gone.
async fn remove_copy(bucket: &dyn Bucket, name: &str, cluster: &str) -> Result<bool, Error> {
    match find_copy(bucket, name, cluster).await? {
        Some((copy, _)) => remove_unless_locked(bucket, &copy).await,
        None => Ok(true),
    }
}
