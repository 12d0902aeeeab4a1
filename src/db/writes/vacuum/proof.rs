//! Proves, before a part is committed, that packing and moving haven't changed the content of a b-tree.
//!
//! Attestation can't detect a bug in VACUUM, because all nodes would make the same mistake. The proof therefore shares
//! no logic with `pack` and `walk`. It traverses the tree in key order twice, with the old pages and with the new ones,
//! and compares digests of what it finds. It enters only the pages that the part has read or written. Any other page is
//! represented by its number, which stands for the whole subtree below it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::file::{File, Stop, Touched, number};
use super::free::FreePages;
use super::node::{DEPTH_MAX, Node};

/// The state before a b-tree is changed.
pub(crate) struct Proof {
    root: u32,
    free: u32,
}

impl Proof {
    pub(crate) fn begin(file: &mut File<'_>, free: &FreePages, root: u32) -> Self {
        file.take_touched();
        Self { root, free: free.count() }
    }

    /// Fails with [`Stop::Disproved`] unless the tree, whose root is now `root`, has the same content as before. If the
    /// tree was already damaged before the part, nothing can be proved, and the check passes.
    pub(crate) fn check(self, file: &mut File<'_>, free: &FreePages, root: u32) -> Result<(), Stop> {
        let touched = file.take_touched();
        let mut summary = |root, is_before| match file.uncounted(|file| summarize(file, &touched, root, is_before)) {
            Err(Stop::Unfit) => Ok(None),
            summary => summary.map(Some),
        };
        let Some(before) = summary(self.root, true)? else { return Ok(()) };
        let after = summary(root, false)?.ok_or(Stop::Disproved("a b-tree is no longer valid"))?;
        let holds = |fact: bool, otherwise| if fact { Ok(()) } else { Err(Stop::Disproved(otherwise)) };
        holds(after.digest == before.digest, "the cells of a b-tree have changed")?;
        holds(after.pages.iter().all(|&page| !free.has(page)), "a b-tree uses a free page")?;
        holds(after.pages.len() + free.count() as usize == before.pages.len() + self.free as usize, "a page is lost")
    }
}

/// An item of a b-tree's content, in a form that doesn't change when the part moves it to another page.
#[derive(Hash)]
enum Item<'a> {
    /// A row or an index entry, without the number of its overflow page.
    Cell(&'a [u8]),
    Overflow(&'a [u8]),
    UnchangedOverflow(u32),
    Untouched {
        page: u32,
        height: usize,
    },
    /// The rowid that divides an untouched subtree from its neighbour.
    Divider(u64),
}

/// The result of going through a b-tree.
struct Summary {
    digest: u64,
    /// The pages that the traversal has reached.
    pages: BTreeSet<u32>,
}

/// Goes through the tree at `root`, with the pages as they were before the changes if `is_before`. Fails with
/// [`Stop::Unfit`] if it isn't a valid b-tree.
fn summarize(file: &mut File<'_>, touched: &Touched, root: u32, is_before: bool) -> Result<Summary, Stop> {
    let mut traversal = Traversal {
        file,
        touched,
        is_before,
        hasher: DefaultHasher::new(),
        pages: BTreeSet::new(),
        leaf_depth: None,
        last_key: None,
        divider: None,
        follows_untouched: false,
    };
    traversal.subtree(root, 0)?;
    Ok(Summary { digest: traversal.hasher.finish(), pages: traversal.pages })
}

struct Traversal<'a, 'b> {
    file: &'a mut File<'b>,
    touched: &'a Touched,
    is_before: bool,
    hasher: DefaultHasher,
    pages: BTreeSet<u32>,
    /// The depth of the leaves. It is known once the first leaf is reached, which every part reads.
    leaf_depth: Option<usize>,
    /// In a table: the last rowid of a row or a divider, and the last divider.
    last_key: Option<i64>,
    divider: Option<u64>,
    follows_untouched: bool,
}

impl Traversal<'_, '_> {
    /// Returns the content of a page, unless it is untouched.
    fn enter(&mut self, page: u32) -> Result<Option<Vec<u8>>, Stop> {
        require(self.pages.insert(page))?;
        match self.touched.get(&page) {
            None => Ok(None),
            Some(Some(original)) if self.is_before => Ok(Some(original.clone())),
            Some(_) => self.file.read(page).map(Some),
        }
    }

    fn subtree(&mut self, page: u32, depth: usize) -> Result<(), Stop> {
        require(depth < DEPTH_MAX)?;
        let Some(bytes) = self.enter(page)? else {
            let height = self.leaf_depth.and_then(|leaves| leaves.checked_sub(depth)).ok_or(Stop::Unfit)?;
            self.divider.map(Item::Divider).hash(&mut self.hasher);
            Item::Untouched { page, height }.hash(&mut self.hasher);
            self.follows_untouched = true;
            return Ok(());
        };
        let node = Node::of(page, bytes, self.file.usable)?;
        if node.kind.is_leaf {
            require(*self.leaf_depth.get_or_insert(depth) == depth)?;
            self.follows_untouched = false;
            return (0..node.cells).try_for_each(|n| self.cell(&node, n));
        }
        for n in 0..node.cells {
            self.subtree(node.child(n)?, depth + 1)?;
            self.cell(&node, n)?;
        }
        self.subtree(node.child(node.cells)?, depth + 1)
    }

    fn cell(&mut self, node: &Node, n: usize) -> Result<(), Stop> {
        if node.kind.is_table {
            let (_, key) = node.key(n)?;
            let last = self.last_key.replace(key as i64);
            // Rowids must ascend, except that a divider may equal the rowid before it.
            require(last < self.last_key || last == self.last_key && !node.kind.is_leaf)?;
            if !node.kind.is_leaf {
                self.divider = Some(key);
                if self.follows_untouched {
                    Item::Divider(key).hash(&mut self.hasher);
                }
                return Ok(());
            }
        }
        let cell = node.cell(n)?;
        let start = cell.range.start + if node.kind.is_leaf { 0 } else { 4 };
        Item::Cell(&node.bytes[start..cell.overflow.unwrap_or(cell.range.end)]).hash(&mut self.hasher);
        cell.overflow.map_or(Ok(()), |at| self.chain(number(&node.bytes, at)?))
    }

    fn chain(&mut self, mut page: u32) -> Result<(), Stop> {
        while page != 0 {
            let is_written = self.touched.get(&page).is_some_and(Option::is_some);
            let bytes = self.enter(page)?;
            match &bytes {
                Some(bytes) if is_written => Item::Overflow(&bytes[4..]).hash(&mut self.hasher),
                _ => Item::UnchangedOverflow(page).hash(&mut self.hasher),
            }
            page = bytes.map_or(Ok(0), |bytes| number(&bytes, 0))?;
        }
        Ok(())
    }
}

fn require(is_valid: bool) -> Result<(), Stop> {
    if is_valid { Ok(()) } else { Err(Stop::Unfit) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::writes::vacuum::tests::open;

    type Change = fn(&mut File<'_>, &mut FreePages, &mut Node) -> Result<(), Stop>;

    /// Returns the result of the proof after `change`. `change` gets the root of a table that has several leaves, and
    /// overflow pages for each row.
    fn proven(change: Change) -> Result<(), &'static str> {
        let directory = tempfile::tempdir().unwrap();
        let writer = open(&directory, "db", 512);
        let rows =
            "WITH n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20) SELECT printf('%1100d', n) FROM n";
        let spare = "CREATE TABLE spare(a); DROP TABLE spare";
        writer.internal(&format!("INSERT INTO zero {rows}; {spare}; BEGIN IMMEDIATE")).unwrap();
        let mut file = File::open(&writer.connection).unwrap();
        let mut free = FreePages::read(&mut file).unwrap();
        let proof = Proof::begin(&mut file, &free, 2);
        let mut root = Node::read(&mut file, 2).unwrap();
        file.read(root.child(0).unwrap()).unwrap();
        change(&mut file, &mut free, &mut root).unwrap();
        root.save(&mut file).unwrap();
        proof.check(&mut file, &free, 2).map_err(|stop| if let Stop::Disproved(what) = stop { what } else { "other" })
    }

    /// Copies the second leaf to a free page, and returns its old number.
    fn move_leaf(file: &mut File<'_>, free: &mut FreePages, root: &mut Node) -> Result<u32, Stop> {
        let from = root.child(1)?;
        let to = free.take_lowest();
        let content = file.read(from)?;
        file.write(to, &content)?;
        root.set_child(1, to)?;
        Ok(from)
    }

    fn flip(file: &mut File<'_>, page: u32, at: usize) -> Result<(), Stop> {
        let mut content = file.read(page)?;
        content[at] ^= 1;
        file.write(page, &content)
    }

    #[test]
    fn a_page_may_move_but_not_get_lost() {
        assert_eq!(proven(|file, free, root| move_leaf(file, free, root).and_then(|old| free.add(file, old))), Ok(()));
        assert_eq!(proven(|file, free, root| move_leaf(file, free, root).map(drop)), Err("a page is lost"));
        assert_eq!(proven(|file, free, root| free.add(file, root.child(2)?)), Err("a b-tree is no longer valid"));
    }

    #[test]
    fn each_change_of_the_content_is_found() {
        let changes: [Change; 5] = [
            // A value in a leaf, and in an overflow page.
            |file, _, root| {
                let leaf = Node::read(file, root.child(1)?)?;
                flip(file, leaf.page, leaf.cell(0)?.range.end - 5)
            },
            |file, _, root| {
                let leaf = Node::read(file, root.child(1)?)?;
                flip(file, number(&leaf.bytes, leaf.cell(0)?.range.end - 4)?, 100)
            },
            // The last row of a leaf.
            |file, _, root| {
                let mut leaf = Node::read(file, root.child(0)?)?;
                leaf.bytes[4] -= 1;
                leaf.save(file)
            },
            // The order of two untouched leaves, and the rowid between them.
            |_, _, root| {
                let pages = [root.child(1)?, root.child(2)?];
                root.set_child(1, pages[1]).and_then(|()| root.set_child(2, pages[0]))
            },
            |_, _, root| root.key(1).map(|(at, _)| root.bytes[at.start] += 1),
        ];
        for (n, change) in changes.into_iter().enumerate() {
            assert_eq!(proven(change), Err("the cells of a b-tree have changed"), "change {n}");
        }
    }
}
