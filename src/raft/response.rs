//! What applying an entry returns.

use rqlite_storage::db::execute::Executed;
use rqlite_storage::db::vacuum::Vacuumed;

/// Result of applying an entry, for the node that proposed it.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Response {
    #[default]
    Done,
    Executed(Executed),
    /// The entry belongs to a load or boot, but doesn't fit the replicated state. Nothing changed.
    Refused(Refusal),
    /// Pages of the database were inspected. The number is that of the next page; `None` after the last one.
    Inspected(Option<u32>),
    /// A part of a VACUUM was done. `None`: only SQLite itself can vacuum this database.
    Vacuumed(Option<Vacuumed>),
    /// This node had to pass over the entry, or to leave it out because its database is damaged. Others apply it.
    PassedOver,
    /// A transaction wasn't committed, because what its client has read was changed since. Nothing has happened.
    Conflict,
}

/// Why an entry of a load or boot was refused. Clients see some of these texts, which are rqlite's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("load already in progress")]
    LoadInProgress,
    #[error("not single-node")]
    NotSingleNode,
    #[error("no such load in progress")]
    NoSuchLoad,
    #[error("load is incomplete or damaged")]
    LoadDamaged,
    /// The load was meant for an empty database, which has been changed since.
    #[error("database was changed during the load")]
    Changed,
}
