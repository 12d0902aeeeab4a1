//! What the log archive contains, as far as the object store shows it.
//!
//! A listing may lag: it lacks new objects, and still has removed ones. This module and its children allow for that.
//! An object that should exist, because the manifest, a root or the segment before it says so, is missing only if a
//! request for its name says so too. A leader also waits for [`LISTING_LAG`] before it believes that its timeline ends
//! earlier than the cluster has recorded.
//!
//! - This file finds roots, pages and single segments.
//! - [`survey`] keeps the roots of all timelines, and the pages that they need. Retention plans from that.
//! - [`spans`] finds out how far the log after each base backup reaches, and [`tail`] where a timeline ends.
//! - [`soundness`] knows which objects of pages can be read.
//! - [`coverage`] works out from these facts what can be restored.
//! - [`idle`] knows for how long the last state of a timeline has lasted.

pub(crate) mod coverage;
pub(crate) mod idle;
pub mod ranges;
pub(crate) mod soundness;
pub(crate) mod spans;
pub(crate) mod survey;
pub(crate) mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::future::ready;
use futures::{StreamExt, TryStreamExt};

use super::pages::root::{Object, ObjectId};
use super::timelines::{self, Indexed, Timeline};
use crate::access::unpack::Error;
use rqlite_base::world::UnixTime;
use rqlite_objects::{self as objects, Bucket, ListedObject};

/// How long a leader waits for a listing to show objects of its timeline that seem to be gone.
pub(crate) const LISTING_LAG: Duration = Duration::from_secs(5);

/// What the object store says about one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Present(ListedObject),
    /// It can be read only after somebody has restored it from cold storage, which a listing doesn't show.
    Cold(ListedObject),
    Missing,
    /// The account may not ask, so the object may exist.
    Forbidden(objects::Error),
}

impl Presence {
    pub(crate) fn listed(object: ListedObject) -> Self {
        if object.is_cold { Self::Cold(object) } else { Self::Present(object) }
    }

    /// Stands for an object that exists, but that no listing has shown yet.
    pub(crate) fn unlisted(name: &str, size: u64) -> Self {
        Self::Present(ListedObject { name: name.into(), size, ..ListedObject::default() })
    }

    pub(crate) fn object(&self) -> Option<&ListedObject> {
        match self {
            Self::Present(object) | Self::Cold(object) => Some(object),
            Self::Missing | Self::Forbidden(_) => None,
        }
    }

    /// Returns when the object was written, by the object store's clock. Only a listing tells that.
    pub(crate) fn written(&self) -> Option<UnixTime> {
        self.object().map(|object| object.written).filter(|written| !written.is_epoch())
    }

    /// Fails unless it is known whether the object exists.
    fn known(self) -> Result<Self, Error> {
        if let Self::Forbidden(error) = self { Err(error.into()) } else { Ok(self) }
    }
}

/// Asks for objects by their names.
async fn look_up(bucket: &dyn Bucket, names: &[String]) -> Result<Vec<Presence>, Error> {
    // A store that is a directory answers only for one of its subdirectories at a time.
    let groups = Vec::from_iter(names.chunk_by(|one, next| objects::split(one).0 == objects::split(next).0));
    let mut found: Vec<Option<objects::ObjectInfo>> = Vec::new();
    for group in groups {
        match bucket.head_all(group).await {
            Err(error @ objects::Error::Forbidden(_)) => return Ok(vec![Presence::Forbidden(error); names.len()]),
            answers => found.extend(answers?),
        }
    }
    Ok(names
        .iter()
        .zip(found)
        .map(|(name, found)| found.map_or(Presence::Missing, |found| Presence::unlisted(name, found.size)))
        .collect())
}

/// Returns the timeline of which the manifest has `recorded` these base backups.
pub(crate) async fn timeline(bucket: &dyn Bucket, recorded: &Timeline) -> Result<Timeline, Error> {
    complete(bucket, Timeline::open(bucket, &recorded.directory).await?, recorded).await
}

/// Like [`timeline`], for the search for gaps. It leaves out the base backups that aren't listed yet, because the
/// segments before them may not be listed either. The end of a timeline that is being written is left to its writer.
pub(crate) async fn timeline_to_check(bucket: &dyn Bucket, recorded: Timeline) -> Result<Timeline, Error> {
    timeline(bucket, &Timeline { bases: Vec::new(), reached: 0, ..recorded }).await
}

/// Adds the base backups that the manifest has `recorded` to those that are `listed`. A kept base backup is added even
/// if it is missing, so that its loss is reported. Unlike the others, its state can't be reached by replaying the log
/// from an older base backup.
pub(crate) async fn complete(
    bucket: &dyn Bucket,
    mut listed: Timeline,
    recorded: &Timeline,
) -> Result<Timeline, Error> {
    listed.known_segment = recorded.known_segment;
    listed.reached = recorded.reached;
    let indexes: BTreeSet<u64> = listed.bases.iter().chain(&listed.kept).map(|root| root.index).collect();
    let is_unlisted = |root: &&Indexed| !indexes.contains(&root.index);
    let names: Vec<String> = recorded.bases.iter().filter(is_unlisted).map(|root| root.object.name.clone()).collect();
    for presence in look_up(bucket, &names).await? {
        if let Some(object) = presence.known()?.object() {
            listed.add(object.clone());
        }
    }
    recorded.kept.iter().filter(is_unlisted).for_each(|root| listed.add(root.object.clone()));
    Ok(listed)
}

/// Returns the base backups that the manifest has `recorded` before all that were `found`, and that are lost. No older
/// one can replace them, so their recovery points are lost too. Those that retention has moved or passed are no loss.
pub(crate) async fn lost_beginning(
    bucket: &dyn Bucket,
    found: &Timeline,
    recorded: &Timeline,
) -> Result<Vec<Indexed>, Error> {
    let first_found = found.bases.first().map_or(u64::MAX, |base| base.index);
    let expired = recorded.kept.iter().chain(&recorded.retired).map(|root| root.index).max();
    let mut lost = Vec::new();
    for root in &recorded.bases {
        if root.index >= first_found || Some(root.index) <= expired {
            continue;
        }
        let file = objects::split(&root.object.name).1;
        let names = ["base", "kept", "retired"].map(|shelf| format!("{}{shelf}/{file}", recorded.directory));
        if look_up(bucket, &names).await?.iter().all(|presence| *presence == Presence::Missing) {
            lost.push(root.clone());
        }
    }
    Ok(lost)
}

/// Returns the segment in `directory` that begins at `first`, if it exists.
pub(crate) async fn segment(bucket: &dyn Bucket, directory: &str, first: u64) -> Result<Option<Indexed>, Error> {
    let name = timelines::segment_name(directory, first);
    let found = bucket.head(&name).await.map_err(|error| Error::from(error).naming(&name))?;
    Ok(found.map(|found| Indexed {
        index: first,
        object: ListedObject { name, size: found.size, ..ListedObject::default() },
    }))
}

/// Returns the presence of each of the `needed` objects. Fails if the account may not find that out.
pub(crate) async fn pages(bucket: &dyn Bucket, needed: Vec<&Object>) -> Result<BTreeMap<ObjectId, Presence>, Error> {
    let mut found = BTreeMap::new();
    let directories: BTreeSet<&str> = needed.iter().map(|object| &*object.directory).collect();
    for directory in directories {
        let ids: Vec<ObjectId> =
            needed.iter().filter(|object| *object.directory == *directory).map(|object| object.id).collect();
        let oldest = ids.iter().map(|id| id.index).min().unwrap_or(0);
        let newest = ids.iter().map(|id| id.index).max().unwrap_or(0);
        found.extend(
            list_added(bucket, directory, oldest..=newest)
                .await?
                .into_iter()
                .map(|(id, object)| (id, Presence::listed(object))),
        );
        let unlisted: Vec<ObjectId> = ids.into_iter().filter(|id| !found.contains_key(id)).collect();
        let names: Vec<String> = unlisted.iter().map(|id| id.name(directory)).collect();
        for (id, presence) in unlisted.into_iter().zip(look_up(bucket, &names).await?) {
            found.insert(id, presence.known()?);
        }
    }
    Ok(found)
}

/// Lists the objects of pages in the timeline in `directory` that base backups from `index` on have added.
pub(crate) async fn list_objects(
    bucket: &dyn Bucket,
    directory: &str,
    index: u64,
) -> Result<BTreeMap<ObjectId, ListedObject>, Error> {
    list_added(bucket, directory, index..=u64::MAX).await
}

/// Does the same for the base backups at these `indexes`.
async fn list_added(
    bucket: &dyn Bucket,
    directory: &str,
    indexes: RangeInclusive<u64>,
) -> Result<BTreeMap<ObjectId, ListedObject>, Error> {
    let (first, last) = indexes.into_inner();
    let pages = format!("{directory}pages/");
    let listing = bucket.list_under(&pages, &format!("{pages}{first:020}"));
    let identify = |listed: ListedObject| {
        let id = ObjectId::parse(&listed.name).filter(|(found, _)| *found == directory).map(|(_, id)| id);
        ready(Ok(id.map(|id| (id, listed))))
    };
    let added = listing.try_filter_map(identify).try_take_while(move |(id, _)| ready(Ok(id.index <= last))).boxed();
    Ok(added.try_collect().await?)
}

impl Object {
    /// Fails if the result of [`pages`] shows that the object can't be read. A larger size than expected is accepted,
    /// because encryption makes the object longer.
    pub(crate) fn check_listed(&self, found: &BTreeMap<ObjectId, Presence>) -> Result<(), Error> {
        match &found[&self.id] {
            Presence::Missing => Err(self.missing()),
            Presence::Forbidden(error) => Err(error.clone().into()),
            Presence::Cold(ListedObject { name, .. }) => {
                Err(objects::Error::Cold(format!("{name}, with pages of a base backup, is in cold storage").into())
                    .into())
            }
            Presence::Present(object) if object.size < self.size.into() => {
                Err(timelines::damaged(&object.name, &"it is too short"))
            }
            Presence::Present(_) => Ok(()),
        }
    }

    pub(crate) fn missing(&self) -> Error {
        Error::Damaged(format!("{}, with pages of a base backup, is missing", self.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_base::world::Open;
    use rqlite_objects::folder::Folder;
    use rqlite_os as os;

    #[tokio::test]
    async fn a_lost_first_root_is_told_from_a_moved_one_in_a_directory() {
        let root = tempfile::tempdir().unwrap();
        let world = os::world();
        let bucket = Folder::open(&world, root.path());
        let file = format!("{:020}.1.1.root.gz", 5);
        let found = Timeline::new("h/c/t/");
        let mut recorded = found.clone();
        recorded.add_name(&format!("base/{file}"));
        assert_eq!(lost_beginning(&bucket, &found, &recorded).await.unwrap(), recorded.bases);

        let kept = root.path().join("h/c/t/kept");
        world.disk.create_dir(&kept).unwrap();
        world.disk.open(&kept.join(file), Open::CreateNew).unwrap();
        assert!(lost_beginning(&bucket, &found, &recorded).await.unwrap().is_empty());
    }
}
