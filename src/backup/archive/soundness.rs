//! Finds lost and damaged objects of pages. All later base backups would share such an object, so the next base backup
//! has to upload its pages again.
//!
//! A listing shows objects that are missing, replaced or in cold storage. To detect corruption, each new object is read
//! back once, and a *scrub* rereads all objects in turn in the course of a week. The manifest records how far the scrub
//! has come, so the next leader continues from there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::pages::{Inventory, ObjectId, list_needed, verify};
use super::restorable::BYTES_READ_MAX;
use super::timelines::{Indexed, Timeline};
use crate::fetch::Error;
use rqlite_base::world::UnixTime;
use rqlite_objects::Bucket;

/// Time in which all objects are read once more.
const REREAD_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a leader knows of the objects of its timeline.
#[derive(Default)]
pub(super) struct Soundness {
    inventory: Inventory,
    seen: BTreeMap<ObjectId, Seen>,
    /// Index of the newest base backup when the leader began to watch. Objects up to this index aren't read back as new
    /// objects. If all objects together are small, it is 0, so that they are all read.
    first: Option<u64>,
    /// The last object that the scrub has chosen, and when the next one is due.
    last_reread: Option<ObjectId>,
    reread_at: Option<Instant>,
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
    /// Continues the scrub after the object with the name `scrubbed`. If that isn't the name of an object of pages, the
    /// scrub starts at the beginning.
    pub(super) fn after(scrubbed: &str) -> Self {
        let last = ObjectId::parse(scrubbed).map(|(_, id)| id);
        Self { last_reread: last, ..Self::default() }
    }

    /// Returns the name of the object that the scrub has reached.
    pub(super) fn scrubbed(&self) -> Option<String> {
        let (object, _) = self.inventory.objects().find(|(object, _)| Some(object.id) == self.last_reread)?;
        Some(object.name())
    }

    /// Checks the objects that the base backups of `timeline` need. Unless `is_full` is set, only the objects of the
    /// newest base backup are checked. Reads about `bytes_max` bytes at most, and leaves the rest to the next check.
    pub(super) async fn check(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        is_full: bool,
        bytes_max: u64,
    ) -> Result<(), Error> {
        let Some(Indexed { index: newest, .. }) = timeline.bases.last() else { return Ok(()) };
        self.unreadable = self.inventory.update(bucket, &[&timeline.kept[..], &timeline.bases].concat()).await?;
        self.seen.retain(|id, _| self.inventory.has(id));
        let objects = self.inventory.objects().filter(|(_, users)| is_full || users.contains(newest));
        let objects: Vec<_> = objects.map(|(object, _)| object.clone()).collect();
        let listed = list_needed(&**bucket, objects.iter().collect()).await?;
        let is_small = objects.iter().map(|object| u64::from(object.size)).sum::<u64>() <= BYTES_READ_MAX;
        let first = *self.first.get_or_insert(if is_small { 0 } else { *newest });
        self.choose_reread();
        let mut bytes = 0;
        // The newest ones come first.
        for object in objects.iter().rev() {
            let fault = object.check_listed(&listed).err();
            let listed = listed.get(&object.id).map(|listed| (listed.size, listed.written));
            // An object that is shared from another timeline counts as old, because its index can't be compared with
            // the indexes of this timeline.
            let is_old = object.id.index <= first || first > 0 && *object.directory != *timeline.directory;
            let seen = self.seen.entry(object.id).or_insert(Seen { listed, is_read: is_old, fault: None });
            // After an error of the object store, read the object again. Somebody may have restored it from cold
            // storage, or have given the account its permission back.
            seen.is_read &= !matches!(seen.fault, Some(Error::Store(_)));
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
        }
        Ok(())
    }

    /// Marks the objects that are due for the scrub as unread.
    fn choose_reread(&mut self) {
        let pause = REREAD_PERIOD / self.seen.len().max(1) as u32;
        let due = self.reread_at.get_or_insert(Instant::now() + pause);
        while *due <= Instant::now() {
            let after = self.seen.keys().find(|id| Some(**id) > self.last_reread);
            let Some(next) = after.or(self.seen.keys().next()).copied() else { return };
            self.seen.entry(next).and_modify(|seen| seen.is_read = false);
            self.last_reread = Some(next);
            *due += pause;
        }
    }

    /// Returns why base backups can't be restored, by their indexes.
    pub(super) fn faults(&self, timeline: &Timeline) -> BTreeMap<u64, Error> {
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

    /// Returns the objects that no new base backup may use.
    pub(super) fn unsound(&self) -> BTreeSet<ObjectId> {
        self.seen.iter().filter(|(_, seen)| seen.fault.is_some()).map(|(id, _)| *id).collect()
    }
}
