//! Reads, at the consistency level that the client asks for.

use std::time::Duration;

use tokio::time::Instant;

use super::execute::check_pragma;
use crate::{Error, Store};
use rqlite_db::command::{Statements, StreamState};
use rqlite_db::query::QueryOptions;
use rqlite_db::readers::Reading;

pub use super::consistency::{ConsistencyLevel, ReadBasis};

/// A request that only reads.
#[derive(Clone, Debug)]
pub struct Query {
    pub statements: Statements,
    pub level: ConsistencyLevel,
    /// Whether all statements see the same state.
    pub transaction: bool,
    pub db_timeout: Option<Duration>,
    pub linearizable_timeout: Duration,
}

/// A read in progress.
pub struct Reads {
    /// Source of the rows.
    pub reading: Reading,
    pub basis: ReadBasis,
}

impl Reads {
    /// Returns the index of the entry that was written for the read, if there is one.
    pub fn index(&self) -> Option<u64> {
        match self.basis {
            ReadBasis::Entry { index, .. } => Some(index),
            ReadBasis::Own | ReadBasis::Lease(_) | ReadBasis::Quorum(_) | ReadBasis::Standby(_) => None,
        }
    }
}

impl Store {
    /// Starts a read. Its rows may only be sent after [`Store::confirm_lease`] has succeeded.
    pub async fn query(&self, query: Query) -> Result<Reads, Error> {
        query.statements.texts().try_for_each(check_pragma)?;
        self.query_for(None, query).await
    }

    /// Like [`Store::query`], for a client that could also write, and with the state of its Hrana stream if it has one.
    /// The caller has already checked the pragmas.
    pub async fn query_for(&self, stream: Option<StreamState>, query: Query) -> Result<Reads, Error> {
        let deadline = query.db_timeout.map(|timeout| Instant::now() + timeout);
        let basis = self.parts.consistency.wait_until_readable(query.level, query.linearizable_timeout).await?;
        // Leadership is confirmed only once, before the first rows are sent, so all statements must read the state of
        // that moment. Otherwise a slow client could delay its later statements until this node has become a follower,
        // and has applied a write that the new leader doesn't show yet.
        let keeps_state = basis != ReadBasis::Own && query.statements.len() > 1;
        let options = QueryOptions {
            stream,
            keeps_state,
            ..QueryOptions::new(query.transaction, deadline, self.parts.core.metrics.clone())
        };
        let reading = self.parts.core.readers.open(query.statements, options).await.ok_or(Error::TooBusy)?;
        Ok(Reads { reading, basis })
    }

    /// Checks that the rows read so far may be sent: the read lease may have expired since the read began, or the read
    /// may have found corruption. After [`Error::LeaderNotFound`], another node has to answer.
    pub async fn confirm_lease(&self, basis: ReadBasis) -> Result<(), Error> {
        // A read of this node's own state isn't sent elsewhere. Its client gets the statement's error, which names the
        // corrupt page.
        if basis != ReadBasis::Own {
            self.parts.damage.wait_for_successor().await;
            if self.parts.damage.avoids_own_file() {
                return Err(Error::LeaderNotFound);
            }
        }
        self.parts.consistency.confirm_lease(basis).await
    }
}
