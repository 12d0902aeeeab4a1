//! Which log entries were writes of clients. A recovery compares clusters by this (`docs/design/recovery.md`).
//!
//! A *run* consists of the writes of one term, and has a random id. Two nodes that start from copies of one disk go on
//! with the same cluster id, terms and indexes, but each begins a run of its own. A run's id and an index therefore
//! name one write in the world.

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

    /// Notes an entry that was applied. `write` is its [`write_seed`], if it has changed the database.
    pub fn note(&mut self, log_id: LogId, write: Option<u64>) {
        let (term, index) = (log_id.leader_id.term, log_id.index);
        if let Some(run) = &mut self.last
            && run.term == term
            && run.id != UNNAMED
        {
            run.end = index;
            if write.is_some() {
                run.written = index;
            }
        } else if let Some(seed) = write {
            let all = self.to_vec();
            self.earlier = all[all.len().saturating_sub(EARLIER_MAX)..].into();
            // The id is stored without encryption, so it must not reveal the seed of the write's random numbers.
            let digest = Sha256::digest(seed.to_le_bytes());
            let id = u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes")).max(UNNAMED + 1);
            self.last = Some(Run { id, term, first: index, written: index, end: index });
        }
    }

    /// Returns the index of the last write, or 0.
    pub(crate) fn last_write(&self) -> u64 {
        self.last.map_or(0, |run| run.written)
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

/// Returns a part of the command's random seed, unless the command adds nothing that a recovery could lose. That holds
/// for maintenance, and for the load with which a recovery begins.
pub(crate) fn write_seed(command: &Command) -> Option<u64> {
    let is_write = match command.kind.as_ref()? {
        Kind::Execute(request) | Kind::Request(request) => !request.statements.texts().all(is_maintenance),
        Kind::LoadCommit(commit) => commit.unchanged_since != Some(0) || commit.outline.is_some(),
        Kind::Vacuum(_) | Kind::Restore(_) => false,
        _ => true,
    };
    is_write.then(|| command.seed.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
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
            runs.note(log_id(term, index), write);
        }
        let found: Vec<_> = runs.to_vec().iter().map(|run| (run.term, run.first, run.written, run.end)).collect();
        assert_eq!(found, [(1, 0, 3, 3), (1, 5, 6, 7), (3, 9, 9, 9)]);
        (10..200).for_each(|term| runs.note(log_id(term, term), Some(term)));
        assert_eq!(runs.to_vec().len(), EARLIER_MAX + 1);
    }
}
