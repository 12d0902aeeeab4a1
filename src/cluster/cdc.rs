//! Change data capture: tells an HTTP endpoint which rows have changed (`-cdc-config`).
//!
//! ```text
//! raft/machine ─► changes (disk of every node) ─► envelope ─► deliver ─► endpoint      on the leader
//!                                                                └─► replicated state: what is delivered
//! ```
//!
//! Each change is delivered at least once, in the order of the log. A new leader continues after the last change that
//! the replicated state records as delivered. By default that record is updated once per second, so after a failover
//! the endpoint may receive the changes of the last second again.

pub mod config;
mod deliver;
mod endpoint;
mod envelope;

pub use deliver::{Cdc, Delivery};
