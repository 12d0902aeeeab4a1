//! Shows the machine's state to those outside of the writer's lane: to the rest of the node, and to the simulation.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Machine;
use crate::applied::Applied;
use crate::observed::Observed;
use crate::types::LogId;
use rqlite_base::world::{Look, Origin, UnixTime};

impl Machine {
    /// What `/status` shows about applied entries.
    pub fn observed(&self) -> &Arc<Mutex<Observed>> {
        &self.observed
    }

    /// Updates what [`Machine::observed`] shows. `command` is the last entry that held a command, and the time when it
    /// was proposed.
    pub(super) fn observe(&mut self, command: Option<(LogId, UnixTime)>) {
        let database_bytes = self.database.writer().size();
        self.current.set_schema_changes(self.database.writer().schema_changes());
        let mut observed = self.observed.lock();
        observed.database_bytes = database_bytes;
        observed.written = self.written;
        observed.command_bytes = self.command_bytes;
        if let Some((log_id, proposed_at)) = command {
            observed.last_command = Some(log_id);
            observed.applied_at = Some(self.world.clock.now());
            observed.proposed_at = Some(proposed_at);
        }
        observed.database = self.condition();
        observed.is_vacuum_unfinished = self.is_vacuum_unfinished;
        observed.last_change = self.applied.last_change;
        observed.booted_index = self.applied.discarded_by_boot.map_or(0, |id| id.index);
        observed.undos.clone_from(&self.applied.undos);
        observed.foreign_keys = self.applied.foreign_keys;
        observed.foreign_keys_default = self.applied.foreign_keys_default;
        observed.stream_foreign_keys = self.applied.stream_foreign_keys;
        observed.cluster_id.clone_from(&self.applied.cluster_id);
        observed.fingerprint.clone_from(&self.applied.fingerprint);
        observed.fingerprint_since = self.applied.fingerprint_since;
        let over = self.passed_over.as_ref();
        observed.required_fingerprint.clone_from(over.map_or(&self.applied.fingerprint, |over| &over.required));
        observed.chosen_instance = over.map_or(String::new(), |over| over.chosen.clone());
        observed.lacks_recovered_file = over.is_some_and(|over| over.lacks_file);
        observed.format_version = self.applied.format_version;
        observed.statement_bytes = self.applied.statement_bytes;
        observed.timeline.clone_from(&self.applied.timeline);
        observed.archived = self.applied.archived;
        observed.unarchived_load = self.applied.unarchived_loads.first().map(|load| load.load_id);
        observed.backup_location.clone_from(&self.applied.backup_location);
        observed.duties = self.applied.duties.clone();
        observed.times = self.applied.times;
        observed.activity = self.applied.activity.clone();
        self.applied.origin().clone_into(&mut observed.origin);
        let Applied { captures, changes, delivered, .. } = self.applied;
        observed.captures = captures;
        observed.changes = changes;
        observed.delivered = delivered;
    }

    /// Passes the state after the entry at `index` to the simulation, which checks it.
    pub(super) fn show_to_simulation(&mut self, index: u64, origin: Origin) {
        if self.abandoned.is_some() {
            return;
        }
        let chaos = self.world.chaos.clone();
        let applied = &self.applied;
        let open_load = self.open_load();
        let state = || applied.encode();
        let connection = self.database.writer().connection();
        connection.inspect(|connection| {
            let look = Look { index, origin, connection, state: &state, open_load };
            if applied.following.is_some() { chaos.restored(&look) } else { chaos.applied(&look) }
        });
    }
}
