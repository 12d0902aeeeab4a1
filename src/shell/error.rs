//! The errors of the shell, and their messages.

use std::io;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls;

use crate::node_error::says_nothing_was_written;

/// Maximum size in bytes of a line, a statement or a transaction, which the shell keeps in memory.
pub(crate) const LENGTH_MAX: usize = 64 << 20;

pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A statement failed. This is SQLite's message, which is printed with `Error:` before it.
    #[error("{0}")]
    Sql(String),
    /// The node couldn't complete the request, for example because it lost its leader. This is printed like an SQL
    /// error, but the statements may have taken effect. All other errors are printed with `ERR!`.
    #[error("{0}")]
    Request(String),
    #[error("unauthorized")]
    Unauthorized,
    /// The node responded with an error, which this text describes.
    #[error("{0}")]
    Response(String),
    /// The node lacks this feature.
    #[error("this node is too old for {0}")]
    TooOld(&'static str),
    /// A command was used in a wrong way.
    #[error("{0}")]
    Usage(String),
    /// The user didn't confirm a command.
    #[error("nothing was changed")]
    NotConfirmed,
    #[error("the {0} is longer than {max} MiB; .restore takes SQL text of any length", max = LENGTH_MAX >> 20)]
    TooLong(&'static str),
    #[error("Unable to connect to rqlited at {0} - is it running?")]
    Unreachable(String),
    #[error("no host available to perform the request")]
    NoHost,
    #[error(transparent)]
    InvalidUrl(hyper::http::Error),
    /// A certificate or a key can't be used.
    #[error(transparent)]
    TlsConfig(Cause),
    #[error("{}", handshake_failure(.0))]
    TlsHandshake(rustls::Error),
    #[error("connection lost: {}", root_cause(.0))]
    ConnectionLost(#[source] hyper_util::client::legacy::Error),
    #[error("transfer incomplete: {}", root_cause(.0))]
    Transfer(#[source] hyper::Error),
    #[error("no answer within {} (-t sets the limit)", rqlite_base::go::Duration::from_millis(.0.as_millis() as i64))]
    Timeout(std::time::Duration),
    /// A request that may have written something got no response.
    #[error("{0}; if this was a write, it may still happen")]
    OutcomeUnknown(#[source] Box<Error>),
    /// A request of an open transaction failed. `outcome` says what that means for the transaction.
    #[error("{}", with_outcome(source.to_string(), outcome))]
    Transaction { source: Box<Error>, outcome: &'static str },
    #[error("unexpected answer: {0}")]
    Unexpected(String),
    #[error("unexpected answer: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the backup is incomplete: {0}")]
    IncompleteBackup(#[source] Cause),
    #[error("the backup is damaged: {0}")]
    DamagedBackup(#[source] Cause),
    #[error("the backup can't be read: {0}")]
    UnreadableBackup(#[source] Cause),
    #[error("interrupted")]
    Interrupted,
    #[error("{operation} {}: {}", path.display(), reason(source))]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    FileContent { path: PathBuf, source: rqlite_import::Error },
    #[error("{} is in use, and can't be copied: {source}", path.display())]
    FileInUse { path: PathBuf, source: Cause },
    /// A statement or an option of `.import` is invalid.
    #[error(transparent)]
    InvalidInput(#[from] rqlite_import::Error),
    #[error("{command} failed: {status}")]
    Program { command: String, status: std::process::ExitStatus },
    #[error("read input: {}", reason(.0))]
    Input(#[source] io::Error),
    /// Results or messages can't be written.
    #[error("write output: {}", reason(.0))]
    Output(#[from] io::Error),
}

impl Error {
    pub(crate) fn file(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| Error::File { operation, path, source }
    }

    pub(crate) fn file_content(path: &Path) -> impl Fn(rqlite_import::Error) -> Error {
        |source| Error::FileContent { path: path.into(), source }
    }

    /// Whether the request was certainly not sent.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self, Error::Unreachable(_) | Error::NoHost)
    }
}

/// Adds the transaction's outcome to a message, unless the node has already named it.
pub(crate) fn with_outcome(text: String, outcome: &str) -> String {
    if says_nothing_was_written(&text) { text } else { format!("{text}; {outcome}") }
}

/// Says why a TLS handshake failed, and which flag may help.
fn handshake_failure(error: &rustls::Error) -> String {
    let advice = match error {
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => "; try -s http",
        rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer) => "; name the authority with -c",
        _ => "",
    };
    format!("{}{advice}", rqlite_base::trust::describe(error))
}

/// Returns the text of the innermost cause, which names the actual reason.
fn root_cause(mut error: &(dyn std::error::Error + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.downcast_ref::<io::Error>().map_or_else(|| error.to_string(), reason)
}

/// Returns the operating system's message as Go words it: `no such file or directory`.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let Some((words, _)) = text.split_once(" (os error ") else {
        return text;
    };
    let mut letters = words.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}
