//! From lines of SQL to requests and transactions.

pub(crate) mod pending;
pub(crate) mod runnable;
pub(crate) mod script;
pub(crate) mod source;
pub(crate) mod sql;
pub(crate) mod transaction;
