//! Why a backup or a log segment was not published.

use std::io;

use super::fetch;
use rqlite_objects::Error;
use rqlite_store as store;
use rqlite_store::backup::DatabaseState;

/// Why a round of uploads has failed. The messages are written for operators.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot read the old backup's metadata: {0}")]
    Head(#[source] Error),
    #[error(transparent)]
    Store(#[from] Error),
    #[error(transparent)]
    Read(#[from] fetch::Error),
    #[error(transparent)]
    Node(#[from] store::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("leadership lost during the backup")]
    LeadershipLost,
    /// Trying again doesn't help: an operator has to act.
    #[error("{0}")]
    Refused(String),
    /// The stored backup is newer than this node's data, for example because the node was started from an old disk.
    #[error("{1} holds a newer state than this node: restore that backup, or choose another name")]
    Ahead(DatabaseState, String),
    /// Another node with this cluster's id is running.
    #[error(
        "another node makes backups to {0}, and one of the two runs from a copy of the other's disk: stop one, or choose another \
         name for its backups"
    )]
    Twin(String),
    /// Nothing is wrong, but the upload has to wait for a later round.
    #[error("it is too early")]
    Early,
}

impl Failure {
    /// Returns the error of the object store that has caused this failure, if one has.
    pub(crate) fn store_error(&self) -> Option<&Error> {
        match self {
            Self::Head(error) | Self::Store(error) | Self::Read(fetch::Error::Store(error)) => Some(error),
            _ => None,
        }
    }
}
