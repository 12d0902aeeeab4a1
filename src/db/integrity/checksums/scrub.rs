//! A *scrub* is one pass over the whole main file, in steps, to detect corruption in pages that no query reads. A scrub
//! only has to read: the VFS verifies each page that is read, or computes its checksum if the page has none yet.
//!
//! A scrub needs no transaction and delays no checkpoint, because it doesn't matter to which state of the database a
//! page belongs.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Checksums, forget_met_damage};
use crate::SqlError;
use crate::binding::{connection, fault};
use crate::files::main_file::MainFile;
use crate::integrity::damage::Damage;

/// Bytes that one step reads. It is a multiple of every page size.
const STEP_BYTES: usize = 1 << 20;

/// A pass over the main file.
pub struct Scrub {
    checksums: Arc<Checksums>,
    /// Only used for SQLite's descriptor of the main file.
    connection: rusqlite::Connection,
    /// A page that was reported as damaged. It is read first, because there is no point in reading the other pages
    /// while it is still damaged.
    suspect: Option<u32>,
    offset: u64,
}

/// What a step of a scrub has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// The pages of this step are intact, and more pages follow.
    More,
    /// All pages are sound.
    All,
    /// A page is damaged. It has been recorded in the node's damage report.
    Damaged,
}

impl Scrub {
    /// Begins a pass over the file at `path`, which `checksums` belong to.
    pub(crate) fn begin(checksums: &Arc<Checksums>, path: &Path, vfs: &str) -> Result<Self, SqlError> {
        let connection = connection::open_unread(path, vfs)?;
        let suspect = checksums.report.of(checksums.generation).and_then(|damage| damage.page);
        Ok(Self { checksums: checksums.clone(), connection, suspect, offset: 0 })
    }

    /// Returns the generation of the database that is scrubbed.
    pub fn generation(&self) -> u64 {
        self.checksums.generation
    }

    /// Whether every page has a checksum. If not, this pass computes the missing ones.
    pub fn has_all_checksums(&self) -> bool {
        self.checksums.is_complete()
    }

    /// Reads the next pages. After an error, the next call tries the same ones again.
    pub fn step(&mut self) -> io::Result<Scrubbed> {
        if let Some(page) = self.suspect {
            if self.read_page(page)? == Scrubbed::Damaged {
                return Ok(Scrubbed::Damaged);
            }
            self.suspect = None;
        }
        let scrubbed = self.read(STEP_BYTES, self.offset)?;
        self.offset += STEP_BYTES as u64;
        Ok(scrubbed)
    }

    /// Reads one page, outside of the pass.
    pub(crate) fn read_page(&self, page: u32) -> io::Result<Scrubbed> {
        let page_size = self.checksums.page_size;
        self.read(page_size, u64::from(page - 1) * page_size as u64)
    }

    /// Reports the pages of the next step as damaged, because the disk keeps failing to read them with this `error`.
    pub fn give_up(&self, error: &io::Error) {
        let Checksums { generation, page_size, report, .. } = &*self.checksums;
        let first = (self.offset / *page_size as u64) as u32 + 1;
        let text = format!("db/{generation}.sqlite can't be read from page {first} on: {error}");
        report.note(*generation, Damage { text, page: Some(first) });
    }

    fn read(&self, bytes: usize, offset: u64) -> io::Result<Scrubbed> {
        forget_met_damage();
        let read = MainFile::of_raw(&self.connection).read_padded(&mut vec![0; bytes], offset);
        // A failed read has recorded a fault for this thread. Clear it, because the thread may later apply entries for
        // another lane.
        fault::clear();
        match read {
            Ok(true) => Ok(Scrubbed::More),
            Ok(false) => Ok(Scrubbed::All),
            Err(_) if self.checksums.has_met_damage() => Ok(Scrubbed::Damaged),
            Err(error) => Err(error),
        }
    }
}
