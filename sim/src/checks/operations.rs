//! The requests of clients, their answers, and what the nodes applied.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use generator::lines::Lines;
use rusqlite::Connection;
use serde_json::Value;

use crate::database::content::Content;
use crate::database::execute::Statement;
use crate::database::lines;
use crate::database::ops::{self, Mark, OpId};

/// Index in the Raft log.
pub type Index = u64;

/// All operations of a run, and the states that they led to.
#[derive(Default)]
pub struct Operations {
    pub by_id: BTreeMap<OpId, Operation>,
    /// The operations that were applied, in the order of the log. Queued writes can share an entry.
    pub by_index: BTreeMap<Index, Vec<OpId>>,
    /// The inverse of `by_index`: the index at which each operation was applied.
    pub index_of: BTreeMap<OpId, Index>,
    /// The state after each applied entry.
    pub states: BTreeMap<Index, DatabaseState>,
    /// The mark after each applied entry. Unlike `states`, this includes entries that so far only a deliberately
    /// corrupted node has applied.
    pub marks: BTreeMap<Index, Mark>,
    /// The database file after each entry that has changed the database without adding a row to `ops`. Such an entry is
    /// an undo, a VACUUM, or the cluster's inherited data. The model has to find out which.
    pub changes: BTreeMap<Index, Bytes>,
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
    /// SQL statements to execute. A load of SQL text is also recorded in this way.
    Execute { statements: Vec<Statement>, transaction: bool },
    /// A transaction on a Hrana stream, with the stream's `foreign_keys` if it has set them. A statement that fails
    /// doesn't undo the others.
    Stream { statements: Vec<Statement>, foreign_keys: Option<bool> },
    /// A request to /db/restore.
    Undo(Target),
    /// A valid database file that replaces the whole database, through /db/load or /boot. `hash` is the hash of its
    /// content.
    Load { file: Bytes, hash: u64, is_boot: bool },
    /// A load that must not change anything: it is invalid, or the client sent only a part of it.
    BadLoad,
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Execute { statements, .. } | Self::Stream { statements, .. } => {
                statements.iter().try_for_each(|statement| write!(f, "{:?} ", statement.sql))
            }
            Self::Load { file, .. } => write!(f, "a load of {} bytes", file.len()),
            other => write!(f, "{other:?}"),
        }
    }
}

/// What an undo reverts.
#[derive(Clone, Debug)]
pub enum Target {
    /// The write of this operation. The index was already applied when the request was sent.
    Write(OpId, Index),
    /// All changes to this table after the entry at the first index. The second index was already applied when the
    /// request was sent.
    Table([Index; 2], String),
    Database(Index),
}

impl Target {
    pub fn indexes(&self) -> &[Index] {
        match self {
            Self::Table(indexes, _) => indexes,
            Self::Write(_, index) | Self::Database(index) => std::slice::from_ref(index),
        }
    }
}

/// An observation that the model has to confirm. The model must show the same at one of the `indexes`.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The name of the check and a description of the observation, for the error message.
    pub what: String,
    pub indexes: RangeInclusive<Index>,
    /// If set, only states with this mark can confirm the claim.
    pub mark: Option<Mark>,
    pub seen: Seen,
}

#[derive(Clone, Debug)]
pub enum Seen {
    Database {
        lines: Lines,
        has_rowids: bool,
    },
    /// The results of statements that have changed nothing: reads, or a transaction that wasn't committed.
    Results {
        statements: Vec<Statement>,
        foreign_keys: Option<bool>,
        results: Vec<Value>,
    },
}

impl Claim {
    pub fn of_database(
        what: String,
        indexes: RangeInclusive<Index>,
        database: &Connection,
        has_rowids: bool,
    ) -> rusqlite::Result<Self> {
        let seen = Seen::Database { lines: lines::of(database)?, has_rowids };
        Ok(Self { what, indexes, mark: Some(ops::mark(database)?), seen })
    }

    /// Returns the claim that `query`, which begins with [`ops::MARK`], has returned `result`.
    pub fn of_query(what: String, indexes: RangeInclusive<Index>, query: Statement, result: Value) -> Self {
        let mark = ops::mark_in(&result["values"][0]);
        Self {
            what,
            indexes,
            mark,
            seen: Seen::Results { statements: vec![query], foreign_keys: None, results: vec![result] },
        }
    }
}

/// What is certain about the outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no answer yet, or the answer doesn't say whether the operation took effect.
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
    /// The last index that any node has applied.
    pub fn applied(&self) -> Index {
        self.marks.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// The index of the last operation up to `index`, or 0.
    pub fn last_index(&self, index: Index) -> Index {
        self.by_index.range(..=index).next_back().map_or(0, |(index, _)| *index)
    }

    /// The state after all entries up to `index` were applied.
    pub fn state_at(&self, index: Index) -> Option<DatabaseState> {
        self.states.range(..=index).next_back().map(|(_, state)| *state)
    }
}
