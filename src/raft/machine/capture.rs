//! The machine's queue of changed rows, for change data capture.

use super::Machine;
use rqlite_db::capture::Capture;
use rqlite_db::changes::{self, Queue};
use rqlite_db::database::Fault;

impl Machine {
    /// Returns a reader of the recorded row changes; `None` if changes aren't being recorded.
    pub fn changes(&self) -> Option<changes::Reader> {
        self.capture.as_ref().map(|capture| capture.queue(|queue| queue.reader()))
    }

    /// Sets how many bytes the recorded changes may take.
    pub fn limit_changes(&mut self, bytes: u64) {
        self.changes_max = bytes;
        if let Some(capture) = &self.capture {
            capture.queue(|queue| queue.limit(bytes));
        }
    }

    /// Starts or stops recording row changes, according to the replicated state.
    pub(super) fn set_capture(&mut self) -> Result<(), Fault> {
        let fault = Fault::io("cannot open the recorded changes");
        if self.applied.captures && self.capture.is_none() {
            let disk = &self.world.disk;
            let directory = self.paths.changes();
            let mut queue = Queue::open(disk, directory, self.applied.changes, self.changes_max).map_err(fault)?;
            queue.remove_delivered(self.applied.delivered).map_err(fault)?;
            self.capture = Some(Capture::new(queue));
        }
        if let Some(capture) = self.capture.take_if(|_| !self.applied.captures) {
            capture.queue(|queue| queue.clear()).map_err(Fault::io("cannot remove the recorded changes"))?;
        }
        self.database.writer().record_changes(self.capture.clone());
        Ok(())
    }

    /// Removes the oldest recorded changes if the disk is nearly full.
    pub fn trim_changes(&mut self) -> Result<(), Fault> {
        self.unless_faulted(|machine| {
            let Some(capture) = &machine.capture else { return Ok(()) };
            let removed = capture.queue(|queue| queue.evict_oldest());
            machine.report_removed(removed.map_err(Fault::io("cannot remove recorded changes"))?);
            Ok(())
        })
    }

    pub(super) fn close_changes(&mut self) {
        self.capture = None;
        self.database.writer().record_changes(None);
    }

    /// Makes the recorded changes durable.
    pub(super) fn sync_changes(&self) -> Result<(), Fault> {
        let synced = self.capture.as_ref().map_or(Ok(()), |capture| capture.queue(|queue| queue.sync()));
        synced.map_err(Fault::io("cannot sync the recorded changes"))
    }
}
