//! The state of a stream between two statements.

use std::collections::BTreeMap;

use super::messages::Error;
use crate::memory::Reservation;
use rqlite_base::world::World;
use rqlite_storage::db::read_memory::Held;
use rqlite_store::transaction::{Transaction, TransactionId};

/// The equivalent of one client's connection to SQLite.
pub(crate) struct Stream {
    pub state: TransactionState,
    /// The name of the user who has opened it.
    pub(crate) user: Option<String>,
    /// Stored SQL texts, by the client's numbers, and the memory that they take.
    pub texts: BTreeMap<i32, (String, Reservation)>,
    /// Memory for the results of the current request.
    pub results: Vec<Held>,
    /// Whether the outcome of every COMMIT in the current request is known.
    pub(crate) is_outcome_known: bool,
}

pub(crate) enum TransactionState {
    /// Each statement is its own transaction. `allows_rollback` is set after a failed transaction, because some clients
    /// still send a ROLLBACK for it.
    Autocommit {
        allows_rollback: bool,
    },
    Open(Open),
    /// The transaction was lost. Every statement fails until the client ends it, so that the rest of a pipeline doesn't
    /// run in autocommit mode.
    Lost(Error),
    /// An earlier leader had the transaction, and may have committed it.
    InDoubt(TransactionId),
    /// An earlier leader committed the transaction, but its results are lost.
    Committed,
    /// Like `Lost`, for a transaction that couldn't begin. It lasts only until the client gets the response.
    NotBegun(Error),
}

/// An open transaction.
pub(crate) struct Open {
    pub(crate) transaction: Box<Transaction>,
    /// Whether a statement can have changed the database.
    pub(crate) has_written: bool,
    /// The memory that the statements take.
    pub(crate) held: Reservation,
}

/// The batons of streams whose only state is `allows_rollback`, indexed by it.
const STATELESS_BATONS: [&str; 2] = ["idle", "ended"];

/// Length of the random part of all other batons. The name of the transaction follows, if one is open.
const RANDOM_LENGTH: usize = 32;

impl Stream {
    /// A new stream, or the one that `baton` names if this node doesn't have it.
    pub(crate) fn new(user: Option<String>, baton: Option<&str>) -> Self {
        let state = match baton {
            None => TransactionState::Autocommit { allows_rollback: false },
            Some(baton) => match STATELESS_BATONS.iter().position(|idle| *idle == baton) {
                Some(at) => TransactionState::Autocommit { allows_rollback: at == 1 },
                None => baton
                    .get(RANDOM_LENGTH..)
                    .and_then(TransactionId::of_text)
                    .map_or(TransactionState::Lost(Error::gone()), TransactionState::InDoubt),
            },
        };
        Self { state, user, texts: BTreeMap::new(), results: Vec::new(), is_outcome_known: true }
    }

    /// Returns a new baton for a stream that this node keeps.
    pub(crate) fn baton(&self, world: &World) -> String {
        let mut random = [0; RANDOM_LENGTH / 2];
        world.entropy.fill(&mut random);
        let name = if let TransactionState::Open(open) = &self.state {
            open.transaction.name().to_text()
        } else {
            String::new()
        };
        format!("{:032x}{name}", u128::from_le_bytes(random))
    }

    /// Ends a request. Returns a baton that encodes the stream's whole state, if that is possible.
    pub(crate) fn stateless_baton(&mut self) -> Option<&'static str> {
        if let TransactionState::NotBegun(_) = self.state {
            self.state = TransactionState::Autocommit { allows_rollback: true };
        }
        match self.state {
            TransactionState::Autocommit { allows_rollback } if self.texts.is_empty() => {
                Some(STATELESS_BATONS[usize::from(allows_rollback)])
            }
            _ => None,
        }
    }
}
