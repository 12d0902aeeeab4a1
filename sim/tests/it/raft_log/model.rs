//! A model of the log: all states that a restart may find.

use rqlite::raft::convert::log_id;
use rqlite::raft::types::{Entry, LogId, Vote};

/// The log after one step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    /// The entries from index 0 on, including purged ones. `None` where a purge went beyond the end of the log.
    pub entries: Vec<Option<Entry>>,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// All purges that were requested. The log may keep more than the last one allows.
    pub purges: Vec<LogId>,
    pub committed: Option<LogId>,
}

impl LogState {
    pub fn next(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    pub fn last(&self) -> Option<LogId> {
        self.entries.last().and_then(|last| last.as_ref().map(|entry| entry.log_id)).or(self.purged)
    }

    pub fn term(&self) -> u64 {
        self.last().map_or(1, |last| last.leader_id.term)
    }

    pub fn log_id(&self, index: u64) -> LogId {
        self.entries[index as usize].as_ref().map_or(log_id(0, 0), |entry| entry.log_id)
    }
}

/// What a restart found.
#[derive(Debug)]
pub struct Found {
    pub entries: Vec<Entry>,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
}

/// All states since the last acknowledged one, oldest first. Never empty.
pub struct Model(Vec<LogState>);

impl Default for Model {
    fn default() -> Self {
        Self(vec![LogState::default()])
    }
}

impl Model {
    pub fn now(&self) -> &LogState {
        self.0.last().expect("never empty")
    }

    /// Adds the state after the next step. The step isn't acknowledged yet.
    pub fn step(&mut self, change: impl FnOnce(&mut LogState)) {
        let mut state = self.now().clone();
        change(&mut state);
        self.0.push(state);
    }

    /// Notes that all steps so far are durable.
    pub fn acknowledge(&mut self) {
        self.0.drain(..self.0.len() - 1);
    }

    /// Number of states, for [`Model::acknowledge_up_to`].
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Notes that the steps up to the `len`-th state are durable.
    pub fn acknowledge_up_to(&mut self, len: usize) {
        self.0.drain(..len - 1);
    }

    /// Finds the state that the log has after a restart. From then on this state is acknowledged.
    pub fn restart(&mut self, found: &Found) {
        let committed_min = self.0[0].committed;
        let committed_max = self.0.iter().map(|state| state.committed).max().flatten();
        assert!(found.committed >= committed_min.min(found.last), "the saved commit index went back");
        assert!(found.committed <= committed_max.max(found.purged), "a commit index that nobody saved");
        // Tries the newest state first. Several states can match, and the newest of them knows all purges that were
        // requested.
        let Some(at) = self.0.iter().rposition(|state| matches(state, found)) else {
            let tried: Vec<_> = self.0.iter().map(|state| (state.last(), state.purged, &state.vote)).collect();
            panic!("found {found:#?}\nwhich matches none of {tried:#?}");
        };
        let mut state = self.0[at].clone();
        state.purged = found.purged;
        state.committed = found.committed;
        self.0 = vec![state];
    }
}

fn matches(state: &LogState, found: &Found) -> bool {
    let from = found.entries.first().map_or(state.next(), |entry| entry.log_id.index);
    let no_hole = from == found.purged.map_or(0, |purged| purged.index + 1);
    let same = state.entries.get(from as usize..).is_some_and(|want| {
        want.len() == found.entries.len()
            && want.iter().zip(&found.entries).all(|(want, got)| want.as_ref() == Some(got))
    });
    let purged = found.purged.is_none_or(|purged| state.purges.contains(&purged));
    no_hole && same && purged && found.purged <= state.purged && found.vote == state.vote && found.last == state.last()
}
