//! Keeps the state right after a large load readable until the log archive has it.
//!
//! The archive has such a load [only as a base backup](rqlite_db::command::LoadCommit::is_archived_as_base) of exactly
//! that state. Any node may be the leader that has to upload it, so each one holds an image of its recent past open.

use std::sync::Arc;

use super::Machine;
use crate::applied::Applied;
use rqlite_db::image::Image;

/// The database and the replicated state right after the commit of a load.
#[derive(Clone)]
pub struct LoadedState {
    index: u64,
    pub image: Arc<dyn Image>,
    pub applied: Applied,
}

impl Machine {
    /// Returns the state after the load at `index`.
    pub fn loaded_state(&self, index: u64) -> Option<LoadedState> {
        self.unarchived_loads.iter().find(|held| held.index == index).cloned()
    }

    /// Holds the states from the index `from` on that a load can have made. Nothing on the disk marks them, so a start
    /// holds every unarchived checkpoint of a loaded database that ends with a change.
    pub(super) fn hold_loaded_states(&mut self, from: u64) {
        let Some(past) = self.database.recent_past() else { return };
        self.unarchived_loads.extend(past.images().into_iter().filter_map(|(image, applied)| {
            let applied = Applied::decode(&applied).ok().filter(|applied| !applied.loaded_sha256.is_empty())?;
            let index = applied.last_applied.filter(|last| applied.last_change == Some(*last))?.index;
            (index >= from).then_some(LoadedState { index, image, applied })
        }));
        self.release_archived_loads();
    }

    pub(super) fn release_archived_loads(&mut self) {
        let Applied { timeline, archived, .. } = &self.applied;
        self.unarchived_loads.retain(|held| !timeline.is_empty() && held.index > *archived);
        if let Some(past) = self.database.recent_past() {
            past.set_durable(!self.unarchived_loads.is_empty());
        }
    }
}
