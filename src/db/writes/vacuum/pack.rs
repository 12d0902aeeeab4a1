//! Packs the rows of neighbouring leaves into fewer leaves, and does the same with the inner pages above them.
//!
//! ```text
//!               [h]                            [f]
//!              /   \                          /   \
//!         [c]         [l]        ──►       [c]     [l]
//!        /   \       /   \                /  \     /  \
//!      [a b][e .]  [j .][n o]          [a b][e ][h j][n o]
//! ```
//!
//! The leaves may have different parents. The pages to pack therefore form a *window*: a range of neighbouring pages on
//! each level, up to the first page that is above all of these leaves. The cells of each level are redistributed, from
//! the leaves upwards, and each level passes its new list of pages to the level above. If the root is left with a
//! single child, it takes over that child's content, and the tree becomes one level lower.

use std::borrow::Cow;
use std::ops::Range;

use super::file::{File, Stop, varint};
use super::free::FreePages;
use super::node::{Kind, Node};

/// Maximum number of pages that are rewritten to save the space of one page.
const WRITES_PER_SAVED_PAGE: isize = 32;

/// Minimum number of cells in an inner page that isn't a root, as in SQLite.
const CELLS_MIN: usize = 2;

/// Result of packing.
pub(crate) struct Packed {
    /// Number of leaves that are as full as possible. The leaf after them can still take rows from the following
    /// leaves.
    pub(crate) leaves: usize,
    /// Number of pages that have become free.
    pub(crate) saved: usize,
}

/// Packs up to `max` leaves of a b-tree, beginning with the leaf to which `path` leads. Afterwards, `path` leads to the
/// first of the new leaves.
pub(crate) fn pack(
    file: &mut File<'_>,
    free: &mut FreePages,
    root: u32,
    path: &mut Vec<u32>,
    max: usize,
) -> Result<Packed, Stop> {
    let window = Window::read(file, root, path, max)?;
    // The window's last leaf counts as full only if it is the last leaf of the tree. Otherwise it can still take rows
    // from the following leaves.
    let full = |leaves: usize| if window.is_at_end() { leaves } else { leaves - 1 };
    let Some(plan) = window.plan(path)?.filter(Plan::is_worth_it) else {
        return Ok(Packed { leaves: full(window.leaves.len()), saved: 0 });
    };
    let mut contents = Vec::new();
    for (number, page) in &plan.pages {
        let template = if *number == root { &window.levels[0].nodes[0] } else { &window.leaves[0] };
        let cells = page.cells.iter().map(|cell| &**cell);
        match template.with(page.kind, cells, page.right) {
            Some(content) => contents.push((*number, content)),
            // This can happen for page 1, which has less room than other pages because of the file header.
            None => return Ok(Packed { leaves: full(window.leaves.len()), saved: 0 }),
        }
    }
    contents.iter().try_for_each(|(number, content)| file.write(*number, content))?;
    plan.free.iter().try_for_each(|number| free.add(file, *number))?;
    *path = plan.path;
    Ok(Packed { leaves: full(plan.leaves), saved: plan.free.len() })
}

/// Neighbouring leaves, and the inner pages above them.
struct Window {
    /// From the root to the parents of the leaves.
    levels: Vec<Level>,
    leaves: Vec<Node>,
    /// For each leaf but the first, the position of the divider between that leaf and the previous one.
    dividers: Vec<CellPosition>,
}

/// Indexes of a cell within a window.
#[derive(Clone, Copy)]
struct CellPosition {
    level: usize,
    node: usize,
    cell: usize,
}

struct Level {
    nodes: Vec<Node>,
    /// The children that belong to the window: from child `first` of the level's first page, to child `last` of its
    /// last page.
    first: usize,
    last: usize,
}

impl Level {
    fn last_node(&self) -> &Node {
        self.nodes.last().expect("each level has a page")
    }
}

impl Window {
    fn read(file: &mut File<'_>, root: u32, path: &[u32], max: usize) -> Result<Self, Stop> {
        let mut levels = Vec::new();
        let mut page = root;
        let is_table = Node::read(file, root)?.kind.is_table;
        let mut read = |page, is_leaf| {
            let node = Node::read(file, page)?;
            if node.kind == (Kind { is_leaf, is_table }) { Ok(node) } else { Err(Stop::Unfit) }
        };
        for &first in &path[..path.len() - 1] {
            let node = read(page, false)?;
            let first = first as usize;
            page = node.child(first)?;
            levels.push(Level { nodes: vec![node], first, last: first });
        }
        let mut leaves = vec![read(page, true)?];
        let mut dividers = Vec::new();
        while leaves.len() < max {
            // The path to the next leaf branches off at the lowest level whose page has another child.
            let Some(top) = levels.iter().rposition(|level| level.last < level.last_node().cells) else { break };
            let level = &mut levels[top];
            dividers.push(CellPosition { level: top, node: level.nodes.len() - 1, cell: level.last });
            level.last += 1;
            let mut page = level.last_node().child(level.last)?;
            for level in &mut levels[top + 1..] {
                level.nodes.push(read(page, false)?);
                level.last = 0;
                page = level.last_node().child(0)?;
            }
            leaves.push(read(page, true)?);
        }
        Ok(Self { levels, leaves, dividers })
    }

    /// Whether the window's last leaf is the last leaf of the tree.
    fn is_at_end(&self) -> bool {
        self.levels.iter().all(|level| level.last == level.last_node().cells)
    }

    /// Decides which cells each page gets. `path` leads to the first leaf. `None`: the pages stay as they are.
    fn plan(&self, path: &[u32]) -> Result<Option<Plan<'_>>, Stop> {
        let Some((mut plan, mut below)) = self.plan_leaves()? else { return Ok(None) };
        // The new path, in reverse order: from the leaf up to the root.
        let mut new_path = vec![0];
        // Whether the page on the level below has too few cells, which is only valid if that page becomes the root.
        let mut must_rise = false;
        for (depth, level) in self.levels.iter().enumerate().rev() {
            let node = &level.nodes[0];
            let is_root = depth == 0;
            let all = below.within(level)?;
            let at = level.first + all.first;
            if all.dividers.is_empty() {
                // This level has only a single child left. Either that child becomes the root, or the plan is given up.
                if !is_root {
                    plan.free.extend(level.nodes.iter().map(|node| node.page));
                    below = Siblings { first: 0, ..all };
                    must_rise = true;
                    continue;
                }
                let Some((number, page)) = plan.pages.pop().filter(|(number, _)| *number == all.children[0]) else {
                    return Ok(None);
                };
                plan.free.push(number);
                plan.pages.push((node.page, page));
                return Ok(Some(plan.with_path(new_path)));
            }
            if must_rise {
                return Ok(None);
            }
            let fits = all.dividers.iter().map(|divider| space(4 + divider.len())).sum::<usize>() <= node.capacity();
            if level.nodes.len() == 1 && fits && (is_root || all.dividers.len() >= CELLS_MIN) {
                // Everything fits into this one page, so the levels above don't change.
                plan.pages.push((node.page, all.page(node.kind, 0..all.dividers.len())));
                new_path.push(at as u32);
                new_path.extend(path[..depth].iter().rev());
                return Ok(Some(plan.with_path(new_path)));
            }
            let sizes = all.dividers.iter().map(|divider| 4 + divider.len());
            let Some(pages) = divide(sizes, node.capacity(), CELLS_MIN, false).filter(|_| !is_root) else {
                return Ok(None);
            };
            must_rise = pages[0].len() < CELLS_MIN;
            let mut numbers: Vec<_> = level.nodes.iter().map(|node| node.page).collect();
            if numbers.len() < pages.len() {
                // The level needs one more page than before. That can happen in an index, whose new dividers may be
                // longer than the old ones.
                let Some(number) = plan.free.pop() else { return Ok(None) };
                numbers.push(number);
            }
            if numbers.len() < pages.len() {
                return Ok(None);
            }
            numbers.sort_unstable();
            plan.free.extend(numbers.drain(pages.len()..));
            let first = pages.iter().position(|page| at <= page.end).expect("the last page has the last child");
            new_path.push((at - pages[first].start) as u32);
            let dividers = pages[..pages.len() - 1].iter().map(|page| all.dividers[page.end].clone()).collect();
            for (number, page) in numbers.iter().zip(&pages) {
                plan.pages.push((*number, all.page(node.kind, page.clone())));
            }
            below = Siblings { children: numbers, dividers, first };
        }
        Ok(None)
    }

    /// Distributes the rows among as few leaves as possible.
    fn plan_leaves(&self) -> Result<Option<(Plan<'_>, Siblings<'_>)>, Stop> {
        let leaf = &self.leaves[0];
        let kind = leaf.kind;
        let mut rows = Vec::new();
        let mut before = Vec::new();
        for (n, leaf) in self.leaves.iter().enumerate() {
            if n > 0 && !kind.is_table {
                // In an index, the divider between two leaves is an entry too, and is redistributed with the others.
                let CellPosition { level, node, cell } = self.dividers[n - 1];
                rows.push(self.levels[level].nodes[node].divider(cell)?);
            }
            let start = rows.len();
            for cell in 0..leaf.cells {
                rows.push(&leaf.bytes[leaf.cell(cell)?.range]);
            }
            before.push(start..rows.len());
        }
        let sizes = rows.iter().map(|row| row.len());
        let pages = divide(sizes, leaf.capacity(), 1, kind.is_table);
        let Some(pages) = pages.filter(|pages| pages.len() <= before.len()) else { return Ok(None) };

        // The first leaves may be full already, and needn't be rewritten.
        let same = pages.iter().zip(&before).take_while(|(page, before)| page == before).count();
        let mut numbers: Vec<_> = self.leaves.iter().map(|leaf| leaf.page).collect();
        numbers[same..].sort_unstable();
        let free = numbers.split_off(pages.len());
        let mut dividers = Vec::new();
        for page in &pages[..pages.len() - 1] {
            dividers.push(Cow::Borrowed(if kind.is_table { key(rows[page.end - 1])? } else { rows[page.end] }));
        }
        let page = |page: &Range<usize>| {
            let cells = rows[page.clone()].iter().map(|row| Cow::Borrowed(*row)).collect();
            Page { kind, cells, right: None }
        };
        let written = numbers.iter().copied().zip(pages.iter().map(page)).skip(same).collect();
        // Space that becomes free in the last leaf counts as a gain, because the next window fills it with rows from
        // the following leaves.
        let used = |page: Option<&Range<usize>>| {
            let rows = &rows[page.expect("there is a page").clone()];
            rows.iter().map(|row| space(row.len())).sum::<usize>() as isize
        };
        let gained = if self.is_at_end() { 0 } else { used(before.last()) - used(pages.last()) };
        let plan =
            Plan { pages: written, free, leaves: pages.len(), path: Vec::new(), capacity: leaf.capacity(), gained };
        Ok(Some((plan, Siblings { children: numbers, dividers, first: 0 })))
    }
}

/// The pages to write and to free.
struct Plan<'a> {
    /// The pages that are written, with their numbers.
    pages: Vec<(u32, Page<'a>)>,
    free: Vec<u32>,
    /// Number of leaves that are left.
    leaves: usize,
    /// The path to the first of those leaves.
    path: Vec<u32>,
    /// Capacity of a leaf, and how many bytes more than before are free in the last one.
    capacity: usize,
    gained: isize,
}

impl Plan<'_> {
    fn is_worth_it(&self) -> bool {
        let saved = (self.free.len() * self.capacity) as isize + self.gained;
        saved > 0 && saved * WRITES_PER_SAVED_PAGE >= (self.pages.len() * self.capacity) as isize
    }

    fn with_path(self, new_path: Vec<u32>) -> Self {
        Self { path: new_path.into_iter().rev().collect(), ..self }
    }
}

struct Page<'a> {
    kind: Kind,
    cells: Vec<Cow<'a, [u8]>>,
    right: Option<u32>,
}

/// Neighbouring pages of one level, and the dividers between them.
struct Siblings<'a> {
    children: Vec<u32>,
    dividers: Vec<Cow<'a, [u8]>>,
    /// Index of the page among `children` that leads to the window's first leaf.
    first: usize,
}

impl<'a> Siblings<'a> {
    /// Returns these pages together with the other children of their parents in `level`, which are outside the window.
    fn within(self, level: &'a Level) -> Result<Self, Stop> {
        let mut children = Vec::new();
        let mut dividers = Vec::new();
        let first = &level.nodes[0];
        let last = level.last_node();
        for n in 0..level.first {
            children.push(first.child(n)?);
            dividers.push(Cow::Borrowed(first.divider(n)?));
        }
        children.extend(self.children);
        dividers.extend(self.dividers);
        for n in level.last..last.cells {
            dividers.push(Cow::Borrowed(last.divider(n)?));
            children.push(last.child(n + 1)?);
        }
        Ok(Self { children, dividers, first: self.first })
    }

    /// Builds an inner page with the dividers in the range `cells`, and with the children on both sides of them.
    fn page(&self, kind: Kind, cells: Range<usize>) -> Page<'a> {
        let right = Some(self.children[cells.end]);
        let cells = cells.map(|n| Cow::Owned([&self.children[n].to_be_bytes(), &*self.dividers[n]].concat())).collect();
        Page { kind, cells, right }
    }
}

/// Returns the bytes of the rowid in a cell of a table's leaf.
fn key(row: &[u8]) -> Result<&[u8], Stop> {
    let (_, start) = varint(row, 0)?;
    let (_, end) = varint(row, start)?;
    Ok(&row[start..end])
}

/// Returns the space that a cell of `size` bytes takes in a page: at least four bytes, plus two for its pointer.
fn space(size: usize) -> usize {
    size.max(4) + 2
}

/// Distributes cells of these `sizes` over pages of `capacity` bytes, and fills each page as far as possible. Returns
/// the range of cells for each page, or `None` if that isn't possible.
///
/// Unless `keeps_all` is set, one cell between two pages is left out of both, because it becomes their divider in the
/// parent. If there are several pages, each gets at least `min_cells` cells.
fn divide(
    sizes: impl ExactSizeIterator<Item = usize>,
    capacity: usize,
    min_cells: usize,
    keeps_all: bool,
) -> Option<Vec<Range<usize>>> {
    let mut pages = Vec::new();
    let mut start = 0;
    let mut left = capacity;
    let end = sizes.len();
    for (n, size) in sizes.enumerate() {
        let need = space(size);
        if need <= left {
            left -= need;
            continue;
        }
        if n < start + min_cells {
            return None;
        }
        pages.push(start..n);
        (start, left) = if keeps_all { (n, capacity.checked_sub(need)?) } else { (n + 1, capacity) };
    }
    pages.push(start..end);
    if let [.., before, last] = &mut pages[..] {
        // If the last page has too few cells, it takes some from the previous page.
        let missing = min_cells.saturating_sub(last.len());
        if before.len() < min_cells + missing {
            return None;
        }
        before.end -= missing;
        last.start -= missing;
    }
    Some(pages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_divided_into_full_pages() {
        check(&[8, 8, 8, 8, 8], 1, true, Some(&[0..2, 2..4, 4..5]));
        check(&[8, 8, 8, 8, 8], 1, false, Some(&[0..2, 3..5]));
        check(&[1, 1, 1, 1], 1, true, Some(&[0..3, 3..4]));
        check(&[18, 2, 18], 1, true, Some(&[0..1, 1..2, 2..3]));
        check(&[], 1, true, Some(&[Range::default()]));
        // Nothing would be left for the last page.
        check(&[8, 8, 8], 1, false, Some(&[0..1, 2..3]));
        check(&[18, 8], 1, false, None);
        check(&[3, 3, 3, 3, 3], 2, false, Some(&[0..2, 3..5]));
        check(&[3, 3, 3, 3], 2, false, None);
        check(&[19, 1], 1, true, None);

        #[track_caller]
        fn check(sizes: &[usize], min_cells: usize, keeps_all: bool, want: Option<&[Range<usize>]>) {
            assert_eq!(divide(sizes.iter().copied(), 20, min_cells, keeps_all).as_deref(), want, "{sizes:?}");
        }
    }
}
