//! Prepares the read snapshots for a checkpoint, so that they don't block it and still show their old state afterwards.
//!
//! Copying old pages can take long after a large write, so [`Keeper::keep_changed`] may run on any lane, while writes
//! go on. Only [`Keeper::advance`] needs the writer to pause. It copies the remaining pages, and replaces the read
//! transactions.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::MutexGuard;
use rusqlite::pages::{PageReader, State};

use super::kept_pages::KeptPages;
use super::{ReadSnapshots, SnapshotSource, Source, Taken};
use crate::binding::{connection, fault};
use rqlite_base::world::{Event, World};

/// Number of pages that are copied at a time. The snapshots that need them can't be read meanwhile.
const BATCH_PAGES: u32 = 64;

/// Keeps the snapshots of one database file readable.
pub struct Keeper {
    pub(crate) snapshots: ReadSnapshots,
    pub(crate) world: World,
    pub(crate) main_path: PathBuf,
    /// Where the copies go that don't fit into memory.
    pub(crate) directory: PathBuf,
}

/// The snapshots that exist at one moment, and a state of the database that is at least as new as all of them.
struct Comparison {
    /// Each source, with the value of its `count` at that moment, which identifies its snapshot.
    snapshots: Vec<(Arc<SnapshotSource>, u64)>,
    reader: PageReader,
    newest: State,
}

impl Keeper {
    /// Returns an upper bound on the number of pages that [`Keeper::keep_changed`] would have to copy for any one
    /// snapshot.
    pub fn pages_to_keep(&self) -> u64 {
        let Some(comparison) = self.compare() else { return 0 };
        comparison.greatest(|snapshot| snapshot.pages_behind(comparison.newest)).into()
    }

    /// Copies the old content of all pages that have changed since any of the snapshots was taken.
    pub fn keep_changed(&self) {
        self.compare().inspect(|comparison| self.keep_all(comparison));
    }

    /// Moves the read transactions of all snapshots to the end of the WAL. Nothing may be written meanwhile.
    ///
    /// If the database can't be opened, the transactions stay where they are. SQLite then refuses the checkpoint, which
    /// is tried again.
    pub(crate) fn advance(&self) {
        let Some(comparison) = self.compare() else { return };
        self.keep_all(&comparison);
        let newest = comparison.newest;
        drop(comparison);
        // SQLite has only four read marks, in which it records the WAL positions of its readers. If all are in use, a
        // new transaction shares an older mark, and then blocks checkpoints as if it were that old. To free the marks,
        // all transactions are ended before the first new one begins.
        let sources = self.sources();
        let mut locked: Vec<_> = sources.iter().map(|source| source.inner.lock()).collect();
        let is_ready = |source: &Source| source.snapshot.as_ref().is_some_and(|taken| taken.pages_behind(newest) == 0);
        let mut moved: Vec<_> = locked.iter_mut().filter(|source| is_ready(source)).collect();
        moved.iter_mut().for_each(|source| source.reader.end());
        for source in moved {
            match source.reader.begin() {
                Ok(state) => {
                    assert_eq!(state.frames, newest.frames, "the database was written while snapshots were moved");
                    taken(source).note_compared(state, state.frames);
                }
                Err(error) => source.lose(&error),
            }
        }
    }

    fn sources(&self) -> Vec<Arc<SnapshotSource>> {
        let sources: Vec<_> = self.snapshots.0.lock().sources.iter().filter_map(Weak::upgrade).collect();
        sources.into_iter().filter(|source| source.path == self.main_path).collect()
    }

    /// `None`: there is no snapshot, or the database can't be opened.
    fn compare(&self) -> Option<Comparison> {
        let present = |source: Arc<SnapshotSource>| {
            let number = Some(source.inner.lock()).filter(|inner| inner.snapshot.is_some())?.count;
            Some((source, number))
        };
        let snapshots: Vec<_> = self.sources().into_iter().filter_map(present).collect();
        if snapshots.is_empty() {
            return None;
        }
        let mut reader = connection::open_page_reader(&self.main_path, self.world.disk.sqlite_vfs()).ok()?;
        let newest = reader.begin().ok()?;
        Some(Comparison { snapshots, reader, newest })
    }

    fn keep_all(&self, comparison: &Comparison) {
        let store = self.store(comparison.newest.page_size as usize);
        store.shrink();
        keep_overwritten(comparison, &store);
        keep_cut_off(comparison, &store);
        if Arc::strong_count(&store) > 1 {
            self.world.chaos.note(Event::ReadKeptOldPages);
        }
        // If a page couldn't be read, the snapshot that needed it was discarded. The recorded error must not make the
        // checkpoint fail too.
        fault::clear();
    }

    /// Returns the [`KeptPages`] of this database file, and creates them if necessary. They exist for as long as any
    /// snapshot has a page in them.
    fn store(&self, page_size: usize) -> Arc<KeptPages> {
        let registry = &mut *self.snapshots.0.lock();
        registry.kept.retain(|_, store| store.strong_count() > 0);
        if let Some(store) = registry.kept.get(&self.main_path).and_then(Weak::upgrade) {
            return store;
        }
        registry.files += 1;
        let path = self.directory.join(format!("kept-{}", registry.files));
        let store = Arc::new(KeptPages::new(self.world.disk.clone(), path, page_size, registry.limits));
        registry.kept.insert(self.main_path.clone(), Arc::downgrade(&store));
        store
    }
}

impl Comparison {
    /// Locks those of the snapshots that still exist, and that are `wanted`.
    fn lock(&self, wanted: impl Fn(&Taken) -> bool) -> Vec<MutexGuard<'_, Source>> {
        let locked = self.snapshots.iter().map(|(source, number)| (source.inner.lock(), *number));
        let same = locked.filter(|(source, number)| source.count == *number).map(|(source, _)| source);
        same.filter(|source| source.snapshot.as_ref().is_some_and(&wanted)).collect()
    }

    fn greatest(&self, value: impl Fn(&Taken) -> u32) -> u32 {
        self.lock(|_| true).iter_mut().map(|source| value(taken(source))).max().unwrap_or(0)
    }
}

impl Taken {
    /// Returns how many frames of the WAL of `newest` were already processed for this snapshot.
    fn compared(&self, newest: State) -> u32 {
        // Another salt means that the WAL was restarted, so none of its frames were processed yet. Nothing of the old
        // WAL is missed: SQLite restarts the WAL only after a checkpoint, and all old frames were processed before that
        // checkpoint.
        if self.salt == newest.salt { self.compared_frames } else { 0 }
    }

    fn note_compared(&mut self, newest: State, frames: u32) {
        self.salt = newest.salt;
        self.compared_frames = frames;
    }

    fn frames_behind(&self, newest: State) -> u32 {
        newest.frames.saturating_sub(self.compared(newest))
    }

    fn pages_behind(&self, newest: State) -> u32 {
        self.frames_behind(newest).saturating_add(self.uncut_count.saturating_sub(newest.page_count))
    }

    fn lacks(&self, page: u32) -> bool {
        page <= self.page_count && !self.old_pages.contains(page)
    }
}

/// Keeps the old content of each page that was written to the WAL after a snapshot was taken.
fn keep_overwritten(comparison: &Comparison, store: &Arc<KeptPages>) {
    let newest = comparison.newest;
    let first = newest.frames - comparison.greatest(|snapshot| snapshot.frames_behind(newest));
    for from in (first..newest.frames).step_by(BATCH_PAGES as usize) {
        let upto = newest.frames.min(from + BATCH_PAGES);
        let mut behind = comparison.lock(|snapshot| (from..upto).contains(&snapshot.compared(newest)));
        for frame in from + 1..=upto {
            let Some(page) = comparison.reader.page_in_frame(frame) else { return };
            keep(page, &mut behind, store, |snapshot| snapshot.compared(newest) < frame);
        }
        for snapshot in behind.iter_mut().filter_map(|source| source.snapshot.as_mut()) {
            snapshot.note_compared(newest, upto);
        }
    }
}

/// Keeps the pages that a checkpoint will cut off the end of the main file.
fn keep_cut_off(comparison: &Comparison, store: &Arc<KeptPages>) {
    let mut upto = comparison.greatest(|snapshot| snapshot.uncut_count);
    while upto > comparison.newest.page_count {
        let from = upto.saturating_sub(BATCH_PAGES).max(comparison.newest.page_count);
        let mut longer = comparison.lock(|snapshot| snapshot.uncut_count > from);
        for page in from + 1..=upto {
            keep(page, &mut longer, store, |_| true);
        }
        for snapshot in longer.iter_mut().filter_map(|source| source.snapshot.as_mut()) {
            snapshot.uncut_count = from;
        }
        upto = from;
    }
}

/// Keeps the old content of `page` for those of the `sources` whose snapshot is `concerned`. If that fails, the
/// snapshot that has kept the most pages is discarded to make room for the others, and the attempt is repeated.
fn keep(page: u32, sources: &mut [MutexGuard<'_, Source>], store: &Arc<KeptPages>, concerned: impl Fn(&Taken) -> bool) {
    while let Err(error) = try_keep(page, sources, store, &concerned) {
        let kept = |source: &Source| source.snapshot.as_ref().map(|snapshot| snapshot.old_pages.len());
        let largest = sources.iter_mut().max_by_key(|source| kept(source)).expect("a snapshot has needed the page");
        tracing::warn!("gave up the old state of the database that a long read or transaction uses: {error}");
        largest.lose(&error);
    }
}

fn try_keep(
    page: u32,
    sources: &mut [MutexGuard<'_, Source>],
    store: &Arc<KeptPages>,
    concerned: impl Fn(&Taken) -> bool,
) -> io::Result<()> {
    // All these sources have a read transaction open, so neither their frames nor the main file's page can change. Two
    // sources that read the page from the same frame, or both from the main file, therefore see the same content, and
    // share one copy.
    let mut slot_by_frame = BTreeMap::new();
    for source in sources {
        let Source { reader, snapshot: Some(snapshot), .. } = &mut **source else { continue };
        if !concerned(snapshot) || !snapshot.lacks(page) {
            continue;
        }
        let frame = reader.frame_of(page).map_err(io::Error::other)?;
        match slot_by_frame.get(&frame) {
            Some(slot) => snapshot.old_pages.share(store, page, *slot)?,
            None => {
                let read = |out: &mut [u8]| reader.read(page, out).map_err(io::Error::other);
                slot_by_frame.insert(frame, snapshot.old_pages.add(store, page, read)?);
            }
        }
    }
    Ok(())
}

fn taken(source: &mut Source) -> &mut Taken {
    source.snapshot.as_mut().expect("the source was chosen for its snapshot, and is still locked")
}
