//! Builds the tree of the next base backup, level by level from the pages upwards. [`super::tree`] explains the terms.
//! This code runs on lanes.
//!
//! ```text
//! examine: which items differ? ─► pack: compress them ─► place: fill objects, update the links
//! ```
//!
//! An item has changed if its hash differs from the previous base backup's. The list of changed pages is only an
//! optimisation, which saves reading the other pages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::map::{Map, damaged};
use super::root::{Object, ObjectId, Root};
use super::tree::{Hash, Link, Packer, Shape, hash};
use rqlite_base::world::UnixTime;
use rqlite_db::page_set::PageSet;
use rqlite_store::archive::ReadPage;

/// Bytes that are examined in one job.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// Maximum number of changed pages that a root lists.
const CHANGED_MAX: usize = 16_384;

/// An object counts as small if it is smaller than the usual size divided by `SMALL_PART`. If there are more than
/// `SMALL_MAX` small objects, the smaller half of them is merged.
const SMALL_PART: usize = 16;
const SMALL_MAX: usize = 256;

/// The parameters for building a new base backup.
pub(super) struct Plan {
    pub page_count: u32,
    /// The pages that may have changed, counted from 0. `None`: all.
    pub changed: Option<PageSet>,
    /// Whether the pages that aren't in `changed` are read and compared too.
    pub reads_all: bool,
    /// Keys of the old objects that the new base backup must not use. Their items are uploaded again.
    pub evacuated: BTreeSet<u32>,
    /// The id from which the ids of the new objects are derived.
    pub id: ObjectId,
    /// The directory of the timeline that gets the new objects.
    pub directory: Arc<str>,
    pub now: UnixTime,
    /// An object ends with the frame that reaches this size.
    pub object_bytes: usize,
}

impl Plan {
    /// Adds to `evacuated` the objects of `old` that are mostly unused, too small, or older than `renew_after`. Their
    /// pages are read from the local file, so nothing is downloaded.
    pub(super) fn compact(&mut self, old: &Root, renew_after: Duration) {
        for (key, object) in &old.objects {
            // The hash spreads the maximum age between half and all of `renew_after`. Otherwise the objects of a first
            // base backup would all be uploaded again at once.
            let age_max = renew_after.mul_f64(1.0 - f64::from(object.hash[0]) / 512.0);
            if object.live < object.size.div_ceil(2) || self.now.abs_diff(object.made) >= age_max {
                self.evacuated.insert(*key);
            }
        }
        let small = old.objects.iter().filter(|(_, object)| (object.size as usize) < self.object_bytes / SMALL_PART);
        let mut small: Vec<(u32, u32)> = small.map(|(key, object)| (object.live, *key)).collect();
        if small.len() > SMALL_MAX {
            small.sort_unstable();
            self.evacuated.extend(small[..small.len() / 2].iter().map(|(_, key)| key));
        }
    }
}

pub(super) struct Builder {
    plan: Plan,
    /// Reads the pages of the database. `None` once level 0 is done.
    read_page: Option<ReadPage>,
    map: Map,
    old: Root,
    new: Root,
    level: usize,
    /// The items of this level that may have changed, and the items of the next level that are known to have changed.
    wanted: PageSet,
    wanted_above: PageSet,
    /// Whether all groups of this level are examined, and the first one that hasn't been.
    visits_all: bool,
    next_group: u32,
    /// The object that is being filled. Its key is `new.next_object`.
    filling: Vec<u8>,
}

/// Groups of one level that have to be written.
#[derive(Default)]
pub(super) struct Batch(Vec<Group>);

struct Group {
    number: u32,
    /// The group's links in the previous base backup, as far as it had them.
    links: Vec<Link>,
    is_resized: bool,
    items: Vec<Item>,
}

struct Item {
    number: u32,
    hash: Hash,
    /// The item's bytes. [`Batch::pack`] replaces them with the frame.
    bytes: Vec<u8>,
}

/// An object that is ready for the object store.
pub(super) type Filled = (ObjectId, Vec<u8>);

impl Batch {
    pub(super) fn pack(mut self, packer: &mut Packer) -> Self {
        for item in self.0.iter_mut().flat_map(|group| &mut group.items) {
            item.bytes = packer.pack(item.number, &item.bytes);
        }
        self
    }
}

impl Builder {
    /// `map` has the links of `old`. The builder changes `map` in place, so it can't be reused if the base backup isn't
    /// completed.
    pub(super) fn new(old: Root, mut map: Map, mut plan: Plan, read_page: ReadPage) -> io::Result<Self> {
        let shape = Shape { page_count: plan.page_count, ..old.shape };
        map.grow(shape.top())?;
        let new = Root { shape, top: Vec::new(), changed: Vec::new(), ..old.clone() };
        let wanted_above = plan.changed.take().unwrap_or_else(|| (0..shape.page_count).collect());
        let mut builder = Self {
            plan,
            read_page: Some(read_page),
            map,
            old,
            new,
            level: 0,
            wanted: PageSet::default(),
            wanted_above,
            visits_all: false,
            next_group: 0,
            filling: Vec::new(),
        };
        builder.begin_level();
        Ok(builder)
    }

    fn begin_level(&mut self) {
        let level = self.level;
        let old = self.old.shape;
        let new = self.new.shape;
        self.wanted = mem::take(&mut self.wanted_above);
        self.wanted.extend(old.count(level)..new.count(level));
        // The last group may have lost items.
        self.wanted.extend(new.count(level).checked_sub(1));
        let evacuates = self.plan.evacuated.iter().any(|key| self.old.objects[key].level == level);
        self.visits_all = evacuates || level == new.top() || level == 0 && self.plan.reads_all;
        self.next_group = 0;
    }

    /// Returns the next groups of this level that have changed, or `None` at its end.
    pub(super) fn examine(&mut self) -> io::Result<Option<Batch>> {
        let shape = self.new.shape;
        let mut batch = Batch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES {
            let wanted = || Some(self.wanted.next_from(self.next_group.checked_mul(shape.fan_out)?)? / shape.fan_out);
            let next = if self.visits_all { Some(self.next_group) } else { wanted() };
            let Some(number) = next.filter(|number| *number < shape.groups(self.level)) else { break };
            self.next_group = number + 1;
            let group = self.examine_group(number, &mut bytes)?;
            if group.is_resized || !group.items.is_empty() || self.level == shape.top() {
                batch.0.push(group);
            }
        }
        Ok((bytes > 0).then_some(batch))
    }

    /// Finds the items of a group that have to be written. Adds the number of bytes that it has read to `bytes`.
    fn examine_group(&mut self, number: u32, bytes: &mut usize) -> io::Result<Group> {
        let level = self.level;
        let shape = self.new.shape;
        let members = shape.group(level, number);
        let mut links = self.map.group(&self.old, level, number)?;
        *bytes += shape.bytes(level + 1, number);
        let is_resized = links.len() != members.len();
        links.drain(members.len().min(links.len())..).try_for_each(|link| release(&mut self.new.objects, &link))?;
        let mut items = Vec::new();
        for (at, number) in members.enumerate() {
            let old = links.get(at);
            let is_wanted = self.wanted.contains(number);
            let moves = old.is_some_and(|link| self.plan.evacuated.contains(&link.object));
            if !(is_wanted || moves || level == 0 && self.plan.reads_all) {
                continue;
            }
            let item = self.read(number)?;
            *bytes += item.len();
            let hash = hash(&item);
            let differs = old.is_none_or(|link| link.hash != hash);
            if differs && !is_wanted {
                return Err(damaged());
            }
            if differs && level == 0 && old.is_some() && self.new.changed.len() <= CHANGED_MAX {
                self.new.changed.push(number);
            }
            if differs || moves {
                items.push(Item { number, hash, bytes: item });
            }
        }
        Ok(Group { number, links, is_resized, items })
    }

    fn read(&mut self, number: u32) -> io::Result<Vec<u8>> {
        let Some(read_page) = &mut self.read_page else {
            return self.map.read(self.level - 1, self.new.shape.group(self.level - 1, number));
        };
        let mut page = vec![0; self.new.shape.page_size as usize];
        read_page(number, &mut page).map(|()| page)
    }

    /// Appends the frames of a packed batch to the new objects, and updates their links. Returns the objects that have
    /// become full. Batches must come in the order in which they were examined.
    pub(super) fn place(&mut self, batch: Batch) -> io::Result<Vec<Filled>> {
        let mut filled = Vec::new();
        for Group { number, mut links, items, .. } in batch.0 {
            let first = number * self.new.shape.fan_out;
            for Item { number, hash, bytes } in items {
                let offset = self.filling.len() as u32;
                let length = bytes.len() as u32;
                let link = Link { hash, object: self.new.next_object, offset, length };
                match links.get_mut((number - first) as usize) {
                    Some(old) => release(&mut self.new.objects, &mem::replace(old, link))?,
                    None => links.push(link),
                }
                self.filling.extend_from_slice(&bytes);
                if self.filling.len() >= self.plan.object_bytes {
                    filled.extend(self.close_object());
                }
            }
            self.map.write(self.level, first, &Link::encode_all(&links))?;
            self.wanted_above.insert(number);
            if self.level == self.new.shape.top() {
                self.new.top.extend(links);
            }
        }
        Ok(filled)
    }

    fn close_object(&mut self) -> Option<Filled> {
        let bytes = Some(mem::take(&mut self.filling)).filter(|bytes| !bytes.is_empty())?;
        let key = self.new.next_object;
        let id = ObjectId { random: self.plan.id.random.wrapping_add(key.into()), ..self.plan.id };
        let size = bytes.len() as u32;
        let directory = self.plan.directory.clone();
        let made = self.plan.now;
        let object = Object { id, directory, level: self.level, size, live: size, made, hash: hash(&bytes) };
        self.new.objects.insert(key, object);
        self.new.next_object += 1;
        Some((id, bytes))
    }

    /// Ends a level whose batches are all placed. Returns its last object, and whether another level follows.
    pub(super) fn end_level(&mut self) -> io::Result<(Option<Filled>, bool)> {
        let filled = self.close_object();
        self.read_page = None;
        let is_top = self.level == self.new.shape.top();
        // If the tree has shrunk, the links of the groups that no longer exist are released.
        for level in self.level..=if is_top { self.old.shape.top() } else { self.level } {
            for group in self.new.shape.groups(level)..self.old.shape.groups(level) {
                self.map
                    .group(&self.old, level, group)?
                    .iter()
                    .try_for_each(|link| release(&mut self.new.objects, link))?;
            }
        }
        if !is_top {
            self.level += 1;
            self.begin_level();
        }
        Ok((filled, !is_top))
    }

    /// Returns the new root and its links, after the last level.
    pub(super) fn finish(mut self) -> io::Result<(Root, Map)> {
        self.new.objects.retain(|_, object| object.live > 0);
        if self.new.changed.len() > CHANGED_MAX {
            self.new.changed.clear();
        }
        let is_evacuated = self.plan.evacuated.iter().all(|key| !self.new.objects.contains_key(key));
        if is_evacuated { Ok((self.new, self.map)) } else { Err(damaged()) }
    }
}

/// Notes that the frame which `link` leads to isn't used any more.
fn release(objects: &mut BTreeMap<u32, Object>, link: &Link) -> io::Result<()> {
    let object = objects.get_mut(&link.object).ok_or_else(damaged)?;
    object.live = object.live.checked_sub(link.length).ok_or_else(damaged)?;
    Ok(())
}
