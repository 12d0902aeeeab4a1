//! Finds lost and damaged objects of pages. All later base backups would share them, so the next one has to send their pages again.
//!
//! A listing shows objects that are missing or replaced. A new object is read back once, and all of them in turn, once a week.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::pages::{Inventory, ObjectId, list_objects, verify};
use super::restorable::BYTES_READ_MAX;
use super::timelines::Timeline;
use crate::fetch::Error;
use rqlite_net::objects::{self, Bucket};

/// Time in which all objects are read once more.
const REREAD_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a leader knows of the objects of its timeline.
#[derive(Default)]
pub(super) struct Soundness {
    inventory: Inventory,
    seen: BTreeMap<ObjectId, Seen>,
    /// Index of the newest base backup when the leader began to watch. Its objects and older ones aren't new, unless they are few.
    first: Option<u64>,
    /// The object that was read again last, and when the next one is due.
    reread: Option<(ObjectId, Instant)>,
    /// The roots that can't be read.
    unreadable: Vec<(u64, Error)>,
}

struct Seen {
    /// Its size and time in the listing. `None`: it is missing.
    listed: Option<(u64, Duration)>,
    is_read: bool,
    fault: Option<Error>,
}

impl Soundness {
    /// Checks the objects that the base backups of `timeline` need. Unless the check `is_full`, only those of the newest one.
    pub(super) async fn check(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        is_full: bool,
    ) -> Result<(), Error> {
        let Some((newest, _)) = timeline.bases.last() else { return Ok(()) };
        let directory = &timeline.directory;
        self.unreadable = self.inventory.update(bucket, &[&timeline.kept[..], &timeline.bases].concat()).await?;
        self.seen.retain(|id, _| self.inventory.has(id));
        let objects = self.inventory.objects().filter(|(_, users)| is_full || users.contains(newest));
        let objects: Vec<_> = objects.map(|(object, _)| *object).collect();
        let Some(oldest) = objects.first() else { return Ok(()) };
        let listed = list_objects(&**bucket, directory, oldest.id.index).await?;
        let is_small = objects.iter().map(|object| u64::from(object.size)).sum::<u64>() <= BYTES_READ_MAX;
        let first = *self.first.get_or_insert(if is_small { 0 } else { *newest });
        self.choose_reread();
        let mut bytes = 0;
        // The newest ones come first.
        for object in objects.iter().rev() {
            let listed = listed.get(&object.id);
            let fault = object.check_listed(directory, listed).err();
            let listed = listed.map(|listed| (listed.size, listed.written));
            let seen =
                self.seen.entry(object.id).or_insert(Seen { listed, is_read: object.id.index <= first, fault: None });
            if seen.listed != listed || fault.is_some() {
                *seen = Seen { listed, is_read: fault.is_some(), fault: fault.or(seen.fault.take()) };
            }
            if !seen.is_read && bytes < BYTES_READ_MAX {
                bytes += u64::from(object.size);
                seen.fault = match verify(&**bucket, directory, object).await {
                    // An account that may not read an object can't know whether it is sound.
                    Ok(()) | Err(Error::Store(objects::Error::Forbidden(_))) => None,
                    Err(error) if error.affects_one_object() => Some(error),
                    Err(error) => return Err(error),
                };
                seen.is_read = true;
            }
        }
        Ok(())
    }

    /// Marks the objects whose turn has come as unread.
    fn choose_reread(&mut self) {
        let pause = REREAD_PERIOD / self.seen.len().max(1) as u32;
        let (last, due) = self.reread.get_or_insert((ObjectId { index: 0, random: 0 }, Instant::now() + pause));
        while *due <= Instant::now() {
            let after = self.seen.range(*last..).map(|(id, _)| *id).find(|id| id != last);
            let Some(next) = after.or(self.seen.keys().next().copied()) else { return };
            self.seen.entry(next).and_modify(|seen| seen.is_read = false);
            (*last, *due) = (next, *due + pause);
        }
    }

    /// Returns why base backups can't be restored, by their indexes.
    pub(super) fn faults(&self, timeline: &Timeline) -> BTreeMap<u64, Error> {
        let indexes: BTreeSet<u64> = timeline.kept.iter().chain(&timeline.bases).map(|(index, _)| *index).collect();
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
