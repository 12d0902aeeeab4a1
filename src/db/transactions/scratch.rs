//! Disk space for what open transactions have changed in their overlays: pages, journals and temporary tables.
//!
//! None of this data has to survive a crash. The writer's need for disk space has priority, so a transaction is aborted
//! before it can fill the disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::files::temporary::{COPY_FREE_MIN, TemporaryFile};
use rqlite_base::world::{Disk, File, Open};

/// The free space of the disk is measured each time that this many bytes were written.
const CHECK_BYTES: u64 = 1 << 20;

/// The directory for temporary files, as the overlays of a node use it.
pub struct Scratch {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// Counter for the names of the files.
    files: AtomicU64,
    /// Bytes that were written since the last measurement that found enough free space.
    unchecked: AtomicU64,
}

impl Scratch {
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { disk, directory, files: AtomicU64::new(0), unchecked: AtomicU64::new(0) })
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Creates an empty file. Dropping the second value removes it.
    pub(crate) fn create(&self) -> io::Result<(Box<dyn File>, TemporaryFile)> {
        let path = self.directory.join(format!("overlay-{}", self.files.fetch_add(1, Ordering::Relaxed)));
        let temporary = TemporaryFile::new(self.disk.clone(), path);
        Ok((self.disk.open(temporary.path(), Open::Create)?, temporary))
    }

    /// Whether `bytes` may be written. The disk must keep `needed_later` bytes free, in addition to the node's reserve.
    pub(crate) fn admits(&self, bytes: usize, needed_later: u64) -> bool {
        if self.unchecked.fetch_add(bytes as u64, Ordering::Relaxed) < CHECK_BYTES {
            return true;
        }
        // If the disk can't tell, the write itself will show whether there is space.
        let free = self.disk.free_space(&self.directory).unwrap_or(u64::MAX);
        let has_room = free >= COPY_FREE_MIN + needed_later;
        if has_room {
            self.unchecked.store(0, Ordering::Relaxed);
        }
        has_room
    }
}
