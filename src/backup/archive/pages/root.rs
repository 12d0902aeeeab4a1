//! The root of a base backup: a gzip file with the description in its header, as in a whole base backup. Its content is
//! the links of the top level, and a table of the objects that the links lead to. `docs/reference/archive-format.md`
//! has the layout.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use flate2::read::GzDecoder;

use super::tree::{Hash, LINK_BYTES, Link, Shape, hash};
use crate::archive::timelines;
use rqlite_base::world::UnixTime;

/// Size of the largest root that is read. The root of a database of a terabyte has about 10 MB.
pub(super) const ROOT_BYTES_MAX: u64 = 256 << 20;

/// A marker that is written where the page size would be, if the root uses objects of other timelines. Older releases
/// reject it as an invalid page size, instead of looking for the objects in the wrong directory.
const SHARES: u32 = 0;

/// Names an object of pages within its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectId {
    /// Index of the base backup that has added it.
    pub index: u64,
    pub random: u64,
}

impl ObjectId {
    pub(crate) fn name(self, directory: &str) -> String {
        format!("{directory}pages/{:020}-{:016x}", self.index, self.random)
    }

    /// Reverses [`ObjectId::name`].
    pub(crate) fn parse(name: &str) -> Option<(&str, Self)> {
        let (directory, file) = name.rsplit_once("pages/")?;
        let (index, random) = file.split_once('-')?;
        let id = Self { index: index.parse().ok()?, random: u64::from_str_radix(random, 16).ok()? };
        (directory.ends_with('/') && id.name(directory) == name).then_some((directory, id))
    }
}

/// An object that a root uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    pub id: ObjectId,
    /// The directory of the timeline that has added it.
    pub directory: Arc<str>,
    pub(super) level: usize,
    pub size: u32,
    /// How many bytes of the object this root still uses: the total size of the frames that its links lead to.
    pub(super) live: u32,
    /// When it was made.
    pub(super) made: UnixTime,
    pub(super) hash: Hash,
}

impl Object {
    #[cfg(test)]
    pub(crate) fn sample(directory: &str, id: ObjectId) -> Self {
        Self {
            id,
            directory: directory.into(),
            level: 0,
            size: 1,
            live: 1,
            made: UnixTime::EPOCH,
            hash: Hash::default(),
        }
    }

    pub(crate) fn name(&self) -> String {
        self.id.name(&self.directory)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Root {
    /// Hash of the public keys with which its objects are encrypted.
    pub keys: Hash,
    pub shape: Shape,
    pub top: Vec<Link>,
    pub objects: BTreeMap<u32, Object>,
    pub next_object: u32,
    /// The pages that differ from the previous base backup, or nothing if there are too many. A replay between the two
    /// base backups will read these pages, so it prefetches them.
    pub changed: Vec<u32>,
}

impl Root {
    /// Returns the root of a database without pages.
    pub(super) fn empty(keys: Hash, page_size: u32, fan_out: u32) -> Self {
        let shape = Shape { page_size, page_count: 0, fan_out };
        Self { keys, shape, top: Vec::new(), objects: BTreeMap::new(), next_object: 0, changed: Vec::new() }
    }

    /// Encodes the root for the timeline in `directory`.
    pub(super) fn encode(&self, description: &[u8], directory: &str) -> Vec<u8> {
        let mut body = [hash(description), self.keys].concat();
        let others: BTreeSet<&str> = self.objects.values().map(|object| &*object.directory).collect();
        let others: Vec<&str> = others.into_iter().filter(|other| *other != directory).collect();
        if !others.is_empty() {
            body.put_u32_le(SHARES);
            body.put_u32_le(others.len() as u32);
            for path in others.iter().map(|other| timelines::split_directory(other).1) {
                body.put_u32_le(path.len() as u32);
                body.put_slice(path.as_bytes());
            }
        }
        let Shape { page_size, page_count, fan_out } = self.shape;
        [page_size, page_count, fan_out, self.next_object].into_iter().for_each(|number| body.put_u32_le(number));
        body.put_slice(&Link::encode_all(&self.top));
        body.put_u32_le(self.objects.len() as u32);
        for (key, object) in &self.objects {
            body.put_u32_le(*key);
            body.put_u64_le(object.id.index);
            body.put_u64_le(object.id.random);
            [object.level as u32, object.size, object.live].into_iter().for_each(|number| body.put_u32_le(number));
            body.put_u64_le(object.made.as_secs());
            body.put_slice(&object.hash);
            if !others.is_empty() {
                body.put_u32_le(others.binary_search(&&*object.directory).map_or(0, |at| at as u32 + 1));
            }
        }
        let mut before = 0;
        self.changed.iter().for_each(|page| body.put_u32_le(page - std::mem::replace(&mut before, *page)));
        let mut encoder = timelines::encoder(description);
        encoder.write_all(&body).and_then(|()| encoder.finish()).expect("writing to memory can't fail")
    }

    /// Decodes a root of the timeline in `directory`. Also returns the description. `None`: the bytes are damaged.
    pub(super) fn decode(bytes: &[u8], directory: &str) -> Option<(Vec<u8>, Self)> {
        let decoder = GzDecoder::new(bytes);
        let description = timelines::description(decoder.header()?)?.to_vec();
        let mut body = Vec::new();
        decoder.take(ROOT_BYTES_MAX).read_to_end(&mut body).ok()?;
        let (&keys, mut body) = body.strip_prefix(&hash(&description))?.split_first_chunk()?;
        let directories = decode_directories(&mut body, directory)?;
        let mut number = || body.try_get_u32_le().ok();
        let shape = Shape { page_size: number()?, page_count: number()?, fan_out: number()? };
        let next_object = number()?;
        let is_possible = shape.page_size.is_power_of_two() && (512..=65536).contains(&shape.page_size);
        if !is_possible || !(2..=1024).contains(&shape.fan_out) {
            return None;
        }
        let top = Link::decode_all(body.split_off(..shape.count(shape.top()) as usize * LINK_BYTES)?);
        let objects =
            (0..body.try_get_u32_le().ok()?).map(|_| decode_object(&mut body, &directories)).collect::<Option<_>>()?;
        let mut page = 0_u32;
        let changed = std::iter::from_fn(|| {
            page = page.checked_add(body.try_get_u32_le().ok()?)?;
            Some(page)
        });
        Some((description, Self { keys, shape, top, objects, next_object, changed: changed.collect() }))
    }
}

/// Returns the directories of the timelines whose objects a root may use. The first is its `own`.
fn decode_directories(body: &mut &[u8], own: &str) -> Option<Vec<Arc<str>>> {
    let mut directories = vec![own.into()];
    let Some(rest) = body.strip_prefix(&SHARES.to_le_bytes()) else { return Some(directories) };
    *body = rest;
    let (archive, _) = timelines::split_directory(own);
    for _ in 0..body.try_get_u32_le().ok()? {
        let length = body.try_get_u32_le().ok()? as usize;
        let path = str::from_utf8(body.split_off(..length)?).ok()?;
        let (cluster, timeline) = path.strip_suffix('/')?.split_once('/')?;
        // Retention builds the names of the objects that it removes from these ids, so they must not point outside of
        // the archive.
        if !timelines::is_id(cluster) || !timelines::is_id(timeline) {
            return None;
        }
        directories.push(format!("{archive}{path}").into());
    }
    Some(directories)
}

fn decode_object(body: &mut &[u8], directories: &[Arc<str>]) -> Option<(u32, Object)> {
    let key = body.try_get_u32_le().ok()?;
    let id = ObjectId { index: body.try_get_u64_le().ok()?, random: body.try_get_u64_le().ok()? };
    let mut number = || body.try_get_u32_le().ok();
    let level = number()? as usize;
    let size = number()?;
    let live = number()?;
    let made = UnixTime::from_secs(body.try_get_u64_le().ok()?);
    let mut hash = Hash::default();
    body.try_copy_to_slice(&mut hash).ok()?;
    let home = if directories.len() > 1 { body.try_get_u32_le().ok()? } else { 0 };
    let directory = directories.get(home as usize)?.clone();
    Some((key, Object { id, directory, level, size, live, made, hash }))
}
