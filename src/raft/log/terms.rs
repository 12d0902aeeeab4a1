//! The term of each entry, run-length encoded, because a cluster has few terms and many entries.

use crate::convert::log_id;
use crate::types::LogId;

/// One pair (first index, term) for each run of entries with the same term, in order. The last run ends where the log
/// ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms(Vec<(u64, u64)>);

impl Terms {
    /// Adds the entry that follows the last one.
    pub(crate) fn push(&mut self, index: u64, term: u64) {
        match self.0.last() {
            Some((_, last)) if *last == term => {}
            last => {
                let grows = last.is_none_or(|(first, last)| *first < index && *last < term);
                assert!(grows, "an entry has a lower term or index than the one before it");
                self.0.push((index, term));
            }
        }
    }

    /// Returns the log id of the entry at `index`, which must exist.
    pub(crate) fn log_id(&self, index: u64) -> LogId {
        let run = self.0.partition_point(|(first, _)| *first <= index);
        let (_, term) = self.0[run - 1];
        log_id(term, index)
    }

    /// Forgets the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.0.truncate(self.0.partition_point(|(first, _)| *first < index));
    }

    /// Forgets the runs that end before `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        let run = self.0.partition_point(|(first, _)| *first <= index);
        self.0.drain(..run.saturating_sub(1));
    }

    /// Returns the last log id of each term in `first..=last`, which openraft keeps in memory. `first` may be the last
    /// purged entry.
    pub(crate) fn key_log_ids(&self, first: &LogId, last: &LogId) -> Vec<LogId> {
        let mut ids = vec![*first];
        for (run, (start, term)) in self.0.iter().enumerate() {
            let end = self.0.get(run + 1).map_or(u64::MAX, |(next, _)| next - 1).min(last.index);
            if end <= first.index || *start > last.index {
                continue;
            }
            if ids.last().is_some_and(|id| id.leader_id.term == *term) {
                ids.pop();
            }
            ids.push(log_id(*term, end));
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(runs: &[(u64, u64)]) -> Terms {
        let mut terms = Terms::default();
        for (index, term) in runs {
            terms.push(*index, *term);
        }
        terms
    }

    #[test]
    fn runs_grow_and_are_cut() {
        let mut some = terms(&[(5, 1), (6, 1), (7, 3), (8, 3), (9, 4)]);
        assert_eq!(some, Terms(vec![(5, 1), (7, 3), (9, 4)]));
        assert_eq!((some.log_id(6), some.log_id(8), some.log_id(12)), (log_id(1, 6), log_id(3, 8), log_id(4, 12)));
        some.truncate(8);
        assert_eq!(some, Terms(vec![(5, 1), (7, 3)]));
        some.purge(6);
        assert_eq!(some, Terms(vec![(5, 1), (7, 3)]));
        some.purge(8);
        assert_eq!(some, Terms(vec![(7, 3)]));
        some.truncate(7);
        assert_eq!(some, Terms::default());
    }

    #[test]
    fn key_log_ids_are_the_last_of_each_term() {
        let some = terms(&[(5, 1), (7, 3), (9, 4)]);
        let check = |first: (u64, u64), last: (u64, u64), want: &[(u64, u64)]| {
            let want: Vec<_> = want.iter().map(|(term, index)| log_id(*term, *index)).collect();
            assert_eq!(some.key_log_ids(&log_id(first.0, first.1), &log_id(last.0, last.1)), want);
        };
        check((1, 5), (4, 12), &[(1, 6), (3, 8), (4, 12)]);
        check((1, 4), (4, 12), &[(1, 6), (3, 8), (4, 12)]);
        check((0, 4), (3, 7), &[(0, 4), (1, 6), (3, 7)]);
        check((1, 6), (3, 7), &[(1, 6), (3, 7)]);
        check((3, 8), (3, 8), &[(3, 8)]);
        check((4, 9), (4, 10), &[(4, 10)]);
    }
}
