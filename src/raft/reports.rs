//! What a leader and its followers tell each other about themselves, in each append and its answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::attestation::IndexedDigest;
pub use super::types::proto::Trouble;
use super::types::{NodeId, proto};

/// How long a node's report is used.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);

/// The last report of each other node. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Reports {
    followers: Arc<Mutex<BTreeMap<NodeId, (Instant, Report)>>>,
    leader: Arc<Mutex<Option<Trouble>>>,
}

/// What a follower has said about itself.
#[derive(Clone)]
pub struct Report {
    /// Free disk space of the node in bytes, without its reserve; 0 if unknown.
    pub free_bytes: u64,
    /// Whether the node has skipped entries, and waits for the database of another node.
    pub is_waiting: bool,
    /// The node's digest after the entry that this leader has asked for.
    pub digest: Option<IndexedDigest>,
    /// Whether a page of the node has failed its checksum.
    pub is_damaged: bool,
    /// The longest of the node's last fsyncs, including one that is still running.
    pub sync_time: Duration,
    /// Index of the last entry that the node has applied.
    pub applied: u64,
    /// Ids of the voters to which the node can't open a connection.
    pub unreachable: Vec<String>,
    /// How long the node needs to call a quorum on new connections. `None` if no quorum has answered.
    pub quorum_call: Option<Duration>,
}

impl Report {
    pub(crate) fn read(answer: &proto::AppendAnswer, leader: &NodeId) -> Self {
        let &proto::AppendAnswer { free_bytes, is_waiting, is_damaged, sync_ms, cannot_call, applied, .. } = answer;
        let digest = answer.digest.as_ref().and_then(IndexedDigest::read);
        let unreachable = answer.unreachable.iter().cloned().chain(cannot_call.then(|| leader.to_string())).collect();
        Self {
            free_bytes,
            is_waiting,
            digest,
            is_damaged,
            sync_time: Duration::from_millis(sync_ms),
            applied: applied.unwrap_or(0),
            unreachable,
            quorum_call: answer.quorum_call_ms.map(Duration::from_millis),
        }
    }

    /// Whether the node has the current database, and knows of no damage in it.
    pub fn is_sound(&self) -> bool {
        !self.is_waiting && !self.is_damaged
    }
}

impl Reports {
    /// Returns the last report of the node `id`, unless that report is older than [`REPORT_AGE_MAX`].
    pub fn of(&self, id: &str) -> Option<Report> {
        let reports = self.followers.lock();
        reports.get(id).filter(|(at, _)| at.elapsed() < REPORT_AGE_MAX).map(|(_, report)| report.clone())
    }

    pub(crate) fn record(&self, id: &NodeId, report: Report) {
        self.followers.lock().insert(id.clone(), (Instant::now(), report));
    }

    /// Returns what the leader, which may be this node, last said about work that it doesn't get done.
    pub fn leaders_trouble(&self) -> Option<Trouble> {
        self.leader.lock().clone()
    }

    pub fn set_leaders_trouble(&self, trouble: Option<Trouble>) {
        *self.leader.lock() = trouble;
    }
}
