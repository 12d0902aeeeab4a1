//! Errors of the Raft log: why it can't be opened, or why it has stopped.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("raft log: cannot {what} {path}: {source}")]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    /// Damage that a power failure can't explain: entries that this node may have acknowledged are lost.
    #[error(
        "raft log is damaged: segment {segment}, byte {offset}: {reason}; empty the data directory, then let the node \
         join its cluster again or load a backup"
    )]
    Damaged { segment: PathBuf, offset: u64, reason: String },
    /// Without its vote file the node could vote twice in one term.
    #[error(
        "raft vote file {path} is missing, but {segment} exists; restore the whole data directory, or empty it and let \
         the node join its cluster again"
    )]
    VoteMissing { path: PathBuf, segment: PathBuf },
    /// Without its vote the node could vote twice in one term.
    #[error(
        "raft vote file {path} is damaged ({reason}); empty the data directory, then let the node join its cluster \
         again or load a backup"
    )]
    VoteDamaged { path: PathBuf, reason: String },
    #[error(
        "{path} has format version {version}, but this version of rqlited knows only versions up to {known}; start a \
         newer rqlited"
    )]
    Newer { path: PathBuf, version: u32, known: u32 },
    #[error("raft log: entry {index} has {size} bytes; the limit is {max}")]
    TooLarge { index: u64, size: usize, max: usize },
    #[error("stopped after an earlier error: {0}")]
    Stopped(String),
}

impl Error {
    /// Kind of the underlying I/O error, so that callers can recognise, for example, a full disk.
    pub(crate) fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::Damaged { .. } | Self::VoteDamaged { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        io::Error::new(error.kind(), error)
    }
}

/// Adds the attempted operation and the file's path to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, what: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, what: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|source| Error::Io { what, path: path.to_owned(), source })
    }
}
