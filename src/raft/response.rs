//! What applying an entry returns.

use rqlite_db::execute::Executed;
use rqlite_db::vacuum::Vacuumed;

/// Result of applying an entry, for the node that proposed it.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Response {
    #[default]
    Done,
    Executed(Executed),
    /// The entry belongs to a load or boot, but doesn't fit the replicated state. Nothing changed.
    Refused(Refusal),
    /// Pages of the database were added to the digest. Holds the number of the next page to inspect; `None` after the
    /// last page.
    Inspected(Option<u32>),
    /// A part of a VACUUM was done. `None` means that this database can't be vacuumed in parts, only by SQLite's own
    /// VACUUM.
    Vacuumed(Option<Vacuumed>),
    /// This node has skipped the entry, because it has the wrong SQLite, wrong data or a damaged database. Other nodes
    /// apply the entry.
    PassedOver,
    /// A transaction wasn't committed, because the data that its client had read has changed since. Nothing was
    /// written.
    Conflict,
}

/// Why an entry of a load or boot was refused. Clients see some of these messages, which have rqlite's wording.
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
