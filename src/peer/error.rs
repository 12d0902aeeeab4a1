//! Errors of calls between nodes.

use std::io;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{} {address}: {}", rqlite_base::phrases::DIAL_FAILED, go_text(source))]
    Dial { address: String, source: io::Error },
    /// One of the two nodes refuses to talk to the other.
    #[error("{address}: {reason}")]
    Refused { address: String, reason: String },
    #[error(
        "the node at {address} runs rqlite, and this program can't be in one cluster with it: stop rqlite on all nodes, and \
         start this program in their data directories (see the guide \"Migrate from rqlite\")"
    )]
    Rqlite { address: String },
    /// The node at the address is waiting to take over the data of an rqlite cluster.
    #[error("the node at {address} is still taking over the data of rqlite")]
    TakingOver { address: String },
    /// Another process with this node's id is at the address.
    #[error("node id {id} is in use at {address}")]
    InUse { id: String, address: String },
    #[error("{}", go_text(.0))]
    Broken(#[from] io::Error),
    #[error("i/o timeout")]
    Timeout,
    /// The other side sent something invalid.
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// The other side reports that the request has failed.
    #[error("{0}")]
    Remote(String),
}

impl Error {
    /// Whether the other node runs rqlite, or is still taking over rqlite's data.
    pub fn is_of_rqlite(&self) -> bool {
        matches!(self, Self::Rqlite { .. } | Self::TakingOver { .. })
    }
}

/// Returns the message of a network error in rqlite's wording, which clients recognise.
fn go_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        io::ErrorKind::ConnectionReset => "read: connection reset by peer".into(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
        io::ErrorKind::TimedOut => "i/o timeout".into(),
        io::ErrorKind::UnexpectedEof => "EOF".into(),
        _ => error.to_string(),
    }
}
