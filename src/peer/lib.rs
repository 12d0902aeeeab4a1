//! Connections between nodes: how they begin, who is at the other end, and the frames on them. *Knows neither Raft nor
//! SQLite.*
//!
//! ```text
//!  client ─ connect ─► [purpose: 1 byte][Hello] ──────────► server ─► Service::serve
//!         ◄──────────────────────────── [Hello] ◄
//!         ── call ───► [Frame][Frame]…          one request at a time on a connection
//! ```
//!
//! There is one port for all services. A connection carries one request at a time, and can be used again after a
//! complete answer. After any error, above all a timeout, it is closed, so that a late answer is never taken for the
//! answer to the next request. A stream has a connection of its own. So TCP slows it down if its reader is slow, and it
//! never delays a heartbeat. Every wait has a timeout, and every frame a maximum size.

pub mod client;
pub mod connection;
pub mod greeting;
pub mod identity;
pub mod server;
pub mod weight;

mod error;

#[cfg(test)]
mod tests;

/// The generated protobuf messages.
pub mod proto {
    include!(concat!(env!("OUT_DIR"), "/rqlite.peer.rs"));
}

pub use client::Client;
pub use connection::{Connection, refusal};
pub use error::Error;
pub use identity::{Cluster, Identity, Peers};
pub use proto::Hello;

/// What a connection is for, which its first byte says ([`greeting`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Raft = 1,
    Cluster = 2,
}
