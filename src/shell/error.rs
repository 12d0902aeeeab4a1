//! The errors of the shell, and their messages.

use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A statement failed. This is SQLite's message, which is printed with `Error:` before it.
    #[error("{0}")]
    Sql(String),
    /// The node couldn't run the request to its end, for example because it lost its leader. It is printed in the same
    /// way, but the statements may have taken effect. All other errors are printed with `ERR!`.
    #[error("{0}")]
    Request(String),
    #[error("unauthorized")]
    Unauthorized,
    /// An error response, described by this text.
    #[error("{0}")]
    Answer(String),
    /// A command was used in a wrong way.
    #[error("{0}")]
    Usage(String),
    #[error("Unable to connect to rqlited at {0} - is it running?")]
    Unreachable(String),
    #[error("no host available to perform the request")]
    NoHost,
    #[error("{0}")]
    Transport(String),
    #[error("no answer within {} (-t sets the limit)", rqlite_base::go::Duration::from_millis(.0.as_millis() as i64))]
    Timeout(std::time::Duration),
    /// A request that may have changed something has got no answer.
    #[error("{0}; if this was a write, it may still happen")]
    Unknown(Box<Error>),
    #[error("unexpected answer: {0}")]
    Unexpected(String),
    #[error("interrupted")]
    Interrupted,
    #[error("{operation} {}: {}", path.display(), reason(source))]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("read input: {}", reason(.0))]
    Input(io::Error),
    /// Results or messages can't be written.
    #[error("write output: {}", reason(.0))]
    Output(#[from] io::Error),
}

impl Error {
    pub(crate) fn file(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| Error::File { operation, path, source }
    }
}

/// Returns the operating system's message as Go words it: `no such file or directory`.
pub(crate) fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let Some((words, _)) = text.split_once(" (os error ") else {
        return text;
    };
    let mut letters = words.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}
