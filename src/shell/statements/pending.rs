//! The shell's side of an open transaction: its stage, and the statements that no node has run yet.

use crate::error::{Error, LENGTH_MAX};

use crate::connection::hrana::Stream;
use crate::statements::runnable::Runnable;
use crate::statements::source::ScriptLine;
use rqlite_base::sql::{BeginMode, Class};

/// Number of buffered bytes after which statements are sent, once the transaction is open on a node.
const FLUSH_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Transaction {
    pub stage: Stage,
    pub mode: BeginMode,
    /// The Hrana stream to the node that has the transaction.
    pub stream: Stream,
    buffered: Vec<BufferedStatement>,
    bytes: usize,
    /// Number of all statements that may have changed something.
    changes: usize,
    /// The names of the open savepoints, if the transaction began with `SAVEPOINT`. Releasing the first one commits the
    /// transaction.
    savepoints: Vec<String>,
}

/// Where a transaction runs, and what an error does to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Statements are buffered until a result is needed, or until `COMMIT`.
    #[default]
    Buffered,
    /// Statements are buffered until `COMMIT`, because the node can't keep the transaction open.
    BufferedUntilCommit,
    /// Open on a node, for a script. An error rolls the whole transaction back.
    Script,
    /// Open on a node, at a terminal. As in sqlite3, the user may continue after an error.
    Typed,
    /// Rolled back after an error. Further statements belong to the transaction, so they must not run in autocommit
    /// mode.
    Aborted,
}

impl Stage {
    pub(crate) fn is_on_a_node(self) -> bool {
        matches!(self, Stage::Script | Stage::Typed)
    }
}

/// A statement that no node has run yet.
pub(crate) struct BufferedStatement {
    pub statement: String,
    /// `None`: the statement was typed.
    pub position: Option<ScriptLine>,
}

impl Transaction {
    /// A transaction that begins with `BEGIN`.
    pub(crate) fn of_mode(mode: BeginMode) -> Transaction {
        Transaction { mode, ..Transaction::default() }
    }

    /// A transaction that begins with `SAVEPOINT`.
    pub(crate) fn of_savepoint(name: String) -> Transaction {
        Transaction { savepoints: vec![name], ..Transaction::default() }
    }

    /// Buffers a statement. Returns [`Runnable::Flush`] if the buffer is full.
    pub(crate) fn add(&mut self, statement: String, position: Option<ScriptLine>) -> Option<Runnable> {
        self.changes += 1;
        self.bytes += statement.len();
        if self.bytes > LENGTH_MAX {
            // The transaction is too long, and will fail. It stays open until its end, because its remaining statements
            // must not run without the earlier ones.
            self.buffered.clear();
        } else {
            self.buffered.push(BufferedStatement { statement, position });
        }
        (self.stage.is_on_a_node() && self.bytes > FLUSH_BYTES).then_some(Runnable::Flush)
    }

    /// Returns the number of buffered statements.
    pub(crate) fn count(&self) -> usize {
        self.buffered.len()
    }

    pub(crate) fn take(&mut self) -> Result<Vec<BufferedStatement>, Error> {
        let buffered = std::mem::take(&mut self.buffered);
        let bytes = std::mem::take(&mut self.bytes);
        if bytes > LENGTH_MAX { Err(Error::TooLong("transaction")) } else { Ok(buffered) }
    }

    /// Returns the number of writing statements that are lost if the transaction ends here without a commit.
    pub(crate) fn changes(&self) -> usize {
        if self.stage == Stage::Aborted { 0 } else { self.changes }
    }

    /// Tracks the savepoints. Returns whether a statement releases the one that began the transaction.
    pub(crate) fn is_ended_by(&mut self, class: &Class) -> bool {
        if self.savepoints.is_empty() {
            return false;
        }
        let (name, kept) = match class {
            Class::Savepoint(name) => {
                self.savepoints.push(name.clone());
                return false;
            }
            Class::Release(name) => (name, 0),
            Class::RollbackTo(name) => (name, 1),
            _ => return false,
        };
        let kept = self.savepoints.iter().rposition(|savepoint| savepoint == name).map(|at| at + kept);
        // An unknown name changes nothing here. The node reports that there is no such savepoint.
        self.savepoints.truncate(kept.unwrap_or(usize::MAX).max(1));
        kept == Some(0)
    }
}
