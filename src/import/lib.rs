//! Reads files for import: compressed or not, in any common encoding, and from common export tools.
//!
//! The server uses this for `/db/load`, and the shell for `.read`, `.restore` and `.import`. What comes out is UTF-8
//! text that SQLite can run, or a table. All of this happens on the node that receives a file, before anything is
//! written to the log. So a later version may read files in another way, and the nodes still compute the same.
//!
//! ```text
//!   file ─► packing ─► encoding ─┬► dump ──► SQL for the log
//!           (gzip, zip, ..)      └► table ─► rows for `.import`
//! ```
//!
//! Nothing here opens a file by its name. The caller does, because the server reaches its disk through `World`.

pub mod compression;
pub mod dump;
pub mod encoding;
pub mod foreign_keys;
pub mod origin;
pub mod own_dump;
pub mod stray_characters;
pub mod table;
pub mod words;

mod rqlite_dump;

use std::io;

/// Why a file can't be used. The text is for the person who has the file, and names the remedy if there is one.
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
