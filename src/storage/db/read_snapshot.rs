//! A state of the database that stays readable across checkpoints, page by page. An overlay rests on one.
//!
//! A read transaction pins the state, but would hold back each checkpoint. So just before one, the writer's lane copies the old
//! content of the pages that have changed since, and ends the transaction. After the checkpoint, it begins a new one. Nothing is
//! written in between, so the copies and the new transaction together still show the old state.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::{PAGE_BYTES_MAX, WalEnd};

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::ledger::Ledger;
use super::read_memory::Share;

/// Limit on the bytes of old pages that a snapshot keeps. All snapshots together keep a quarter of the memory for reads.
const KEPT_MAX: usize = 64 << 20;

/// Limit on the bytes that are copied for one checkpoint, while writes wait.
const COPIED_MAX: usize = 64 << 20;

/// To look at a frame of the WAL takes as long as to copy this many bytes.
const FRAME_COST: usize = 16;

/// Begins a read transaction.
const BEGIN: &str = "BEGIN; SELECT 1 FROM sqlite_schema LIMIT 1";

/// The snapshots of a node. Cloning is cheap.
#[derive(Clone, Default)]
pub struct ReadSnapshots(Arc<Mutex<Vec<Weak<Mutex<ReadSnapshot>>>>>);

/// A connection, and the state that it shows.
pub(super) struct ReadSnapshot {
    path: PathBuf,
    pin: Connection,
    /// `None`: none was taken, or it is lost.
    state: Option<State>,
    page: Box<[u8; PAGE_BYTES_MAX]>,
}

struct State {
    pages: u32,
    /// Where the WAL ends for the open read transaction.
    end: WalEnd,
    /// The pages that this transaction shows with a newer content.
    kept: BTreeMap<u32, Box<[u8]>>,
    ledger: Ledger,
    /// How many bytes all snapshots may keep.
    limit: usize,
}

/// How many more bytes may be copied, and kept.
struct Allowance {
    copied: usize,
    kept_by_others: usize,
}

impl ReadSnapshots {
    /// Opens a connection to the database at `path`. It shows no state yet.
    pub(super) fn open(&self, path: &Path, vfs: &str) -> Result<Arc<Mutex<ReadSnapshot>>, SqlError> {
        let pin = Connection::open(path, vfs, Role::Reader)?;
        // The overlay's own connection keeps the pages that it needs.
        pin.run("PRAGMA cache_size=8")?;
        let page = Box::new([0; PAGE_BYTES_MAX]);
        let snapshot = Arc::new(Mutex::new(ReadSnapshot { path: path.into(), pin, state: None, page }));
        let mut all = self.0.lock();
        all.retain(|snapshot| snapshot.strong_count() > 0);
        all.push(Arc::downgrade(&snapshot));
        Ok(snapshot)
    }

    /// Lets `snapshot` show the current state. Returns its number of pages, and their size.
    pub(super) fn take(&self, snapshot: &Mutex<ReadSnapshot>, memory: &Arc<Share>) -> Result<(u32, usize), SqlError> {
        // Otherwise the transaction could be in the way of a checkpoint.
        let _all = self.0.lock();
        let snapshot = &mut *snapshot.lock();
        snapshot.pin.run(BEGIN)?;
        let pages = snapshot.pin.pragma("page_count")?.unwrap_or_default() as u32;
        let page_size = rusqlite::read_page(&snapshot.pin.raw, 1, &mut snapshot.page)?;
        let (end, limit) = (rusqlite::wal_end(&snapshot.pin.raw), (memory.node_limit() / 4) as usize);
        snapshot.state = Some(State { pages, end, kept: BTreeMap::new(), ledger: Ledger::new(memory), limit });
        Ok((pages, page_size))
    }

    /// Runs `checkpoint` while no snapshot of the database at `path` has a read transaction. `writer` must not write meanwhile. A
    /// snapshot that can't keep its state is lost.
    pub(super) fn unpinned<R>(&self, path: &Path, writer: &Connection, checkpoint: impl FnOnce() -> R) -> R {
        let all = self.0.lock();
        let alive: Vec<_> = all.iter().filter_map(Weak::upgrade).collect();
        let mut taken: Vec<_> = alive.iter().map(|snapshot| snapshot.lock()).collect();
        taken.retain(|snapshot| snapshot.state.is_some() && snapshot.path == path);
        if taken.is_empty() {
            return checkpoint();
        }
        let pages = writer.run(BEGIN).and_then(|()| writer.pragma("page_count")).ok().flatten();
        let kept = taken.iter().map(|snapshot| snapshot.kept_bytes()).sum();
        let mut allowance = Allowance { copied: 0, kept_by_others: kept };
        // The youngest come first. They have the least to copy.
        taken.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.state.as_ref().map(|state| state.end.frames)));
        for snapshot in &mut taken {
            allowance.kept_by_others -= snapshot.kept_bytes();
            let kept = pages.and_then(|pages| snapshot.keep_changed(writer, pages as u32, &mut allowance));
            snapshot.unpin();
            snapshot.state.take_if(|_| kept.is_none());
            allowance.kept_by_others += snapshot.kept_bytes();
        }
        // This only ends a read. If it fails, so does the checkpoint.
        let _ = writer.run("COMMIT");
        let done = checkpoint();
        taken.iter_mut().for_each(|snapshot| snapshot.pin_again());
        done
    }
}

impl ReadSnapshot {
    /// Returns a page of the state, which the caller may change. `None`: it can't be read.
    pub(super) fn read(&mut self, number: u32) -> Option<&mut [u8]> {
        if let Some(kept) = self.state.as_ref()?.kept.get(&number) {
            self.page[..kept.len()].copy_from_slice(kept);
        } else if rusqlite::read_page(&self.pin.raw, number, &mut self.page).ok()? == 0 {
            return None;
        }
        Some(&mut self.page[..])
    }

    /// Whether it shows a state.
    pub(super) fn is_taken(&self) -> bool {
        self.state.is_some()
    }

    /// Forgets the state.
    pub(super) fn release(&mut self) {
        self.state = None;
        self.unpin();
    }

    fn kept_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.ledger.used())
    }

    /// Copies the pages that differ for `writer`, which reads the newest state with this number of `pages`. `None`: they are too
    /// many, or can't be read.
    fn keep_changed(&mut self, writer: &Connection, pages: u32, allowance: &mut Allowance) -> Option<()> {
        let state = self.state.as_mut()?;
        let end = rusqlite::wal_end(&writer.raw);
        // The WAL can have begun again only once, because no frame was copied to the main file since.
        let seen = if end.salt == state.end.salt { state.end.frames } else { 0 };
        let written = (seen + 1..=end.frames).map(|frame| rusqlite::wal_page(&writer.raw, frame));
        let cut_off = (pages + 1..=state.pages).map(Some);
        for number in written.chain(cut_off) {
            let number = number?;
            allowance.copied += FRAME_COST;
            if number <= state.pages && !state.kept.contains_key(&number) {
                let size = rusqlite::read_page(&self.pin.raw, number, &mut self.page).ok()?;
                allowance.copied += size;
                state.ledger.add(size).ok()?;
                state.kept.insert(number, self.page[..size].into());
            }
            let kept = state.ledger.used();
            if allowance.copied > COPIED_MAX || kept > KEPT_MAX || kept + allowance.kept_by_others > state.limit {
                return None;
            }
        }
        Some(())
    }

    fn unpin(&self) {
        // This fails only if no transaction is open. The next BEGIN would fail too otherwise.
        let _ = self.pin.run("ROLLBACK");
    }

    fn pin_again(&mut self) {
        let Some(state) = &mut self.state else { return };
        match self.pin.run(BEGIN) {
            Ok(()) => state.end = rusqlite::wal_end(&self.pin.raw),
            Err(_) => self.release(),
        }
    }
}
