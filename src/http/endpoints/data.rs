//! The endpoints that run or check SQL statements.

pub(crate) mod execute;
pub(crate) mod query;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod sql;
