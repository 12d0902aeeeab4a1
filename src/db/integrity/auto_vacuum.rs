//! Checks the parts of an auto-vacuum database that `PRAGMA integrity_check` may skip.
//!
//! Such a file has *pointer maps*: pages that record, for every other page, which page refers to it. SQLite needs them
//! to move pages when it commits. SQLite also stores the highest root page of all tables and indexes in the file's
//! header. If the maps or this number are wrong, the file can be read, but not written.
//!
//! SQLite 3.54 skips these checks if a view or a virtual table happens to come first in its list of tables. Such an
//! object has no root page, and SQLite mistakes that for a request to check only a single table.
//!
//! Source: <https://sqlite.org/fileformat2.html#pointer_map_or_ptrmap_pages>.

use std::error::Error;

use rusqlite::Connection;

use crate::files::image::still_file::StillFile;
use crate::files::main_file;

/// An entry of a pointer map for a page that is the root of a table or an index, so that nothing refers to it.
const ROOT: [u8; 5] = [1, 0, 0, 0, 0];

/// The positions of the pointer maps in a file.
struct Maps {
    page_size: u64,
    /// Number of pages that one map describes. These are the pages directly after the map.
    described: u64,
    /// The page with the bytes that SQLite locks. It is never used.
    lock_page: u64,
}

/// Checks the file that `connection` has open. `integrity_check` must have succeeded.
pub(crate) fn is_sound(file: &StillFile, connection: &Connection) -> Result<bool, Box<dyn Error>> {
    let mut header = [0; 100];
    file.read_at(&mut header, 0)?;
    let last_root = u32::from_be_bytes(header[52..56].try_into().expect("four bytes"));
    if last_root == 0 {
        return Ok(true);
    }
    let maps = Maps::new(&header);
    let pages: u32 = connection.query_row("PRAGMA page_count", [], |row| row.get(0))?;
    if pages > 1 && maps.entry_of(pages).is_none() {
        return Ok(false);
    }
    // Page 1 is the root of the schema.
    let mut seen: u32 = 1;
    let sql = "SELECT CAST(rootpage AS INTEGER) AS root FROM sqlite_schema WHERE root > 1";
    let mut statement = connection.prepare(sql)?;
    let mut roots = statement.query([])?;
    while let Some(row) = roots.next()? {
        let root = row.get(0)?;
        let mut entry = [0; 5];
        let Some(at) = maps.entry_of(root) else { return Ok(false) };
        file.read_at(&mut entry, at)?;
        if entry != ROOT {
            return Ok(false);
        }
        seen = seen.max(root);
    }
    Ok(seen == last_root)
}

impl Maps {
    fn new(header: &[u8]) -> Self {
        let page_size = main_file::page_size(header) as u64;
        let usable = page_size - u64::from(header[20]);
        Self { page_size, described: usable / 5, lock_page: (1 << 30) / page_size + 1 }
    }

    /// Returns the file offset of the pointer map entry for `page`, or `None` if `page` can't have an entry. The first
    /// map is page 2.
    fn entry_of(&self, page: u32) -> Option<u64> {
        let page = u64::from(page);
        let mut map = (page - 2) / (self.described + 1) * (self.described + 1) + 2;
        if map == self.lock_page {
            map += 1;
        }
        (page > map && page != self.lock_page).then(|| (map - 1) * self.page_size + (page - map - 1) * 5)
    }
}
