//! The root of a base backup: a gzip file with the description in its header, as in a whole base backup. Its content is
//!
//! ```text
//! hash of the description | hash of the keys | page size, page count, fan-out, key of the next object: u32 each | the links of the top level
//! number of objects u32 | for each: key u32, index u64, random u64, level u32, size u32, bytes in use u32, time u64, hash
//! the changed pages, each as the distance u32 from the one before                                           (little-endian)
//! ```

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::time::Duration;

use bytes::{Buf, BufMut};
use flate2::read::GzDecoder;

use super::tree::{Hash, LINK_BYTES, Link, Shape, hash};
use crate::archive::timelines;

/// Largest root that is read. That of a database of a terabyte has about 10 MB.
pub(super) const ROOT_BYTES_MAX: u64 = 256 << 20;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    pub id: ObjectId,
    pub(super) level: usize,
    pub size: u32,
    /// Bytes of the frames that the root's links lead to.
    pub(super) live: u32,
    /// When it was made, as Unix time.
    pub(super) made: Duration,
    pub(super) hash: Hash,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Root {
    /// Hash of the public keys with which its objects are encrypted.
    pub keys: Hash,
    pub shape: Shape,
    pub top: Vec<Link>,
    pub objects: BTreeMap<u32, Object>,
    pub next_object: u32,
    /// The pages that differ from those of the base backup before, if they are few. A replay between the two will read them.
    pub changed: Vec<u32>,
}

impl Root {
    /// Returns the root of a database without pages.
    pub(super) fn empty(keys: Hash, page_size: u32, fan_out: u32) -> Self {
        let shape = Shape { page_size, page_count: 0, fan_out };
        Self { keys, shape, top: Vec::new(), objects: BTreeMap::new(), next_object: 0, changed: Vec::new() }
    }

    pub(super) fn encode(&self, description: &[u8]) -> Vec<u8> {
        let mut body = [hash(description), self.keys].concat();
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
        }
        let mut before = 0;
        self.changed.iter().for_each(|page| body.put_u32_le(page - std::mem::replace(&mut before, *page)));
        let mut encoder = timelines::encoder(description);
        encoder.write_all(&body).and_then(|()| encoder.finish()).expect("writing to memory can't fail")
    }

    /// Also returns the description. `None`: the bytes are damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Vec<u8>, Self)> {
        let decoder = GzDecoder::new(bytes);
        let description = timelines::description(decoder.header()?)?.to_vec();
        let mut body = Vec::new();
        decoder.take(ROOT_BYTES_MAX).read_to_end(&mut body).ok()?;
        let (&keys, mut body) = body.strip_prefix(&hash(&description))?.split_first_chunk()?;
        let mut number = || body.try_get_u32_le().ok();
        let shape = Shape { page_size: number()?, page_count: number()?, fan_out: number()? };
        let next_object = number()?;
        let is_possible = shape.page_size.is_power_of_two() && (512..=65536).contains(&shape.page_size);
        if !is_possible || !(2..=1024).contains(&shape.fan_out) {
            return None;
        }
        let top = Link::decode_all(body.split_off(..shape.count(shape.top()) as usize * LINK_BYTES)?);
        let objects = (0..body.try_get_u32_le().ok()?).map(|_| decode_object(&mut body)).collect::<Option<_>>()?;
        let mut page = 0_u32;
        let changed = std::iter::from_fn(|| {
            page = page.checked_add(body.try_get_u32_le().ok()?)?;
            Some(page)
        });
        Some((description, Self { keys, shape, top, objects, next_object, changed: changed.collect() }))
    }
}

fn decode_object(body: &mut &[u8]) -> Option<(u32, Object)> {
    let key = body.try_get_u32_le().ok()?;
    let id = ObjectId { index: body.try_get_u64_le().ok()?, random: body.try_get_u64_le().ok()? };
    let mut number = || body.try_get_u32_le().ok();
    let (level, size, live) = (number()? as usize, number()?, number()?);
    let made = Duration::from_secs(body.try_get_u64_le().ok()?);
    let mut hash = Hash::default();
    body.try_copy_to_slice(&mut hash).ok()?;
    Some((key, Object { id, level, size, live, made, hash }))
}
