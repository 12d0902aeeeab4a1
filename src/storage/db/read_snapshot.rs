//! Read snapshots: states of the database that stay readable across checkpoints. Every query and every overlay rests on one.
//!
//! A snapshot is a read transaction of SQLite from which single pages are read. By itself, such a transaction would keep a checkpoint
//! from overwriting the pages that it sees, and reads that overlap would do so for ever (`docs/design/hazards.md#h15`). So before each
//! checkpoint, [`keeper`] does two things for each snapshot:
//!
//! 1. It copies the old content of the pages that have changed since the snapshot was taken ([`kept_pages`]).
//! 2. It replaces the read transaction with one at the end of the WAL, which is in no checkpoint's way.
//!
//! The copies and the new transaction together still show the old state. The statement that reads the snapshot goes on meanwhile, and
//! notices nothing.

mod keeper;
mod kept_pages;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::pages::{PageReader, State};

use super::image::Image;
use super::page_set::PageSet;
use super::{SqlError, connection};
pub use keeper::Keeper;
pub use kept_pages::KeptLimits;
use kept_pages::{KeptPages, OldPages};

/// The snapshots of a node. Cloning is cheap.
#[derive(Clone, Default)]
pub struct ReadSnapshots(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    /// Whoever locks several sources locks them in this order.
    sources: Vec<Weak<SnapshotSource>>,
    limits: KeptLimits,
    /// The copies for each database file, while any of its snapshots has one. Reads may go on in a file that a load has replaced.
    kept: BTreeMap<PathBuf, Weak<KeptPages>>,
    /// How many files for copies there have been. It is a part of their names.
    files: u64,
}

/// Takes snapshots of one database file, one at a time.
pub(super) struct SnapshotSource {
    path: PathBuf,
    /// Locked while a page is read, and while the keeper works on the snapshot.
    inner: Mutex<Source>,
}

struct Source {
    reader: PageReader,
    /// How many snapshots were taken. It tells the present one from earlier ones.
    count: u64,
    /// `None`: there is no snapshot just now, or it is lost.
    snapshot: Option<Taken>,
    /// Why the present snapshot is lost.
    loss: Option<String>,
}

/// What is known about the present snapshot of a source.
struct Taken {
    page_count: u32,
    /// The pages in the WAL with this salt, up to this frame, are either unchanged or kept.
    salt: u32,
    compared_frames: u32,
    /// All pages after this one are kept, because the database has become shorter.
    uncut_count: u32,
    old_pages: OldPages,
}

/// A snapshot. Dropping it ends its read transaction.
pub(super) struct ReadSnapshot {
    source: Arc<SnapshotSource>,
    state: State,
    /// Whether it may differ from the source's last snapshot.
    pub has_changed: bool,
}

impl ReadSnapshots {
    /// Sets how much all snapshots together may keep.
    pub(super) fn set_limits(&self, limits: KeptLimits) {
        self.0.lock().limits = limits;
    }

    /// Opens the database at `path` for snapshots.
    pub(super) fn open(&self, path: &Path, vfs: &str) -> Result<Arc<SnapshotSource>, SqlError> {
        let reader = connection::open_page_reader(path, vfs)?;
        let inner = Mutex::new(Source { reader, count: 0, snapshot: None, loss: None });
        let source = Arc::new(SnapshotSource { path: path.into(), inner });
        let sources = &mut self.0.lock().sources;
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(&source));
        Ok(source)
    }
}

impl SnapshotSource {
    /// Takes a snapshot of the newest state. The source's last snapshot must have been dropped.
    pub(super) fn take(self: &Arc<Self>) -> Result<ReadSnapshot, SqlError> {
        let source = &mut *self.inner.lock();
        assert!(source.snapshot.is_none() && source.loss.is_none(), "a source has two snapshots at once");
        let state = source.reader.begin()?;
        source.count += 1;
        source.snapshot = Some(Taken {
            page_count: state.page_count,
            salt: state.salt,
            compared_frames: state.frames,
            uncut_count: state.page_count,
            old_pages: OldPages::default(),
        });
        Ok(ReadSnapshot { source: self.clone(), state, has_changed: source.reader.take_has_changed() })
    }

    /// Whether the source has a snapshot that can still be read.
    pub(super) fn has_snapshot(&self) -> bool {
        self.inner.lock().snapshot.is_some()
    }
}

impl Source {
    /// Gives up the snapshot. Its next read fails with the text `why`.
    fn lose(&mut self, why: &dyn std::fmt::Display) {
        self.snapshot = None;
        self.loss = Some(format!("the state of the database at which this read began can't be kept any longer: {why}"));
        self.reader.end();
    }
}

impl ReadSnapshot {
    /// Returns the pages that it takes from the WAL. `None`: a checkpoint has come since it was taken.
    pub(super) fn pages_in_wal(&self) -> Option<PageSet> {
        let source = self.source.inner.lock();
        source.snapshot.as_ref().filter(|taken| taken.salt == self.state.salt)?;
        (1..=self.state.frames).map(|frame| source.reader.page_in_frame(frame)).collect()
    }
}

impl Image for ReadSnapshot {
    fn page_size(&self) -> usize {
        self.state.page_size as usize
    }

    fn page_count(&self) -> u32 {
        self.state.page_count
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        let source = self.source.inner.lock();
        let Some(snapshot) = &source.snapshot else {
            return Err(io::Error::other(source.loss.clone().unwrap_or_default()));
        };
        for (number, page) in (first..).zip(out.chunks_exact_mut(self.page_size())) {
            if !snapshot.old_pages.read(number, page)? {
                source.reader.read(number, page).map_err(|error| io::Error::other(SqlError::from(error)))?;
            }
        }
        Ok(())
    }
}

impl Drop for ReadSnapshot {
    fn drop(&mut self) {
        let source = &mut *self.source.inner.lock();
        source.reader.end();
        source.snapshot = None;
        source.loss = None;
    }
}
