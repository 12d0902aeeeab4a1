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
    /// Returns the state after the load at `index`. After a restart, only the recent past may still have it.
    pub fn loaded_state(&self, index: u64) -> Option<LoadedState> {
        if let Some(held) = self.unarchived_loads.iter().find(|held| held.index == index) {
            return Some(held.clone());
        }
        let (image, applied) = self.database.recent_past()?.image_before(index)?;
        let applied = Applied::decode(&applied).ok()?;
        (applied.last_applied?.index == index).then_some(LoadedState { index, image, applied })
    }

    pub(super) fn hold_loaded_state(&mut self, index: u64) {
        self.unarchived_loads.extend(self.loaded_state(index));
        self.release_archived_loads();
    }

    pub(super) fn release_archived_loads(&mut self) {
        let Applied { timeline, archived, .. } = &self.applied;
        self.unarchived_loads.retain(|held| !timeline.is_empty() && held.index > *archived);
    }
}
