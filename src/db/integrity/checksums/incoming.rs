//! Computes the checksums of a database file while it arrives, so that it needn't be read again to become the database.
//!
//! The checksums of `FILE` are in `FILE-sums`. Whoever changes such a file afterwards has to [`discard`] them. A file
//! without them gets its checksums when it is adopted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Algorithm, HEADER_BYTES};
use crate::files::main_file;
use rqlite_base::world::{Disk, File, Open};

/// A stream is written in pieces of this size, which is a multiple of every page size.
const PIECE_BYTES: usize = 256 << 10;

/// A database file that is written in whole pages, in any order.
pub struct IncomingPages {
    pub file: Arc<dyn File>,
    sums: Box<dyn File>,
}

/// A database file that is written from its beginning to its end, in pieces of any length.
pub struct IncomingStream {
    pages: IncomingPages,
    page_size: Option<usize>,
    written: u64,
    buffer: Vec<u8>,
}

impl IncomingPages {
    /// Opens the file at `path`, which keeps its content if it exists. Its checksums begin anew.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        discard(disk, path)?;
        Ok(Self { file: disk.open(path, Open::Create)?.into(), sums: disk.open(&path_of(path), Open::CreateNew)? })
    }

    pub fn write(&self, pages: &[u8], offset: u64, page_size: usize) -> io::Result<()> {
        if pages.is_empty() {
            return Ok(());
        }
        self.file.write_at(pages, offset)?;
        // Otherwise the disk would have to write the whole file at once when it is synced.
        self.file.begin_write(offset, pages.len() as u64);
        self.note(pages, offset, page_size)
    }

    /// Records the checksums of pages that the file has already.
    pub fn note(&self, pages: &[u8], offset: u64, page_size: usize) -> io::Result<()> {
        let algorithm = Algorithm::new(page_size);
        let sums: Vec<_> = pages.chunks(page_size).map(|page| algorithm.checksum(page).to_le_bytes()).collect();
        self.sums.write_at(sums.as_flattened(), offset / page_size as u64 * size_of::<u32>() as u64)
    }
}

impl IncomingStream {
    /// Replaces the file at `path`, if there is one.
    pub fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let pages = IncomingPages::open(disk, path)?;
        pages.file.set_len(0)?;
        Ok(Self { pages, page_size: None, written: 0, buffer: Vec::new() })
    }

    pub fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some(rest_of_piece) = bytes.split_off(..PIECE_BYTES - self.buffer.len()) {
            self.buffer.extend_from_slice(rest_of_piece);
            self.write_buffer()?;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the last bytes, and returns the file.
    pub fn finish(mut self) -> io::Result<Arc<dyn File>> {
        self.write_buffer().map(|()| self.pages.file)
    }

    /// Returns the file, for a sync while more arrives.
    pub fn handle(&self) -> Arc<dyn File> {
        self.pages.file.clone()
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        // A file without a header is no database, so its checksums don't matter.
        let from_header = || self.buffer.get(..HEADER_BYTES as usize).map_or(PIECE_BYTES, main_file::page_size);
        let page_size = *self.page_size.get_or_insert_with(from_header);
        self.pages.write(&self.buffer, self.written, page_size)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// Returns where the checksums of the file at `path` are.
pub fn path_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push("-sums");
    name.into()
}

/// Removes the checksums of the file at `path`, if it has any.
pub fn discard(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(&path_of(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Makes the checksums of a prepared file durable, if it has any. The preparation may have changed the header, and may
/// have cut off unused pages.
pub(crate) fn seal(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if !disk.exists(&path_of(path))? {
        return Ok(());
    }
    let pages =
        IncomingPages { file: disk.open(path, Open::Read)?.into(), sums: disk.open(&path_of(path), Open::Write)? };
    let mut start = vec![0; 1 << 16];
    pages.file.read_at(&mut start, 0)?;
    let page_size = main_file::page_size(&start);
    pages.note(&start[..page_size], 0, page_size)?;
    pages.sums.set_len(pages.file.len()? / page_size as u64 * size_of::<u32>() as u64)?;
    pages.sums.sync()
}
