//! Finds the root pages of the tables and indexes. They are listed in `sqlite_schema`, which is itself a table, with
//! page 1 as its root.

use super::file::{File, Stop, number, varint};
use super::node::Node;

/// Position of the root page among the columns `type, name, tbl_name, rootpage, sql`.
const ROOT_PAGE: usize = 3;

/// A row of the schema with a root page.
pub(crate) struct Row {
    pub id: u64,
    pub root: Root,
}

pub(crate) struct Root {
    pub(crate) page: u32,
    /// Where each byte of this number is stored: the page, and the offset in that page. The bytes can be in an overflow
    /// page, because the names before them in the row can be long.
    bytes: Vec<(u32, usize)>,
}

impl Root {
    /// Stores `page` as the new root page. The number is lower than the old one, so it fits into the same bytes.
    pub(crate) fn set(&self, file: &mut File<'_>, page: u32) -> Result<(), Stop> {
        let number = u64::from(page).to_be_bytes();
        for (&(holder, at), byte) in self.bytes.iter().zip(&number[number.len() - self.bytes.len()..]) {
            let mut content = file.read(holder)?;
            if content[at] != *byte {
                content[at] = *byte;
                file.write(holder, &content)?;
            }
        }
        Ok(())
    }
}

/// Returns the first row from `id` on that has a root page.
pub(crate) fn find(file: &mut File<'_>, mut id: u64) -> Result<Option<Row>, Stop> {
    loop {
        let mut node = Node::read(file, 1)?;
        // The largest rowid that this leaf can hold, if other leaves follow.
        let mut last = None;
        while !node.kind.is_leaf {
            let mut child = node.cells;
            for n in 0..node.cells {
                let (_, key) = node.key(n)?;
                if key >= id {
                    child = n;
                    last = Some(key);
                    break;
                }
            }
            node = Node::read(file, node.child(child)?)?;
        }
        for n in 0..node.cells {
            let (_, key) = node.key(n)?;
            if key < id {
                continue;
            }
            if let Some(root) = root(file, &node, n)? {
                return Ok(Some(Row { id: key, root }));
            }
        }
        match last.and_then(|last| last.checked_add(1)) {
            Some(next) => id = next,
            None => return Ok(None),
        }
    }
}

/// Finds the root page in row `n` of a leaf. Views and triggers have none.
fn root(file: &mut File<'_>, node: &Node, n: usize) -> Result<Option<Root>, Stop> {
    let cell = node.cell(n)?;
    let (_, at) = varint(&node.bytes, cell.range.start)?;
    let (_, record) = varint(&node.bytes, at)?;
    let (header, mut at) = varint(&node.bytes, record)?;
    let mut offset = header;
    let mut kind = 0;
    for _ in 0..=ROOT_PAGE {
        offset = offset.saturating_add(length_of(kind));
        (kind, at) = varint(&node.bytes, at)?;
    }
    if !(1..=6).contains(&kind) {
        return Ok(None);
    }

    let mut bytes = Vec::new();
    let mut page = 0_u64;
    // A record begins in the leaf, and may go on in overflow pages.
    let mut holder = node.page;
    let mut content = node.bytes.clone();
    let mut part = record..cell.range.end;
    let mut next = 0;
    if let Some(at) = cell.overflow {
        part.end = at;
        next = number(&content, at)?;
    }
    while (bytes.len() as u64) < length_of(kind) {
        if offset < part.len() as u64 {
            let at = part.start + offset as usize;
            bytes.push((holder, at));
            page = page << 8 | u64::from(content[at]);
            offset += 1;
        } else {
            offset -= part.len() as u64;
            holder = next;
            content = file.read(next)?;
            part = 4..file.usable;
            next = number(&content, 0)?;
        }
    }
    match u32::try_from(page) {
        Ok(0) => Ok(None),
        Ok(page) => Ok(Some(Root { page, bytes })),
        Err(_) => Err(Stop::Unfit),
    }
}

/// Returns the length in bytes of a value with the serial type `kind`.
///
/// Source: <https://sqlite.org/fileformat2.html#record_format>.
fn length_of(kind: u64) -> u64 {
    match kind {
        0 | 8..=11 => 0,
        1..=4 => kind,
        5 => 6,
        6 | 7 => 8,
        _ => (kind - 12) / 2,
    }
}
