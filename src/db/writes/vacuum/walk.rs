//! Walks through the b-trees, and packs and moves their pages.
//!
//! Each page has exactly one reference to it: in its parent, or in its predecessor in a chain of overflow pages. The
//! walk therefore moves a page when it comes to that reference, and updates the reference at the same time.

use super::file::{File, SCHEMA_VERSION, Stop, number, set};
use super::free::FreePages;
use super::node::{DEPTH_MAX, Node};
use super::pack::pack;
use super::proof::Proof;
use super::schema::{self, Row};
use crate::command::{Vacuum, VacuumPlace};

/// Each part reads the overflow chain of a long value from its beginning again, until all pages of the chain have
/// moved. With a fixed number of moves in each part, the total time would be quadratic in the length of the value. A
/// part may therefore move one extra page each time it has read this many pages that needn't move.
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
    /// Whether the part has made any progress. It must not end before that, or the next part would repeat the same
    /// work.
    has_advanced: bool,
    /// Number of pages that may still be moved. Without this limit, large values could make a part write too much.
    moves_left: usize,
    /// Whether a page couldn't be moved because `moves_left` is used up. The next part begins at the same position.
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
            // Raising the schema version makes all connections read the schema again.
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

    /// Moves a page to the lowest free page, if it lies beyond the end that the file will have. Returns the page's
    /// number afterwards.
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

    /// Continues the walk through a b-tree at `path`. Returns whether it has reached the end of the tree.
    fn tree(&mut self, root: u32, path: &mut Vec<u32>) -> Result<bool, Stop> {
        self.adjust(path, root)?;
        // Number of leaves, from the current one on, that needn't be packed any more. A leaf whose rows are partly done
        // counts as packed.
        let mut packed = usize::from(path.last() > Some(&0));
        while !self.is_over() {
            let Some(leaf) = self.leaf(root, path)? else { return Ok(true) };
            if self.is_full {
                return Ok(false);
            }
            if self.packs && packed == 0 && path.len() > 1 {
                let left = self.max.saturating_sub(self.done);
                if self.has_advanced && left < self.max / 2 {
                    // Leave the packing to the next part, which can pack more leaves at once, and so save more pages.
                    return Ok(false);
                }
                let result = pack(self.file, &mut self.free, root, path, left.max(2))?;
                packed = result.leaves;
                self.done += result.saved;
                self.has_advanced |= result.saved > 0;
                continue;
            }
            self.done += 1;
            let (row, above) = path.split_last_mut().expect("the last number is that of a row");
            if !self.rows(leaf, row)? {
                return Ok(false);
            }
            let Some(child) = above.last_mut() else { return Ok(true) };
            *child += 1;
            *row = 0;
            packed = packed.saturating_sub(1);
            self.has_advanced = true;
        }
        Ok(false)
    }

    /// Makes `path` as long as the tree is high. Other writes may have changed the height since the last part. A b-tree
    /// grows and shrinks at its root, so levels are added or removed at the beginning of `path`.
    fn adjust(&mut self, path: &mut Vec<u32>, root: u32) -> Result<(), Stop> {
        let mut node = Node::read(self.file, root)?;
        let mut levels = 1;
        while !node.kind.is_leaf {
            if levels == DEPTH_MAX {
                return Err(Stop::Unfit);
            }
            node = Node::read(self.file, node.child(0)?)?;
            levels += 1;
        }
        path.drain(..path.len().saturating_sub(levels));
        path.splice(..0, vec![0; levels - path.len()]);
        Ok(())
    }

    /// Descends to the leaf to which `path` leads, and moves the pages on the way. If `path` names a child that a page
    /// doesn't have, `path` advances to the next page. Returns `None` at the end of the tree.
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
                // An index entry in an inner page can have overflow pages too. They are moved when the walk first
                // enters the child on the entry's left.
                if n < node.cells && path[level + 1..].iter().all(|n| *n == 0) && self.free.has_gaps(self.file) {
                    self.move_chain_of(&mut node, n)?;
                }
                node = self.descend(&mut node, n)?;
                level += 1;
                continue;
            }
            let Some(above) = level.checked_sub(1) else { return Ok(None) };
            path[above] += 1;
            path[level..].fill(0);
            node = Node::read(self.file, root)?;
            level = 0;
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

    /// Moves the overflow pages of a leaf's rows, from the row `next` on. Returns whether it has reached the end of the
    /// leaf.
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

    /// Moves the overflow pages that follow `page` in its chain. Each of them begins with the number of the next one.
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
