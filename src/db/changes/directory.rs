//! The list of the queue's files, which the writer and the readers share.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rqlite_base::world::{Disk, Open};
use tokio::sync::watch;

use super::file;

/// The files, as readers see them.
pub(super) struct Files {
    pub disk: Arc<dyn Disk>,
    pub directory: PathBuf,
    pub(super) list: Mutex<Vec<Part>>,
    /// See [`super::Reader::committed`].
    pub committed: watch::Receiver<u64>,
}

/// A file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Part {
    /// Number of its first change.
    pub first: u64,
    /// Bytes that can be read.
    pub length: u64,
}

impl Files {
    pub(crate) fn list(&self) -> MutexGuard<'_, Vec<Part>> {
        self.list.lock()
    }

    pub(crate) fn path(&self, first: u64) -> PathBuf {
        self.directory.join(file::name(first))
    }

    /// Returns the log index of the first change in the file `part` whose number is at least `number`.
    pub(super) fn entry(&self, part: Part, number: u64) -> Option<u64> {
        let file = self.disk.open(&self.path(part.first), Open::Read).ok()?;
        let mut offset = 0;
        loop {
            let (change, end) = file::read(&*file, offset, part.length).ok()??;
            if change.number >= number {
                return Some(change.index);
            }
            offset = end;
        }
    }
}
