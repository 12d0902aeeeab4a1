//! Earlier states of the database, without copies of its file.
//!
//! ```text
//! SQLite ─► layer ─┬─► pages that a replay has written
//!                  └─► image ─┬─► recent past ─┬─► runs: what checkpoints have overwritten
//!                             │                └─► the main file
//!                             └─► a base backup in an object store (`backup/archive/pages`)
//! ```

mod layer;
mod recent;
mod run;

use std::io;

use super::page_set::PageSet;
pub use layer::DatabaseFile;
pub(super) use recent::Overwrite;
pub use recent::{Changes, Describe, Point, RecentPast};

/// A database file as it was once. It never changes, but it may become unreadable.
pub trait Image: Send + Sync {
    fn page_size(&self) -> usize;

    fn page_count(&self) -> u32;

    /// Fills `out` with whole pages, from the page `first` on. As in SQLite, the first page of the file is 1.
    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()>;

    /// Two images with the same name have the same pages.
    fn name(&self) -> String;

    /// Whether a read may have to wait for the network. Then it needs a lane of `Lanes::waiting`.
    fn may_wait(&self) -> bool {
        false
    }

    /// Returns the pages that may differ from those of the node's main file now, if they are known.
    fn changed_since(&self) -> Option<PageSet> {
        None
    }
}
