//! Goes through the b-trees, and packs and moves their pages.
//!
//! Only its parent, or its predecessor in a chain of overflow pages, refers to a page. So each page is moved from there.

use super::file::{File, SCHEMA_VERSION, Stop, number, set};
use super::free::FreePages;
use super::node::{DEPTH_MAX, Node};
use super::pack::pack;
use super::proof::Proof;
use super::schema::{self, Row};
use crate::command::{Vacuum, VacuumPlace};

/// A long value is read from its beginning again until all of its pages have moved. So that this doesn't take a time that grows with the
/// square of the length, one more page may move each time this many were read that need not move.
const PAGES_PER_EXTRA_MOVE: usize = 16;

/// Minimum number of leaves that are packed together, however large the pages are.
const LEAVES_MIN: usize = 8;

/// A part of a VACUUM.
pub(crate) struct Walk<'a, 'b> {
    file: &'a mut File<'b>,
    free: FreePages,
    /// Number of pages after which the part ends, and how many it has gone through.
    max: usize,
    done: usize,
    /// Whether the part has got further than its beginning. Otherwise the next one would do the same again.
    has_advanced: bool,
    /// How many pages may still be moved. With large values, there may be more than a part should write.
    moves_left: usize,
    /// Whether a page stays where it is for now, because of that. The next part begins here again.
    is_full: bool,
    packs: bool,
    moved_root: bool,
}

impl<'a, 'b> Walk<'a, 'b> {
    pub(crate) fn begin(file: &'a mut File<'b>, part: &Vacuum) -> Result<Self, Stop> {
        let free = FreePages::read(file)?;
        let max = (part.bytes as usize / file.page_size).max(LEAVES_MIN);
        let moves_left = 2 * max;
        let packs = part.packs;
        Ok(Self { file, free, max, done: 0, has_advanced: false, moves_left, is_full: false, packs, moved_root: false })
    }

    /// Continues from a position. Returns where the next part begins.
    pub(crate) fn run(&mut self, mut position: VacuumPlace) -> Result<Option<VacuumPlace>, Stop> {
        while !self.is_over() {
            if !self.packs && !self.free.has_gaps(self.file) {
                return Ok(None);
            }
            self.done += 1;
            let mut row = None;
            if position.table != 0 {
                let Some(found) = schema::find(self.file, position.table)? else { return Ok(None) };
                if found.id != position.table {
                    position = VacuumPlace { table: found.id, ..VacuumPlace::default() };
                }
                row = Some(found);
            }
            let proof = Proof::begin(self.file, &self.free, row.as_ref().map_or(1, |row| row.root.page));
            let root = row.map_or(Ok(1), |row| self.move_root(&row))?;
            let is_done = self.tree(root, &mut position.path)?;
            proof.check(self.file, &self.free, root)?;
            if !is_done {
                break;
            }
            let Some(table) = position.table.checked_add(1) else { return Ok(None) };
            position = VacuumPlace { table, ..VacuumPlace::default() };
            self.has_advanced = true;
        }
        Ok(Some(position))
    }

    fn is_over(&self) -> bool {
        self.is_full || self.has_advanced && self.done >= self.max
    }

    /// Saves the list of free pages. Returns how many are left, and whether a root page was moved.
    pub(crate) fn end(self) -> Result<(u32, bool), Stop> {
        Ok((self.free.save(self.file)?, self.moved_root))
    }

    fn move_root(&mut self, Row { id, root }: &Row) -> Result<u32, Stop> {
        let page = self.moved(root.page)?;
        if page != root.page {
            root.set(self.file, page)?;
            // This tells all connections to read the schema again.
            let mut header = self.file.read(1)?;
            let version = number(&header, SCHEMA_VERSION)?.wrapping_add(1);
            set(&mut header, SCHEMA_VERSION, &version.to_be_bytes())?;
            self.file.write(1, &header)?;
            self.moved_root = true;
            if self.file.uncounted(|file| schema::find(file, *id))?.is_none_or(|row| row.root.page != page) {
                return Err(Stop::Disproved("the schema doesn't name a root page that has moved"));
            }
        }
        Ok(page)
    }

    /// Moves a page if it lies behind the end that the file will have. Returns its number.
    fn moved(&mut self, page: u32) -> Result<u32, Stop> {
        if !self.free.can_move(self.file, page) {
            return Ok(page);
        }
        if self.moves_left == 0 {
            self.is_full = true;
            return Ok(page);
        }
        self.moves_left -= 1;
        let to = self.free.take_lowest();
        let content = self.file.read(page)?;
        self.file.write(to, &content)?;
        self.free.add(self.file, page)?;
        Ok(to)
    }

    /// Goes on with a b-tree from `path` on. Returns whether it has come to the end.
    fn tree(&mut self, root: u32, path: &mut Vec<u32>) -> Result<bool, Stop> {
        self.adjust(path, root)?;
        // Number of leaves that needn't be packed any more. That includes one that is partly done.
        let mut packed = usize::from(path.last() > Some(&0));
        while !self.is_over() {
            let Some(leaf) = self.leaf(root, path)? else { return Ok(true) };
            if self.is_full {
                return Ok(false);
            }
            if self.packs && packed == 0 && path.len() > 1 {
                let left = self.max.saturating_sub(self.done);
                if self.has_advanced && left < self.max / 2 {
                    // With more leaves at once, the next part can save more.
                    return Ok(false);
                }
                let result = pack(self.file, &mut self.free, root, path, left.max(2))?;
                (packed, self.done) = (result.leaves, self.done + result.saved);
                self.has_advanced |= result.saved > 0;
                continue;
            }
            self.done += 1;
            let (row, above) = path.split_last_mut().expect("the last number is that of a row");
            if !self.rows(leaf, row)? {
                return Ok(false);
            }
            let Some(child) = above.last_mut() else { return Ok(true) };
            (*child, *row) = (*child + 1, 0);
            packed = packed.saturating_sub(1);
            self.has_advanced = true;
        }
        Ok(false)
    }

    /// Makes `path` as long as the tree is high. If that has changed meanwhile, then at the root.
    fn adjust(&mut self, path: &mut Vec<u32>, root: u32) -> Result<(), Stop> {
        let mut node = Node::read(self.file, root)?;
        let mut levels = 1;
        while !node.kind.is_leaf {
            if levels == DEPTH_MAX {
                return Err(Stop::Unfit);
            }
            (node, levels) = (Node::read(self.file, node.child(0)?)?, levels + 1);
        }
        path.drain(..path.len().saturating_sub(levels));
        path.splice(..0, vec![0; levels - path.len()]);
        Ok(())
    }

    /// Goes down to the leaf to which `path` leads, and moves the pages on the way. If a page has no such child, `path` goes on behind
    /// this page. `None`: the tree ends there.
    fn leaf(&mut self, root: u32, path: &mut [u32]) -> Result<Option<Node>, Stop> {
        let mut node = Node::read(self.file, root)?;
        let mut level = 0;
        loop {
            let is_leaf = level + 1 == path.len();
            if node.kind.is_leaf != is_leaf {
                return Err(Stop::Unfit);
            }
            if is_leaf {
                return Ok(Some(node));
            }
            let n = path[level] as usize;
            if n < node.children() {
                // An entry of an index that stands in an inner page is handled before the child on its left.
                if n < node.cells && path[level + 1..].iter().all(|n| *n == 0) && self.free.has_gaps(self.file) {
                    self.move_chain_of(&mut node, n)?;
                }
                (node, level) = (self.descend(&mut node, n)?, level + 1);
                continue;
            }
            let Some(above) = level.checked_sub(1) else { return Ok(None) };
            path[above] += 1;
            path[level..].fill(0);
            (node, level) = (Node::read(self.file, root)?, 0);
        }
    }

    /// Reads child `n` of a page, after moving it if necessary.
    fn descend(&mut self, node: &mut Node, n: usize) -> Result<Node, Stop> {
        let page = node.child(n)?;
        let to = self.moved(page)?;
        if to != page {
            node.set_child(n, to)?;
            node.save(self.file)?;
        }
        Node::read(self.file, to)
    }

    /// Moves the overflow pages of a leaf's rows, from the row `next` on. Returns whether it has come to the end.
    fn rows(&mut self, mut leaf: Node, next: &mut u32) -> Result<bool, Stop> {
        let before = self.done;
        // If no page needs to move, the many pages of a large value needn't be read.
        while (*next as usize) < leaf.cells && self.free.has_gaps(self.file) {
            if self.done > before && self.done >= self.max {
                return Ok(false);
            }
            self.move_chain_of(&mut leaf, *next as usize)?;
            if self.is_full {
                return Ok(false);
            }
            *next += 1;
        }
        Ok(true)
    }

    /// Moves the overflow pages of cell `n`, if it has some.
    fn move_chain_of(&mut self, node: &mut Node, n: usize) -> Result<(), Stop> {
        if node.kind.is_table && !node.kind.is_leaf {
            return Ok(());
        }
        let Some(at) = node.cell(n)?.overflow else { return Ok(()) };
        let first = number(&node.bytes, at)?;
        let to = self.moved(first)?;
        if to != first {
            set(&mut node.bytes, at, &to.to_be_bytes())?;
            node.save(self.file)?;
        }
        self.move_chain(to)
    }

    /// Moves the overflow pages behind `page`. Each begins with the number of the next one.
    fn move_chain(&mut self, mut page: u32) -> Result<(), Stop> {
        let mut passed = 0;
        while !self.is_full && self.free.has_gaps(self.file) {
            self.done += 1;
            let next = self.file.read_number(page)?;
            if next == 0 {
                break;
            }
            let to = self.moved(next)?;
            if to == next {
                passed += 1;
                self.moves_left += usize::from(passed % PAGES_PER_EXTRA_MOVE == 0);
            } else {
                let mut content = self.file.read(page)?;
                set(&mut content, 0, &to.to_be_bytes())?;
                self.file.write(page, &content)?;
            }
            page = to;
        }
        Ok(())
    }
}
