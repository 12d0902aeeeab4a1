//! `-prune`: removes the timelines that have ended more than `keep` ago. This includes the timelines that retention
//! doesn't remove, because earlier releases have begun them.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::BoxFuture;

use super::garbage::{chosen, copy, identity_of};
use super::names::{NamedBases, Names};
use super::needed::{Needed, Staying};
use super::pages::ObjectId;
use super::restore::OnProgress;
use super::scan::find_copy;
use super::timelines::{self, Indexed, Timeline, list_kind};
use crate::config;
use crate::document::{self, ATTEMPTS_MAX};
use crate::error::RestoreError;
use crate::fetch::Error;
use crate::lineage::evidence::Evidence;
use crate::lineage::rule::{Verdict, decide};
use crate::manifest::{self, Line, Manifest, Standing};
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{self as objects, Bucket, Condition, Http, Location, remove_unless_locked};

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
        let manifest = settled(Evidence::gather(&*bucket, &settings.for_recovery()).await?);
        let no_shares = BTreeSet::new();
        let line_of =
            |timeline: &Timeline| manifest.lines.iter().find(|line| line.directory(&archive) == timeline.directory);
        let listed = manifest::all_timelines(&*bucket, location.name()).await?;
        let mut dated = Vec::new();
        for manifest::Described { mut timeline, .. } in listed {
            timeline.retired = list_kind(&*bucket, &timeline.directory, "retired").await?;
            let segments = timeline.newest_segments(&*bucket).await?;
            let written = segments.iter().chain(&timeline.bases).map(|listed| listed.object.written).max();
            dated.push((timeline, written.unwrap_or_default()));
        }
        // This machine's clock may be ahead, so the object store's clock has to confirm the age. The latest
        // modification time of an object serves as that clock.
        let owner: Vec<_> = bucket.list_under(&format!("{}.owner/", location.name()), "").try_collect().await?;
        let store_now =
            owner.iter().map(|object| object.written).chain(dated.iter().map(|(_, written)| *written)).max();
        let now = world.clock.now().min(store_now.unwrap_or_default());
        let lineage = dated.iter().filter(|(timeline, _)| {
            line_of(timeline).is_none_or(|line| matches!(line.standing, Standing::Current | Standing::Former))
        });
        let chosen = chosen(tiers, now, lineage.flat_map(|(timeline, _)| timeline.kept.iter().chain(&timeline.bases)));
        let plain = location.unencrypted().open(&http)?;
        let names = NamedBases::new(&Names::open(&http, location)?.list().await?, &archive);
        let mut all = Vec::new();
        for (mut timeline, written) in dated {
            let reason = reason_to_stay(line_of(&timeline), written, keep, now);
            if let Some(reason) = &reason {
                on_progress(&format!("{} stays: {reason}", timeline.directory));
            } else {
                timeline.retired.clear();
                let directory = timeline.directory.clone();
                timeline.kept.retain(|Indexed { index, object: root }| {
                    names.has(&directory, *index) || !tiers.is_empty() && root.size > 0
                });
                for Indexed { index, object: mut root } in mem::take(&mut timeline.bases) {
                    if !names.has(&directory, index) && !chosen.contains(&identity_of(&root.name)) {
                        continue;
                    }
                    if !is_dry_run {
                        let name = format!("{}kept/{}", timeline.directory, objects::split(&root.name).1);
                        copy(&*plain, &root.name, &name).await?;
                        root.name = name;
                    }
                    timeline.add(root);
                }
            }
            all.push((timeline, reason.is_none()));
        }
        if !all.iter().any(|(timeline, goes)| !goes && !timeline.bases.is_empty()) {
            return Err(RestoreError::NotFound(format!("{archive} has no current timeline, so nothing is removed")));
        }
        let mut needed = Needed::default();
        let staying = all.iter().map(|(timeline, _)| Staying {
            directory: &timeline.directory,
            roots: timeline.roots().cloned().collect(),
            shares: line_of(timeline).map_or(&no_shares, |line| &line.shares),
        });
        needed.update(&bucket, &staying.collect::<Vec<_>>()).await?;
        let verb = if is_dry_run { "would remove" } else { "removed" };
        let mut total = 0;
        let mut pruned = Vec::new();
        for (timeline, _) in all.iter().filter(|(_, goes)| *goes) {
            let is_current = line_of(timeline).is_some_and(|line| line.standing == Standing::Current);
            assert!(!is_current, "the current timeline would be pruned");
            assert!(is_dry_run || timeline.bases.is_empty(), "a base backup would stay in base/ without its log");
            let Removed { objects, bytes, left } = remove(&*bucket, timeline, &needed, is_dry_run).await?;
            let rest = if left == 0 {
                String::new()
            } else {
                format!("; {left} stay, for kept base backups or later timelines")
            };
            on_progress(&format!("{verb} {objects} objects ({}) in {}{rest}", friendly(bytes), timeline.directory));
            total += bytes;
            pruned.push((timeline, left == 0));
        }
        let is_pruned =
            |line: &Line| all.iter().all(|(timeline, goes)| *goes || timeline.directory != line.directory(&archive));
        let clusters: BTreeSet<&str> = manifest.lines.iter().map(|line| &*line.cluster).collect();
        for cluster in clusters {
            let is_over =
                |line: &Line| is_pruned(line) && reason_to_stay(Some(line), UnixTime::EPOCH, keep, now).is_none();
            if manifest.lines.iter().filter(|line| line.cluster == cluster).all(is_over)
                && let Some((name, bytes)) = find_copy(&*bucket, location.name(), cluster).await?
            {
                if !is_dry_run {
                    bucket.remove(&name).await?;
                }
                on_progress(&format!("{verb} {name} ({}), the last full backup of that cluster", friendly(bytes)));
                total += bytes;
            }
        }
        if !is_dry_run && !pruned.is_empty() {
            record(&*bucket, location, &pruned, &names).await?;
        }
        on_progress(&format!("{verb} {} in all", friendly(total)));
        Ok(())
    })
}

/// Returns the manifest with the standings that the rule gives now. If a recovery would fail, all open lines stay.
fn settled(Evidence { record, mut manifest, .. }: Evidence) -> Manifest {
    manifest.complete(&record);
    if let Verdict::Take(taken) = decide(record.open()) {
        let timelines = record.open().filter(|line| line.cluster == taken.cluster && line.timeline().is_some());
        let line =
            if taken.timeline().is_some() { taken } else { timelines.max_by_key(|line| line.reached).unwrap_or(taken) };
        let at =
            manifest.lines.iter().position(|listed| Some(listed) == manifest.line_for(line)).expect("it is complete");
        // A cluster with the same writes may be running too.
        let running = manifest.current().map(Line::path);
        manifest.settle(at, &taken.uploaded(), &record, 0);
        manifest
            .lines
            .iter_mut()
            .filter(|line| Some(line.path()) == running)
            .for_each(|line| line.standing = Standing::Current);
    } else {
        let is_open = |listed: &&mut Line| record.open().any(|line| *line.cluster == listed.cluster);
        manifest.lines.iter_mut().filter(is_open).for_each(|line| line.standing = Standing::Claiming);
    }
    manifest
}

/// Returns why a timeline must stay, or `None` if it may be removed. `written` is when its last object was written, and
/// `line` is its record in the manifest.
fn reason_to_stay(line: Option<&Line>, written: UnixTime, keep: Duration, now: UnixTime) -> Option<String> {
    let ended = written.max(UnixTime::from_millis(line.map_or(0, |line| line.ended_ms)));
    match line {
        Some(line) if line.standing == Standing::Current => Some("it is the current timeline".into()),
        Some(line) if line.standing == Standing::Claiming => {
            Some("it may have later writes than the current timeline".into())
        }
        _ => (ended + keep > now).then(|| format!("it was in use until {}", rfc3339(Some(ended)))),
    }
}

#[derive(Default)]
struct Removed {
    objects: u64,
    bytes: u64,
    /// The number of objects that stay.
    left: u64,
}

/// Removes the objects of `timeline`, except for the roots that it still has, and the pages that are `needed`. Objects
/// are removed in the order of their names, so the base backups are gone before their log and their pages.
async fn remove(bucket: &dyn Bucket, timeline: &Timeline, needed: &Needed, is_dry_run: bool) -> Result<Removed, Error> {
    let mut removed = Removed::default();
    let mut listing = bucket.list_under(&timeline.directory, "");
    while let Some(object) = listing.try_next().await? {
        let stays = match ObjectId::parse(&object.name) {
            Some((directory, id)) => needed.has(directory, &id),
            // Objects with unknown names stay, because somebody else may have put a file there.
            None => !timelines::is_ours(&object.name) || timeline.roots().any(|root| root.object.name == object.name),
        };
        if stays {
            removed.left += 1;
            continue;
        }
        if !is_dry_run && !remove_unless_locked(bucket, &object.name).await? {
            // Stop here: the locked object may be a root that needs the objects that follow in the listing.
            let why =
                format!("{} is locked, so its timeline stays; run -prune again when the lock has ended", object.name);
            return Err(objects::Error::Locked(why.into()).into());
        }
        removed.objects += 1;
        removed.bytes += object.size;
    }
    Ok(removed)
}

/// Records in the manifest what is left of the `pruned` timelines. The flag beside each timeline says that nothing is
/// left of it. From now on, retention manages what is left.
async fn record(
    bucket: &dyn Bucket,
    location: &Location,
    pruned: &[(&Timeline, bool)],
    names: &NamedBases,
) -> Result<(), Error> {
    let archive = timelines::root(location);
    let edit = |manifest: &mut Manifest| {
        manifest.lines.retain_mut(|line| {
            let directory = line.directory(&archive);
            let Some((timeline, is_gone)) = pruned.iter().find(|(timeline, _)| timeline.directory == directory) else {
                return true;
            };
            line.roots = timeline.root_names().collect();
            line.named
                .extend(timeline.kept.iter().map(|base| base.index).filter(|index| names.has(&directory, *index)));
            line.is_managed = true;
            !is_gone || line.standing == Standing::Current
        });
    };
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
