//! openraft's types with this program's parameters, and the protobuf messages for them.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::type_config::alias;

use super::runtime::Runtime;
use rqlite_db::command::Command as CommandMessage;

/// Raft's protobuf messages.
pub mod proto {
    include!("generated/rqlite.raft.rs");
}

/// A node's permanent id: any string.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(Arc<str>);

impl NodeId {
    /// Returns the id as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for NodeId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl From<&str> for NodeId {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

/// Needed by openraft's storage test suite, which uses numbers as node ids.
impl From<u64> for NodeId {
    fn from(number: u64) -> Self {
        Self(number.to_string().into())
    }
}

impl Default for NodeId {
    fn default() -> Self {
        Self::from("")
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A member's addresses (`host:port`) and settings, as the membership records them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub raft_addr: String,
    pub http_addr: String,
    /// Whether the node gets a vote once it has caught up.
    pub wants_vote: bool,
    /// Random name of the data directory that counts as this member. If it is empty, any data directory is accepted.
    pub instance: String,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.raft_addr)
    }
}

/// An entry's payload: an encoded [`rqlite_db::command::Command`]. It is encoded once, by the proposer, and decoded
/// once, where it is applied.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl From<&CommandMessage> for Payload {
    fn from(command: &CommandMessage) -> Self {
        Self(command.to_bytes())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

openraft::declare_raft_types!(
    /// openraft's parameters, equal in production and in the simulation.
    pub TypeConfig:
        D = Payload,
        R = crate::response::Response,
        NodeId = NodeId,
        Node = Node,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, NodeId>,
        AsyncRuntime = Runtime,
);

pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type CommittedLeaderId = alias::CommittedLeaderIdOf<TypeConfig>;
/// Written out instead of using `alias::VoteOf`. With that alias, the compiler would assume in other crates that `impl
/// From<_> for Vote` could apply to any type, including their own.
pub type Vote = openraft::impls::Vote<LeaderId>;
pub type LogId = alias::LogIdOf<TypeConfig>;
pub type Entry = alias::EntryOf<TypeConfig>;
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub type Membership = openraft::Membership<NodeId, Node>;
pub use openraft::EntryPayload;
