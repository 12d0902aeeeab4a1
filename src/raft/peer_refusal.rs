//! The reasons for which a node refuses Raft's requests from another node.

/// Why this node refuses to vote for another node, or to follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// The candidate was recovered with `raft/peers.json`, and this node is empty.
    #[error("this node has no data. If its old data is lost, recover the others without it, and let it join then")]
    NoData,
    #[error("this node has data from before a recovery or boot; let it join with an empty directory")]
    OtherIncarnation,
}
