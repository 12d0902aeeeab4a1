//! Why a backup or a log segment was not published.

use std::io;

use crate::access::unpack;
use rqlite_objects::Error;
use rqlite_store as store;

/// Why a round of uploads has failed. The messages are written for operators.
#[derive(Debug, thiserror::Error)]
pub enum RoundError {
    #[error("cannot read the old backup's metadata: {0}")]
    Head(#[source] Error),
    #[error(transparent)]
    Store(#[from] Error),
    #[error(transparent)]
    Read(#[from] unpack::Error),
    #[error(transparent)]
    Node(#[from] store::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("leadership lost during the backup")]
    LeadershipLost,
    /// Trying again doesn't help: an operator has to act.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the store holds a newer state than this node, from a copy of its disk or from the original: restore that state, or \
         promote this cluster"
    )]
    Forked,
    /// Nothing is wrong, but the upload has to wait for a later round.
    #[error("it is too early")]
    Early,
}

impl RoundError {
    /// Returns the error of the object store that has caused this failure, if one has.
    pub(crate) fn store_error(&self) -> Option<&Error> {
        match self {
            Self::Head(error) | Self::Store(error) | Self::Read(unpack::Error::Store(error)) => Some(error),
            _ => None,
        }
    }
}
