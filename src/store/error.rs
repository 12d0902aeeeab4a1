//! Errors of the store.

use std::io;
use std::path::PathBuf;

use rqlite_base::phrases;
use rqlite_db::database::{Fault, OpenError};
use rqlite_raft::consensus;
use rqlite_raft::machine::StartError;

/// An error of a lower layer that callers only display.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// An error of the store. Where rqlite has the same error, the message is rqlite's to the byte, because clients match
/// it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node has not applied everything yet that was committed before its restart, or the backup that the cluster
    /// starts from isn't loaded yet.
    #[error("store not ready")]
    NotReady,
    #[error("{}", phrases::LEADER_NOT_FOUND)]
    LeaderNotFound,
    /// A read could not be confirmed, because the leader has lost its quorum.
    #[error("{}", phrases::LEADER_NOT_FOUND)]
    QuorumLost,
    /// The outcome of the write is unknown.
    #[error("leadership lost while committing log")]
    LeadershipLost,
    /// The write was not done, because the log had no room for it in time.
    #[error("timed out enqueuing operation")]
    EnqueueTimeout,
    #[error(
        "this node is a standby, which only reads its own copy; send the request to production, or promote this node"
    )]
    Standby,
    #[error(
        "this node is a standby, which may lack the latest writes; read with level=none, and limit the age with freshness"
    )]
    StandbyLevel,
    /// `-follow` was given for the data of a cluster, or left out for that of a standby.
    #[error("{0}")]
    WrongRole(&'static str),
    /// A queue or pool is full.
    #[error("too busy")]
    TooBusy,
    #[error("{}", phrases::DISALLOWED_PRAGMA)]
    DisallowedPragma,
    /// A request that rqlite would run was refused as a whole. None of its statements has had an effect.
    #[error("{0}")]
    Refused(String),
    /// A dump was asked for a table that doesn't exist.
    #[error("{0}")]
    NoSuchTable(#[source] io::Error),
    /// Other writes changed the data that a transaction had read, before it could commit. Nothing was written.
    #[error(
        "conflict: another write has changed what this transaction has read; {}, so run it again",
        phrases::NOTHING_WRITTEN
    )]
    Conflict,
    /// A bug has ended the work before it has written anything.
    #[error(transparent)]
    Panicked(#[from] rqlite_base::world::panics::Panicked),
    /// A transaction can't continue. Nothing was written.
    #[error("the transaction has ended, and {nothing}: {0}", nothing = phrases::NOTHING_WRITTEN)]
    TransactionLost(String),
    /// A transaction has exceeded a limit, and a retry would exceed it again. Nothing was written.
    #[error("the transaction has ended, and {nothing}: {0}", nothing = phrases::NOTHING_WRITTEN)]
    TransactionTooLarge(rqlite_db::SqlError),
    /// Writes are refused before the disk is completely full, so that the node still has room for its own necessary
    /// writes.
    #[error("insufficient disk space")]
    DiskLow,
    #[error("load in progress")]
    LoadInProgress,
    #[error("load already in progress")]
    LoadAlreadyInProgress,
    #[error("invalid SQLite data: {0}")]
    InvalidData(String),
    #[error("insufficient disk space: need {need} bytes, {free} free")]
    DiskSpace { need: u64, free: u64 },
    /// The file of a boot is too short for a database header.
    #[error("EOF")]
    TooShort,
    #[error("invalid SQLite data")]
    NotSqlite,
    #[error("not leader")]
    NotLeader,
    #[error("not single-node")]
    NotSingleNode,
    /// The load was meant for an empty database, but something was written meanwhile.
    #[error("database was changed during the load")]
    Changed,
    #[error("load outcome unknown: {0}")]
    LoadUnknown(String),
    /// The client disconnected before its load was complete.
    #[error("client gone")]
    ClientGone,
    /// This node, or another voter, can't take the file of a load. Nothing was changed.
    #[error("{0}")]
    LoadRefused(#[source] Cause),
    /// A file could not be read or written. `action` names the operation that failed.
    #[error("{action}: {source}")]
    Io { action: &'static str, source: io::Error },
    /// A database file other than the node's own could not be checked, built or prepared.
    #[error("{action}: {source}")]
    Database { action: &'static str, source: Cause },
    /// Entries could not be applied to a copy of the database. The node itself goes on.
    #[error("{0}")]
    Replay(#[source] Fault),
    #[error("log entry {0} isn't there any more")]
    EntryPurged(u64),
    /// Archived entries may need SQLite extensions that this program doesn't have. The fields are the SQLite
    /// fingerprints of the archive and of this program, which name the extensions.
    #[error(
        "this log archive belongs to a cluster with other SQLite extensions ({theirs}, and this rqlited has {ours}); start it \
         with the -extensions-path of the cluster"
    )]
    OtherExtensions { ours: String, theirs: String },
    /// The database could not be opened for reading.
    #[error("{0}")]
    Sql(#[from] rqlite_db::SqlError),
    /// The node is stopping. The reason is in its log.
    #[error("{0}")]
    Stopped(String),
    #[error("{0}")]
    Raft(#[source] consensus::Error),
    #[error("{0}")]
    Log(#[from] rqlite_raft::log::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Recovery(#[from] super::membership::recovery::Error),
    /// The data directory is a copy of a running node's directory.
    #[error("node id {id} is in use at {address}")]
    InUse { id: String, address: String },
    /// Entries are missing between the end of the database and the beginning of the log.
    #[error(
        "{}: the log begins at entry {first}, but the database needs entry {next} first; restore the whole data \
         directory, or empty it and let the node join its cluster again",
        directory.display()
    )]
    Incomplete { directory: PathBuf, first: u64, next: u64 },
}

impl From<consensus::Error> for Error {
    fn from(error: consensus::Error) -> Self {
        match error {
            consensus::Error::NotLeader => Self::LeaderNotFound,
            consensus::Error::Discarded => Self::LeadershipLost,
            consensus::Error::Stopped(_) => Self::Stopped(error.to_string()),
            error => Self::Raft(error),
        }
    }
}

impl Error {
    /// Returns a function that makes an [`Error::Io`].
    pub(crate) fn io(action: &'static str) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io { action, source }
    }

    /// Returns a function that makes an [`Error::Database`].
    pub(crate) fn database<E: Into<Cause>>(action: &'static str) -> impl Fn(E) -> Self {
        move |source| Self::Database { action, source: source.into() }
    }

    /// Whether opening the store fails for a reason that more disk space doesn't change.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::WrongRole(_)
            | Self::Incomplete { .. }
            | Self::InUse { .. }
            | Self::Recovery(_)
            | Self::Start(StartError::Applied(_)) => true,
            Self::Start(StartError::Database(error)) => {
                matches!(error, OpenError::Foreign { .. })
            }
            _ => false,
        }
    }

    /// Whether the write was certainly not proposed, so that it may be tried again (`docs/design/hazards.md#h14`).
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::LeaderNotFound | Self::NotReady | Self::EnqueueTimeout | Self::TooBusy | Self::DiskLow)
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn a_failed_file_operation_keeps_its_cause() {
        let error = Error::io("copying the file to load")(io::Error::new(io::ErrorKind::StorageFull, "disk full"));
        assert_eq!(error.to_string(), "copying the file to load: disk full");
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::StorageFull));
        assert!(!error.is_refusal());
    }
}
