//! The pages that SQLite has written to a private file.
//!
//! The first pages stay in memory, so a typical transaction needs no file. Further pages are spilled to a sparse
//! temporary file, each at the offset that it has in the database. A bitmap records which pages are in that file.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::files::page_set::PageSet;
use crate::files::temporary::TemporaryFile;
use crate::reads::read_memory::Share;
use crate::transactions::ledger::Ledger;
use crate::transactions::scratch::Scratch;
use rqlite_base::world::File;

/// Maximum size of the pages that stay in memory. Pages are spilled earlier if the node's memory for reads runs out.
const MEMORY_BYTES: usize = 2 << 20;

pub(super) struct WrittenPages {
    in_memory: BTreeMap<u32, Box<[u8]>>,
    /// Accounts for the memory of `in_memory`.
    ledger: Ledger,
    scratch: Arc<Scratch>,
    spilled: Option<Spilled>,
}

/// The pages in the file.
struct Spilled {
    file: Box<dyn File>,
    _temporary: TemporaryFile,
    pages: PageSet,
    bytes: u64,
}

impl WrittenPages {
    pub(super) fn new(memory: &Arc<Share>, scratch: &Arc<Scratch>) -> Self {
        Self { in_memory: BTreeMap::new(), ledger: Ledger::new(memory), scratch: scratch.clone(), spilled: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_memory.is_empty() && self.spilled.is_none()
    }

    /// Copies a page to `page`. Returns false if it wasn't written.
    pub(super) fn read(&self, number: u32, page: &mut [u8]) -> io::Result<bool> {
        if let Some(written) = self.in_memory.get(&number) {
            page.copy_from_slice(written);
            return Ok(true);
        }
        let Some(spilled) = self.spilled.as_ref().filter(|spilled| spilled.pages.contains(number)) else {
            return Ok(false);
        };
        if spilled.file.read_at(page, offset(number, page))? < page.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(true)
    }

    pub(super) fn write(&mut self, number: u32, page: &[u8]) -> io::Result<()> {
        if let Some(written) = self.in_memory.get_mut(&number) {
            written.copy_from_slice(page);
            return Ok(());
        }
        let bytes = (self.in_memory.len() + 1) * page.len();
        if self.spilled.is_none() && bytes <= MEMORY_BYTES && self.ledger.raise_to(bytes).is_ok() {
            self.in_memory.insert(number, page.into());
            return Ok(());
        }
        let spilled = match &mut self.spilled {
            Some(spilled) => spilled,
            None => {
                let (file, _temporary) = self.scratch.create()?;
                self.spilled.insert(Spilled { file, _temporary, pages: PageSet::default(), bytes: 0 })
            }
        };
        if !spilled.pages.contains(number) {
            // The commit writes each page to the WAL, and a checkpoint then writes it again to the main file. A
            // transaction that takes more than half of the free space now could therefore never be committed, and would
            // only take that space from other writes.
            if !self.scratch.admits(page.len(), spilled.bytes) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            spilled.bytes += page.len() as u64;
        }
        spilled.file.write_at(page, offset(number, page))?;
        spilled.pages.insert(number);
        Ok(())
    }

    /// Forgets the pages after the first `count`.
    pub(super) fn truncate(&mut self, count: u32) {
        self.in_memory.split_off(&(count + 1));
        if let Some(Spilled { pages, .. }) = &mut self.spilled {
            *pages = pages.iter().take_while(|number| *number <= count).collect();
        }
    }
}

fn offset(number: u32, page: &[u8]) -> u64 {
    u64::from(number - 1) * page.len() as u64
}
