//! The tree of a base backup. Its *items* are the pages, at level 0, and the nodes above them. The items of a level are
//! numbered from 0.
//!
//! ```text
//! link    BLAKE3 of the item, 16 bytes | object u32 | offset u32 | length u32          (little-endian)
//! node    the links to a group of items of the level below
//! frame   number u32 | length of the rest u32 | the item, with deflate if that is shorter
//! object  frames of one level, in ascending order
//! ```

use std::ops::Range;

use bytes::{Buf, BufMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

/// Number of links in a node. For each changed page, its node is uploaded too, so a node has to be small compared with
/// a page.
pub(super) const FAN_OUT: u32 = 32;

/// The root has at most this many groups of links. A larger root saves a level of the tree, and thereby a round trip.
const TOP_GROUPS: u32 = 8;

pub(super) const LINK_BYTES: usize = 28;
const PREFIX_BYTES: usize = 8;

/// Compression level 1 uses only fixed Huffman codes, which compress single pages badly.
const COMPRESSION: Compression = Compression::new(2);

pub(super) type Hash = [u8; 16];

/// Returns the first half of a BLAKE3 hash.
pub(super) fn shorten(hash: blake3::Hash) -> Hash {
    *hash.as_bytes().first_chunk().expect("it has 32 bytes")
}

pub(super) fn hash(bytes: &[u8]) -> Hash {
    shorten(blake3::hash(bytes))
}

/// The hash of an item, and the location of its frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Link {
    pub hash: Hash,
    /// A key of `Root::objects`.
    pub object: u32,
    pub offset: u32,
    pub length: u32,
}

impl Link {
    pub(super) fn encode_all(links: &[Self]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(links.len() * LINK_BYTES);
        for link in links {
            bytes.put_slice(&link.hash);
            [link.object, link.offset, link.length].into_iter().for_each(|number| bytes.put_u32_le(number));
        }
        bytes
    }

    pub(super) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        bytes.chunks_exact(LINK_BYTES).map(Self::decode).collect()
    }

    /// Decodes the link that `bytes` begin with.
    pub(super) fn decode(mut bytes: &[u8]) -> Self {
        let mut hash = Hash::default();
        bytes.copy_to_slice(&mut hash);
        Self { hash, object: bytes.get_u32_le(), offset: bytes.get_u32_le(), length: bytes.get_u32_le() }
    }

    /// Returns where the frame is in its object.
    pub(super) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.length)
    }
}

/// Decides how many items each level has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub page_size: u32,
    pub page_count: u32,
    pub fan_out: u32,
}

impl Shape {
    fn counts(self) -> impl Iterator<Item = u32> {
        let above = move |count: &u32| (*count > TOP_GROUPS * self.fan_out).then(|| count.div_ceil(self.fan_out));
        std::iter::successors(Some(self.page_count), above)
    }

    /// Returns the highest level of the tree, whose nodes are linked directly from the root object of the base backup.
    pub(super) fn top(self) -> usize {
        self.counts().count() - 1
    }

    /// Returns the number of items at `level`.
    pub(super) fn count(self, level: usize) -> u32 {
        self.counts().nth(level).unwrap_or(0)
    }

    pub(super) fn groups(self, level: usize) -> u32 {
        self.count(level).div_ceil(self.fan_out)
    }

    /// Returns the items in a group. Their links are the node with the number `group` one level above.
    pub(super) fn group(self, level: usize, group: u32) -> Range<u32> {
        let bound = |group: u32| group.saturating_mul(self.fan_out).min(self.count(level));
        bound(group)..bound(group + 1)
    }

    /// Returns the size of an item.
    pub(super) fn bytes(self, level: usize, number: u32) -> usize {
        level.checked_sub(1).map_or(self.page_size as usize, |below| self.group(below, number).len() * LINK_BYTES)
    }
}

/// Makes frames.
pub(super) struct Packer(Compress);

impl Packer {
    pub(super) fn new() -> Self {
        Self(Compress::new(COMPRESSION, false))
    }

    pub(super) fn pack(&mut self, number: u32, item: &[u8]) -> Vec<u8> {
        // The buffer must have room for the whole output, or the compressor would stop halfway.
        let mut packed = Vec::with_capacity(item.len() * 2 + 64);
        self.0.reset();
        let is_complete =
            matches!(self.0.compress_vec(item, &mut packed, FlushCompress::Finish), Ok(Status::StreamEnd));
        let content = if is_complete && packed.len() < item.len() { &packed } else { item };
        [&number.to_le_bytes(), &(content.len() as u32).to_le_bytes(), content].concat()
    }
}

/// Reads frames.
pub(super) struct Unpacker(Decompress);

impl Unpacker {
    pub(super) fn new() -> Self {
        Self(Decompress::new(false))
    }

    /// Fills `out` with the item in `frame`. Returns whether it is the one that `link` leads to.
    #[must_use]
    pub(super) fn unpack(&mut self, frame: &[u8], link: &Link, out: &mut [u8]) -> bool {
        let content = frame.get(PREFIX_BYTES..).unwrap_or_default();
        if content.len() == out.len() {
            out.copy_from_slice(content);
        } else {
            self.0.reset(false);
            // An error can be ignored here, because the comparison of the hash detects it.
            let _ = self.0.decompress(content, out, FlushDecompress::Finish);
        }
        hash(out) == link.hash
    }
}

/// Returns the number, the offset and the bytes of each frame in `object`, as far as they can be found.
pub(super) fn frames(object: &[u8]) -> impl Iterator<Item = (u32, u32, &[u8])> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let mut prefix = object.get(offset..offset + PREFIX_BYTES)?;
        let number = prefix.get_u32_le();
        let length = prefix.get_u32_le();
        let frame = object.get(offset..offset + PREFIX_BYTES + length as usize)?;
        offset += frame.len();
        Some((number, (offset - frame.len()) as u32, frame))
    })
}
