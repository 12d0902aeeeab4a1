//! Why a database can't be restored from an object store.

use std::io;

use crate::access::unpack;
use rqlite_objects as objects;
use rqlite_store as store;

/// An error of any type, where callers only display it.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a restore or a recovery has failed. The messages are written for operators.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The object store or the disk has failed, or an object is damaged.
    #[error(transparent)]
    Read(#[from] unpack::Error),
    /// Log entries could not be applied to a base backup.
    #[error(transparent)]
    Replay(#[from] store::Error),
    /// This program can't replay the timeline, for example because its SQLite differs.
    #[error(transparent)]
    Incompatible(Cause),
    /// The object store doesn't have the state that was asked for.
    #[error("{0}")]
    NotFound(String),
    /// An object was listed, but is gone now.
    #[error("this recovery point has just been removed from the log archive, perhaps because of `keep`: {0}")]
    Removed(#[source] objects::Error),
    /// Several states fit the request, so the operator has to choose one.
    #[error("{0}")]
    Ambiguous(String),
    /// A person has to say which cluster is the right one.
    #[error("{0}")]
    Undecided(String),
    /// The timelines that could not be verified, each with its reason.
    #[error("{}", .0.join("\n"))]
    Unproved(Vec<String>),
    #[error("{context}: {source}")]
    Context { context: String, source: Box<Self> },
    /// The newest state can't be recovered, but the object store has older ones.
    #[error(
        "{source}\nIf that can't be repaired, choose an older state, in the configuration file or with -at:\n  {}",
        alternatives.join("\n  ")
    )]
    WithAlternatives { source: Box<Self>, alternatives: Vec<String> },
}

impl RestoreError {
    pub(crate) fn context(context: String, source: impl Into<Self>) -> Self {
        Self::Context { context, source: Box::new(source.into()) }
    }

    pub(crate) fn damaged(why: String) -> Self {
        unpack::Error::Damaged(why).into()
    }
}

impl From<objects::Error> for RestoreError {
    fn from(error: objects::Error) -> Self {
        Self::Read(error.into())
    }
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> Self {
        Self::Read(error.into())
    }
}
