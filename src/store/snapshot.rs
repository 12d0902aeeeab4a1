//! Snapshots that a client asks for. Such a snapshot is a checkpoint of this node.

use super::checkpoint::{self, Purge};
use super::{Error, Store};
use rqlite_base::world::spawn;

impl Store {
    /// Brings the main file to the applied state and purges the log. `kept` is the number of entries to keep; `None`
    /// keeps as many as after other checkpoints. Returns false if there was nothing new.
    pub async fn snapshot(&self, kept: Option<u64>) -> Result<bool, Error> {
        let states = || self.machine.call(|machine| (machine.applied().last_applied, machine.clean().last_applied));
        let (wanted, clean) = states().await;
        if clean == wanted {
            return Ok(false);
        }
        let store = self.clone();
        // The checkpoint runs to its end, even if the client disconnects.
        let run = spawn(async move { checkpoint::run(&store, kept.map_or(Purge::Window, Purge::Keep)).await });
        run.await.map_err(|_| Error::Stopped("the node is stopping".into()))?;
        let (_, clean) = states().await;
        if clean >= wanted { Ok(true) } else { Err(Error::TooBusy) }
    }
}
