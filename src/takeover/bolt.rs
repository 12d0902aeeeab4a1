//! Reads the buckets of a BoltDB file, in the order of their keys.
//!
//! Only the two meta pages have checksums. To detect damage elsewhere, the reader checks whatever the format stores
//! redundantly: a page must contain its own number, its keys and values must follow its table of elements without gaps,
//! and keys must ascend.

use std::io::{self, Read};
use std::vec;

use super::error::{invalid, unknown};
use super::region::Region;
use rqlite_base::world::File;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

/// Size in bytes of a page's header, and of each element in the table that follows the header.
const HEADER: u64 = 16;
const ELEMENT: u64 = 16;

const BRANCH: u64 = 1;
const LEAF: u64 = 2;

/// Maximum depth of a B-tree. A valid tree that is deeper wouldn't fit on any disk.
const DEPTH_MAX: usize = 64;

/// Maximum length of a name or a value in the bucket `conf`.
const SETTING_MAX: u64 = 1024;

/// The buckets of `raft.db`, and the names in `conf`. Apart from Raft's term and vote, those are notes of older
/// releases, such as the time of the last VACUUM.
const BUCKETS: [&str; 2] = ["conf", "logs"];
const SETTINGS: [&str; 8] = [
    "CurrentTerm",
    "LastVoteCand",
    "LastVoteTerm",
    "rqlite_applied_index",
    "rqlite_base_optimize",
    "rqlite_base_vacuum",
    "rqlite_last_optimize",
    "rqlite_last_vacuum",
];

/// A BoltDB file.
pub(crate) struct Bolt {
    file: Box<dyn File>,
    meta: Meta,
    /// Whether one of the two meta pages is invalid. If the invalid page was the newer one, BoltDB itself has lost its
    /// last transaction.
    pub(crate) has_one_meta: bool,
}

#[derive(Clone, Copy)]
struct Meta {
    page_size: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

/// An element of a page: a child page in a branch, or a key and its value in a leaf.
enum Element<'a> {
    Page(u64),
    Pair { key: Region<'a>, value: Region<'a> },
}

/// Iterates over the key-value pairs of one bucket.
pub(crate) struct Cursor<'a> {
    bolt: &'a Bolt,
    /// The elements that haven't been visited yet, for each page from the root down to the current page.
    path: Vec<vec::IntoIter<Element<'a>>>,
    /// Number of pages that the cursor may still visit. Visiting more pages than the file has would mean a cycle.
    pages_left: u64,
    last: Option<u64>,
}

impl Bolt {
    pub(crate) fn open(file: Box<dyn File>) -> io::Result<Self> {
        let first = meta(&*file, 0)?;
        let mut second = None;
        // The second meta page begins one page into the file. If the first meta page is invalid, the page size is
        // unknown, so each possible size is tried.
        for size in first.map_or_else(|| (10..=16).map(|bits| 1 << bits).collect(), |first| vec![first.page_size]) {
            second = second.or(meta(&*file, size)?.filter(|second| second.page_size == size));
        }
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or_else(|| invalid("it is no BoltDB file, or both of its meta pages are damaged"))?;
        let length = file.len()?;
        let needed = meta.pages.saturating_mul(meta.page_size);
        if length < needed {
            return Err(invalid(format!("it is cut off: it has {length} bytes instead of at least {needed}")));
        }
        Ok(Self { file, meta, has_one_meta: first.is_none() || second.is_none() })
    }

    /// Returns the entries of the log.
    pub(crate) fn logs(&self) -> io::Result<Cursor<'_>> {
        self.bucket("logs")
    }

    /// Returns a short value that Raft keeps beside its log, such as its vote.
    pub(crate) fn setting(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let mut pairs = self.bucket("conf")?;
        while let Some((key, value)) = pairs.pair()? {
            if short(key)? == name.as_bytes() {
                return short(value).map(Some);
            }
        }
        Ok(None)
    }

    /// Fails if this `raft.db` has a bucket or a setting that isn't known.
    pub(crate) fn check_names(&self) -> io::Result<()> {
        self.buckets().check_keys("bucket", &BUCKETS)?;
        self.bucket("conf")?.check_keys("setting", &SETTINGS)
    }

    fn buckets(&self) -> Cursor<'_> {
        self.cursor(vec![Element::Page(self.meta.root)])
    }

    pub(crate) fn bucket(&self, wanted: &str) -> io::Result<Cursor<'_>> {
        let mut buckets = self.buckets();
        while let Some((name, mut bucket)) = buckets.pair()? {
            if short(name)? != wanted.as_bytes() {
                continue;
            }
            let root = number(&bucket.array::<16>()?[..8]);
            // A small bucket is stored inline: its value contains its only page.
            let root = if root == 0 { elements(bucket)? } else { vec![Element::Page(root)] };
            return Ok(self.cursor(root));
        }
        Err(invalid(format!("it has no bucket \"{wanted}\"")))
    }

    fn cursor<'a>(&'a self, root: Vec<Element<'a>>) -> Cursor<'a> {
        Cursor { bolt: self, path: vec![root.into_iter()], pages_left: self.meta.pages, last: None }
    }

    fn page(&self, id: u64) -> io::Result<Vec<Element<'_>>> {
        let Meta { page_size, pages, .. } = self.meta;
        if !(2..pages).contains(&id) {
            return Err(invalid(format!("it refers to page {id}, but has {pages}")));
        }
        let header: [u8; HEADER as usize] = Region::new(&*self.file, id * page_size, HEADER).array()?;
        let count = number(&header[12..]) + 1;
        // A page without elements is damaged, because BoltDB removes a page that becomes empty, and stores an empty
        // bucket inline.
        if number(&header[..8]) != id || id + count > pages || number(&header[10..12]) == 0 {
            return Err(invalid(format!("page {id} is damaged")));
        }
        elements(Region::new(&*self.file, id * page_size, count * page_size)).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => invalid(format!("page {id} is damaged")),
            _ => error,
        })
    }
}

impl<'a> Cursor<'a> {
    /// Returns the next entry with its index.
    pub(crate) fn next(&mut self) -> io::Result<Option<(u64, Region<'a>)>> {
        let Some((mut key, value)) = self.pair()? else { return Ok(None) };
        let index = u64::from_be_bytes(key.array()?);
        if key.left() > 0 || self.last.replace(index) >= Some(index) {
            return Err(invalid("the keys of its log are out of order"));
        }
        Ok(Some((index, value)))
    }

    fn check_keys(mut self, kind: &str, known: &[&str]) -> io::Result<()> {
        while let Some((key, _)) = self.pair()? {
            let key = short(key)?;
            if !known.iter().any(|name| key == name.as_bytes()) {
                return Err(unknown(format!("it has the unknown {kind} \"{}\"", key.escape_ascii())));
            }
        }
        Ok(())
    }

    fn pair(&mut self) -> io::Result<Option<(Region<'a>, Region<'a>)>> {
        while let Some(page) = self.path.last_mut() {
            match page.next() {
                None => drop(self.path.pop()),
                Some(Element::Pair { key, value }) => return Ok(Some((key, value))),
                Some(Element::Page(_)) if self.pages_left == 0 || self.path.len() == DEPTH_MAX => {
                    return Err(invalid("its pages refer to each other in a circle"));
                }
                Some(Element::Page(id)) => {
                    self.pages_left -= 1;
                    self.path.push(self.bolt.page(id)?.into_iter());
                }
            }
        }
        Ok(None)
    }
}

/// Reads a name, or a value of the bucket `conf`.
fn short(region: Region<'_>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    region.take(SETTING_MAX).read_to_end(&mut bytes).map(|_| bytes)
}

/// Returns the meta page at `offset`, if it is valid.
fn meta(file: &dyn File, offset: u64) -> io::Result<Option<Meta>> {
    let mut bytes = [0; 64];
    file.read_at(&mut bytes, offset + HEADER)?;
    let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let field = |at: usize, length: usize| number(&bytes[at..at + length]);
    let meta = Meta { page_size: field(8, 4), root: field(16, 8), pages: field(40, 8), transaction: field(48, 8) };
    let is_valid = (field(0, 4), field(4, 4)) == (MAGIC.into(), VERSION.into())
        && field(56, 8) == bytes[..56].iter().fold(0xcbf2_9ce4_8422_2325, fnv)
        && meta.page_size >= 512;
    Ok(is_valid.then_some(meta))
}

/// Returns the elements of `page`, which begins with its header.
fn elements(mut page: Region<'_>) -> io::Result<Vec<Element<'_>>> {
    let header: [u8; HEADER as usize] = page.split(HEADER)?.array()?;
    let kind = number(&header[8..10]);
    let count = number(&header[10..12]);
    if kind != LEAF && kind != BRANCH {
        return Err(invalid("a page has no valid kind"));
    }
    let mut table = page.split(count * ELEMENT)?;
    let length = page.left();
    let read = |_| {
        // An element stores the position of its key relative to the element's own beginning.
        let position = table.left() + length - page.left();
        let element: [u8; ELEMENT as usize] = table.array()?;
        let fields = if kind == LEAF { &element[4..] } else { &element[..] };
        if number(&fields[..4]) != position {
            return Err(invalid("an element points to the wrong place"));
        }
        let key = page.split(number(&fields[4..8]))?;
        let last = number(&fields[8..]);
        Ok(if kind == LEAF { Element::Pair { key, value: page.split(last)? } } else { Element::Page(last) })
    };
    (0..count).map(read).collect()
}

/// Decodes a little-endian number of at most eight `bytes`.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte))
}
