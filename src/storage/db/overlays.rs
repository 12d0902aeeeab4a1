//! The overlays in which no step runs. Those of open transactions wait for their next step; if they are too many, the one that has
//! waited longest is dropped. A few closed ones wait for new transactions, so that these needn't read the schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::SqlError;
use super::current::CurrentDatabase;
use super::database::Paths;
use super::overlay::{Overlay, Start};
use super::read_memory::Share;
use super::scratch::Scratch;
use rqlite_base::world::World;

/// Number of closed overlays that are kept. At least as many open ones are.
const SPARE_MAX: usize = 8;

pub(super) struct Overlays {
    scratch: Arc<Scratch>,
    paths: Paths,
    current: Arc<CurrentDatabase>,
    parked_max: usize,
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// By their tickets, which rise.
    parked: BTreeMap<u64, Opened>,
    tickets: u64,
    spare: Vec<Opened>,
}

/// An overlay, and the database for which its connection was opened.
pub(super) struct Opened {
    pub overlay: Overlay,
    generation: u64,
    schema_changes: u64,
}

/// Names a parked overlay.
pub(super) struct Ticket(u64);

impl Overlays {
    pub(super) fn new(world: &World, paths: &Paths, current: Arc<CurrentDatabase>, readers: usize) -> Self {
        let parked_max = (readers / 2).max(SPARE_MAX);
        let scratch = Scratch::new(world.disk.clone(), paths.temporary());
        Self { scratch, paths: paths.clone(), current, parked_max, idle: Mutex::default() }
    }

    /// Opens an overlay of the current state.
    pub(super) fn open(&self, start: Start, memory: &Arc<Share>) -> Result<Opened, SqlError> {
        let snapshots = self.current.snapshots();
        loop {
            let (generation, schema_changes) = (self.current.generation(), self.current.schema_changes());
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

    /// Keeps an overlay until its next step, if there is room for that long.
    pub(super) fn park(&self, opened: Opened) -> Ticket {
        let mut idle = self.idle.lock();
        idle.tickets += 1;
        let ticket = idle.tickets;
        idle.parked.insert(ticket, opened);
        let oldest = (idle.parked.len() > self.parked_max).then(|| idle.parked.pop_first());
        drop(idle);
        drop(oldest);
        Ticket(ticket)
    }

    /// Returns a parked overlay, unless it is gone or of no use.
    pub(super) fn take(&self, Ticket(ticket): Ticket) -> Option<Opened> {
        let parked = self.idle.lock().parked.remove(&ticket);
        parked.filter(|parked| self.is_current(parked) && parked.overlay.has_snapshot())
    }

    /// Ends an overlay, and keeps its connections if they may be used again.
    pub(super) fn close(&self, opened: Opened) {
        let Some(overlay) = opened.overlay.close() else { return };
        let closed = Opened { overlay, ..opened };
        let mut idle = self.idle.lock();
        if idle.spare.len() < SPARE_MAX && self.is_current(&closed) {
            idle.spare.push(closed);
        }
    }

    /// Drops the overlays of a generation that was replaced. Its file takes up disk space until then.
    pub(super) fn close_stale(&self) {
        let mut idle = self.idle.lock();
        idle.parked.retain(|_, parked| self.is_current(parked));
        idle.spare.retain(|spare| self.is_current(spare));
    }

    fn is_current(&self, opened: &Opened) -> bool {
        opened.generation == self.current.generation()
    }
}
