//! Gives the rows of a step the rowids that were reserved for them, when the step runs again.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rusqlite::rowids::RowidChooser;

use super::RowidReservations;
use crate::binding::connection::Connection;
use crate::command::{Rowids, Step};

/// Chooses the rowids of one transaction. The choice depends only on the steps and the database, so it is the same on
/// all nodes.
pub(crate) struct ReservedRowids<'a> {
    /// Is notified when another write has taken a reserved rowid.
    reservations: &'a RowidReservations,
    /// The running step's ranges of reserved rowids, each with the number of its rowids that were used so far.
    runs: Vec<(&'a Rowids, i64)>,
    /// The tables with AUTOINCREMENT into which the transaction has inserted.
    counters: BTreeMap<Vec<u8>, Counter>,
    /// Whether a step has lost one of several rowids in a table. Its outcome may not show that, because it has only
    /// the last rowid, from which clients compute the others.
    pub is_split: bool,
}

/// What a transaction has done to the AUTOINCREMENT counter of a table.
struct Counter {
    /// The counter's value before the transaction.
    before: i64,
    /// Whether a reserved rowid has advanced the counter by more than one.
    has_jumped: bool,
    /// Whether SQLite has chosen a rowid itself, which may be one that is reserved for another transaction.
    has_unreserved: bool,
}

/// Rowids that a table's counter has jumped over.
pub(crate) struct PassedOver {
    pub table: Vec<u8>,
    pub rowids: RangeInclusive<i64>,
}

impl<'a> ReservedRowids<'a> {
    /// Returns `None` if the steps have no reserved rowids.
    pub(crate) fn of(steps: &[Step], reservations: &'a RowidReservations) -> Option<Self> {
        let has_some = steps.iter().any(|step| !step.rowids.is_empty());
        has_some.then(|| Self { reservations, runs: Vec::new(), counters: BTreeMap::new(), is_split: false })
    }

    pub(crate) fn begin_step(&mut self, step: &'a Step) {
        self.runs.clear();
        self.runs.extend(step.rowids.iter().map(|run| (run, 0)));
    }

    /// Returns the ranges of rowids that the counters have jumped over. No row has ever had a rowid in these ranges,
    /// except for the rows of this transaction. The counters' final values are read from the database, because a step
    /// may have been rolled back.
    pub(crate) fn passed_over(self, connection: &Connection) -> Vec<PassedOver> {
        let jumped = self.counters.into_iter().filter(|(_, counter)| counter.has_jumped && !counter.has_unreserved);
        let with_range = |(table, counter): (Vec<u8>, Counter)| {
            const SQL: &str = "SELECT seq FROM main.sqlite_sequence WHERE name = ?";
            let name = str::from_utf8(&table).ok()?;
            let after = connection.inspect(|raw| raw.query_row(SQL, [name], |row| row.get(0))).ok()?;
            Some(PassedOver { rowids: counter.before + 1..=after, table })
        };
        jumped.filter_map(with_range).collect()
    }

    fn take_next(&mut self, table: &[u8]) -> Option<(i64, &'a Rowids)> {
        let (run, used) = self.runs.iter_mut().find(|(run, used)| run.table == table && *used < run.count)?;
        *used += 1;
        Some((run.first + *used - 1, run))
    }
}

impl RowidChooser for ReservedRowids<'_> {
    fn choose(&mut self, table: &[u8], _usual: i64, counter: Option<i64>) -> Option<i64> {
        // A trigger may insert more rows than it did in the overlay. SQLite chooses their rowids.
        let next = self.take_next(table);
        let Some(value) = counter else { return next.map(|(rowid, _)| rowid) };
        if !self.counters.contains_key(table) {
            self.counters.insert(table.into(), Counter { before: value, has_jumped: false, has_unreserved: false });
        }
        let counter = self.counters.get_mut(table).expect("it was just inserted");
        let Some((rowid, run)) = next else {
            counter.has_unreserved = true;
            return None;
        };
        if rowid <= value && !run.is_passed_over {
            self.note_taken(table);
            return None;
        }
        counter.has_jumped |= rowid - 1 > value;
        Some(rowid)
    }

    fn note_taken(&mut self, table: &[u8]) {
        self.reservations.note_taken(table);
        let runs = self.runs.iter().filter(|(run, _)| run.table == table);
        let ends = runs.flat_map(|(run, _)| [run.first, run.last()]);
        self.is_split |= ends.clone().min() != ends.max();
        self.counters.get_mut(table).into_iter().for_each(|counter| counter.has_unreserved = true);
    }
}
