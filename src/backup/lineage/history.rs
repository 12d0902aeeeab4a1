//! Works out which writes a database contains at a given log entry.

use serde::{Deserialize, Serialize};

use rqlite_store::ids::RunId;
use rqlite_store::points::{EntryId, Mark};

/// The writes that one state of a database contains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Writes {
    /// How far it has each run, the oldest run first.
    pub reach: Vec<Mark>,
    /// The last write of a client. A state that has this write has all earlier ones too.
    pub last: Option<Mark>,
}

/// The writes of clients in one term: the indexes of the first and the last, and that of the term's last entry.
/// `written` is 0 if all attempts to write have changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Run {
    pub id: RunId,
    pub term: u64,
    pub first: u64,
    pub written: u64,
    pub end: u64,
}

/// What a cluster has begun with, and which of its entries were writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct History {
    /// Stands for the whole log, as the run of the writes that `runs` don't account for.
    pub log: RunId,
    pub inherited: Writes,
    pub runs: Vec<Run>,
    /// The entry up to which `runs` are complete. Every later entry counts as a write.
    pub known: EntryId,
}

impl Writes {
    /// Returns the writes of a state of which only these `marks` are known.
    pub(crate) fn up_to(marks: &[Mark]) -> Self {
        let mut writes = Self { reach: Vec::new(), last: marks.last().cloned() };
        marks.iter().for_each(|mark| writes.add(mark.clone()));
        writes
    }

    pub(crate) fn contains(&self, other: &Self) -> bool {
        other.last.iter().all(|last| self.reach.iter().any(|mark| mark.includes(last)))
    }

    /// Returns how far this state has `run`.
    pub(crate) fn of_run(&self, run: &RunId) -> Option<&Mark> {
        self.reach.iter().find(|mark| mark.run == *run)
    }

    /// Adds the writes of an `earlier` state.
    pub(crate) fn absorb(&mut self, earlier: &Self) {
        let later = std::mem::replace(&mut self.reach, earlier.reach.clone());
        later.into_iter().for_each(|mark| self.add(mark));
    }

    fn add(&mut self, new: Mark) {
        match self.reach.iter_mut().find(|mark| mark.run == new.run) {
            Some(mark) => mark.entry = mark.entry.max(new.entry),
            None => self.reach.push(new),
        }
    }
}

impl History {
    /// Returns the history of a `log` that nobody has described.
    pub(crate) fn unknown(log: RunId) -> Self {
        Self { log, inherited: Writes::default(), runs: Vec::new(), known: EntryId::default() }
    }

    /// Returns the writes that the database has after `entry`.
    pub(crate) fn at(&self, entry: EntryId) -> Writes {
        let mut writes = self.inherited.clone();
        let mut is_accounted = entry <= self.known;
        for run in self.runs.iter().filter(|run| run.first <= entry.index) {
            // The run with the log's id has all terms before format version 9.
            let is_of_one_term = run.id != self.log;
            if is_of_one_term && run.term > entry.term {
                break;
            }
            // A leader uploads further writes of a recorded run without recording them, but nothing else.
            let has_gone_on = is_of_one_term && run.term == entry.term && run.end < entry.index;
            is_accounted |= has_gone_on;
            let mark = |index: u64| {
                let index = if has_gone_on { entry.index } else { index.min(entry.index) };
                Mark { run: run.id.clone(), entry: EntryId { term: run.term.min(entry.term), index } }
            };
            writes.add(mark(run.end));
            if has_gone_on || run.written > 0 {
                writes.last = Some(mark(run.written));
            }
        }
        let end = Mark { run: self.log.clone(), entry };
        if !is_accounted {
            writes.last = Some(end.clone());
        }
        writes.add(end);
        writes
    }

    /// Returns the marks by which the origin of another cluster names the state after `entry`.
    pub(crate) fn marks(&self, entry: EntryId) -> Vec<Mark> {
        let writes = self.at(entry);
        let runs = [&self.log].into_iter().chain(writes.last.as_ref().map(|last| &last.run));
        runs.filter_map(|run| writes.of_run(run).cloned()).collect()
    }

    /// Whether this history reads an upload up to `index` in the same way as the `newer` one.
    pub(crate) fn covers(&self, newer: &Self, index: u64) -> bool {
        let runs = self.runs.last().zip(newer.runs.last());
        let goes_on = runs.is_some_and(|(old, new)| {
            // A copy of the disk may have recorded the run as ended, although it has gone on in the original.
            let is_open = old.id == new.id && old.term == self.known.term;
            (is_open || old == new) && index <= new.written
        });
        goes_on || self == newer
    }
}
