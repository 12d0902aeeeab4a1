//! Which log entries were writes of clients. A recovery compares clusters by this (`docs/design/recovery.md`).
//!
//! A *run* consists of the writes of one term, and has a random id. Two nodes that start from copies of one disk go on
//! with the same cluster id, terms and indexes, but each begins a run of its own. A run's id and an index therefore
//! name one write in the world.
//!
//! The log alone decides which runs exist, and their ids: a run begins with the first command of its term that *may*
//! write, even if that command changes nothing. A node with a damaged database skips such commands, and has to count
//! each as a write. It still names them by the same run as the other nodes, so their states are seen to contain them.

use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::types::LogId;
pub use crate::types::proto::Run;
use rqlite_db::command::{Command, Kind};

/// The first format version whose replicated state has runs.
pub const FORMAT_VERSION: u32 = 9;

/// The id of the run that stands for all changes before [`FORMAT_VERSION`].
pub const UNNAMED: u64 = 0;

/// Number of runs that are kept before the last one. The object store keeps older ones for as long as they matter.
const EARLIER_MAX: usize = 63;

/// The newest runs of a cluster. It is cheap to clone, because each batch of entries saves it for a rollback.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Runs {
    earlier: Arc<[Run]>,
    last: Option<Run>,
}

impl Runs {
    /// Returns the runs of a cluster that has just reached [`FORMAT_VERSION`].
    pub(crate) fn before(last_change: Option<LogId>) -> Self {
        let unnamed =
            |id: LogId| Run { id: UNNAMED, term: id.leader_id.term, first: 0, written: id.index, end: id.index };
        Self { last: last_change.map(unnamed), ..Self::default() }
    }

    /// Notes an entry that was applied. `seed` is its [`write_seed`], and `has_changed` says whether it has changed the
    /// database.
    pub fn note(&mut self, log_id: LogId, seed: Option<u64>, has_changed: bool) {
        let (term, index) = (log_id.leader_id.term, log_id.index);
        let is_of_term = |run: &Run| run.term == term && run.id != UNNAMED;
        if let Some(seed) = seed
            && !self.last.as_ref().is_some_and(is_of_term)
        {
            self.begin(log_id, seed);
        }
        let Some(run) = self.last.as_mut().filter(|run| is_of_term(run)) else { return };
        run.end = index;
        if seed.is_some() && has_changed {
            if run.written == 0 {
                run.first = index;
            }
            run.written = index;
        }
    }

    /// Adds a run that has no write yet.
    fn begin(&mut self, log_id: LogId, seed: u64) {
        let mut earlier = self.to_vec();
        if earlier.len() > EARLIER_MAX {
            // The run of the last write stays, however many terms without a write follow it.
            let has_last_write = earlier[1..].iter().all(|run| run.written == 0);
            earlier.remove(usize::from(has_last_write));
        }
        self.earlier = earlier.into();
        // The id is stored without encryption, so it must not reveal the seed of the write's random numbers.
        let digest = Sha256::digest(seed.to_le_bytes());
        let id = u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes")).max(UNNAMED + 1);
        self.last = Some(Run { id, term: log_id.leader_id.term, first: log_id.index, written: 0, end: log_id.index });
    }

    /// Returns the index of the last write, or 0.
    pub(crate) fn last_write(&self) -> u64 {
        self.earlier.iter().chain(&self.last).map(|run| run.written).max().unwrap_or(0)
    }

    /// Returns the runs, the oldest first.
    pub fn to_vec(&self) -> Vec<Run> {
        self.earlier.iter().copied().chain(self.last).collect()
    }
}

impl From<Vec<Run>> for Runs {
    fn from(mut runs: Vec<Run>) -> Self {
        Self { last: runs.pop(), earlier: runs.into() }
    }
}

/// Returns a part of the command's random seed, if the command may add something that a recovery could lose.
/// Maintenance adds nothing, and neither does the load with which a recovery begins.
pub(crate) fn write_seed(command: &Command) -> Option<u64> {
    let may_write = match command.kind.as_ref()? {
        Kind::Execute(request) | Kind::Request(request) => !request.statements.texts().all(is_maintenance),
        Kind::LoadCommit(commit) => commit.unchanged_since != Some(0) || commit.outline.is_some(),
        Kind::Transaction(_) | Kind::Undo(_) | Kind::Boot(_) => true,
        Kind::Vacuum(_)
        | Kind::Restore(_)
        | Kind::Barrier(_)
        | Kind::Settings(_)
        | Kind::Capture(_)
        | Kind::Recompute(_)
        | Kind::Distrust(_)
        | Kind::Inspect(_)
        | Kind::LoadBegin(_)
        | Kind::LoadChunk(_)
        | Kind::LoadAbort(_) => false,
    };
    may_write.then(|| command.seed.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
}

/// Whether `sql` is one of the statements that a leader runs periodically.
pub fn is_maintenance(sql: &str) -> bool {
    sql == "PRAGMA optimize" || sql == "VACUUM"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;

    #[test]
    fn each_term_with_a_write_has_a_run() {
        let mut runs = Runs::before(Some(log_id(1, 3)));
        for (term, index, write) in [(1, 5, Some(7)), (1, 6, Some(8)), (1, 7, None), (2, 8, None), (3, 9, Some(9))] {
            runs.note(log_id(term, index), write, write.is_some());
        }
        let found: Vec<_> = runs.to_vec().iter().map(|run| (run.term, run.first, run.written, run.end)).collect();
        assert_eq!(found, [(1, 0, 3, 3), (1, 5, 6, 7), (3, 9, 9, 9)]);
        (10..200).for_each(|term| runs.note(log_id(term, term), Some(term), true));
        assert_eq!(runs.to_vec().len(), EARLIER_MAX + 1);
    }

    #[test]
    fn a_node_that_counts_every_attempt_as_a_write_has_the_same_runs() {
        let runs = |is_damaged: bool| {
            let mut runs = Runs::default();
            for (term, index, has_changed) in [(1, 1, false), (2, 2, false), (2, 3, true), (2, 4, false)] {
                runs.note(log_id(term, index), Some(index), has_changed || is_damaged);
            }
            runs.to_vec()
        };
        let names = |is_damaged| runs(is_damaged).iter().map(|run| (run.id, run.term, run.end)).collect::<Vec<_>>();
        assert_eq!(names(true), names(false));
        assert_eq!(runs(false).iter().map(|run| (run.first, run.written)).collect::<Vec<_>>(), [(1, 0), (3, 3)]);
    }

    #[test]
    fn the_last_write_outlasts_the_terms_without_one() {
        let mut runs = Runs::default();
        (1..200).for_each(|term| runs.note(log_id(term, term), Some(term), term <= 5));
        assert_eq!((runs.last_write(), runs.to_vec().len()), (5, EARLIER_MAX + 1));
    }
}
