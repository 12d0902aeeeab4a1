//! Finds the way from the root of a b-tree to each changed page, by a search for a key in that page.
//!
//! In a table with rowids, such a search reaches the page if and only if it belongs to that table. The order of an
//! index depends on collations and directions, which aren't known here. A search in the default order therefore proves
//! something only if it succeeds, and the paths in an index count only if every changed page of any index was found.

use std::cmp::Ordering;

use super::{Pages, Unknown};
use crate::binding::value::Value;
use crate::files::page_set::PageSet;
use crate::writes::vacuum::node::{DEPTH_MAX, Node};

/// With more changed pages than this, reading all interior pages once is cheaper than a search for each. There is a limit
/// for each height of a b-tree.
const SEARCHES_MAX: [usize; 3] = [0, 64, 4096];

/// The changed pages of a b-tree, and the pages above them. `None`: they aren't known.
pub(super) struct Paths(Option<PageSet>);

impl Paths {
    pub(super) const UNKNOWN: Self = Self(None);

    pub(super) fn to(changed: &PageSet, state: &Pages<'_>, root: u32) -> Self {
        let height = state.height(root).unwrap_or(0).min(SEARCHES_MAX.len() - 1);
        if changed.len() > SEARCHES_MAX[height] { Self::UNKNOWN } else { Self(find(changed, state, root).ok()) }
    }

    /// Returns paths with which the walks of two states stop at the same unchanged pages.
    pub(super) fn both(one: Self, other: Self) -> (Self, Self) {
        if one.0.is_some() && other.0.is_some() { (one, other) } else { (Self::UNKNOWN, Self::UNKNOWN) }
    }

    /// Whether `page`, or a page below it, may have changed.
    pub(super) fn may_pass(&self, page: u32) -> bool {
        self.0.as_ref().is_none_or(|pages| pages.contains(page))
    }
}

fn find(changed: &PageSet, state: &Pages<'_>, root: u32) -> Result<PageSet, Unknown> {
    let is_table = state.node(root)?.kind.is_table;
    let mut paths = PageSet::from_iter([root]);
    let mut lost = PageSet::default();
    for page in changed.iter().take_while(|page| *page <= state.count).filter(|page| !state.roots.contains(page)) {
        let node = Node::of(page, state.read(page)?, state.usable);
        let Some(node) = node.ok().filter(|node| page > 1 && node.kind.is_table == is_table) else { continue };
        let is_elsewhere = || state.roots.iter().any(|other| matches!(search(state, *other, &node), Ok(Some(_))));
        match search(state, root, &node) {
            Ok(Some(path)) => paths.extend(path),
            Ok(None) if is_table || is_elsewhere() => {}
            _ => _ = lost.insert(page),
        }
    }
    if !lost.is_empty() {
        state.free_pages(|page| lost.remove(page))?;
    }
    if lost.is_empty() { Ok(paths) } else { Err(Unknown) }
}

/// Searches a b-tree for the first key of `wanted`. Returns the pages below the root, if they lead to that page.
fn search(state: &Pages<'_>, root: u32, wanted: &Node) -> Result<Option<Vec<u32>>, Unknown> {
    let key = key_of(state, wanted, 0)?;
    let mut node = state.node(root)?;
    let mut path = Vec::new();
    while !node.kind.is_leaf && node.kind.is_table == wanted.kind.is_table && path.len() < DEPTH_MAX {
        let mut cells = 0..node.cells;
        while !cells.is_empty() {
            let middle = cells.start.midpoint(cells.end);
            let divider = key_of(state, &node, middle)?;
            let order = key.iter().zip(&divider).map(compare).find(|order| order.is_ne());
            cells = if order == Some(Ordering::Greater) { middle + 1..cells.end } else { cells.start..middle };
        }
        let child = node.child(cells.start)?;
        path.push(child);
        if child == wanted.page {
            return Ok(Some(path));
        }
        node = state.node(child)?;
    }
    Ok(None)
}

fn key_of(state: &Pages<'_>, node: &Node, cell: usize) -> Result<Vec<Value>, Unknown> {
    if cell >= node.cells {
        Err(Unknown)
    } else if node.kind.is_table {
        Ok(vec![Value::Integer(node.key(cell)?.1 as i64)])
    } else {
        state.values(node, cell, usize::MAX)
    }
}

/// Compares two values in SQLite's default order.
fn compare(values: (&Value, &Value)) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Null => (0, 0.0),
        Value::Integer(number) => (1, *number as f64),
        Value::Real(number) => (1, *number),
        Value::Text(_) => (2, 0.0),
        Value::Blob(_) => (3, 0.0),
    };
    match values {
        (Value::Integer(one), Value::Integer(other)) => one.cmp(other),
        (Value::Text(one), Value::Text(other)) | (Value::Blob(one), Value::Blob(other)) => one.cmp(other),
        (one, other) => rank(one).partial_cmp(&rank(other)).unwrap_or(Ordering::Equal),
    }
}
