//! Requests between nodes, except for Raft's own: nodes join and leave, and requests that need the leader are forwarded
//! to it. Two services on top of the store are here too: queued writes ([`queue`]) and change data capture ([`cdc`]).
//!
//! ```text
//!  form ─► join, or bootstrap ─► client ═► service ─► store::members ─► Raft
//! ```

pub mod body;
pub mod cdc;
pub mod client;
pub mod discovery;
pub mod find_leader;
pub mod form;
pub mod forward;
pub mod leave;
pub mod queue;
pub mod registry;
pub mod service;

mod bootstrap;
mod join;
mod promise;
mod wait;

/// The generated protobuf messages.
pub mod proto {
    include!("generated/rqlite.cluster.rs");
}

pub use bootstrap::WaitingNodes;
pub use client::Client;
