//! Reads, at the consistency level that the client asks for.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::execute::check_pragmas;
use super::{Error, Store};
use rqlite_storage::command::Statements;
use rqlite_storage::db::query::QueryOptions;
use rqlite_storage::db::readers::Reading;

/// How long a read whose lease has run out waits for a quorum.
const UPHOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// This node's own state, however old it is.
    None,
    /// The leader's state. The leader relies on its lease and asks nobody.
    #[default]
    Weak,
    /// Everything that was acknowledged before the request. A quorum confirms the leader.
    Linearizable,
    /// Everything that was acknowledged before the request. An entry in the log ensures this.
    Strong,
    /// `Weak` on voters, `None` on non-voters.
    Auto,
}

/// A request that only reads.
#[derive(Clone, Debug)]
pub struct Query {
    pub statements: Statements,
    pub level: Level,
    /// Whether all statements see the same state.
    pub transaction: bool,
    pub db_timeout: Option<Duration>,
    pub linearizable_timeout: Duration,
}

/// Why a node may answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grounds {
    /// The client asked for this node's own state.
    Own,
    /// The node leads in this term, and its read lease was valid when the read began.
    Lease(u64),
    /// A quorum has confirmed that the node leads.
    Quorum,
    /// A strong read first writes an empty entry to the log. The node has applied it, at this index.
    Entry(u64),
}

/// A read in progress.
pub struct Reads {
    /// Source of the rows.
    pub reading: Reading,
    pub grounds: Grounds,
}

impl Reads {
    /// Returns the index of the entry that was written for the read, if there is one.
    pub fn index(&self) -> Option<u64> {
        match self.grounds {
            Grounds::Entry(index) => Some(index),
            Grounds::Own | Grounds::Lease(_) | Grounds::Quorum => None,
        }
    }
}

impl Store {
    /// Starts a read. Its rows may only be sent after [`Store::confirm_lease`] has succeeded.
    pub async fn query(&self, query: Query) -> Result<Reads, Error> {
        check_pragmas(&query.statements)?;
        let deadline = query.db_timeout.map(|timeout| Instant::now() + timeout);
        let grounds = self.reach(query.level, query.linearizable_timeout).await?;
        let metrics = self.metrics.clone();
        let options = QueryOptions { transaction: query.transaction, deadline, metrics, ..QueryOptions::default() };
        let reading = self.readers.open(query.statements, options).await.ok_or(Error::TooBusy)?;
        Ok(Reads { reading, grounds })
    }

    /// Checks that the rows read so far may be sent. The process may have stood still between checking its lease and
    /// reading. If the lease has run out meanwhile, a quorum has to confirm that this node still leads in the same
    /// term.
    pub async fn confirm_lease(&self, grounds: Grounds) -> Result<(), Error> {
        let Grounds::Lease(term) = grounds else { return Ok(()) };
        if self.read_lease_term() == Some(term) {
            return Ok(());
        }
        self.world.chaos.reached("reads: the lease had run out");
        self.read_index(UPHOLD_TIMEOUT).await?;
        // In a new term, another node may have led in between.
        if self.raft.state().term() == term { Ok(()) } else { Err(Error::LeaderNotFound) }
    }

    /// Waits until this node may answer at `level`, and returns why it may.
    pub(super) async fn reach(&self, level: Level, timeout: Duration) -> Result<Grounds, Error> {
        if !self.is_ready() {
            // After a start this takes only a moment, as soon as the cluster has a leader.
            let _ = self.raft.wait_applied(self.consistency.ready_at.map(|last| last.index), timeout).await;
        }
        if !self.is_ready() {
            return Err(Error::NotReady);
        }
        match level {
            Level::None => Ok(Grounds::Own),
            // Raft has stopped, so it can confirm nothing. A valid lease then means that this node is the only voter.
            _ if self.free_space.is_used_up() => {
                self.read_lease_term().map(Grounds::Lease).ok_or(Error::LeaderNotFound)
            }
            Level::Auto if !self.is_voter() => Ok(Grounds::Own),
            Level::Weak | Level::Auto => match self.read_lease_term() {
                Some(term) => Ok(Grounds::Lease(term)),
                // A leader that was just elected, or that is handing over leadership, has no valid read lease. It asks
                // the others.
                None => self.read_index(timeout).await.map(|()| Grounds::Quorum),
            },
            Level::Linearizable => self.read_index(timeout).await.map(|()| Grounds::Quorum),
            Level::Strong => {
                let index = self.barrier().await?;
                self.consistency.strong_read_term.store(self.raft.state().term(), Ordering::Relaxed);
                Ok(Grounds::Entry(index))
            }
        }
    }
}
