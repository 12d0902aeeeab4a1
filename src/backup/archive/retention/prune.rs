//! `-prune`: removes the timelines that have ended more than `keep` ago. This includes the timelines that retention
//! doesn't remove, because earlier releases have begun them.

use std::collections::BTreeSet;

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::BoxFuture;
use futures::future::ready;
use tokio::time::Instant;

use super::collector::{Collector, Pass, Tally};
use crate::archive::names::{NamedBases, Names};

use super::policy::{Agent, Policy};
use super::scan::find_copy;
use crate::access::document::{self, ATTEMPTS_MAX};
use crate::access::unpack::Error;
use crate::archive::restoring::restore::OnProgress;
use crate::archive::timelines::{self, Timeline};
use crate::config;
use crate::lineage::evidence::Evidence;
use crate::lineage::rule::{Verdict, decide};
use crate::manifest::{self, Manifest, Standing, TimelineRecord};
use crate::recovery::restore_error::RestoreError;
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{self as objects, Bucket, Condition, Http, Location};
use rqlite_store::ids::ClusterId;

/// Removes the old timelines beside the backups that `settings` name. If `is_dry_run` is set, only reports what it
/// would remove.
pub fn prune<'a>(
    world: &'a World,
    settings: &'a config::Backup,
    is_dry_run: bool,
    on_progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<(), RestoreError>> {
    Box::pin(async move {
        let Some((keep, tiers)) = settings.history.as_ref().and_then(|history| Some((history.keep?, history.tiers)))
        else {
            return Err(RestoreError::NotFound("-prune needs \"keep\" in \"history\", which says what stays".into()));
        };
        let location = &settings.location;
        let http = Http::new(world)?;
        let bucket: Arc<dyn Bucket> = location.open(&http)?.into();
        let archive = timelines::root(location);
        let mut manifest = settled(Evidence::gather(&*bucket, &settings.for_recovery()).await?);
        let (ended, now) = find_ended(&*bucket, location, &mut manifest, keep, world.clock.now(), on_progress).await?;
        let mut counts = Vec::new();
        for directory in &ended {
            counts.push(bucket.list_under(directory, "").try_fold(0, |count, _| ready(Ok(count + 1_u64))).await?);
        }
        let names = NamedBases::new(&Names::open(&http, location)?.list().await?, &archive);
        let policy = Policy {
            agent: Agent::Prune { ended: ended.clone() },
            keep,
            tiers,
            names,
            is_urgent: true,
            now,
            instant: Instant::now(),
        };
        let plain = location.unencrypted().open(&http)?;
        let mut pass =
            Pass { bucket: &bucket, plain: &*plain, archive: &archive, manifest: &manifest, policy, is_dry_run };
        let mut collector = Collector::default();
        let copied = collector.copy_roots(&mut pass).await?;
        copied.failure.clone().map_or(Ok(()), Err)?;
        let record_roots = |stored: &mut Manifest| {
            copied.record(stored);
            // This also forgets the base backups that were lost, so that nobody reports them any more.
            for recorded in stored.timelines.iter_mut().filter(|it| ended.contains(&it.directory(&archive))) {
                recorded.roots.retain(|root| !root.starts_with("base/"));
            }
        };
        let is_changing = !is_dry_run && !ended.is_empty();
        if is_changing {
            // A leader takes a root for lost that is missing although the manifest names it. An error is ignored here,
            // because a full store takes the manifest only after the removal.
            drop(record(&*bucket, location, record_roots).await);
        }
        let removed = collector.remove(&pass, &copied).await?;
        if is_changing {
            let edit = |stored: &mut Manifest| {
                record_roots(stored);
                // From now on, the leader manages what is left.
                stored
                    .timelines
                    .iter_mut()
                    .for_each(|recorded| recorded.is_managed |= ended.contains(&recorded.directory(&archive)));
                stored.timelines.retain(|recorded| {
                    recorded.standing == Standing::Current || !removed.of(&recorded.directory(&archive)).is_gone
                });
            };
            record(&*bucket, location, edit).await?;
        }
        let verb = if is_dry_run { "would remove" } else { "removed" };
        for (directory, count) in ended.iter().zip(counts) {
            let Tally { objects, bytes, locked, .. } = removed.of(directory);
            if let Some(name) = locked {
                let why = format!("{name} is locked, so its timeline stays; run -prune again when the lock has ended");
                return Err(objects::Error::Locked(why.into()).into());
            }
            let copies = copied.copies.iter().filter(|name| name.starts_with(directory)).count() as u64;
            let rest = match (count + copies).saturating_sub(objects) {
                0 => String::new(),
                left => format!("; {left} stay, for kept base backups or later timelines"),
            };
            on_progress(&format!("{verb} {objects} objects ({}) in {directory}{rest}", friendly(bytes)));
        }
        let mut total = removed.0.values().map(|tally| tally.bytes).sum();
        let clusters: BTreeSet<&ClusterId> = manifest.timelines.iter().map(|recorded| &recorded.cluster).collect();
        for cluster in clusters {
            let is_over = |recorded: &TimelineRecord| reason_to_stay(recorded, keep, now).is_none();
            if manifest.timelines.iter().filter(|recorded| recorded.cluster == *cluster).all(is_over)
                && let Some((name, bytes)) = find_copy(&*bucket, location.name(), cluster).await?
            {
                if !is_dry_run {
                    bucket.remove(&name).await?;
                }
                on_progress(&format!("{verb} {name} ({}), the last full backup of that cluster", friendly(bytes)));
                total += bytes;
            }
        }

        on_progress(&format!("{verb} {} in all", friendly(total)));
        Ok(())
    })
}

/// Returns the manifest with the standings that the rule gives now. If a recovery would fail, all open timelines stay.
fn settled(Evidence { record, mut manifest, .. }: Evidence) -> Manifest {
    manifest.complete(&record);
    if let Verdict::Take(taken) = decide(record.open()) {
        let timelines = record.open().filter(|source| source.cluster == taken.cluster && source.timeline().is_some());
        let source = if taken.timeline().is_some() {
            taken
        } else {
            timelines.max_by_key(|source| source.reached).unwrap_or(taken)
        };
        let at = manifest
            .timelines
            .iter()
            .position(|listed| Some(listed) == manifest.timeline_for(source))
            .expect("it is complete");
        // A cluster with the same writes may be running too.
        let running = manifest.current().map(TimelineRecord::path);
        manifest.settle(at, &taken.uploaded(), &record, 0);
        manifest
            .timelines
            .iter_mut()
            .filter(|recorded| Some(recorded.path()) == running)
            .for_each(|recorded| recorded.standing = Standing::Current);
    } else {
        let is_open = |listed: &&mut TimelineRecord| record.open().any(|source| source.cluster == listed.cluster);
        manifest.timelines.iter_mut().filter(is_open).for_each(|recorded| recorded.standing = Standing::Claiming);
    }
    manifest
}

/// Returns the directories of the timelines that have ended more than `keep` ago, and the time by which that was
/// judged. Also adds to the `manifest` what the listings show: the timelines that it lacks, and until when each was
/// written.
async fn find_ended(
    bucket: &dyn Bucket,
    location: &Location,
    manifest: &mut Manifest,
    keep: Duration,
    clock: UnixTime,
    on_progress: OnProgress<'_>,
) -> Result<(BTreeSet<String>, UnixTime), RestoreError> {
    let archive = timelines::root(location);
    let owner: Vec<_> = bucket.list_under(&format!("{}.owner/", location.name()), "").try_collect().await?;
    let mut store_now = owner.iter().map(|object| object.written).max().unwrap_or_default();
    let mut listed = Vec::new();
    for manifest::Described { timeline, .. } in manifest::all_timelines(bucket, location.name()).await? {
        let segments = timeline.newest_segments(bucket).await?;
        let written =
            segments.iter().chain(&timeline.bases).map(|listed| listed.object.written).max().unwrap_or_default();
        store_now = store_now.max(written);
        let at = manifest.position(&timeline.cluster(), &timeline.name).unwrap_or_else(|| {
            manifest.timelines.push(TimelineRecord {
                cluster: timeline.cluster(),
                timeline: timeline.name.clone(),
                standing: Standing::Former,
                ..TimelineRecord::default()
            });
            manifest.timelines.len() - 1
        });
        manifest.timelines[at].ended_ms = manifest.timelines[at].ended_ms.max(written.as_millis());
        listed.push((at, timeline));
    }
    // Only the manifest knows of a timeline that is lost altogether.
    for (at, recorded) in manifest.timelines.iter().enumerate() {
        if !recorded.objects(&archive).bases.is_empty() && listed.iter().all(|(other, _)| *other != at) {
            listed.push((at, Timeline::new(&recorded.directory(&archive))));
        }
    }
    // This machine's clock may be ahead, so the object store's clock has to confirm the age.
    let now = clock.min(store_now);
    let mut ended = BTreeSet::new();
    let mut has_current = false;
    for (at, timeline) in listed {
        if let Some(reason) = reason_to_stay(&manifest.timelines[at], keep, now) {
            on_progress(&format!("{} stays: {reason}", timeline.directory));
            has_current |= !timeline.bases.is_empty();
        } else {
            ended.insert(timeline.directory);
        }
    }
    if !has_current {
        return Err(RestoreError::NotFound(format!("{archive} has no current timeline, so nothing is removed")));
    }
    Ok((ended, now))
}

/// Returns why a timeline must stay, or `None` if it may be removed.
fn reason_to_stay(recorded: &TimelineRecord, keep: Duration, now: UnixTime) -> Option<String> {
    let ended = UnixTime::from_millis(recorded.ended_ms);
    match recorded.standing {
        Standing::Current => Some("it is the current timeline".into()),
        Standing::Claiming => Some("it may have later writes than the current timeline".into()),
        Standing::Former | Standing::Beside => {
            (ended + keep > now).then(|| format!("it was in use until {}", rfc3339(Some(ended))))
        }
    }
}

/// Applies `edit` to the stored manifest, if there is one.
async fn record(bucket: &dyn Bucket, location: &Location, edit: impl Fn(&mut Manifest)) -> Result<(), Error> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(document::Stored { content: mut manifest, version }) = document::read(bucket, location.name()).await?
        else {
            return Ok(());
        };
        edit(&mut manifest);
        match document::write(bucket, location.name(), &manifest, Condition::Matches(version)).await {
            Err(objects::Error::Changed) => {}
            written => return Ok(written.map(drop)?),
        }
    }
    Err(objects::Error::Changed.into())
}
