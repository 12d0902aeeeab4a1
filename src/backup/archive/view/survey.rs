//! The roots of several timelines, and the pages that they need. A survey is refreshed for each pass of retention, and
//! then asks only for what may have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::TryStreamExt;
use tokio::time::Instant;

use super::{Presence, list_objects, look_up};
use crate::access::unpack::Error;
use crate::archive::pages::{Inventory, ObjectId};
use crate::archive::timelines::{self, Indexed, Timeline, list_kind};
use crate::manifest::TimelineRecord;
use rqlite_objects::{Bucket, ListedObject, split};

#[derive(Default)]
pub(crate) struct Survey {
    /// In the order of the manifest.
    pub timelines: Vec<Surveyed>,
}

/// One timeline.
pub(crate) struct Surveyed {
    pub directory: String,
    /// `None` if its first base backup was never completed, so that it has nothing but pages.
    pub recorded: Option<TimelineRecord>,
    /// Since when this process has known its standing, and the recorded time of its end.
    pub end_seen_at: Instant,
    /// The base backups among them are in the order of their indexes.
    pub roots: Vec<Root>,
    pub proofs: Vec<Indexed>,
    pub inventory: Inventory,
    /// Its objects of pages, if this pass has listed them.
    pub pages: Option<BTreeMap<ObjectId, ListedObject>>,
    /// The last listing of its roots, unless one of them was moved or removed since.
    pub listed: Option<Timeline>,
}

#[derive(Clone, Debug)]
pub(crate) struct Root {
    pub index: u64,
    pub name: String,
    pub presence: Presence,
    /// Since when this process has known that it exists, or that it doesn't.
    pub seen_at: Instant,
    pub attempt: Option<Attempt>,
}

/// The directory that a root is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shelf {
    Base,
    Kept,
    Retired,
}

/// What this process has learned by trying to copy or to remove a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    CopyFailed,
    Locked,
    /// If the root is missing, it isn't lost. The manifest may still name it, because a full store refuses updates.
    Removed,
}

impl Root {
    pub(crate) fn exists(&self) -> bool {
        self.presence.object().is_some()
    }

    pub(crate) fn shelf(&self) -> Shelf {
        match split(&self.name).0 {
            directory if directory.ends_with("/base/") => Shelf::Base,
            directory if directory.ends_with("/kept/") => Shelf::Kept,
            _ => Shelf::Retired,
        }
    }

    /// Returns the name that it would have on another `shelf`.
    pub(crate) fn name_on(&self, shelf: Shelf) -> String {
        let shelf = match shelf {
            Shelf::Base => "base",
            Shelf::Kept => "kept",
            Shelf::Retired => "retired",
        };
        format!("{}{shelf}/{}", timelines::directory_of(&self.name), split(&self.name).1)
    }
}

impl Survey {
    /// Surveys these `recorded` timelines. Only the one in the directory `growing` is sure to be listed again; the
    /// others change together with the manifest.
    pub(crate) async fn refresh(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        archive: &str,
        recorded: &[&TimelineRecord],
        growing: &str,
    ) -> Result<(), Error> {
        let mut before: BTreeMap<_, _> =
            self.timelines.drain(..).map(|timeline| (timeline.directory.clone(), timeline)).collect();
        for directory in recorded.iter().map(|recorded| recorded.directory(archive)) {
            self.timelines.push(before.remove(&directory).unwrap_or_else(|| Surveyed::new(&directory)));
        }
        for (timeline, recorded) in self.timelines.iter_mut().zip(recorded) {
            let earlier = timeline.recorded.replace(TimelineRecord::clone(recorded)).unwrap_or_default();
            if (earlier.ended_ms, earlier.standing) != (recorded.ended_ms, recorded.standing) {
                timeline.end_seen_at = Instant::now();
            }
            if earlier.roots != recorded.roots || timeline.directory == growing {
                timeline.listed = None;
            }
            if timeline.has_objects() {
                timeline.refresh(bucket, &recorded.objects(archive)).await?;
            }
        }
        Ok(())
    }

    /// Adds the timelines of the `archive` that aren't `recorded`. A leader that fails during a first base backup
    /// leaves such a timeline behind. If it has a root, that may share the pages of recorded timelines. If it has
    /// nothing but pages, it is added only `within` the part of the archive that the caller cleans up.
    pub(crate) async fn find_unrecorded(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        archive: &str,
        within: &str,
        recorded: &[TimelineRecord],
    ) -> Result<(), Error> {
        let mut after = String::new();
        while let Some(first) = bucket.list_under(archive, &after).try_next().await? {
            let end = first.name[archive.len()..].match_indices('/').nth(1).map(|(at, _)| archive.len() + at);
            // `0` sorts right after the slash, so this skips the whole timeline.
            after = end.map_or(first.name.clone(), |end| format!("{}0", &first.name[..end]));
            let Some(directory) = end.map(|end| &first.name[..=end]) else { continue };
            if recorded.iter().any(|recorded| recorded.directory(archive) == directory) {
                continue;
            }
            // Names in `base/`, `kept/` and `log/` sort before `pages/`. If the first object is one of pages, the
            // timeline has none of them.
            if ObjectId::parse(&first.name).is_some() && directory.starts_with(within) {
                self.timelines.push(Surveyed::new(directory));
            } else if timelines::is_paged(&first.name) {
                self.timelines.push(Surveyed::of_first_root(bucket, directory, first.clone()).await?);
            }
        }
        Ok(())
    }
}

impl Surveyed {
    pub(crate) fn new(directory: &str) -> Self {
        Self {
            directory: directory.into(),
            recorded: None,
            end_seen_at: Instant::now(),
            roots: Vec::new(),
            proofs: Vec::new(),
            inventory: Inventory::default(),
            pages: None,
            listed: None,
        }
    }

    /// Describes a timeline that retention doesn't manage. Its first root is enough, because a later root shares no
    /// objects with other timelines that the first one doesn't share.
    async fn of_first_root(bucket: &Arc<dyn Bucket>, directory: &str, root: ListedObject) -> Result<Self, Error> {
        let mut listed = Timeline::new(directory);
        listed.add(root);
        let unmanaged =
            TimelineRecord { cluster: listed.cluster(), timeline: listed.name.clone(), ..TimelineRecord::default() };
        let mut surveyed = Self { recorded: Some(unmanaged), listed: Some(listed), ..Self::new(directory) };
        surveyed.refresh(bucket, &Timeline::new(directory)).await?;
        Ok(Self { listed: None, ..surveyed })
    }

    /// False for the manifest's entry of a cluster that makes only full backups.
    pub(crate) fn has_objects(&self) -> bool {
        self.recorded.as_ref().is_none_or(|recorded| !recorded.timeline.is_empty())
    }

    /// Returns the roots that exist on a `shelf`.
    pub(crate) fn on(&self, shelf: Shelf) -> impl DoubleEndedIterator<Item = &Root> {
        self.roots.iter().filter(move |root| root.exists() && root.shelf() == shelf)
    }

    /// Whether the root at `index` may need the object `id` in `directory`, if that root can't be read. It may be in
    /// cold storage, or the nodes may have lost its key. But it can't need an object that is newer than itself.
    pub(crate) fn may_need(&self, index: u64, directory: &str, id: &ObjectId) -> bool {
        let is_shared = |recorded: &TimelineRecord| recorded.shares.contains(timelines::split_directory(directory).1);
        directory == self.directory && id.index <= index || self.recorded.as_ref().is_some_and(is_shared)
    }

    /// Whether the pages that `root` needs are unknown.
    pub(crate) fn is_unread(&self, root: &Root) -> bool {
        !self.inventory.has_read(root.index) && timelines::is_paged(&root.name)
    }

    pub(crate) async fn list_pages(&mut self, bucket: &dyn Bucket) -> Result<(), Error> {
        self.pages =
            Some(if self.has_objects() { list_objects(bucket, &self.directory, 0).await? } else { BTreeMap::new() });
        Ok(())
    }

    async fn refresh(&mut self, bucket: &Arc<dyn Bucket>, recorded: &Timeline) -> Result<(), Error> {
        self.pages = None;
        let listed = match self.listed.take() {
            Some(listed) => listed,
            None => {
                let listed = Timeline::open(&**bucket, &self.directory).await?;
                Timeline { retired: list_kind(&**bucket, &self.directory, "retired").await?, ..listed }
            }
        };
        let mut found: BTreeMap<String, (u64, Presence)> = listed
            .roots()
            .map(|root| (root.object.name.clone(), (root.index, Presence::listed(root.object.clone()))))
            .collect();
        // A root that is listed both as kept and as retired may have left `kept/`, and then is no reason to remove the
        // other.
        let retired: BTreeSet<u64> = listed.retired.iter().chain(&recorded.retired).map(|root| root.index).collect();
        let mut doubtful: Vec<&Indexed> =
            recorded.roots().filter(|root| !found.contains_key(&root.object.name)).collect();
        doubtful.extend(listed.kept.iter().filter(|root| retired.contains(&root.index)));
        let names: Vec<String> = doubtful.iter().map(|root| root.object.name.clone()).collect();
        for (root, presence) in doubtful.into_iter().zip(look_up(&**bucket, &names).await?) {
            if presence.object().is_none() || !found.contains_key(&root.object.name) {
                found.insert(root.object.name.clone(), (root.index, presence));
            }
        }
        self.set_roots(found);
        self.proofs.clone_from(&listed.proofs);
        self.listed = Some(listed);
        let existing = Vec::from_iter(
            self.roots
                .iter()
                .filter_map(|root| Some(Indexed { index: root.index, object: root.presence.object()?.clone() })),
        );
        self.inventory.update(bucket, &existing).await.map(drop)
    }

    fn set_roots(&mut self, found: BTreeMap<String, (u64, Presence)>) {
        let before: BTreeMap<String, Root> = self.roots.drain(..).map(|root| (root.name.clone(), root)).collect();
        for (name, (index, presence)) in found {
            let mut root = Root { index, name, presence, seen_at: Instant::now(), attempt: None };
            if let Some(before) = before.get(&root.name) {
                if before.exists() == root.exists() {
                    root.seen_at = before.seen_at;
                }
                if before.attempt == Some(Attempt::Removed) && !root.exists() {
                    root.attempt = before.attempt;
                }
            }
            self.roots.push(root);
        }
    }
}
