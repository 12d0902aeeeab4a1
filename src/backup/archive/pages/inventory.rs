//! Which objects the roots of a timeline need. Each root is read only once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::join_all;

use super::download::PagedBase;
use super::root::{Object, ObjectId};
use crate::access::unpack::Error;
use crate::archive::timelines::{self, Indexed};
use rqlite_objects::{Bucket, ListedObject};

/// Number of roots that are read at the same time.
const READS_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Inventory {
    /// The roots that were read, by name.
    roots: BTreeMap<String, ListedObject>,
    /// The indexes of those among the present roots.
    read: BTreeSet<u64>,
    /// The objects, each with the indexes of the first and the last root that use it. The roots in between use the
    /// object too, unless they come from a leader that had been deposed.
    objects: BTreeMap<ObjectId, (Object, RangeInclusive<u64>)>,
}

impl Inventory {
    /// Updates the inventory to cover the base backups of pages among `bases`. Returns the index of each one that can't
    /// be read, with the error.
    pub(crate) async fn update(
        &mut self,
        bucket: &Arc<dyn Bucket>,
        bases: &[Indexed],
    ) -> Result<Vec<(u64, Error)>, Error> {
        let roots: Vec<&Indexed> = bases.iter().filter(|base| timelines::is_paged(&base.object.name)).collect();
        let new: Vec<&Indexed> = roots
            .iter()
            .copied()
            .filter(|Indexed { object: root, .. }| self.roots.get(&root.name) != Some(root))
            .collect();
        let mut unreadable = Vec::new();
        for new in new.chunks(READS_MAX) {
            let opened = join_all(new.iter().map(|root| PagedBase::open(bucket, &root.object.name))).await;
            for (Indexed { index, object: root }, base) in new.iter().copied().zip(opened) {
                match base {
                    Ok(base) => {
                        self.roots.insert(root.name.clone(), root.clone());
                        self.add(*index, base.objects());
                    }
                    Err(error) if error.affects_one_object() => unreadable.push((*index, error)),
                    Err(error) => return Err(error),
                }
            }
        }
        let names: BTreeMap<&str, u64> =
            roots.iter().map(|Indexed { index, object: root }| (&*root.name, *index)).collect();
        let indexes: BTreeSet<u64> = names.values().copied().collect();
        self.roots.retain(|name, _| names.contains_key(&**name));
        self.objects.retain(|_, (_, users)| indexes.range(users.clone()).next().is_some());
        self.read = roots
            .iter()
            .filter(|root| self.roots.get(&root.object.name) == Some(&root.object))
            .map(|root| root.index)
            .collect();
        Ok(unreadable)
    }

    /// Notes that the root at `index` needs these `objects`.
    pub(crate) fn add<'a>(&mut self, index: u64, objects: impl Iterator<Item = &'a Object>) {
        self.read.insert(index);
        for object in objects {
            let (_, users) = self.objects.entry(object.id).or_insert_with(|| (object.clone(), index..=index));
            *users = index.min(*users.start())..=index.max(*users.end());
        }
    }

    /// Whether the objects of the root at `index` are known.
    pub(crate) fn has_read(&self, index: u64) -> bool {
        self.read.contains(&index)
    }

    pub(crate) fn has(&self, id: &ObjectId) -> bool {
        self.objects.contains_key(id)
    }

    /// Returns the objects, oldest first, each with the indexes of the roots that may need it.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &(Object, RangeInclusive<u64>)> {
        self.objects.values()
    }
}
