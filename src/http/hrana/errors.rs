//! Errors of statements and transactions, with the codes by which clients know them.

use super::messages::Error;
use crate::error::Failure;
use rqlite_storage::db::SqlError;
use rqlite_store as store;

/// Code of an error after which the client should run the whole transaction again. SQLite's own drivers know it.
const AGAIN: &str = "SQLITE_BUSY";

/// Code of an error after which nobody knows whether a COMMIT has happened.
const UNKNOWN: &str = "OUTCOME_UNKNOWN";

impl Error {
    /// An error of SQL.
    pub(crate) fn sql(error: &SqlError) -> Self {
        Self { message: error.message.clone(), code: error.name() }
    }

    /// An error of SQL of which only the text is known.
    pub(crate) fn text(message: impl Into<String>) -> Self {
        Self::sql(&SqlError::of_text(message))
    }

    /// The transaction of a stream that this node doesn't know.
    pub(crate) fn gone() -> Self {
        let message = "the transaction is gone, because it was idle for too long or another node leads now; nothing of it has \
                       happened, so run it again";
        Self { message: message.into(), code: AGAIN }
    }

    /// An earlier leader has carried out the request, as far as the COMMIT.
    pub(crate) fn answer_lost() -> Self {
        let message = "the transaction was committed, but the answers to its last statements are lost";
        Self { message: message.into(), code: "ANSWER_LOST" }
    }

    /// An earlier leader may have carried out the COMMIT, and the log doesn't reach back to it.
    pub(crate) fn unknown() -> Self {
        let message = "another node leads now, and its log doesn't tell whether the transaction was committed";
        Self { message: message.into(), code: UNKNOWN }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.code == UNKNOWN
    }

    /// The client lacks a permission.
    pub(crate) fn unauthorized() -> Self {
        Self { message: "not authorized".into(), code: "SQLITE_AUTH" }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        let code = match &error {
            store::Error::Sql(error) => return Self::sql(error),
            store::Error::Conflict | store::Error::TransactionLost(_) => AGAIN,
            // Nothing was done.
            error if error.is_refusal() => AGAIN,
            store::Error::LeadershipLost => UNKNOWN,
            _ => "SQLITE_ERROR",
        };
        let message = match &error {
            store::Error::LeadershipLost => "leadership lost while committing: the outcome is unknown".into(),
            error => Failure::from(error).to_string(),
        };
        Self { message, code }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let code = if failure == Failure::TooBusy { AGAIN } else { "SQLITE_ERROR" };
        Self { message: failure.to_string(), code }
    }
}
