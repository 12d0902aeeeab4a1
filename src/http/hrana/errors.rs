//! Errors of statements and transactions, with the codes by which clients recognise them.

use super::messages::Error;
use crate::responses::error::Failure;
use rqlite_db::SqlError;
use rqlite_db::read_memory::Refusal;
use rqlite_store as store;

/// Tells the client to retry the whole transaction. SQLite's own drivers know this code.
pub(super) const RETRYABLE: &str = "SQLITE_BUSY";

/// Tells the client that its write may or may not have happened.
pub(super) const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";

/// Tells the client that its write was committed, although the results are lost.
const ANSWER_LOST: &str = "ANSWER_LOST";

/// libSQL's code for arguments that don't match a statement.
const ARGUMENTS: &str = "ARGS_INVALID";

impl Error {
    pub(crate) fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { message: message.into(), code, extended_code: None, lacks_leader: false }
    }

    /// Returns an error with a message of this server, and SQLite's generic code.
    pub(crate) fn text(message: impl Into<String>) -> Self {
        SqlError::generic(message).into()
    }

    pub(crate) fn arguments(message: &str) -> Self {
        Self::new(ARGUMENTS, message)
    }

    /// Returns the error for a statement that SQLite would run, but that isn't supported on a stream.
    pub(crate) fn refused(why: &str) -> Self {
        Self::new("SQLITE_AUTH", format!("not authorized: {why}"))
    }

    /// This node doesn't know the stream's transaction.
    pub(crate) fn gone() -> Self {
        let message = "the transaction is gone, because it was idle for too long or another node leads now; nothing of it has \
                       happened, so run it again";
        Self::new(RETRYABLE, message)
    }

    /// An earlier request has committed the stream's transaction.
    pub(crate) fn results_lost() -> Self {
        Self::new(ANSWER_LOST, "the transaction was committed, but the results of its last statements are lost")
    }

    /// The client has sent this request before, and the log has an entry of that attempt. The outcome is still unknown,
    /// because the entry may have failed, or may hold only one of the request's writes.
    pub(crate) fn repeated() -> Self {
        let message =
            "this request was sent before, and may have written then; its results are lost, and it doesn't write again";
        Self::new(OUTCOME_UNKNOWN, message)
    }

    /// An earlier leader may have committed the transaction, and the log no longer reaches back that far.
    pub(crate) fn unknown() -> Self {
        let message = "the leader has changed, and its log doesn't show whether the transaction was committed";
        Self::new(OUTCOME_UNKNOWN, message)
    }

    /// A ROLLBACK comes after a COMMIT whose outcome is unknown.
    pub(crate) fn too_late() -> Self {
        Self::new(OUTCOME_UNKNOWN, "cannot rollback - the transaction may have been committed")
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.code == OUTCOME_UNKNOWN
    }
}

impl From<SqlError> for Error {
    fn from(error: SqlError) -> Self {
        let code = if error.is_about_arguments() { ARGUMENTS } else { error.name() };
        Self { code, extended_code: error.extended_name(), message: error.message, lacks_leader: false }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        let code = match &error {
            store::Error::Sql(error) => return error.clone().into(),
            store::Error::TransactionTooLarge(limit) => limit.name(),
            store::Error::DiskLow => "SQLITE_FULL",
            store::Error::Conflict | store::Error::TransactionLost(_) | store::Error::QuorumLost => RETRYABLE,
            // Nothing was done.
            error if error.is_refusal() => RETRYABLE,
            store::Error::LeadershipLost => OUTCOME_UNKNOWN,
            _ => "SQLITE_ERROR",
        };
        match error {
            store::Error::LeadershipLost => Self::new(code, "leadership lost while committing: the outcome is unknown"),
            error => {
                let failure = Failure::from(error);
                Self {
                    lacks_leader: matches!(failure, Failure::LeaderNotFound),
                    ..Self::new(code, failure.to_string())
                }
            }
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Busy => Self::new(RETRYABLE, refusal.to_string()),
            Refusal::TooLarge(limit) => {
                Self::new("SQLITE_NOMEM", format!("out of memory: the request needs more than {} MiB", limit >> 20))
            }
            Refusal::Exhausted => Self::new("SQLITE_NOMEM", refusal.to_string()),
        }
    }
}
