//! The errors of a takeover, and of undoing one.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Every refusal names this way, because it doesn't depend on rqlite's files or on its release.
const BY_BACKUP: &str = "A backup and a load work with every release of rqlite: start rqlite, stop its writers, take a backup, and \
                         load that into nodes with empty directories";

/// Why a takeover or its undo has failed. Each message is one line, and tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot take over rqlite's data: {}: {why}. rqlite's files are unchanged. If most voters of the cluster have sound \
         directories, they take over without this one, and the node can join them with an empty directory and -join. {BY_BACKUP}",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    /// The files are undamaged, but there is no way to show that the result would equal rqlite's data.
    #[error("cannot take over rqlite's data: {0}. rqlite's files are unchanged. {BY_BACKUP}")]
    Unprovable(String),
    /// Both `db.sqlite` and the log can be read, but they give different data, and nothing shows which is right. The
    /// string describes the difference.
    #[error(
        "cannot take over rqlite's data: {0}, and nothing shows which is right. Check that this node has the -fk, the extensions and \
         the time zone that rqlite had. Then choose: `-takeover-from file` takes db.sqlite, which is what clients last saw on this \
         node, but may lack the last writes if rqlite was killed; `-takeover-from log` takes the replay. rqlite's files are unchanged. \
         Copy them before you start rqlite again: before v10.10, its own replay can lose writes that use random keys. {BY_BACKUP}"
    )]
    Undecided(String),
    /// The takeover is refused for another reason. The string includes the remedy.
    #[error("cannot take over rqlite's data: {0}. {BY_BACKUP}")]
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

    /// Returns the refusal for something at `path` that this program doesn't know. It may change what the other files
    /// mean, so it is never ignored.
    pub(crate) fn unknown(path: &Path, what: impl fmt::Display) -> Self {
        Self::Unprovable(format!(
            "{}: {what}. This program knows the files of rqlite up to v10.11, and a later release may have written this one",
            path.display()
        ))
    }

    /// Returns a function that converts an I/O error of the file at `path`.
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |error| Self::Io { path: path.clone(), error }
    }

    /// Like [`Self::io`], for reading one of rqlite's files. Errors that indicate damage, such as those of [`invalid`],
    /// become [`Self::Damaged`], and those of [`unknown`] become a refusal.
    pub(crate) fn reading(path: &Path) -> impl Fn(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |error| match error.kind() {
            _ if is_unknown(&error) => Self::unknown(&path, error),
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

/// Returns the error for something in a file that this program doesn't know.
pub(crate) fn unknown(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, what.into())
}

/// Whether `error` is from [`unknown`].
pub(crate) fn is_unknown(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none()
}
