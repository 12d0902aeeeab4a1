//! Connections between nodes: the handshake, the identity of the other end, and the framing of messages. *This crate
//! knows neither Raft nor SQLite.*
//!
//! ```text
//!  client ─ connect ─► [purpose: 1 byte][Hello] ──────────► server ─► Service::serve
//!         ◄──────────────────────────── [Hello] ◄
//!         ── call ───► [Frame][Frame]…          one request at a time on a connection
//! ```
//!
//! All services share one port. In the handshake, each side sends a *hello* that says who it is. A connection then
//! carries one request at a time (but see [`Connection::post`]), and can be reused after a complete answer. After any
//! error, especially a timeout, it is closed, so that a late answer is never mistaken for the answer to the next request.
//!
//! A stream has a connection to itself. TCP's flow control therefore slows the stream down if its reader is slow, and
//! the stream never delays a heartbeat. Every wait has a timeout, and every frame has a maximum size.

pub mod client;
pub mod connection;
pub mod greeting;
pub mod identity;
pub mod ids;
pub mod server;
pub mod weight;

mod error;

#[cfg(test)]
mod tests;

/// The generated protobuf messages.
pub mod proto {
    include!("generated/rqlite.peer.rs");
}

pub use client::Client;
pub use connection::{Connection, refusal};
pub use error::Error;
pub use identity::{Cluster, Identity, Peers};
pub use proto::Hello;

/// Which service a connection is for. The first byte of the connection encodes the purpose ([`greeting`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Raft = 1,
    Cluster = 2,
}
