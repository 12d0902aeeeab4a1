//! Read snapshots: states of the database that stay readable across checkpoints. Every query and every overlay reads
//! from one.
//!
//! A snapshot is an SQLite read transaction from which single pages are read. By itself, such a transaction would keep
//! a checkpoint from overwriting the pages that it sees. Overlapping reads would then block checkpoints for ever
//! (`docs/design/hazards.md#h15`). To avoid this, [`keeper`] does two things for each snapshot before each checkpoint:
//!
//! 1. It copies the old content of the pages that have changed since the snapshot was taken ([`kept_pages`]).
//! 2. It replaces the read transaction with a new one at the end of the WAL, which doesn't block the checkpoint.
//!
//! The copies and the new transaction together still show the old state. The statement that reads the snapshot goes on
//! meanwhile, and notices nothing.

mod keeper;
mod kept_pages;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::pages::{PageReader, State};

use crate::SqlError;
use crate::binding::connection;
use crate::files::image::Image;
use crate::files::page_set::PageSet;
pub use keeper::Keeper;
pub use kept_pages::KeptLimits;
use kept_pages::{KeptPages, OldPages};

/// The snapshots of a node. Cloning is cheap.
#[derive(Clone, Default)]
pub struct ReadSnapshots(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    /// Code that locks several sources must lock them in the order of this list, to avoid deadlocks.
    sources: Vec<Weak<SnapshotSource>>,
    limits: KeptLimits,
    /// The kept pages of each database file, for as long as any snapshot of that file has some. There can be several
    /// files, because reads may go on in a file that a load has replaced.
    kept: BTreeMap<PathBuf, Weak<KeptPages>>,
    /// Counter for the names of the temporary files that hold kept pages.
    files: u64,
}

/// A connection that takes snapshots of one database file. It has at most one snapshot at a time.
pub(crate) struct SnapshotSource {
    path: PathBuf,
    /// Locked while a page is read, and while the keeper works on the snapshot.
    inner: Mutex<Source>,
}

struct Source {
    reader: PageReader,
    /// Number of snapshots taken so far. The keeper uses it to tell the current snapshot from earlier ones.
    count: u64,
    /// `None`: the source has no snapshot at the moment, or the snapshot was lost.
    snapshot: Option<Taken>,
    /// Why the current snapshot was lost, if it was.
    loss: Option<String>,
}

/// What is known about the present snapshot of a source.
struct Taken {
    page_count: u32,
    /// How far the keeper has got in the WAL. In the WAL with the salt `salt`, each page in the first `compared_frames`
    /// frames is either already visible to the snapshot, or its old content is kept.
    salt: u32,
    compared_frames: u32,
    /// The database has shrunk to this number of pages, and all of the snapshot's pages after it are kept. It equals
    /// `page_count` if the database hasn't shrunk.
    uncut_count: u32,
    old_pages: OldPages,
}

/// A snapshot. Dropping it ends its read transaction.
pub(crate) struct ReadSnapshot {
    source: Arc<SnapshotSource>,
    state: State,
    /// Whether the content may differ from that of the source's previous snapshot.
    pub has_changed: bool,
}

impl ReadSnapshots {
    /// Sets how much all snapshots together may keep.
    pub(crate) fn set_limits(&self, limits: KeptLimits) {
        self.0.lock().limits = limits;
    }

    /// Opens the database at `path` for snapshots.
    pub(crate) fn open(&self, path: &Path, vfs: &str) -> Result<Arc<SnapshotSource>, SqlError> {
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
    pub(crate) fn take(self: &Arc<Self>) -> Result<ReadSnapshot, SqlError> {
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
    pub(crate) fn has_snapshot(&self) -> bool {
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
    /// Returns the pages that this snapshot reads from the WAL, and not from the main file. `None`: a checkpoint has
    /// run since the snapshot was taken.
    pub(crate) fn pages_in_wal(&self) -> Option<PageSet> {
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
