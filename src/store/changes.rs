//! The recorded changes of rows, for [`rqlite_cluster::cdc`]: when they are recorded, and which of them are delivered.

use std::path::PathBuf;

use super::{Error, Store};
use rqlite_storage::changes::Reader;
use rqlite_storage::command::{Kind, Limits, Settings};

impl Store {
    /// Returns a reader of the recorded changes, and the number of those that are delivered. `None`: none are recorded.
    pub async fn changes(&self) -> Option<(Reader, u64)> {
        self.machine.call(|machine| Some((machine.changes()?, machine.applied().delivered))).await
    }

    /// Tells all nodes that the changes before the one with this number are delivered.
    pub async fn set_delivered(&self, number: u64) -> Result<(), Error> {
        if self.is_waiting() {
            // It would pass over the entry.
            return Err(Error::LeaderNotFound);
        }
        let settings = Settings { delivered: Some(number), ..Settings::default() };
        self.propose(Kind::Settings(settings), Limits::default()).await.map(drop)
    }

    /// Returns how many changes the cluster has recorded so far, and how many of them are delivered.
    pub fn recorded_and_delivered(&self) -> (u64, u64) {
        let observed = self.observed.lock();
        (observed.changes, observed.delivered)
    }

    /// Returns where the changes are.
    pub fn changes_directory(&self) -> PathBuf {
        self.paths.changes()
    }

    /// Returns whether changes are to be recorded, if the cluster has not agreed on that yet.
    ///
    /// They are if this leader delivers them. If it doesn't, they are no longer recorded as soon as no voter would
    /// deliver them.
    pub(super) fn should_capture(&self, captures: bool) -> Option<bool> {
        let others = self.members().into_iter().filter(|member| member.is_voter && member.id != self.options.node_id);
        let peers = self.client.peers();
        let wanted = self.options.delivers_changes
            || (captures && !others.map(|member| peers.get(&member.id)).all(|peer| peer.is_some_and(|peer| !peer.cdc)));
        (wanted != captures).then_some(wanted)
    }
}
