//! Shows SQLite a state of the database that the main file and its WAL may no longer have.
//!
//! An [`Image`] provides the pages of one such state. One VFS ([`vfs`]) presents an image to SQLite as a database file,
//! in one of two forms. The forms differ in how many connections may open the file, and in where the pages go that
//! SQLite writes.
//!
//! ```text
//!                     ┌─► private file ─┬─► read snapshot   queries and transactions
//!                     │   (not shared)  └─► still file      SQL dumps and checks
//! SQLite ─► the VFS ──┤
//!                     └─► layer ────────┬─► recent past     time travel and undo
//!                         (shared)      └─► base backup     the same, from an object store
//! ```
//!
//! These four kinds of images are in `src/db/reads/read_snapshot.rs`, [`still_file`], `src/db/past`
//! and `src/backup/archive/pages`.
//!
//! A connection that reads an image never has the main file open, so a checkpoint doesn't have to wait for it. Each
//! image is responsible for saving the pages that it needs before a checkpoint overwrites them.

pub(crate) mod layer;
pub(crate) mod private_file;
mod read_ahead;
pub(crate) mod still_file;
pub(crate) mod vfs;
mod written_pages;

use std::io;

use super::page_set::PageSet;

/// A database file as it was at one moment. It never changes, but it may become unreadable.
pub trait Image: Send + Sync {
    fn page_size(&self) -> usize;

    fn page_count(&self) -> u32;

    /// Fills `out` with whole pages, from the page `first` on. As in SQLite, the first page of the file is 1.
    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()>;

    /// Identifies the image: two images with the same name have the same pages. `None`: the image can't be compared by
    /// name.
    fn name(&self) -> Option<String> {
        None
    }

    /// Whether a read may have to wait for the network. Such an image must be read on a lane of `Lanes::waiting`.
    fn may_wait(&self) -> bool {
        false
    }

    /// Returns the pages that may differ from those of the node's main file now, if they are known.
    fn changed_since(&self) -> Option<PageSet> {
        None
    }
}

/// Fills `out` with the bytes of a file from `offset` on. `read_page` fills a buffer with one page of that file.
///
/// SQLite nearly always reads exactly one page. The exceptions are the header, and the first page before it knows the
/// page size.
fn read_bytes<E>(
    out: &mut [u8],
    offset: u64,
    page_size: usize,
    mut read_page: impl FnMut(u32, &mut [u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut done = 0;
    while done < out.len() {
        let at = offset + done as u64;
        let number = (at / page_size as u64) as u32 + 1;
        let within = (at % page_size as u64) as usize;
        let length = (page_size - within).min(out.len() - done);
        let part = &mut out[done..done + length];
        if length == page_size {
            read_page(number, part)?;
        } else {
            let mut page = vec![0; page_size];
            read_page(number, &mut page)?;
            part.copy_from_slice(&page[within..within + length]);
        }
        done += length;
    }
    Ok(())
}
