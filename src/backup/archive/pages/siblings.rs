//! Finds the siblings of an inner (interior) page of a b-tree, so that they can be prefetched. Reads all over a table
//! need most inner pages. But a replay seldom changes these pages, so they aren't in any root's list of changed pages.

use std::collections::VecDeque;

/// Maximum number of children that are remembered.
const CHILDREN_MAX: usize = 1 << 18;

/// The children of the inner pages that were read last. Pages are counted from 0.
#[derive(Default)]
pub(super) struct Families {
    children: VecDeque<Vec<u32>>,
    count: usize,
}

impl Families {
    /// Notes a page that was read. If it is an inner page, its siblings are inner pages too. If `wants_siblings` is
    /// set, returns them in ascending order, but only once for each parent.
    pub(super) fn note(&mut self, number: u32, page: &[u8], wants_siblings: bool) -> Vec<u32> {
        let Some(children) = children(page) else { return Vec::new() };
        let family = wants_siblings.then(|| self.children.iter().rposition(|all| all.binary_search(&number).is_ok()));
        let siblings = family.flatten().and_then(|at| self.children.remove(at)).unwrap_or_default();
        self.count = self.count + children.len() - siblings.len();
        self.children.push_back(children);
        while self.count > CHILDREN_MAX {
            self.count -= self.children.pop_front().map_or(0, |oldest| oldest.len());
        }
        siblings
    }
}

/// Returns the children of an inner page in ascending order, or `None` if `page` doesn't look like an inner page.
fn children(page: &[u8]) -> Option<Vec<u32>> {
    let ([2 | 5, _, _, high, low, ..], pointers) = page.split_at_checked(12)? else { return None };
    let pointers = pointers.get(..2 * usize::from(u16::from_be_bytes([*high, *low])))?;
    let cells = pointers.chunks(2).map(|pointer| usize::from(u16::from_be_bytes([pointer[0], pointer[1]])));
    let child = |at: usize| u32::from_be_bytes(*page.get(at..)?.first_chunk()?).checked_sub(1);
    // The pointer to the rightmost child is in the page header, at offset 8.
    let mut children = cells.chain([8]).map(child).collect::<Option<Vec<u32>>>()?;
    children.sort_unstable();
    Some(children)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an inner page of a table with these children, which SQLite counts from 1.
    fn inner(left: &[u32], right: u32) -> Vec<u8> {
        let mut page = vec![0; 512];
        page[0] = 5;
        page[4] = left.len() as u8;
        page[8..12].copy_from_slice(&right.to_be_bytes());
        for (cell, child) in left.iter().enumerate() {
            let at = 100 + 5 * cell;
            page[13 + 2 * cell] = at as u8;
            page[at..at + 4].copy_from_slice(&child.to_be_bytes());
        }
        page
    }

    #[test]
    fn an_inner_page_brings_its_siblings_once() {
        let mut families = Families::default();
        let none = Vec::<u32>::new();
        assert_eq!(families.note(1, &inner(&[9, 4], 6), true), none);
        assert_eq!(families.note(3, &inner(&[20], 21), false), none);
        assert_eq!(families.note(19, &[13; 512], true), none, "a leaf");
        assert_eq!(families.note(5, &[5; 512], true), none, "too many cells");
        assert_eq!(families.note(5, &inner(&[22], 23), true), [3, 5, 8]);
        assert_eq!(families.note(8, &inner(&[24], 25), true), none);
    }
}
