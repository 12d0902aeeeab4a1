//! What the shell keeps of an open transaction: where it is, and the statements that no node has run yet.

use super::error::Error;
use super::hrana::Stream;
use super::length::{LENGTH_MAX, too_long};
use super::ready::Ready;
use super::source::Place;
use rqlite_base::sql::Class;

/// Number of bytes that wait if a node has the transaction anyway.
const PORTION: usize = 1 << 20;

/// An open transaction.
#[derive(Default)]
pub(crate) struct Transaction {
    pub stage: Stage,
    /// The connection to the node that has it.
    pub stream: Stream,
    waiting: Vec<Waiting>,
    bytes: usize,
    /// Number of all statements that may have changed something.
    changes: usize,
    /// The savepoints, if `SAVEPOINT` has begun the transaction. Its end is the release of the first one.
    savepoints: Vec<String>,
}

/// Where a transaction is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Its statements wait here until somebody wants an answer, or until `COMMIT`.
    #[default]
    Waiting,
    /// They wait until `COMMIT`, because the node can't keep a transaction open.
    Alone,
    /// A node has it. An error undoes it, as everything in a script's transaction happens or nothing.
    Script,
    /// A node has it. As in sqlite3, whoever types may go on after an error.
    Typed,
    /// It was undone. Further statements belong to it, so they don't run by themselves.
    Undone,
}

impl Stage {
    pub(crate) fn is_on_a_node(self) -> bool {
        matches!(self, Stage::Script | Stage::Typed)
    }
}

/// A statement that no node has run yet.
pub(crate) struct Waiting {
    pub statement: String,
    /// Where it stands. `None`: it was typed.
    pub place: Option<Place>,
}

impl Transaction {
    /// A transaction that begins with `SAVEPOINT`.
    pub(crate) fn of_savepoint(name: String) -> Transaction {
        Transaction { savepoints: vec![name], ..Transaction::default() }
    }

    /// Adds a statement. Returns what to do if too much waits.
    pub(crate) fn add(&mut self, statement: String, place: Option<Place>) -> Option<Ready> {
        self.changes += 1;
        self.bytes += statement.len();
        if self.bytes > LENGTH_MAX {
            // Its end is still waited for, so that the rest isn't executed without the beginning.
            self.waiting.clear();
        } else {
            self.waiting.push(Waiting { statement, place });
        }
        (self.stage.is_on_a_node() && self.bytes > PORTION).then_some(Ready::Steps)
    }

    /// Returns the number of statements that wait.
    pub(crate) fn count(&self) -> usize {
        self.waiting.len()
    }

    /// Takes the statements that wait.
    pub(crate) fn take(&mut self) -> Result<Vec<Waiting>, Error> {
        let (waiting, bytes) = (std::mem::take(&mut self.waiting), std::mem::take(&mut self.bytes));
        if bytes > LENGTH_MAX { Err(too_long("transaction")) } else { Ok(waiting) }
    }

    /// Makes statements wait again.
    pub(crate) fn put_back(&mut self, statements: Vec<String>, places: Vec<Option<Place>>) {
        self.bytes = statements.iter().map(String::len).sum();
        let waiting = statements.into_iter().zip(places);
        self.waiting = waiting.map(|(statement, place)| Waiting { statement, place }).collect();
    }

    /// Returns the number of statements that have no effect if the transaction ends here.
    pub(crate) fn changes(&self) -> usize {
        if self.stage == Stage::Undone { 0 } else { self.changes }
    }

    /// Follows the savepoints. Returns whether a statement releases the one that has begun the transaction.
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
        // Otherwise the node says that there is no such savepoint.
        self.savepoints.truncate(kept.unwrap_or(usize::MAX).max(1));
        kept == Some(0)
    }
}
