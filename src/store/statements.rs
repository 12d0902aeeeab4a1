//! The path of clients' statements: writes through the log, reads at their consistency level, transactions with the
//! write lock, and the queues in which they wait.

pub(crate) mod backlog;
pub mod consistency;
pub mod execute;
pub mod freshness;
pub(crate) mod line;
pub(crate) mod local_time;
pub mod memory;
pub mod precheck;
pub(crate) mod proposer;
pub mod query;
pub mod query_log;
pub mod request;
pub(crate) mod shared_answer;
pub(crate) mod standby_reads;
pub mod stream;
pub mod transaction;
pub mod write_lock;
