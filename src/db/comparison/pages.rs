//! Compares the pages of two states to find the rows that can differ, so that the other rows of a table needn't be
//! read.
//!
//! A row is the same in both states if its leaf page belongs to the same table in both, and if that leaf and the row's
//! overflow pages are unchanged. The overflow pages need a check of their own: SQLite overwrites a long value in place,
//! and doesn't touch the leaf if the beginning of the value stays the same.
//!
//! Only the [`paths`] from the root to the changed pages are read, so the cost follows the size of the change.

mod paths;

use std::io;
use std::ops::RangeInclusive;

use self::paths::Paths;
use crate::binding::value::Value;
use crate::files::main_file::{self, MainFile};
use crate::files::page_set::PageSet;
use crate::past::DatabaseFile;
use crate::writes::vacuum::file::{Stop, number, varint};
use crate::writes::vacuum::node::{DEPTH_MAX, Node};

/// Offsets in the file header: the number of reserved bytes in each page, the first trunk page of the freelist, and the
/// text encoding (1 for UTF-8).
const RESERVED: usize = 20;
const FIRST_TRUNK: usize = 32;
const ENCODING: usize = 59;

/// The pages don't show which rows differ, so the caller falls back to comparing all rows in SQL. An unreadable page
/// also gives this result, and that comparison then reports the error.
pub struct Unknown;

impl From<Stop> for Unknown {
    fn from(_: Stop) -> Self {
        Self
    }
}

impl From<io::Error> for Unknown {
    fn from(_: io::Error) -> Self {
        Self
    }
}

/// The file of one state.
pub struct Pages<'a> {
    file: MainFile<'a>,
    size: usize,
    usable: usize,
    count: u32,
    is_utf8: bool,
    /// The root pages of all tables and indexes.
    roots: Vec<u32>,
}

/// Which pages differ between two states.
pub struct ChangedPages {
    changed: PageSet,
    /// The changed pages that may be overflow pages of an unchanged leaf.
    suspects: PageSet,
}

impl<'a> Pages<'a> {
    pub fn of(file: MainFile<'a>, roots: Vec<u32>) -> Result<Self, Unknown> {
        let mut header = [0; 100];
        file.read_at(&mut header, 0)?;
        let size = main_file::page_size(&header);
        let count = (file.size()? / size as u64) as u32;
        Ok(Self {
            file,
            size,
            usable: size - usize::from(header[RESERVED]),
            count,
            is_utf8: header[ENCODING] == 1,
            roots,
        })
    }

    fn read(&self, page: u32) -> Result<Vec<u8>, Unknown> {
        let mut bytes = vec![0; self.size];
        self.file.read_at(&mut bytes, u64::from(page.checked_sub(1).ok_or(Unknown)?) * self.size as u64)?;
        Ok(bytes)
    }

    fn node(&self, page: u32) -> Result<Node, Unknown> {
        Ok(Node::of(page, self.read(page)?, self.usable)?)
    }

    /// Calls `each` for every page of a b-tree. It passes the page's number, whether it is a leaf, and for a table the
    /// range of rowids that the page can hold. The pages below one are skipped if `each` returns false for it.
    /// Only the interior pages are read, and one leaf to find the height.
    fn walk(&self, root: u32, each: &mut Visit<'_>) -> Result<(), Unknown> {
        self.descend(root, self.height(root)?, i64::MIN..=i64::MAX, each)
    }

    /// Returns the number of levels above the leaves.
    fn height(&self, root: u32) -> Result<usize, Unknown> {
        let mut node = self.node(root)?;
        let mut height = 0;
        while !node.kind.is_leaf && height < DEPTH_MAX {
            node = self.node(node.child(0)?)?;
            height += 1;
        }
        Ok(height)
    }

    fn descend(
        &self,
        page: u32,
        height: usize,
        rowids: RangeInclusive<i64>,
        each: &mut Visit<'_>,
    ) -> Result<(), Unknown> {
        if !each(page, height == 0, &rowids)? || height == 0 {
            return Ok(());
        }
        let node = Some(self.node(page)?).filter(|node| !node.kind.is_leaf).ok_or(Unknown)?;
        let mut low = Some(*rowids.start());
        for child in 0..node.children() {
            let high = if node.kind.is_table && child < node.cells { node.key(child)?.1 as i64 } else { *rowids.end() };
            self.descend(node.child(child)?, height - 1, low.ok_or(Unknown)?..=high, each)?;
            low = if node.kind.is_table { high.checked_add(1) } else { low };
        }
        Ok(())
    }

    /// Calls `each` for the overflow pages of the cells in `page`, until it returns true. Returns whether it did.
    fn any_overflow(&self, page: u32, mut each: impl FnMut(u32) -> bool) -> Result<bool, Unknown> {
        let node = self.node(page)?;
        let mut left = self.count;
        for cell in 0..node.cells {
            let mut next = node.cell(cell)?.overflow.map_or(Ok(0), |at| number(&node.bytes, at))?;
            while next != 0 {
                if each(next) {
                    return Ok(true);
                }
                next = number(&self.read(next)?, 0)?;
                left = left.checked_sub(1).ok_or(Unknown)?;
            }
        }
        Ok(false)
    }

    /// Returns the first `count` values of an entry in a table WITHOUT ROWID, if they are in its page.
    fn key(&self, node: &Node, cell: usize, count: usize) -> Result<Vec<Value>, Unknown> {
        Some(self.values(node, cell, count)?)
            .filter(|values| values.len() == count && !values.contains(&Value::Null))
            .ok_or(Unknown)
    }

    /// Returns up to `count` values of an entry in an index, as far as they are in its page.
    ///
    /// Source: <https://sqlite.org/fileformat2.html#record_format>.
    fn values(&self, node: &Node, cell: usize, count: usize) -> Result<Vec<Value>, Unknown> {
        let cell = node.cell(cell)?;
        let bytes = &node.bytes
            [cell.range.start + if node.kind.is_leaf { 0 } else { 4 }..cell.overflow.unwrap_or(cell.range.end)];
        let record = &bytes[varint(bytes, 0)?.1..];
        let (header, mut at) = varint(record, 0)?;
        let mut content = record.get(header as usize..).ok_or(Unknown)?;
        let mut value = || {
            let kind;
            (kind, at) = varint(&record[..header as usize], at)?;
            let length = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0]
                .get(kind as usize)
                .copied()
                .unwrap_or(kind.saturating_sub(12) as usize / 2);
            let bytes = content.split_off(..length).ok_or(Unknown)?;
            let number =
                || bytes[1..].iter().fold(i64::from(bytes[0] as i8), |number, byte| number << 8 | i64::from(*byte));
            Ok(match kind {
                0 => Value::Null,
                1..=6 => Value::Integer(number()),
                7 => Value::Real(f64::from_bits(number() as u64)),
                8 | 9 => Value::Integer(kind as i64 - 8),
                12.. if kind % 2 == 0 => Value::Blob(bytes.into()),
                13.. if self.is_utf8 => Value::Text(bytes.into()),
                _ => return Err(Unknown),
            })
        };
        Ok((0..count).map_while(|_| value().ok()).collect())
    }

    /// Calls `each` for the pages of the free list.
    fn free_pages(&self, mut each: impl FnMut(u32)) -> Result<(), Unknown> {
        let mut trunk = number(&self.read(1)?, FIRST_TRUNK)?;
        let mut left = self.count;
        while trunk != 0 {
            each(trunk);
            let bytes = self.read(trunk)?;
            for leaf in 0..number(&bytes, 4)? as usize {
                each(number(&bytes, 8 + 4 * leaf)?);
            }
            trunk = number(&bytes, 0)?;
            left = left.checked_sub(1).ok_or(Unknown)?;
        }
        Ok(())
    }
}

type Visit<'a> = dyn FnMut(u32, bool, &RangeInclusive<i64>) -> Result<bool, Unknown> + 'a;

impl ChangedPages {
    /// Finds the pages that differ between two files. If both files are layers over the same image or over the recent
    /// past, only the pages that are known to have been written are compared.
    pub fn find(files: [&DatabaseFile; 2], [one, other]: [&Pages<'_>; 2]) -> Result<Self, Unknown> {
        if (one.size, one.usable) != (other.size, other.usable) {
            return Err(Unknown);
        }
        let common = one.count.min(other.count);
        let most = one.count.max(other.count);
        let mut candidates = PageSet::default();
        for file in files {
            let pages = if files[0].shares_image(files[1]) { file.own_pages() } else { file.changed_since() };
            let (pages, known) = pages.zip(file.image_pages()).unwrap_or_default();
            candidates.extend(pages.iter().chain(known + 1..=common));
        }
        let mut found = Self { changed: (common + 1..=most).collect(), suspects: PageSet::default() };
        for page in candidates.iter().take_while(|page| *page <= common) {
            let contents = [one.read(page)?, other.read(page)?];
            if contents[0] != contents[1] {
                found.changed.insert(page);
                // Guess from the first byte whether this can be an overflow page. An overflow page begins with the
                // big-endian number of the next one, so its first byte is small. A b-tree page begins with its type.
                if page > 1 && contents.iter().all(|bytes| u32::from(bytes[0]) <= most >> 24) {
                    found.suspects.insert(page);
                }
            }
        }
        for state in [one, other] {
            if !found.suspects.is_empty() {
                state.free_pages(|page| found.suspects.remove(page))?;
            }
        }
        Ok(found)
    }

    /// Removes the suspects that are overflow pages of a changed page in one of the b-trees. The rows of a changed page
    /// are compared anyway.
    pub fn explain(&mut self, state: &Pages<'_>) -> Result<(), Unknown> {
        for root in &state.roots {
            if self.suspects.is_empty() {
                break;
            }
            let paths = Paths::to(&self.changed, state, *root);
            state.walk(*root, &mut |page, _, _| {
                if self.changed.contains(page) {
                    state.any_overflow(page, |overflow| {
                        self.suspects.remove(overflow);
                        false
                    })?;
                }
                Ok(paths.may_pass(page))
            })?;
        }
        Ok(())
    }

    /// Returns the paths to the changed rows of a b-tree. Nothing says to which leaf an overflow page belongs.
    fn paths(&self, state: &Pages<'_>, root: u32) -> Paths {
        if self.suspects.is_empty() { Paths::to(&self.changed, state, root) } else { Paths::UNKNOWN }
    }

    fn has_changed(&self, state: &Pages<'_>, page: u32) -> Result<bool, Unknown> {
        Ok(self.changed.contains(page)
            || !self.suspects.is_empty() && state.any_overflow(page, |overflow| self.changed.contains(overflow))?)
    }

    /// Whether the b-tree with this root is the same in both states.
    pub fn is_unchanged(&self, state: &Pages<'_>, root: u32) -> bool {
        let paths = self.paths(state, root);
        state
            .walk(root, &mut |page, _, _| {
                if self.has_changed(state, page)? { Err(Unknown) } else { Ok(paths.may_pass(page)) }
            })
            .is_ok()
    }

    /// Calls `each` for the places of those rows of a table in `state` that may differ in `other`. It passes the first
    /// and the last rowid of a range or, for a table WITHOUT ROWID, a primary key of `width` columns. Each state is
    /// given with the table's root page.
    pub fn places(
        &self,
        (state, root): (&Pages<'_>, u32),
        other: (&Pages<'_>, u32),
        width: usize,
        each: &mut dyn FnMut(&[Value]) -> Result<(), Unknown>,
    ) -> Result<(), Unknown> {
        let mut shared = PageSet::default();
        let has_rowids = state.node(root)?.kind.is_table;
        let (own_paths, other_paths) = Paths::both(self.paths(state, root), self.paths(other.0, other.1));
        other.0.walk(other.1, &mut |page, _, _| {
            shared.insert(page);
            Ok(other_paths.may_pass(page))
        })?;
        state.walk(root, &mut |page, is_leaf, rowids| {
            if shared.contains(page) && !self.has_changed(state, page)? {
                return Ok(own_paths.may_pass(page));
            }
            if !has_rowids {
                let node = state.node(page)?;
                (0..node.cells).try_for_each(|cell| each(&state.key(&node, cell, width)?))?;
            } else if is_leaf {
                each(&[rowids.start(), rowids.end()].map(|rowid| Value::Integer(*rowid)))?;
            }
            Ok(true)
        })
    }
}
