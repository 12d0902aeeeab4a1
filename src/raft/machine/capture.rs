//! The machine's queue of changed rows, for change data capture and for a replay that is watched.

use prost::Message;

use super::Machine;
use rqlite_db::capture::{Capture, Purpose};
use rqlite_db::changes::{self, Change, Position, Queue};
use rqlite_db::database::Fault;

/// [`Machine::watched_changes`] returns about this many bytes at a time.
const PIECE_BYTES: usize = 1 << 20;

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

    /// Records the changes of all further entries for [`Self::watched_changes`], whatever the replicated state says. This
    /// is only for a replay.
    pub fn watch_changes(&mut self) -> Result<(), Fault> {
        self.watched = Some(Position::default());
        self.limit_changes(u64::MAX);
        self.set_capture()?;
        let first = self.changes().expect("changes are recorded").find(self.applied.changes);
        self.watched = Some(first.map_err(Fault::io("cannot read the recorded changes"))?);
        Ok(())
    }

    /// Takes the next changes that [`Self::watch_changes`] has recorded. Returns none if all are taken.
    pub fn watched_changes(&mut self) -> Result<Vec<Change>, Fault> {
        let fault = Fault::io("cannot read the recorded changes");
        let (mut reader, position) = self.changes().zip(self.watched.as_mut()).expect("changes are watched");
        let mut piece = Vec::new();
        let mut bytes = 0;
        while position.number < self.applied.changes && bytes < PIECE_BYTES {
            let wanted = position.number;
            let change = reader.next(position).map_err(fault)?.filter(|change| change.number == wanted);
            let change = change.ok_or_else(|| Fault("the disk has no room for the changed rows".into()))?;
            bytes += change.encoded_len();
            piece.push(change);
        }
        self.remove_unneeded_changes().map(|()| piece)
    }

    /// Removes the changes that are delivered or, if they are watched, taken.
    pub(super) fn remove_unneeded_changes(&self) -> Result<(), Fault> {
        let Some(capture) = &self.capture else { return Ok(()) };
        let needed = self.watched.map_or(self.applied.delivered, |position| position.number);
        let removed = capture.queue(|queue| queue.remove_delivered(needed));
        removed.map_err(Fault::io("cannot remove changes that are delivered"))
    }

    /// Starts or stops recording row changes, according to the replicated state.
    pub(super) fn set_capture(&mut self) -> Result<(), Fault> {
        let records = self.applied.captures || self.watched.is_some();
        if records && self.capture.is_none() {
            let queue = Queue::open(&self.world.disk, self.paths.changes(), self.applied.changes, self.changes_max);
            self.capture = Some(Capture::new(queue.map_err(Fault::io("cannot open the recorded changes"))?));
            self.remove_unneeded_changes()?;
        }
        if let Some(capture) = self.capture.take_if(|_| !records) {
            capture.queue(|queue| queue.clear()).map_err(Fault::io("cannot remove the recorded changes"))?;
        }
        if let Some(capture) = &self.capture {
            capture.set_purpose(Purpose { is_delivered: self.applied.captures, is_watched: self.watched.is_some() });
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
