//! Removes base backups of pages, and the objects that none of the others needs.
//!
//! ```text
//! base/ ─► older than `keep` ─┬─► kept/, while a tier wants it ─┐
//!                             └─────────────────────────────────┴─► retired/ ─► after a day: its objects, and then the root itself
//! ```
//!
//! A retired root isn't offered any more, but protects its objects for those who have opened it before: a reader, or a deposed leader whose
//! next root shares them. Everything is decided from the store, so any leader can go on, and so can two at once. Timelines share nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;

use super::pages::{Inventory, ObjectId, list_objects};
use super::tiers::Tiers;
use super::timelines::{self, Indexed, Timeline, list_kind};
use crate::fetch::Error;
use crate::retention::first_kept;
use rqlite_net::objects::{self, Bucket, Condition, Labels, ListedObject, put, split};

/// How long a retired root stays, unless `keep` is shorter, and an object that no root has ever named.
const GRACE: Duration = Duration::from_secs(24 * 3600);

/// Applies the retention settings to one timeline. It remembers the roots that it has read.
#[derive(Default)]
pub(crate) struct Collector {
    inventory: Inventory,
}

impl Collector {
    /// Removes what isn't needed for the recovery points of the last `keep`, or for the `tiers`.
    pub(crate) async fn run(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        timeline: &mut Timeline,
        keep: Duration,
        tiers: Tiers,
    ) -> Result<(), Error> {
        if let Some(first) = first_kept(&timeline.bases, timeline.segments(&**bucket, 0), keep).await? {
            expire_bases(&**bucket, timeline, first, tiers).await?;
            expire_log(&**bucket, timeline, first).await?;
        }
        expire_kept(&**bucket, timeline, tiers).await?;
        if timeline.bases.iter().any(|(_, base)| timelines::is_paged(&base.name)) {
            self.collect(bucket, timeline, keep.min(GRACE)).await?;
        }
        Ok(())
    }

    async fn collect(&mut self, bucket: &Arc<dyn Bucket>, timeline: &Timeline, grace: Duration) -> Result<(), Error> {
        let directory = &timeline.directory;
        // A root is copied before it is removed. So in this order, the listings show one that another node is moving.
        let mut roots = list_kind(&**bucket, directory, "base").await?;
        let Some((newest, base)) = roots.last().cloned() else { return Ok(()) };
        roots.extend(list_kind(&**bucket, directory, "kept").await?);
        let retired = list_kind(&**bucket, directory, "retired").await?;
        // By the store's clock. It stands still for us while nothing is written.
        let now =
            timeline.newest_segments(&**bucket).await?.last().map_or(base.written, |(_, segment)| segment.written);
        let (due, young): (Vec<Indexed>, Vec<Indexed>) =
            retired.into_iter().partition(|(_, root)| root.written + grace <= now);
        roots.extend(young);
        if let Some((_, why)) = self.inventory.update(bucket, &roots).await?.pop() {
            return Err(Error::Damaged(format!("no pages are removed while a base backup can't be read: {why}")));
        }
        // If one of these can't be read, its objects go like those that no root has named.
        let mut released = Inventory::default();
        released.update(bucket, &due).await?;
        for (id, object) in list_objects(&**bucket, directory, 0).await? {
            // The objects of an upload that is still running have a higher index than all roots. Otherwise it is given up.
            let is_abandoned = id.index <= newest && object.written + GRACE <= now;
            if !self.inventory.has(&id) && (released.has(&id) || is_abandoned) {
                bucket.remove(&object.name).await?;
            }
        }
        for (_, root) in &due {
            bucket.remove(&root.name).await?;
        }
        remove_unbegun(&**bucket, directory, now).await
    }
}

/// Returns the indexes of the base backups that the `tiers` keep.
fn chosen(timeline: &Timeline, tiers: Tiers) -> BTreeSet<u64> {
    let roots = timeline.kept.iter().chain(&timeline.bases);
    let times: BTreeMap<u64, Duration> =
        roots.filter_map(|(index, root)| Some((*index, timelines::times(&root.name)?.0))).collect();
    let chosen = tiers.choose(&times.values().copied().collect::<Vec<_>>());
    times.into_keys().zip(chosen).filter(|(_, is_kept)| *is_kept).map(|(index, _)| index).collect()
}

/// Removes the base backups before the one at `first` from `base/`.
async fn expire_bases(bucket: &dyn Bucket, timeline: &mut Timeline, first: u64, tiers: Tiers) -> Result<(), Error> {
    let chosen = chosen(timeline, tiers);
    while let Some((index, base)) = timeline.bases.first().filter(|(index, _)| *index < first).cloned() {
        if !timelines::is_paged(&base.name) {
            bucket.remove(&base.name).await?;
        } else if chosen.contains(&index) {
            let name = move_root(bucket, &base.name, "kept").await?;
            timeline.kept.retain(|(other, _)| *other != index);
            timeline.kept.extend(name.map(|name| (index, ListedObject { name, ..base })));
        } else {
            move_root(bucket, &base.name, "retired").await?;
        }
        timeline.bases.remove(0);
    }
    Ok(())
}

/// Retires the base backups that no tier wants any more. Settings without any tier leave them alone: a node may have an older file.
async fn expire_kept(bucket: &dyn Bucket, timeline: &mut Timeline, tiers: Tiers) -> Result<(), Error> {
    let chosen = chosen(timeline, tiers);
    let unwanted: Vec<Indexed> =
        timeline.kept.extract_if(.., |(index, _)| !tiers.is_empty() && !chosen.contains(index)).collect();
    for (_, root) in unwanted {
        move_root(bucket, &root.name, "retired").await?;
    }
    Ok(())
}

/// Moves a root to the directory `kind` of its timeline. Returns its new name, or `None` if it is gone or can't be decrypted.
async fn move_root(bucket: &dyn Bucket, name: &str, kind: &str) -> Result<Option<String>, Error> {
    let target = format!("{}{kind}/{}", timelines::directory_of(name), split(name).1);
    let content = async { bucket.read(name).await?.1.try_collect::<Vec<_>>().await };
    let moved = match content.await {
        Err(objects::Error::Missing(_)) => None,
        Err(objects::Error::Damaged(_)) if kind == "retired" => None,
        content => Some(put(bucket, &target, &Labels::new(), Condition::None, content?.concat().into()).await?),
    };
    bucket.remove(name).await?;
    Ok(moved.map(|()| target))
}

/// Removes the proofs and the segments before the base backup at `first`.
async fn expire_log(bucket: &dyn Bucket, timeline: &mut Timeline, first: u64) -> Result<(), Error> {
    for (_, proof) in timeline.proofs.extract_if(.., |(index, _)| *index < first) {
        bucket.remove(&proof.name).await?;
    }
    // A segment ends where the next one begins.
    let mut segments = timeline.segments(bucket, 0);
    let mut before = None::<ListedObject>;
    while let Some((begins, segment)) = segments.try_next().await?
        && begins <= first + 1
    {
        if let Some(before) = before.replace(segment) {
            bucket.remove(&before.name).await?;
        }
    }
    Ok(())
}

/// Removes the timelines beside the one in `directory` that have nothing but pages: their first base backup was never completed.
async fn remove_unbegun(bucket: &dyn Bucket, directory: &str, now: Duration) -> Result<(), Error> {
    let cluster = split(directory.trim_end_matches('/')).0;
    let mut after = String::new();
    while let Some(first) = bucket.list_under(cluster, &after).try_next().await? {
        let name = first.name[cluster.len()..].split_once('/').map(|(name, _)| name);
        // `0` sorts right after the slash, so this skips the whole timeline.
        after = name.map_or(first.name.clone(), |name| format!("{cluster}{name}0"));
        // `base/`, `kept/` and `log/` would come first.
        let Some((other, _)) = ObjectId::parse(&first.name).filter(|(other, _)| *other != directory) else { continue };
        let objects = list_objects(bucket, other, 0).await?;
        if objects.values().all(|object| object.written + GRACE <= now) {
            for object in objects.values() {
                bucket.remove(&object.name).await?;
            }
        }
    }
    Ok(())
}
