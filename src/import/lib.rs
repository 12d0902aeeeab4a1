//! Reads files for import: compressed or not, in any common encoding, and from common export tools.
//!
//! The server uses this crate for `/db/load`, and the shell for `.read`, `.restore` and `.import`. The result is either
//! UTF-8 text that SQLite can run, or the rows of a table. On the server, only the node that receives a file converts
//! it, before anything is written to the log. A later version may therefore read files differently without making the
//! nodes diverge.
//!
//! ```text
//!   file ─► compression ─► encoding ─┬► dump ──► SQL for the log
//!           (gzip, zip, ..)          └► table ─► rows for `.import`
//! ```
//!
//! This crate never opens a file by its name. The caller does that, because the server reaches its disk only through
//! `World`.

pub mod compression;
pub mod dump;
pub mod foreign_keys;
pub mod origin;
pub mod own_dump;
pub mod stray_characters;
pub mod table;
pub mod words;

mod rqlite_dump;

use std::io;

use rqlite_base::encoding;

/// Why a file can't be used. The message is written for the user, and names the remedy if there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Unusable(String),
    /// The file is an SQL text of another database.
    #[error("{0}")]
    Foreign(String),
    /// The file should have a table, but is something else, such as a database.
    #[error("{0}")]
    NoTable(String),
    #[error("read: {0}")]
    Read(#[source] io::Error),
    #[error("write: {0}")]
    Write(#[source] io::Error),
}

impl From<encoding::Error> for Error {
    fn from(error: encoding::Error) -> Error {
        match error {
            encoding::Error::Read(error) => Error::reading(error),
            other => Error::Unusable(other.to_string()),
        }
    }
}

impl Error {
    fn unusable(why: impl Into<String>) -> Error {
        Error::Unusable(why.into())
    }

    /// Classifies a read error: invalid data is the file's fault, anything else is an I/O error.
    fn reading(error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::InvalidData => Error::Unusable(error.to_string()),
            _ => Error::Read(error),
        }
    }
}
