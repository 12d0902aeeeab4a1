//! The requests of clients, their answers, and what the nodes applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;

use crate::database::content::Content;
use crate::database::execute::Statement;
use crate::database::ops::{Mark, OpId};

/// Index in the Raft log.
pub type Index = u64;

/// All operations of a run, and the states that they led to.
#[derive(Default)]
pub struct Operations {
    pub by_id: BTreeMap<OpId, Operation>,
    /// The operations that were applied, in the order of the log.
    pub by_index: BTreeMap<Index, OpId>,
    /// The same as `by_index`, the other way round.
    pub index_of: BTreeMap<OpId, Index>,
    /// The state after each applied entry.
    pub states: BTreeMap<Index, DatabaseState>,
}

/// A client's call that changes the database.
#[derive(Clone, Debug)]
pub struct Operation {
    pub work: Work,
    pub outcome: Outcome,
    /// The result of each statement, as the client received it.
    pub answer: Option<Answer>,
}

/// What an operation does.
#[derive(Clone, Debug)]
pub enum Work {
    /// SQL statements to execute, also those of a loaded SQL text.
    Execute { statements: Vec<Statement>, transaction: bool },
    /// A valid database file that replaces the whole database, through /db/load or /boot. `hash` is the hash of its
    /// content.
    Load { file: Bytes, hash: u64, is_boot: bool },
    /// A load that must not change anything: it is invalid, or the client sent only a part of it.
    BadLoad,
}

/// What is certain about the outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no answer yet, or it leaves the outcome open.
    Unknown,
    /// The operation took effect, is durable, and will never be undone.
    Acknowledged,
    /// The operation did not take effect, and never will.
    Refused,
}

/// The answer to a request with SQL statements.
#[derive(Clone, Debug)]
pub struct Answer {
    pub index: Option<Index>,
    pub results: Vec<Value>,
}

/// The state after the entry at an index was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseState {
    pub content: Content,
    pub mark: Mark,
}

impl Operations {
    /// The index of the last operation up to `index`, or 0.
    pub fn last_index(&self, index: Index) -> Index {
        self.by_index.range(..=index).next_back().map_or(0, |(index, _)| *index)
    }

    /// The state after all entries up to `index` were applied.
    pub fn state_at(&self, index: Index) -> Option<DatabaseState> {
        self.states.range(..=index).next_back().map(|(_, state)| *state)
    }
}

impl Work {
    /// Whether the operation replaces the whole database.
    pub fn is_load(&self) -> bool {
        matches!(self, Self::Load { .. })
    }
}
