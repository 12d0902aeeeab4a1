//! Sends this node's database to nodes that wait for one, because their own is damaged, wrong, or behind a change of
//! SQLite.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::checkpoint::{Checkpointer, Purge};
use super::damage::Damage;
use crate::Error;
use crate::lifecycle::core::Core;
use rqlite_raft::consensus;
use rqlite_raft::snapshot::SendError;

/// The pause after a refusal begins with the first value, and doubles up to the second. Each attempt costs a
/// checkpoint, which holds up writes.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Refusals are logged once there are this many in a row. Fewer are usual while another node sends its database.
const REFUSALS_LOGGED: u32 = 4;

pub(crate) struct Sharing {
    pub(crate) core: Arc<Core>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) damage: Arc<Damage>,
    /// The nodes that have refused the last attempt, by id.
    pub(crate) refusals: Mutex<BTreeMap<String, Refusals>>,
}

pub(crate) struct Refusals {
    count: u32,
    next_attempt: Instant,
}

impl Sharing {
    /// Sends the database to the first of `nodes` that needs it and can take it.
    pub(crate) async fn send(&self, mut nodes: Vec<String>) -> Result<(), Error> {
        self.refusals.lock().retain(|id, _| nodes.contains(id));
        nodes.retain(|id| self.refusals.lock().get(id).is_none_or(|it| it.next_attempt <= Instant::now()));
        if nodes.is_empty() || self.damage.is_damaged() {
            return Ok(());
        }
        // The database is sent as of the last checkpoint, which may be older than what the other node has.
        self.checkpointer.run(Purge::Window).await;
        let mut last = Ok(());
        for node in nodes {
            last = self.core.raft.share_database(&node).await;
            match &last {
                Ok(()) => break,
                Err(consensus::Error::Snapshot(SendError::Peer(rqlite_peer::Error::Remote(why)))) => {
                    self.note_refusal(node, why)
                }
                Err(_) => {}
            }
        }
        Ok(last?)
    }

    fn note_refusal(&self, node: String, why: &str) {
        let mut refusals = self.refusals.lock();
        let earlier = refusals.get(&node).map_or(0, |it| it.count);
        if earlier + 1 == REFUSALS_LOGGED {
            tracing::warn!("node {node} needs this node's database, but can't take it: {why}; trying again");
        }
        let pause = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(earlier)).min(PAUSE_MAX);
        refusals.insert(node, Refusals { count: earlier + 1, next_attempt: Instant::now() + pause });
    }
}
