//! Syncs the WAL before a checkpoint copies it, and keeps the first failure.
//!
//! The operating system reports a failed fsync once, and a later one succeeds although the data isn't on the disk
//! (`docs/design/hazards.md#h26`). A checkpoint on the writer's lane must therefore know of a failure on another lane.
//! The fsyncs of a background copy aren't recorded here: their failure blocks all later checkpoints anyway.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use rqlite_base::world::File;

/// The first failure of an fsync of the WAL. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct WalSyncs(Arc<Mutex<Option<Arc<io::Error>>>>);

impl WalSyncs {
    pub(crate) fn sync(&self, wal: &dyn File) -> io::Result<()> {
        // The lock is held during the fsync, so that no other one can succeed before a failure is recorded.
        let mut failure = self.0.lock();
        if failure.is_none() {
            *failure = wal.sync().err().map(Arc::new);
        }
        failure.clone().map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error)))
    }
}
