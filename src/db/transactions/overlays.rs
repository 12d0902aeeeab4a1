//! Keeps the [overlays](super::overlay) in which no step is running. There are two kinds:
//!
//! - A *parked* overlay belongs to an open transaction, and waits for that transaction's next step. If too many are
//!   parked, the one that has waited longest is dropped.
//! - A *spare* overlay is closed, and waits for a new transaction. Reusing it saves that transaction from reading the
//!   schema.
//!
//! Both kinds share one limit. Up to that limit, the number of spare overlays grows to the number of transactions that
//! were open at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::overlay::{Overlay, Start};
use super::scratch::Scratch;
use crate::SqlError;
use crate::files::database::Paths;
use crate::reads::current::CurrentDatabase;
use crate::reads::read_memory::Share;
use rqlite_base::world::World;

/// The limit on idle overlays is at least this number, however small the reader pool is. It is also the number of spare
/// overlays that keep their page cache.
const KEPT_MIN: usize = 8;

pub(crate) struct Overlays {
    scratch: Arc<Scratch>,
    paths: Paths,
    current: Arc<CurrentDatabase>,
    kept_max: usize,
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// The parked overlays by their ticket numbers. The numbers increase, so the first overlay has waited longest.
    parked: BTreeMap<u64, Opened>,
    tickets: u64,
    spare: Vec<Opened>,
}

/// An overlay, and the database for which its connection was opened.
pub(crate) struct Opened {
    pub overlay: Overlay,
    generation: u64,
    schema_changes: u64,
}

/// Names a parked overlay.
pub(crate) struct Ticket(u64);

impl Overlays {
    pub(crate) fn new(world: &World, paths: &Paths, current: Arc<CurrentDatabase>, readers: usize) -> Self {
        let kept_max = (readers / 2).max(KEPT_MIN);
        let scratch = Scratch::new(world.disk.clone(), paths.temporary());
        Self { scratch, paths: paths.clone(), current, kept_max, idle: Mutex::default() }
    }

    /// Opens an overlay of the current state.
    pub(crate) fn open(&self, start: Start, memory: &Arc<Share>) -> Result<Opened, SqlError> {
        let snapshots = self.current.snapshots();
        loop {
            let generation = self.current.generation();
            let schema_changes = self.current.schema_changes().all;
            let spare = self.idle.lock().spare.pop();
            let opened = match spare {
                Some(spare) if (spare.generation, spare.schema_changes) != (generation, schema_changes) => continue,
                Some(spare) => spare.overlay.reopen(start, memory),
                None => Overlay::open(snapshots, &self.paths.main(generation), &self.scratch, start, memory),
            };
            // A load may have replaced the file after `generation` was read.
            if self.current.generation() == generation {
                return Ok(Opened { overlay: opened?, generation, schema_changes });
            }
        }
    }

    /// Keeps an overlay for the next step of its transaction. The overlay may be dropped before that step, to make room
    /// for others.
    pub(crate) fn park(&self, opened: Opened) -> Ticket {
        let mut idle = self.idle.lock();
        idle.tickets += 1;
        let ticket = idle.tickets;
        idle.parked.insert(ticket, opened);
        let oldest = (idle.parked.len() > self.kept_max).then(|| idle.parked.pop_first());
        let unused = (idle.parked.len() + idle.spare.len() > self.kept_max).then(|| idle.spare.pop());
        drop(idle);
        drop((oldest, unused));
        Ticket(ticket)
    }

    /// Takes a parked overlay back. Returns `None` if it was dropped meanwhile, if its database was replaced, or if it
    /// has lost its snapshot.
    pub(crate) fn take(&self, Ticket(ticket): Ticket) -> Option<Opened> {
        let parked = self.idle.lock().parked.remove(&ticket);
        parked.filter(|parked| self.is_current(parked) && parked.overlay.has_snapshot())
    }

    /// Ends an overlay, and keeps its connections if they may be used again.
    pub(crate) fn close(&self, opened: Opened) {
        let Some(overlay) = opened.overlay.close() else { return };
        let closed = Opened { overlay, ..opened };
        let mut idle = self.idle.lock();
        if idle.parked.len() + idle.spare.len() < self.kept_max && self.is_current(&closed) {
            if idle.spare.len() >= KEPT_MIN {
                closed.overlay.release_memory();
            }
            idle.spare.push(closed);
        }
    }

    /// Drops the overlays of a generation that was replaced. As long as they keep its file open, the file takes up disk
    /// space.
    pub(crate) fn close_stale(&self) {
        let mut idle = self.idle.lock();
        idle.parked.retain(|_, parked| self.is_current(parked));
        idle.spare.retain(|spare| self.is_current(spare));
    }

    fn is_current(&self, opened: &Opened) -> bool {
        opened.generation == self.current.generation()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reads::read_memory::{Limits, ReadMemory};
    use crate::testing;

    #[test]
    fn as_many_are_kept_as_have_overlapped_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let world = rqlite_os::world();
        testing::initialize();
        let paths = Paths::new(directory.path());
        world.disk.create_dir(&paths.directory()).unwrap();
        let database = crate::files::database::Database::open(&world, &paths).unwrap();
        let current = Arc::new(CurrentDatabase::new(database.generation(), database.snapshots().clone()));
        let overlays = Overlays::new(&world, &paths, current, 80);
        let memory = ReadMemory::new(Limits::NONE, &world.host).share();
        let open = |_| overlays.open(Start { foreign_keys: false, stream: None }, &memory).unwrap();
        for (overlapping, kept) in [(32, 32), (50, 40)] {
            (0..overlapping).map(open).collect::<Vec<_>>().into_iter().for_each(|opened| overlays.close(opened));
            assert_eq!(overlays.idle.lock().spare.len(), kept);
        }
    }
}
