//! Finds lost and damaged objects of pages. All later base backups would share such an object, so the next base backup
//! has to upload its pages again.
//!
//! A listing shows objects that are missing, replaced or in cold storage. To detect corruption, each new object is read
//! back once, and so is each one that the weekly scrub suspects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::access::unpack::Error;
use crate::archive::pages::{Inventory, Object, ObjectId, verify};
use crate::archive::timelines::{Indexed, Timeline};
use crate::archive::view;
use rqlite_base::world::UnixTime;
use rqlite_objects::Bucket;

/// Up to this size, the pages or the segments of a timeline are read at once. Reading more would take minutes, while
/// an operator waits.
pub(crate) const BYTES_READ_MAX: u64 = 256 << 20;

/// What a leader knows of the objects of its timeline.
#[derive(Default)]
pub(crate) struct Soundness {
    inventory: Inventory,
    seen: BTreeMap<ObjectId, Seen>,
    /// Index of the newest base backup when the leader began to watch. Objects up to this index aren't read back as new
    /// objects. If all objects together are small, it is 0, so that they are all read.
    first: Option<u64>,
    /// The objects that have to be read, because the scrub or an earlier leader has found them damaged.
    pub suspects: BTreeSet<ObjectId>,
    /// The roots that can't be read.
    unreadable: Vec<(u64, Error)>,
}

struct Seen {
    /// The object's size and time in the listing. `None` if it is missing.
    listed: Option<(u64, UnixTime)>,
    is_read: bool,
    fault: Option<Error>,
}

impl Soundness {
    /// Returns one that reads all objects back, however old they are.
    pub(crate) fn thorough() -> Self {
        Self { first: Some(0), ..Self::default() }
    }

    /// Returns one that reads an object back only if its size or its time changes.
    pub(crate) fn by_listing() -> Self {
        Self { first: Some(u64::MAX), ..Self::default() }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.inventory.objects().map(|(object, _)| object)
    }

    pub(crate) fn has_read_all(&self) -> bool {
        self.seen.values().all(|seen| seen.is_read)
    }

    /// Checks the objects that the base backups of `timeline` need. Unless `is_full` is set, only the objects of the
    /// newest base backup are checked. Reads about `bytes_max` bytes at most, and leaves the rest to the next check.
    pub(crate) async fn check(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        is_full: bool,
        bytes_max: u64,
    ) -> Result<(), Error> {
        let Some(Indexed { index: newest, .. }) = timeline.bases.last().or(timeline.kept.last()) else { return Ok(()) };
        self.unreadable = self.inventory.update(bucket, &[&timeline.kept[..], &timeline.bases].concat()).await?;
        self.seen.retain(|id, _| self.inventory.has(id));
        let objects = self.inventory.objects().filter(|(_, users)| is_full || users.contains(newest));
        let objects: Vec<_> = objects.map(|(object, _)| object.clone()).collect();
        let listed = view::pages(&**bucket, objects.iter().collect()).await?;
        let is_small = objects.iter().map(|object| u64::from(object.size)).sum::<u64>() <= BYTES_READ_MAX;
        let first = *self.first.get_or_insert(if is_small { 0 } else { *newest });
        self.suspects.retain(|id| self.inventory.has(id));
        let mut bytes = 0;
        // The newest ones come first.
        for object in objects.iter().rev() {
            let fault = object.check_listed(&listed).err();
            let listed = listed[&object.id].object().map(|listed| (listed.size, listed.written));
            // An object that is shared from another timeline counts as old, because its index can't be compared with
            // the indexes of this timeline.
            let is_old = object.id.index <= first || first > 0 && *object.directory != *timeline.directory;
            let seen = self.seen.entry(object.id).or_insert(Seen { listed, is_read: is_old, fault: None });
            // After an error of the object store, read the object again. Somebody may have restored it from cold
            // storage, or have given the account its permission back.
            if matches!(seen.fault, Some(Error::Store(_))) || self.suspects.contains(&object.id) {
                seen.is_read = false;
            }
            if seen.listed != listed || fault.is_some() {
                *seen = Seen { listed, is_read: fault.is_some(), fault: fault.or(seen.fault.take()) };
            }
            if !seen.is_read && bytes < bytes_max {
                bytes += u64::from(object.size);
                seen.fault = match verify(&**bucket, object).await {
                    Ok(()) => None,
                    Err(error) if error.affects_one_object() => Some(error),
                    Err(error) => return Err(error),
                };
                seen.is_read = true;
            }
            if seen.is_read {
                self.suspects.remove(&object.id);
            }
        }
        Ok(())
    }

    /// Returns why base backups can't be restored, by their indexes.
    pub(crate) fn faults(&self, timeline: &Timeline) -> BTreeMap<u64, Error> {
        let indexes: BTreeSet<u64> = timeline.kept.iter().chain(&timeline.bases).map(|base| base.index).collect();
        let mut faults: BTreeMap<u64, Error> = self.unreadable.iter().cloned().collect();
        for (object, users) in self.inventory.objects() {
            if let Some(fault) = self.seen.get(&object.id).and_then(|seen| seen.fault.as_ref()) {
                indexes
                    .range(users.clone())
                    .for_each(|index| _ = faults.entry(*index).or_insert_with(|| fault.clone()));
            }
        }
        faults
    }

    /// Returns why the object store doesn't let this node read an object that it has. Nobody knows whether such an
    /// object is sound.
    pub(crate) fn refusal(&self) -> Option<&Error> {
        use rqlite_objects::Error::{Cold, Forbidden};
        let faults = self.seen.values().filter_map(|seen| seen.fault.as_ref());
        faults
            .chain(self.unreadable.iter().map(|(_, fault)| fault))
            .find(|fault| matches!(fault, Error::Store(Forbidden(_) | Cold(_))))
    }

    /// Returns the objects that no new base backup may use.
    pub(crate) fn unsound(&self) -> BTreeSet<ObjectId> {
        self.seen
            .iter()
            .filter(|(_, seen)| seen.fault.is_some())
            .map(|(id, _)| id)
            .chain(&self.suspects)
            .copied()
            .collect()
    }
}
