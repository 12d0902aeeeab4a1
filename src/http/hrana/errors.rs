//! Errors of statements and transactions, with the codes by which clients know them.

use super::messages::Error;
use crate::error::Failure;
use rqlite_storage::db::SqlError;
use rqlite_store as store;

/// Tells the client to retry the whole transaction. SQLite's own drivers know this code.
const RETRYABLE: &str = "SQLITE_BUSY";

/// Tells the client that its COMMIT may or may not have happened.
const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

impl Error {
    pub(crate) fn sql(error: &SqlError) -> Self {
        Self { message: error.message.clone(), code: error.name() }
    }

    /// An error of ours, with SQLite's generic code.
    pub(crate) fn text(message: impl Into<String>) -> Self {
        Self::sql(&SqlError::generic(message))
    }

    /// This node doesn't know the stream's transaction.
    pub(crate) fn gone() -> Self {
        let message = "the transaction is gone, because it was idle for too long or another node leads now; nothing of it has \
                       happened, so run it again";
        Self { message: message.into(), code: RETRYABLE }
    }

    /// An earlier leader executed the request, including its COMMIT.
    pub(crate) fn results_lost() -> Self {
        let message = "the transaction was committed, but the results of its last statements are lost";
        Self { message: message.into(), code: "ANSWER_LOST" }
    }

    /// An earlier leader may have committed the transaction, and the log no longer reaches back that far.
    pub(crate) fn unknown() -> Self {
        let message = "the leader has changed, and its log doesn't show whether the transaction was committed";
        Self { message: message.into(), code: OUTCOME_UNKNOWN }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.code == OUTCOME_UNKNOWN
    }

    pub(crate) fn unauthorized() -> Self {
        Self { message: "not authorized".into(), code: "SQLITE_AUTH" }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        let code = match &error {
            store::Error::Sql(error) => return Self::sql(error),
            store::Error::Conflict | store::Error::TransactionLost(_) => RETRYABLE,
            // Nothing was done.
            error if error.is_refusal() => RETRYABLE,
            store::Error::LeadershipLost => OUTCOME_UNKNOWN,
            _ => "SQLITE_ERROR",
        };
        let message = match error {
            store::Error::LeadershipLost => "leadership lost while committing: the outcome is unknown".into(),
            error => Failure::from(error).to_string(),
        };
        Self { message, code }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let code = if matches!(failure, Failure::TooBusy) { RETRYABLE } else { "SQLITE_ERROR" };
        Self { message: failure.to_string(), code }
    }
}
