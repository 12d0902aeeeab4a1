//! The ids of clusters, timelines, runs and processes. Each kind has a type of its own: see [`rqlite_peer::id`].

pub use rqlite_peer::ids::{ClusterId, InvalidId, ProcessId, unchecked};
pub use rqlite_raft::ids::TimelineId;

rqlite_peer::id! {
    /// Names a sequence of writes, usually those of one term ([`rqlite_raft::runs`]). Where terms are unknown, the id of
    /// the cluster or of the timeline stands for all its writes.
    RunId
}

impl RunId {
    /// Whether this is the run that stands for all writes of `cluster`.
    pub fn stands_for(&self, cluster: &ClusterId) -> bool {
        self.as_str() == cluster.as_str()
    }
}

impl From<u64> for RunId {
    fn from(id: u64) -> Self {
        Self::from(format!("{id:016x}"))
    }
}

impl From<&ClusterId> for RunId {
    fn from(id: &ClusterId) -> Self {
        Self::from(id.as_str())
    }
}

impl From<&TimelineId> for RunId {
    fn from(id: &TimelineId) -> Self {
        Self::from(id.as_str())
    }
}
