//! The newest state of the database as an image. It is built from a read snapshot, so it needs no checkpoint. That
//! matters because no checkpoint is possible while a load is open, and because the holder of the write lock shouldn't
//! have to wait for one.

use std::io;
use std::sync::Arc;

use crate::SqlError;
use crate::files::image::Image;
use crate::files::page_set::PageSet;
use crate::reads::read_snapshot::ReadSnapshot;

pub(crate) struct PresentImage {
    snapshot: ReadSnapshot,
    /// The main file at its last checkpoint, and the pages in which the snapshot may differ from that.
    checkpointed: Option<Arc<dyn Image>>,
    in_wal: PageSet,
}

impl PresentImage {
    pub(crate) fn new(snapshot: ReadSnapshot, checkpointed: Option<Arc<dyn Image>>) -> Result<Self, SqlError> {
        let in_wal = snapshot.pages_in_wal().ok_or_else(|| SqlError::generic("the WAL can't be listed"))?;
        Ok(Self { snapshot, checkpointed, in_wal })
    }
}

impl Image for PresentImage {
    fn page_size(&self) -> usize {
        self.snapshot.page_size()
    }

    fn page_count(&self) -> u32 {
        self.snapshot.page_count()
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        self.snapshot.read(first, out)
    }

    fn changed_since(&self) -> Option<PageSet> {
        let mut pages = self.checkpointed.as_ref()?.changed_since()?;
        pages.extend(self.in_wal.iter());
        Some(pages)
    }
}
