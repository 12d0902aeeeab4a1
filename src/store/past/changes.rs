//! The store's side of change data capture ([`rqlite_cluster::cdc`]): decides whether changes of rows are recorded, and
//! tracks which of them have been delivered.

use std::path::PathBuf;
use std::sync::Arc;

use crate::Error;
use crate::lifecycle::core::Core;
use crate::membership::members::Members;
use crate::statements::proposer::Proposer;
use rqlite_db::changes::Reader;
use rqlite_db::command::{Kind, Settings};

/// The changes of rows that change data capture delivers.
pub struct RecordedChanges {
    pub(crate) core: Arc<Core>,
    pub(crate) members: Arc<Members>,
    pub(crate) proposer: Arc<Proposer>,
}

impl RecordedChanges {
    /// Returns a reader of the recorded changes, and the number of changes that have been delivered. Returns `None` if
    /// changes aren't being recorded.
    pub async fn changes(&self) -> Option<(Reader, u64)> {
        self.core.raft.machine.call(|machine| Some((machine.changes()?, machine.applied().delivered))).await
    }

    /// Returns a name that changes whenever the indexes of the log may begin again or go back. A recovery from backups
    /// begins a new cluster, and one with `peers.json` a new incarnation.
    pub fn history_id(&self) -> String {
        let rqlite_peer::Hello { cluster_id, incarnation, .. } = self.members.identity().hello();
        if incarnation.is_empty() { cluster_id } else { format!("{cluster_id}-{incarnation}") }
    }

    /// Tells all nodes that all changes before the change `number` have been delivered.
    pub async fn set_delivered(&self, number: u64) -> Result<(), Error> {
        if !self.core.observed.get().database.is_current() {
            // A node that waits for another node's database would skip the entry.
            return Err(Error::LeaderNotFound);
        }
        let settings = Settings { delivered: Some(number), ..Settings::default() };
        self.proposer.propose(Kind::Settings(settings)).await.map(drop)
    }

    /// Returns how many changes the cluster has recorded so far, and how many of them are delivered.
    pub fn recorded_and_delivered(&self) -> (u64, u64) {
        let observed = self.core.observed.get();
        // A node that has abandoned its database records no more changes, but still learns how many the other nodes
        // have delivered. `delivered` can thus exceed `changes`.
        (observed.applied.changes.max(observed.applied.delivered), observed.applied.delivered)
    }

    /// Returns the directory of the recorded changes.
    pub fn changes_directory(&self) -> PathBuf {
        self.core.paths.changes()
    }

    /// Returns whether changes should be recorded, or `None` if the cluster's current setting, `captures`, is already
    /// right.
    ///
    /// Recording is switched on if this leader is configured to deliver changes. It is switched off only once it is
    /// known that no voter would deliver them.
    pub(crate) fn should_capture(&self, captures: bool) -> Option<bool> {
        let others = self.members.others().filter(|member| member.is_voter);
        let wanted = self.core.options.delivers_changes
            || (captures
                && !others.map(|member| self.members.hello(&member.id)).all(|peer| peer.is_some_and(|peer| !peer.cdc)));
        (wanted != captures).then_some(wanted)
    }
}
