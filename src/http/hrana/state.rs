//! What this node knows of a stream between two of its statements.

use std::collections::BTreeMap;

use super::messages::Error;
use crate::memory::Reservation;
use rqlite_base::world::World;
use rqlite_storage::db::read_memory::Held;
use rqlite_store::transaction::{Name, Transaction};

/// A stream.
pub(crate) struct Stream {
    pub state: State,
    /// The name of the user who has opened it.
    pub(crate) user: Option<String>,
    /// Stored SQL texts, by the client's numbers, and the memory that they take.
    pub texts: BTreeMap<i32, (String, Reservation)>,
    /// Memory for the results of the current request.
    pub results: Vec<Held>,
    /// Whether the current request has said if each COMMIT in it has happened.
    pub(crate) is_certain: bool,
}

pub(crate) enum State {
    /// Each statement has a transaction of its own. `forgives`: the last transaction has ended with an error, and some clients roll it
    /// back nevertheless.
    Autocommit {
        forgives: bool,
    },
    Open(Open),
    /// The transaction was lost. Until the client ends it, each statement fails: a client that sends several at once must not have
    /// the rest of them done by themselves.
    Lost(Error),
    /// An earlier leader had the transaction, and may have committed it.
    Elsewhere(Name),
    /// An earlier leader has committed the transaction, but its answers are lost.
    Committed,
    /// The same as `Lost` for a transaction that couldn't begin. The client knows that as soon as it has the response.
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

/// The batons of streams that have nothing else to remember than whether they forgive a ROLLBACK.
const IDLE: [&str; 2] = ["idle", "ended"];

/// Length of the random part of all other batons. The name of the transaction follows, if one is open.
const RANDOM: usize = 32;

impl Stream {
    /// A new stream, or the one that `baton` names if this node doesn't have it.
    pub(crate) fn new(user: Option<String>, baton: Option<&str>) -> Self {
        let state = match baton {
            None => State::Autocommit { forgives: false },
            Some(baton) => match IDLE.iter().position(|idle| *idle == baton) {
                Some(at) => State::Autocommit { forgives: at == 1 },
                None => {
                    baton.get(RANDOM..).and_then(Name::of_text).map_or(State::Lost(Error::gone()), State::Elsewhere)
                }
            },
        };
        Self { state, user, texts: BTreeMap::new(), results: Vec::new(), is_certain: true }
    }

    /// Returns a new baton for a stream that this node keeps.
    pub(crate) fn baton(&self, world: &World) -> String {
        let mut random = [0; RANDOM / 2];
        world.entropy.fill(&mut random);
        let name = if let State::Open(open) = &self.state { open.transaction.name().to_text() } else { String::new() };
        format!("{:032x}{name}", u128::from_le_bytes(random))
    }

    /// Called after a request. Returns a baton that says everything about the stream, if there is one.
    pub(crate) fn rest(&mut self) -> Option<&'static str> {
        if let State::NotBegun(_) = self.state {
            self.state = State::Autocommit { forgives: true };
        }
        match self.state {
            State::Autocommit { forgives } if self.texts.is_empty() => Some(IDLE[usize::from(forgives)]),
            _ => None,
        }
    }
}
