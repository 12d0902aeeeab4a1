//! The outcomes of the last writes on this node. They aren't in the log: each node computes them as it applies entries.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::response::Response;
use rqlite_db::table_set::TableSet;
use rqlite_db::value::StatementResult;

/// Number of entries whose outcome is remembered. The same number of Hrana requests is remembered too. Together they
/// take less than 2 MiB.
pub(crate) const ENTRIES_MAX: usize = 1 << 16;

/// What a write has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// The outcome isn't known, or the entry wasn't a write.
    #[default]
    Unknown,
    /// `changed` is the number of rows that were inserted, updated or deleted, including by triggers and foreign keys.
    /// `deleted` is the part of that number that DELETE statements account for.
    Rows { changed: u32, deleted: u32 },
    /// A statement has failed, or nothing was done at all.
    Failed,
}

/// The outcomes of the last entries that this process has applied.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// The index after the last entry.
    next: u64,
    /// Outcomes of consecutive entries, up to `next`.
    last: VecDeque<Outcome>,
    /// The index from which this process has applied every entry, without a gap.
    first: u64,
    /// Pairs of an entry's index and its `StreamState::request`, for the last entries that have one. That number
    /// identifies a Hrana request, so that a retry of the request is recognised.
    requests: VecDeque<(u64, u64)>,
    /// For each group of a [`TableSet`], the last entry that may have deleted rows from one of its tables.
    last_deletions: BTreeMap<usize, u64>,
}

impl Outcomes {
    /// Records the outcome of the entry at `index`.
    pub(crate) fn note(&mut self, index: u64, response: &Response) {
        if index != self.next {
            // A snapshot has replaced the entries in between, so the remembered outcomes are no longer consecutive.
            self.last.clear();
            self.first = index;
        }
        if self.last.len() == ENTRIES_MAX {
            self.last.pop_front();
        }
        self.last.push_back(Outcome::of(response));
        self.next = index + 1;
    }

    /// Records that the entry at `index` belongs to the Hrana request `request`.
    pub(crate) fn note_request(&mut self, index: u64, request: u64) {
        // An entry is applied again if its shared transaction was rolled back, but must be recorded only once.
        if self.requests.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        if self.requests.len() == ENTRIES_MAX {
            self.requests.pop_front();
        }
        self.requests.push_back((index, request));
    }

    /// Notes that the entry at `index` may have deleted rows from these `tables`.
    pub(crate) fn note_deletions(&mut self, index: u64, tables: TableSet) {
        let groups = (0..TableSet::GROUPS).filter(|group| tables.overlaps(TableSet::of_group(*group)));
        self.last_deletions.extend(groups.map(|group| (group, index)));
    }

    /// Returns the tables from which rows may have been deleted by the entry `first` or a later entry.
    pub fn deleted_from(&self, first: u64) -> TableSet {
        let mut tables =
            if self.first().is_some_and(|known| known <= first) { TableSet::default() } else { TableSet::ALL };
        for (group, _) in self.last_deletions.iter().filter(|(_, last)| **last >= first) {
            tables |= TableSet::of_group(*group);
        }
        tables
    }

    /// Whether one of these entries may have deleted rows.
    pub fn may_have_deleted(&self, entries: RangeInclusive<u64>) -> bool {
        let known = self.next - self.last.len() as u64;
        let last = self.next.saturating_sub(1).min(*entries.end());
        let has_deleted = |index| matches!(self.get(index), Outcome::Failed | Outcome::Rows { deleted: 1.., .. });
        *entries.start() < known || (*entries.start()..=last).any(has_deleted)
    }

    /// Returns the remembered Hrana requests of these `entries`, as pairs of entry index and request.
    pub(crate) fn requests(&self, entries: RangeInclusive<u64>) -> Vec<(u64, u64)> {
        let first = self.requests.partition_point(|(index, _)| index < entries.start());
        self.requests.range(first..).copied().take_while(|(index, _)| index <= entries.end()).collect()
    }

    /// Whether a remembered entry at or after the index `from` belongs to the Hrana request `request`.
    pub fn has_request(&self, request: u64, from: u64) -> bool {
        self.requests.iter().rev().take_while(|(index, _)| *index >= from).any(|(_, found)| *found == request)
    }

    /// Returns the index from which this process has applied every entry; `None` if it has applied none.
    pub fn first(&self) -> Option<u64> {
        (!self.last.is_empty()).then_some(self.first)
    }

    /// Returns what the entry at `index` has done.
    pub fn get(&self, index: u64) -> Outcome {
        let from_end = self.next.checked_sub(index).and_then(|distance| usize::try_from(distance).ok());
        let at = from_end.and_then(|distance| self.last.len().checked_sub(distance));
        at.and_then(|at| self.last.get(at)).copied().unwrap_or(Outcome::Unknown)
    }
}

impl Outcome {
    pub(crate) fn of(response: &Response) -> Self {
        let is_error =
            |result: &StatementResult| matches!(result, StatementResult::Error(_) | StatementResult::ReadError(_));
        match response {
            // Report no counts after an error. SQLite also counts rows whose change was rolled back, so the counts
            // would mislead.
            Response::Executed(executed) if executed.error.is_some() || executed.results.iter().any(is_error) => {
                Self::Failed
            }
            Response::Executed(executed) => {
                let count = |rows: u64| u32::try_from(rows).unwrap_or(u32::MAX);
                Self::Rows { changed: count(executed.counts[0].max(0) as u64), deleted: count(executed.rows_deleted) }
            }
            Response::Conflict | Response::Refused(_) => Self::Failed,
            Response::Done | Response::Inspected(_) | Response::Vacuumed(_) | Response::PassedOver => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_db::execute::Executed;

    fn rows(rows: i64) -> Response {
        Response::Executed(Executed { counts: [rows, 0], ..Executed::default() })
    }

    #[test]
    fn the_last_outcomes_are_known() {
        let mut outcomes = Outcomes::default();
        let last = ENTRIES_MAX as u64 + 10;
        (5..=last).for_each(|index| outcomes.note(index, &rows(index as i64)));
        let first = last + 1 - ENTRIES_MAX as u64;
        for (index, known) in [(0, false), (first - 1, false), (first, true), (last, true), (last + 1, false)] {
            let want = if known { Outcome::Rows { changed: index as u32, deleted: 0 } } else { Outcome::Unknown };
            assert_eq!(outcomes.get(index), want, "{index}");
        }
        // A gap means that a snapshot was installed.
        outcomes.note(last + 5, &Response::Conflict);
        assert_eq!((outcomes.get(last), outcomes.get(last + 5)), (Outcome::Unknown, Outcome::Failed));
    }

    #[test]
    fn an_error_hides_the_number_of_rows() {
        let failed =
            Executed { results: vec![StatementResult::Error("why".into())], counts: [3, 0], ..Executed::default() };
        assert_eq!(Outcome::of(&Response::Executed(failed)), Outcome::Failed);
        assert_eq!(Outcome::of(&rows(3)), Outcome::Rows { changed: 3, deleted: 0 });
        assert_eq!(Outcome::of(&Response::Done), Outcome::Unknown);
    }
}
