//! Determines which objects of pages must stay, because a base backup of any timeline may need them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::pages::{Inventory, ObjectId};
use super::timelines::{self, Indexed};
use crate::access::unpack::Error;
use rqlite_objects::Bucket;

/// The base backups of one timeline that stay.
pub(super) struct Staying<'a> {
    pub directory: &'a str,
    pub roots: Vec<Indexed>,
    /// See `TimelineRecord::shares`.
    pub shares: &'a BTreeSet<String>,
}

/// The objects of pages that must stay. It caches the roots that it has read.
#[derive(Default)]
pub(super) struct Needed {
    inventories: BTreeMap<String, Inventory>,
    /// For the directory of a timeline: its objects up to this index may be needed by a root that can't be read.
    bounds: BTreeMap<String, u64>,
}

impl Needed {
    /// Recomputes the needed objects from the roots of these `timelines`.
    ///
    /// A root may be unreadable, because it is in cold storage or the nodes don't have its key any more. That must not
    /// stop the garbage collection, or the archive would grow for as long as the root is kept. Such a root can only
    /// need objects that are no newer than itself, so all of those objects stay.
    pub(super) async fn update(&mut self, bucket: &Arc<dyn Bucket>, timelines: &[Staying<'_>]) -> Result<(), Error> {
        self.inventories.retain(|directory, _| timelines.iter().any(|timeline| timeline.directory == directory));
        self.bounds.clear();
        for Staying { directory, roots, shares } in timelines {
            let inventory = self.inventories.entry(directory.to_string()).or_default();
            let Some(newest) = inventory.update(bucket, roots).await?.iter().map(|(index, _)| *index).max() else {
                continue;
            };
            let (archive, _) = timelines::split_directory(directory);
            let shared = shares.iter().map(|path| (format!("{archive}{path}"), u64::MAX));
            for (directory, index) in shared.chain([(directory.to_string(), newest)]) {
                let bound = self.bounds.entry(directory).or_default();
                *bound = index.max(*bound);
            }
        }
        Ok(())
    }

    /// Whether the object `id` in `directory` has to stay.
    pub(super) fn has(&self, directory: &str, id: &ObjectId) -> bool {
        self.bounds.get(directory).is_some_and(|bound| id.index <= *bound)
            || self.inventories.values().any(|inventory| inventory.has(id))
    }
}
