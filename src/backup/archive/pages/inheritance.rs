//! What a recovery leaves for the first base backup of the new cluster. That base backup then reads only the pages that
//! have changed since the recovered one, and so the new writes reach the object store at once.

use std::fmt;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::download::PagedBase;
use super::map::{Map, NewPath};
use super::upload::Predecessor;
use rqlite_db::page_set::PageSet;

/// The last base backup, and what is known about the changes since.
pub(crate) struct LastPages {
    pub name: String,
    pub base: Predecessor,
    /// The pages that a recovery's replay has changed, counted from 1.
    pub replayed: PageSet,
    /// The node's own changes begin here; see `Changes::until`.
    pub changes: u64,
    pub hashed_at: Instant,
}

/// A base backup that was downloaded, with its links.
pub(crate) struct Downloaded {
    pub base: PagedBase,
    pub map: Map,
}

impl Downloaded {
    /// Moves the links to new paths, where they outlast the recovery.
    pub(crate) fn keep(self, new_path: NewPath, mut replayed: PageSet, changes: u64) -> io::Result<LastPages> {
        // Preparing the file may have touched its header.
        replayed.insert(1);
        let base = Predecessor::of_download(&self.base, self.map, new_path)?;
        Ok(LastPages { name: self.base.name, base, replayed, changes, hashed_at: Instant::now() })
    }
}

impl fmt::Debug for Downloaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.base.name)
    }
}

/// The place where a node's recovery leaves its base backup for the node's archiver. Clones share it.
#[derive(Clone, Default)]
pub struct Inheritance(pub(crate) Arc<Mutex<Option<LastPages>>>);
