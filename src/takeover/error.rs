//! The errors of a takeover, and of undoing one.

use std::io;
use std::path::{Path, PathBuf};

/// Advice for the case that this server can't read rqlite's files, while rqlite itself perhaps can.
const BY_BACKUP: &str = "rqlite's files are unchanged. To move anyway, start rqlite, stop its writers, take a backup, and load \
                         that into nodes with empty directories";

/// Why a takeover or its undo has failed. Each message is one line, and tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot take over rqlite's data: {}: {why}. {BY_BACKUP}. If most voters of the cluster have sound directories, they take \
         over without this one, and the node can join them with an empty directory and -join",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    /// The files are undamaged, but there is no way to show that the result would equal rqlite's data.
    #[error("cannot take over rqlite's data: {0}. {BY_BACKUP}")]
    Unprovable(String),
    /// Both `db.sqlite` and the log can be read, but they give different data, and nothing shows which is right. The
    /// string describes the difference.
    #[error(
        "cannot take over rqlite's data: {0}, and nothing shows which is right. Check that this node has the -fk, the extensions and \
         the time zone that rqlite had. Then choose: `-takeover-from file` takes db.sqlite, which is what clients last saw on this \
         node, but may lack the last writes if rqlite was killed; `-takeover-from log` takes the replay. rqlite's files are unchanged"
    )]
    Undecided(String),
    /// The takeover is refused for another reason. The string includes the remedy.
    #[error("cannot take over rqlite's data: {0}")]
    Refused(String),
    #[error("{} is locked: rqlite or rqlited is running in this directory; stop it first", .0.display())]
    InUse(PathBuf),
    #[error("cannot put rqlite's files back: {0}")]
    Undo(String),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
}

impl Error {
    pub(crate) fn damaged(path: &Path, why: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), why: why.into() }
    }

    /// Returns a function that converts an I/O error of the file at `path`.
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |error| Self::Io { path: path.clone(), error }
    }

    /// Like [`Self::io`], for reading one of rqlite's files. Errors that indicate damage, such as those of [`invalid`],
    /// become [`Self::Damaged`].
    pub(crate) fn reading(path: &Path) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |error| match error.kind() {
            io::ErrorKind::NotFound => Self::damaged(&path, "it is missing"),
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => Self::damaged(&path, error.to_string()),
            io::ErrorKind::UnexpectedEof => Self::damaged(&path, "something in it ends too early"),
            _ => Self::Io { path: path.clone(), error },
        }
    }
}

/// Returns the error for damage in a file.
pub(crate) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}
